#!/bin/bash
# make.sh FOLDER OSTRAKON [NO_NETWORK]: lets a release write small volumes, and notes what it reads
# in them. NO_NETWORK is core's example of that release. With it, the script also makes stores.
# With `--no-fence` in its place, the script makes only stores with seats.
# With LARGE=yes, the store also uses the limits of format 4, and grows online.
# Run this once for each new format. Never make the files of a release again.
set -eu
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=yes exec unshare --map-root-user --mount "$0" "$@"
mkdir -p "$1"
cd "$1"
ostrakon=$2
scratch=$(mktemp -d -p /dev/shm)
export OSTRAKON_RUNTIME_DIR=$scratch
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -r "$scratch"' EXIT
# No machine that runs the tests may take the writer of the images for itself.
echo 0123456789abcdef0123456789abcdef >"$scratch/id"
mount --bind "$scratch/id" /etc/machine-id
mount --bind "$scratch/id" /proc/sys/kernel/random/boot_id

await() { timeout 60 sh -c 'until grep -qs "$0" "$1"; do sleep 0.1; done' "$2" "$scratch/$1.log"; }
no_fence=$([ "${3:-}" != --no-fence ] || echo "$3")
voter() {
    local role=(--fence "agent:$ostrakon fence-kill" --fence-param "plug=outlet-number-$2")
    [ -z "$no_fence" ] || role=(--seat 1)
    "$ostrakon" mount "$1" --json --server-addr "127.0.52.$2:4790" "${role[@]}" >"$scratch/$2.log" &
    pid[$2]=$!
}
kv() { "$ostrakon" kv "$1" store.img "${@:2}"; }

if [ -z "$no_fence" ]; then
    # Three voters. The first leader dies and is fenced. The copy has a leader that did not stop.
    "$ostrakon" format clean.img --size 1M --clients-max 40 --quorum-count 2
    for host in 1 2 3; do voter clean.img $host; done
    for host in 1 2 3; do await $host '"connected"'; done
    cp clean.img killed.img
    leader=$(basename "$(grep -l '"serving"' "$scratch"/*.log)" .log)
    kill -9 "${pid[$leader]}"
    sleep 20
    kill $(jobs -rp)
    wait
fi

if [ $# = 3 ] && [ -z "$no_fence" ]; then
    "$3" format electors.img
    { await elector ACTIVE; echo leave; } | "$3" run electors.img >"$scratch/elector.log"
fi

if [ $# = 3 ]; then
    "$ostrakon" format store.img --size 8M --clients-max 40 --quorum-count 1 --store $no_fence
    voter store.img 4
    for group in 1 2 3 4 5 6; do
        kv txn $(for key in $(seq 50); do echo --then put "k/$group/$key" "value-$group-$key"; done)
    done
    seq 4000 | kv put long
    printf '\0\377\n' | kv put "$(printf 'bytes\376')"
    kv put empty ''
    kv put leased yes --lease "$("$ostrakon" kv lease grant store.img 24h)"
    kv del k/2/ --prefix
    kv compact 4
    if [ -n "${LARGE:-}" ]; then
        kv put "$(printf %04096d 1)" long
        "$ostrakon" grow store.img --size 40M --store-request-max 2M
        kv txn $(for key in $(seq 1024); do echo --then put "many/$key" "$key"; done)
        printf %01800000d 1 | kv put "$(printf %0700d 2)"
    fi
    # A checkpoint follows within 5 s. The puts after it are only in the log.
    sleep 7
    for value in one two three; do kv put k/1/1 $value; done
    [ -z "${LARGE:-}" ] || kv put "$(printf %04096d 3)" logged
    cp store.img store-killed.img
    kv get '' --prefix --json >keys.jsonl
    kv get '' --prefix --json --revision 5 >keys-at-5.jsonl
    kv watch '' --prefix --from 7 --limit 57 >changes.txt
    kv export >export.jsonl
    kill "${pid[4]}"
    wait
fi
for image in *.img; do "$ostrakon" status "$image" --json >"${image%.img}.json"; done
gzip -9n $(ls -I '*.gz')
chmod 644 ./*
