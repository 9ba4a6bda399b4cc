#!/bin/bash
# make-resync.sh FOLDER OSTRAKON: kills both hosts of a pair during a resync, and keeps the standby's replica with
# its undo file. Run this once for each new format.
set -eu
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=yes exec unshare --map-root-user --mount --uts "$0" "$@"
mkdir -p "$1"
folder=$(readlink -f "$1")
ostrakon=$(readlink -f "$2")
scratch=$(mktemp -d -p /var/tmp)
cd "$scratch"
export OSTRAKON_RUNTIME_DIR=$scratch OSTRAKON_STATE_DIR=$scratch
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -r "$scratch"' EXIT
# No machine that runs the tests may take the writer of the images for itself.
echo 0123456789abcdef0123456789abcdef >id
mount --bind id /etc/machine-id
mount --bind id /proc/sys/kernel/random/boot_id
hostname writer

voter() { "$ostrakon" mount witness.img --copy "copy$1.img" --seat "$1" --server-addr "127.0.52.$1:4790" "${@:2}" >/dev/null & }
put_all() {
    for key in $(seq 100 299); do printf '{"key":"k/%d","value":"%s-%02000d"}\n' "$key" "$1" "$key"; done \
        | "$ostrakon" kv import witness.img --force
}

"$ostrakon" mirror create witness.img --copy copy1.img --size 16M
voter 1
put_all paired
voter 2
timeout 60 sh -c 'until "$0" status witness.img --require-successor >/dev/null; do sleep 1; done' "$ostrakon"
kill $!
wait $!

# These rounds reuse the pages of the first keys, so the resync overwrites the standby's only keys.
for round in 1 2; do
    put_all standalone
    "$ostrakon" kv compact witness.img "$("$ostrakon" kv put witness.img round $round)"
    sleep 6
done

# A slow disk leaves time for the kill, once half of the old values are overwritten.
half=$(($(grep -ao paired- copy2.img | wc -l) / 2))
voter 2 --io-delay-ms 100
timeout 30 sh -c 'until [ "$(grep -ao paired- copy2.img | wc -l)" -lt "$0" ]; do sleep 0.02; done' $half
kill -STOP $(jobs -p)
kill -9 $(jobs -p)
wait

for name in witness.img copy2.img copy2.img.undo; do gzip -9nc $name >"$folder/resync-$name.gz"; done
