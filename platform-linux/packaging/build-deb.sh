#!/bin/sh
# build-deb.sh [DIRECTORY [PROGRAM]]: builds a Debian package in DIRECTORY (default: target/debian).
# Without PROGRAM, packages a new release build. ostrakon-etcd must be in the same directory as PROGRAM.
set -eu
case ${1:-} in
    -h | --help) sed -n 's/^# //p;4q' "$0"; exit ;;
    -*) echo "unknown option $1. Usage: cargo xtask package [DIRECTORY]" >&2; exit 2 ;;
esac
umask 022
cd "$(dirname "$0")/../.."
out=${1:-target/debian}
command -v dpkg-deb >/dev/null || { echo "dpkg-deb was not found: install the package dpkg" >&2; exit 1; }
command -v strip >/dev/null || { echo "strip was not found: install the package binutils" >&2; exit 1; }
program=${2:-}
if [ -z "$program" ]; then
    cargo build --release --package ostrakon-linux
    program=${CARGO_TARGET_DIR:-target}/release/ostrakon
fi
version=$("$program" --version | cut -d' ' -f2)
architecture=$(dpkg --print-architecture)
root=$out/root
rm -rf "$root"
mkdir -p "$root/usr/bin" "$root/etc/ostrakon" "$root/usr/share/doc/ostrakon" "$root/DEBIAN"
chmod 700 "$root/etc/ostrakon" # Fence maps and unit files may hold passwords.
# Nine tenths of a program are for debuggers.
install -s -m 755 "$program" "$root/usr/bin/ostrakon"
install -s -m 755 "$(dirname "$program")/ostrakon-etcd" "$root/usr/bin/"
"$program" generate "$root"
install -D -m 644 -t "$root/usr/share/doc/ostrakon/examples" platform-linux/examples/*.toml platform-linux/examples/smb.conf \
    platform-linux/packaging/alerts.yml platform-linux/packaging/Containerfile platform-linux/packaging/ostrakon-etcd.yaml
install -m 644 README.md ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md SECURITY.md LICENSE-APACHE LICENSE-MIT \
    "$root/usr/share/doc/ostrakon/"
# The manual keeps its paths, because links and messages name them.
find docs -type f \( -name '*.md' -o -name '*.svg' \) | while read -r page; do
    install -D -m 644 "$page" "$root/usr/share/doc/ostrakon/$page"
done
find "$root/usr/share/doc/ostrakon" -name '*.md' -exec sed -i 's#\(]([./]*\)platform-linux/\(examples\|packaging\)#\1examples#g' {} +
notices=$root/usr/share/doc/ostrakon/THIRD-PARTY
sh xtask/third-party.sh --package ostrakon-linux >"$notices"
gzip -9n "$notices" "$root"/usr/share/man/man1/*.1
# The newest version of a symbol that the program needs.
glibc=$(objdump --dynamic-syms "$root"/usr/bin/* | sed -n 's/.*GLIBC_\([0-9.]*\).*/\1/p' | sort --version-sort | tail -n 1)
# After an upgrade of a library, needrestart would restart the leader.
mkdir -p "$root/etc/needrestart/conf.d"
echo '$nrconf{override_rc}{qr(^ostrakon)} = 0;' >"$root/etc/needrestart/conf.d/ostrakon.conf"
echo /etc/needrestart/conf.d/ostrakon.conf >"$root/DEBIAN/conffiles"
cat >"$root/DEBIAN/prerm" <<'PRERM'
#!/bin/sh
# A node must not outlive its unit. An upgrade leaves it running.
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    systemctl stop 'ostrakon@*.service' 'ostrakon-run@*.service' 'ostrakon-etcd@*.service'
fi
PRERM
chmod 755 "$root/DEBIAN/prerm"
cat >"$root/DEBIAN/control" <<CONTROL
Package: ostrakon
Version: $version
Architecture: $architecture
Maintainer: The ostrakon developers <ostrakon@localhost>
Section: admin
Priority: optional
Depends: libc6 (>= $glibc), libgcc-s1
Suggests: e2fsprogs, fence-agents, psmisc, resource-agents
Description: leader election and failover through a shared block device
 Runs a service or a key-value store on exactly one of several hosts
 that share a block device, with no other infrastructure.
CONTROL
dpkg-deb --root-owner-group --build "$root" "$out/ostrakon_${version}_$architecture.deb"
