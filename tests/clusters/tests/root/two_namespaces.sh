# Two network namespaces act as the hosts of a Redis service, with a file as the device. It needs root, iproute2,
# redis-server, and `ostrakon` in PATH. Run it in bash, in an empty directory. database.rs does that.

ip netns add one
ip netns add two
ip link add eth0 netns one type veth peer name eth0 netns two
ip -n one address add 10.0.0.1/24 dev eth0
ip -n two address add 10.0.0.2/24 dev eth0
ip -n one link set eth0 up
ip -n two link set eth0 up
ip -n two link set lo up

mkdir redis                                                # shared by both hosts
REDIS="redis-server --bind 0.0.0.0 --protected-mode no --dir redis \
    --appendonly yes --appendfsync always"
ostrakon format volume.img --size 8M --quorum-count 1
ip netns exec one ostrakon run volume.img --server-addr 10.0.0.1:7000 \
    --fence "agent:ostrakon fence-kill" -- $REDIS &
until ip netns exec two redis-cli -h 10.0.0.1 ping; do sleep 1; done
ip netns exec two ostrakon run volume.img --server-addr 10.0.0.2:7000 \
    --fence "agent:ostrakon fence-kill" -- $REDIS &

ip netns exec two redis-cli -h 10.0.0.1 set town Delphi    # OK: acknowledged
kill -9 $(ip netns pids one)                               # host one crashes
until ip netns exec two redis-cli -h 10.0.0.2 ping; do sleep 1; done
ip netns exec two redis-cli -h 10.0.0.2 get town           # "Delphi", from host two
ostrakon status volume.img                                 # host two serves

kill %2                                                    # host two leaves cleanly
wait
ip netns delete one
ip netns delete two
