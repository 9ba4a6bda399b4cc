#!/bin/bash
# make-copies.sh FOLDER OSTRAKON: lets a release give the store of 0.4.0 two copies and a witness.
# Both hosts are killed while their copies are paired. Run this once for each new format.
set -eu
old=$(dirname "$(readlink -f "$0")")/0.4.0/store.img.gz
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=yes exec unshare --map-root-user --mount "$0" "$@"
mkdir "$1"
cd "$1"
scratch=$(mktemp -d -p /dev/shm)
export OSTRAKON_RUNTIME_DIR=$scratch OSTRAKON_STATE_DIR=$scratch
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -r "$scratch"' EXIT
# No machine that runs the tests may take the writer of the images for itself.
echo 0123456789abcdef0123456789abcdef >"$scratch/id"
mount --bind "$scratch/id" /etc/machine-id
mount --bind "$scratch/id" /proc/sys/kernel/random/boot_id

gzip -dc "$old" >witness.img
"$2" mirror convert witness.img --copy copy1.img --voters-are-stopped
for seat in 1 2; do
    "$2" mount witness.img --copy copy$seat.img --seat $seat --server-addr 127.0.52.$seat:4790 >/dev/null &
done
until "$2" status witness.img --require-successor >/dev/null; do sleep 1; done
kill -STOP $(jobs -p)
kill -9 $(jobs -p)
wait
gzip -9n ./*
chmod 644 ./*
