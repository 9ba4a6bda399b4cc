#!/bin/bash
# make-interrupted.sh FOLDER OSTRAKON: kills two commands of a release, and keeps what they leave on
# their devices. It needs strace. Run this once for each new format.
set -eu
old=$(dirname "$(readlink -f "$0")")/0.4.0/store.img.gz
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=yes exec unshare --map-root-user --mount --uts "$0" "$@"
mkdir -p "$1"
cd "$1"
ostrakon=$2
scratch=$(mktemp -d -p /dev/shm)
export OSTRAKON_RUNTIME_DIR=$scratch OSTRAKON_STATE_DIR=$scratch
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -r "$scratch"' EXIT
# No machine that runs the tests may take the writer of the images for itself.
echo 0123456789abcdef0123456789abcdef >"$scratch/id"
mount --bind "$scratch/id" /etc/machine-id
mount --bind "$scratch/id" /proc/sys/kernel/random/boot_id
hostname writer
umask 077

# The mark of an unfinished import, in a store and in its salvaged export. A slow disk leaves time for the kill.
for key in $(seq 100 299); do printf '{"key":"k/%d","value":"%08000d"}\n' "$key" "$key"; done >import-input.jsonl
"$ostrakon" format import.img --size 16M --clients-max 40 --quorum-count 1 --store --no-fence
"$ostrakon" mount import.img --seat 1 --server-addr 127.0.52.1:4790 --io-delay-ms 200 >/dev/null &
voter=$!
"$ostrakon" kv import import.img import-input.jsonl &
importer=$!
timeout 60 sh -c 'until grep -qa k/100 import.img; do sleep 0.05; done'
kill -9 $importer
kill $voter
wait
"$ostrakon" kv export import.img --salvage >import-salvaged.jsonl || [ $? = 10 ]

# The same mark on a card for firmware. Its leader stops cleanly, so a board has nobody to fence.
for key in $(seq 1000 1999); do printf '{"key":"k/%d","value":"%0100d"}\n' "$key" "$key"; done >"$scratch/input"
"$ostrakon" format import-card.img --size 2M --quorum-count 1 --kv-volume-bytes 2M --kv-value-bytes 256
"$ostrakon" mount import-card.img --server-addr 127.0.52.1:4790 --fence "agent:$ostrakon fence-kill" --io-delay-ms 200 >/dev/null &
voter=$!
"$ostrakon" kv import import-card.img "$scratch/input" &
importer=$!
timeout 120 sh -c 'until grep -qa k/1000 import-card.img; do sleep 0.05; done'
kill -9 $importer
kill $voter
wait

# A witness label without an id. The first two writes to the future witness are its labels.
gzip -dc "$old" >convert-witness.img
strace -f -o /dev/null -P "$PWD/convert-witness.img" -e inject=pwrite64,pwritev,pwritev2:signal=KILL:when=3 \
    "$ostrakon" mirror convert convert-witness.img --copy convert-copy.img --voters-are-stopped || [ $? = 137 ]

gzip -9n $(ls -I '*.gz')
chmod 644 ./*
