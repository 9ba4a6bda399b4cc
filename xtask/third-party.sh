#!/bin/sh
# third-party.sh OPTION...: prints the notices that the licences of a package's dependencies demand.
# The options select the package, its features and its target, as for `cargo tree`.
set -eu
tree=$("${CARGO:-cargo}" tree "$@" --edges normal,no-proc-macro --prefix none --format '{p}|{l}|{r}')
echo "$tree" | sed 's/ (\*)$//; /^ostrakon-/d; s/ v/-/' | sort -u | while IFS='|' read -r crate licence source; do
    printf '== %s\n%s\n%s\n\n' "$crate" "$licence" "$source"
    found=$(ls -d "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$crate" | head -n 1)
    [ -n "$found" ] || { echo "the source of $crate was not found: run cargo fetch" >&2; exit 1; }
    find "$found" -maxdepth 1 -type f \( -iname '*licen[cs]e*' -o -iname 'copy*' -o -iname 'notice*' \) | sort | xargs -r cat
    [ ! -d "$found/LICENSES" ] || cat "$found"/LICENSES/*
    echo
done
sysroot=$(rustc --print sysroot)
# Rust's own list omits its runtime routines.
printf '== compiler-builtins\nMIT AND Apache-2.0 WITH LLVM-exception\nhttps://github.com/rust-lang/compiler-builtins\n\n'
builtins=$sysroot/lib/rustlib/src/rust/library/compiler-builtins/LICENSE.txt
[ ! -f "$builtins" ] || cat "$builtins"
library=$sysroot/share/doc/rust/COPYRIGHT-library.html
if [ -f "$library" ]; then
    sed -E "s/<[^>]*>//g; s/&(#34|quot);/\"/g; s/&#(39|x27);/'/g; s/&(#60|lt);/</g; s/&(#62|gt);/>/g; s/&(#38|amp);/\\&/g" "$library" | grep -v '^ *$'
else
    echo "== Rust's standard library: MIT OR Apache-2.0, https://github.com/rust-lang/rust"
fi
