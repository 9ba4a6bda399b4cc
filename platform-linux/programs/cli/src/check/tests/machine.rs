//! The machine, its port and its files.

use ostrakon_sys::runtime::RuntimeDir;

use super::*;

const LEASE: &str = "--fence lease";

#[test]
fn checks_host_settings() {
    let host = Host::new();
    let shared = format!(
        "mounted {}/ostrakon tmpfs rw",
        RuntimeDir::default_dir().path().display()
    );
    for (finding, spoil, mend) in [
        (
            "warning machine: machine-id",
            "put etc/machine-id uninitialized",
            "printf %032d 1 >etc/machine-id",
        ),
        ("hazard fake-boot-id: OpenVZ", "mkdir -p proc/vz", "mkdir proc/bc"),
        (
            "hazard fake-boot-id: gVisor",
            "put proc/version 'Linux version 4.4.0 #1 SMP Sun Jan 10 15:06:54 PST 2016'",
            "put proc/version 'Linux version 6.1.0'",
        ),
        ("warning machine: private lock directory", "container", &shared),
        ("hazard suspend: sleep.target", "masked", "masked sleep.target"),
        (
            "hazard suspend: sleep.target",
            "masked suspend.target hibernate.target hybrid-sleep.target",
            "masked suspend.target hibernate.target hybrid-sleep.target systemd-suspend-then-hibernate.service",
        ),
        (
            "hazard suspend: sleep.target",
            r"masked; says systemd-analyze 'AllowSuspend=no\nAllowHibernation=no\nAllowSuspend=yes'",
            r"says systemd-analyze 'AllowSuspend=no\nAllowHibernation=no'",
        ),
        (
            "hazard virtual-machine: a pause",
            "program systemd-detect-virt 'kill $$'; put proc/cpuinfo 'flags : hypervisor'",
            "rm proc/cpuinfo",
        ),
        ("refusal sysfs: /sys/dev/block", "rm -r sys/dev", "disk sda"),
    ] {
        host.changes(finding, LEASE, spoil, mend);
    }
}

#[test]
fn virtual_machine_warns_without_hypervisor_fence_agent() {
    let host = Host::new();
    host.sh("says systemd-detect-virt vmware; agent fence_redfish");
    host.differs(
        "hazard virtual-machine: fence_vmware_rest",
        "--fence [lease|script:true]",
    );
    for fence in ["scsi", "agent:@/sbin/fence_redfish"] {
        host.differs(
            "warning virtual_machine: fence_vmware_rest",
            &format!("--fence [{fence}|script:true]"),
        );
    }
}

#[test]
fn rejects_cache_too_large_for_host_or_container() {
    let host = Host::new();
    host.sh("put proc/meminfo 'MemTotal: 4194304 kB'");
    host.differs("refusal machine: at most 2048M", "--store-cache [2049M|2G]");
    host.sh("put proc/self/cgroup 0::/a/b; put sys/fs/cgroup/a/b/memory.max max");
    host.sh("put sys/fs/cgroup/a/memory.max 268435456");
    host.differs("refusal machine: at most 128M", "--store-cache [129M|128M]");
    host.sh("put proc/self/cgroup 4:memory:/c; put sys/fs/cgroup/memory/memory.limit_in_bytes 134217728");
    host.differs("refusal machine: at most 64M", "--store-cache [65M|64M]");
}

#[test]
fn checks_address_and_port() {
    let host = Host::new();
    host.differs(
        "refusal port: no such address",
        "[--server-addr 192.0.2.1:20340|]",
    );
    host.differs("warning port: no other host", "[|--server-addr 192.0.2.1:340]");
    host.differs("warning port: below 512", "--server-addr 192.0.2.1:[512|511]");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("--server-addr {}", taken.local_addr().unwrap());
    host.expect(true, "refusal port: has this port", &line);
    let _own_mount = host.lock();
    host.expect(false, "refusal port: has this port", &line);
}

#[test]
fn checks_output_file_paths() {
    let host = Host::new();
    host.changes(
        "refusal files: mkdir -p",
        "--metrics-file @/a/m.prom",
        ":",
        "mkdir a",
    );
    host.changes(
        "refusal files: --events",
        "--events @/b/log -- true",
        ":",
        "mkdir b",
    );
    host.differs("refusal files: is a directory", "--events @/b[|/log] -- true");
    host.differs("warning files: node_exporter", "--metrics-file @/m.[txt|prom]");
    host.changes("refusal files: its lock", LEASE, "chmod 777 .", "chmod 700 .");
}
