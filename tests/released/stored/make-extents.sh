#!/bin/bash
# make-extents.sh FOLDER OSTRAKON EXTENTS: keeps the volume and the export of docs/direct-writers.md, with a
# quarantined client whose disk needs a longer io-timeout. It needs root. Run this once for each new format.
set -eu
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=yes exec unshare --mount --uts "$0" "$@"
mkdir -p "$1"
folder=$(readlink -f "$1")
ostrakon=$(readlink -f "$2")
extents=$(readlink -f "$3")
scratch=$(mktemp -d -p /var/tmp)
cd "$scratch"
export OSTRAKON_RUNTIME_DIR=$scratch OSTRAKON_STATE_DIR=$scratch
truncate --size 64K data.img
disk=$(losetup --find --show data.img)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; losetup --detach "$disk"; rm -r "$scratch"' EXIT
# No machine that runs the tests may take the writer of the images for itself.
echo 0123456789abcdef0123456789abcdef >id
mount --bind id /etc/machine-id
mount --bind id /proc/sys/kernel/random/boot_id
hostname writer

"$ostrakon" format extents.img --size 8M --quorum-count 1
(umask 077; echo 'client 127.0.0.1' >fence.map)
"$extents" voter extents.img --server-addr 127.0.52.1:4790 --fence "agent:$ostrakon fence-kill" --fence-map fence.map \
    --recovery-ms 4000 --json >voter.log &
voter=$!

# The data disk poses as NVMe over TCP, whose writes can land for about 5 s with these timeouts.
mkdir -p nvme0n1/{device,queue} numbers names
for pair in device/transport=tcp device/kato=1 queue/io_timeout=1000 'queue/write_cache=write through'; do
    echo "${pair#*=}" >"nvme0n1/${pair%%=*}"
done
ln -s "$PWD/nvme0n1" "numbers/$(cat "/sys/block/${disk#/dev/}/dev")"
ln -s "$PWD/nvme0n1" names/
mount --bind numbers /sys/dev/block
mount --bind names /sys/class/block

# A lone voter fences nobody, so the frozen client stays in quarantine.
mkfifo lines
"$extents" client extents.img "$disk" 127.0.0.1 <>lines &
echo A >lines
timeout 60 sh -c 'until grep -q A data.img; do sleep 0.1; done'
kill -STOP $!
timeout 60 sh -c 'until grep -q client_quarantined voter.log; do sleep 0.1; done'
kill $voter
wait $voter

"$ostrakon" state export extents.img --output extents.state
for name in extents.img extents.state; do gzip -9nc $name >"$folder/$name.gz"; done
