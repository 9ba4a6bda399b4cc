#!/bin/sh
# build-image.sh DIRECTORY [KERNEL_ROOT]: builds what the guests boot, unless it is up to date. That is
# root.img with Debian, linux.uml for User-Mode Linux, and vmlinuz and initrd for QEMU.
set -eu
out=$1 kernel=${2:-}
# The programs under test need this machine's libc.
suite=$(. /etc/os-release; echo "$VERSION_CODENAME")
packages=systemd-sysv,dbus,udev,kmod,ifupdown,iproute2,e2fsprogs,xfsprogs,nfs-common,nfs-kernel-server
packages=$packages,open-iscsi,tgt,etcd-client,user-mode-linux,busybox-static,dmsetup,nbd-client,sg3-utils
packages=$packages,lvm2,multipath-tools
fail() { echo "$1" >&2; exit 1; }

mkdir -p "$out"
exec 9>"$out/lock"
flock 9
recipe=$(echo "$suite"; cksum <"$0"; [ -z "$kernel" ] || cksum "$kernel"/boot/vmlinuz-* || true)
[ "$recipe" != "$(cat "$out/recipe" 2>/dev/null)" ] || exit 0
echo "building a Debian $suite image in $out"
mirror=$(apt-get indextargets '--format=$(REPO_URI)' 'Origin: Debian' "Codename: $suite" | head -n 1)
[ -n "$mirror" ] || fail "apt has no Debian mirror for $suite: use Debian, and run apt-get update"
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
trap 'exit 1' HUP INT TERM
root=$work/root

if [ -z "$kernel" ]; then
    kernel=$work/kernel
    (cd "$work" && apt-get download "$(apt-cache depends linux-image-amd64 | sed -n 's/^ *Depends: //p')")
    dpkg-deb --extract "$work"/linux-image-*.deb "$kernel"
fi
modules=
for dir in "$kernel"/lib/modules/* "$kernel"/usr/lib/modules/*; do
    [ ! -f "$kernel/boot/vmlinuz-${dir##*/}" ] || modules=$dir version=${dir##*/}
done
[ -n "$modules" ] || fail "no boot/vmlinuz-* with matching modules in $kernel"

apt-config dump --no-empty Acquire::http Acquire::Check-Date Acquire::Check-Valid-Until >"$work/apt.conf"
unshare --mount mmdebstrap --variant=apt --dpkgopt=force-unsafe-io --aptopt="$work/apt.conf" \
    --include="$packages" "$suite" "$root" "$mirror"

# Each guest gets a copy of the disk, so leave out the largest drivers for hardware that it lacks.
mkdir -p "$root/lib/modules/$version"
tar -cC "$modules" --exclude=sound --exclude=gpu --exclude=media --exclude=wireless --exclude=ethernet . |
    tar -xC "$root/lib/modules/$version"
for pair in gz:gzip xz:xz zst:'zstd --rm'; do
    find "$root/lib/modules" -name "*.ko.${pair%:*}" -exec ${pair#*:} -dq {} +
done

chroot "$root" sh -eus "$version" <<'CUSTOMIZE'
mv /usr/lib/uml/modules/* /lib/modules
for version in $(ls /lib/modules); do depmod "$version"; done
: >/etc/machine-id
: >/etc/resolv.conf
rm -f /var/lib/dbus/machine-id /etc/hostname /etc/hosts /etc/iscsi/initiatorname.iscsi /etc/systemd/journald.conf
# Only the NAS enables these again.
systemctl disable nfs-server tgt
# Only one scenario starts multipathd, and none needs LVM's daemons.
systemctl disable multipathd.service multipathd.socket lvm2-monitor lvm2-lvmpolld.socket dm-event.socket blk-availability
# A getty would take the shell's terminal. The others cost CPU time, and no scenario needs them.
systemctl mask getty.target timers.target e2scrub_reap.service modprobe@.service dev-mqueue.mount \
    ifupdown-pre.service kmod-static-nodes.service nfs-blkmap.service
for unit in logind udev-trigger binfmt journal-flush modules-load random-seed sysusers tmpfiles-setup-dev \
    update-utmp update-utmp-runlevel; do
    systemctl mask "systemd-$unit.service"
done
# These would run at each boot and reload, and find nothing to do.
for name in cryptsetup getty gpt-auto hibernate-resume integritysetup rc-local run system-update sysv veritysetup; do
    rm "/lib/systemd/system-generators/systemd-$name-generator"
done

# QEMU's kernel needs modules to reach the disk and the network.
mkdir /initrd
cd /initrd
mkdir dev proc root
modprobe -S "$1" --show-depends -a virtio_pci virtio_blk virtio_net ext4 | awk '/^insmod/ && !seen[$2]++ { print $2 }' >order
cp --parents /bin/busybox $(cat order) .
cat >init <<'INIT'
#!/bin/busybox sh
/bin/busybox --install -s /bin
for module in $(cat /order); do insmod "$module"; done
mount -t proc proc /proc
mount -t devtmpfs dev /dev
until [ -b /dev/vda ]; do sleep 0.1; done
mount -t ext4 /dev/vda /root
init=$(sed -n 's/.* init=\([^ ]*\).*/\1/p' /proc/cmdline)
exec switch_root /root "${init:-/sbin/init}"
INIT
chmod +x init
find . | busybox cpio -o -H newc >/initrd.cpio
CUSTOMIZE

rm -f "$out/recipe" "$out/root.img"
cp "$kernel/boot/vmlinuz-$version" "$out/vmlinuz"
mv "$root/initrd.cpio" "$out/initrd"
mv "$root/usr/bin/linux.uml" "$out/linux.uml"
rm -r "$root/initrd"
mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$root" "$out/root.img" 3G
echo "$recipe" >"$out/recipe"
