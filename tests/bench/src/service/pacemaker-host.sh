#!/bin/sh
# Boots one host of Pacemaker. Run it in new mount, UTS and IPC namespaces.
#
# NODE is the host's name, DISK its data disk, and GROUP the resources of the service. The other
# host has OTHER_DISK and the network namespace OTHER_NET, which the process BENCH can see.
set -eu
cd /

hostname "$NODE"
for folder in /run /dev/shm /srv /var/log /var/lib/corosync /var/lib/pacemaker; do
    mount -t tmpfs -o mode=755 none $folder
done
chmod 1777 /dev/shm
mkdir /run/resource-agents /run/agents
install -d -o hacluster -g haclient /var/log/pacemaker /var/lib/pacemaker/cib \
    /var/lib/pacemaker/cores /var/lib/pacemaker/pengine
ln -s "$DISK" /run/data-disk

# The agent `anything` logs in as etcd. That needs a shell, and a slow profile must not count.
sed '/^etcd:/s|[^:]*$|/bin/sh|' /etc/passwd >/run/passwd
mount --bind /run/passwd /etc/passwd
mount --bind /dev/null /etc/profile

# The fence does what a loss of power would: it ends the processes, the address and the mount.
install /dev/stdin /run/agents/fence_kill <<END
#!/bin/sh
outside() { nsenter --target $BENCH --mount "\$@" || exit 1; }
case \$(sed -n 's/^action=//p') in
metadata) echo '<resource-agent name="fence_kill"><parameters/><actions/></resource-agent>' ;;
off | reboot)
    while pids=\$(outside ip netns pids $OTHER_NET) && [ "\$pids" ]; do kill -KILL \$pids; done
    outside ip -n $OTHER_NET address flush to 10.77.0.100
    while [ -e /sys/fs/ext4/${OTHER_DISK#/dev/} ]; do sleep 0.01; done
    ;;
esac
END
# Pacemaker looks for fence agents only in /usr/sbin.
mount -t overlay -o lowerdir=/run/agents:/usr/sbin none /usr/sbin

# Stickiness keeps the service where it is when a host returns.
install -o hacluster -g haclient -m 600 /dev/stdin /var/lib/pacemaker/cib/cib.xml <<END
<cib validate-with="pacemaker-3.0" admin_epoch="0" epoch="1" num_updates="0"><configuration>
  <crm_config><cluster_property_set id="cib-bootstrap-options">
    <nvpair id="first-election" name="dc-deadtime" value="5s"/>
  </cluster_property_set></crm_config>
  <nodes/>
  <resources>
    <primitive id="fence" class="stonith" type="fence_kill"><instance_attributes id="plugs">
      <nvpair id="hosts" name="pcmk_host_list" value="a b"/>
    </instance_attributes></primitive>
    <group id="service"><meta_attributes id="meta">
      <nvpair id="stay" name="resource-stickiness" value="100"/>
    </meta_attributes>$GROUP</group>
  </resources>
  <constraints/>
</configuration><status/></cib>
END

cat >/run/corosync.conf <<END
totem {
    version: 2
    cluster_name: bench
}
system {
    move_to_root_cgroup: no
}
logging {
    to_stderr: yes
    to_syslog: no
}
quorum {
    provider: corosync_votequorum
    two_node: 1
}
nodelist {
    node {
        name: a
        nodeid: 1
        ring0_addr: 10.77.0.1
    }
    node {
        name: b
        nodeid: 2
        ring0_addr: 10.77.0.2
    }
}
END
corosync -f -c /run/corosync.conf &
until corosync-cmapctl >/dev/null 2>&1; do
    kill -0 $!
    sleep 0.1
done
PCMK_logfacility=none exec pacemakerd
