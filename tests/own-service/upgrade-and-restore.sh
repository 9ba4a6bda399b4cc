# Continues the bash session of docs/direct-writers.md, with `extents-2` in PATH too.

# Upgrade: the new build joins as a standby, and converts the state when it first leads.
ostrakon state export meta.img --output before.state
extents-2 voter meta.img --server-addr 127.0.0.1:4793 "${options[@]}" >>voters.log & new=$!
until ostrakon move meta.img 127.0.0.1:4793; do sleep 1; done
ostrakon status meta.img | grep ^Application   # prints Application: extents version 2; state 100% full (144 of 144 bytes)
kill "${old[@]}"; wait "${old[@]}"             # in production, restart them with the new build
echo C | extents-2 client meta.img data.img 127.0.0.1   # prints extent …

# Back up the state while a client holds an extent, lose the volume, and restore it.
exec 3> >(extents-2 client meta.img data.img 127.0.0.1); writer=$!
echo D >&3; until grep -q D data.img; do sleep 0.1; done
ostrakon state export meta.img --output extents.state   # lists that client
exec 3>&-; wait $writer                                 # which then closes
kill $new; wait $new
rm meta.img                                             # the volume is lost
ostrakon format meta.img --size 8M --quorum-count 1
ostrakon state import meta.img extents.state
extents-2 voter meta.img --server-addr 127.0.0.1:4793 "${options[@]}" >>voters.log & new=$!
while ostrakon status meta.img | grep -q 'client at'; do sleep 1; done
echo E | extents-2 client meta.img data.img 127.0.0.1   # prints extent 0, generation …
kill $new; wait $new
