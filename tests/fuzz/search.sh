#!/bin/sh
# cargo xtask fuzz [TARGET ...] [--minutes M]
#
# Runs libFuzzer on the named targets, or on all: blocks, messages, image, cluster, store, durable, mirror.
# Each target takes M minutes (default 1). Each module of tests/fuzz/src describes its target.
#
# The search keeps its corpus in target/fuzz/corpus. A failing input is printed as a hexadecimal
# line. Add this line to tests/fuzz/corpus/TARGET.txt, and the ordinary tests run it too.
#
# Needs a C++ compiler for libFuzzer (Debian: apt-get install --yes g++).

set -eu
help=$(sed -n '2,/^$/s/^# \?//p' "$0")
fail() { printf 'error: %s\n\n%s\n' "$2" "$help" >&2; exit "$1"; }
cd "$(dirname "$0")/../.."
kept=tests/fuzz/corpus directory=${CARGO_TARGET_DIR:-target}/fuzz minutes=1 targets=
while [ $# -gt 0 ]; do
    case $1 in
        --help | -h) echo "$help"; exit ;;
        --minutes) minutes=${2:-}; [ $# -lt 2 ] || shift ;;
        *) [ -f "$kept/$1.txt" ] || fail 2 "unknown target $1"; targets="$targets $1" ;;
    esac
    shift
done
seconds=$(awk -v minutes="$minutes" 'BEGIN { print int(minutes * 60) }')
[ "$seconds" -gt 0 ] || fail 2 "--minutes $minutes: expected a number above 0, such as 0.5"
command -v c++ >/dev/null || fail 1 "c++ is not installed"

# These are the flags of cargo-fuzz, without a sanitizer, because core has no `unsafe`. With
# `--target` they do not apply to build scripts.
host=$(rustc --print host-tuple) coverage=-Cllvm-args=-sanitizer-coverage
RUSTFLAGS="--cfg fuzzing -Cpasses=sancov-module $coverage-level=4 $coverage-inline-8bit-counters \
    $coverage-pc-table $coverage-trace-compares -Cdebug-assertions -Coverflow-checks -Ccodegen-units=1" \
    "${CARGO:-cargo}" build --release --package ostrakon-fuzz --features guided --bin guided \
    --target "$host" --target-dir "$directory"

for target in ${targets:-$(basename -s .txt "$kept"/*.txt)}; do
    corpus=$directory/corpus/$target found=$directory/found-$target
    mkdir -p "$corpus" && rm -f "$found"
    grep -n '^[^#]' "$kept/$target.txt" | while IFS=: read -r number line; do
        echo "$line" | tr a-f A-F | basenc --base16 --decode >"$corpus/kept-$number"
    done
    OSTRAKON_FUZZ_TARGET=$target "$directory/$host/release/guided" "$corpus" -max_total_time="$seconds" \
        -max_len=4096 -timeout=60 -print_final_stats=1 -exact_artifact_path="$found" && continue
    echo "error: target $target failed. To reproduce it in the tests, add this line to $kept/$target.txt:" >&2
    basenc --base16 --wrap=0 "$found" | tr A-F a-f >&2
    echo >&2
    exit 1
done
