//! What a service needs.

use super::*;

#[test]
fn checks_resources_named_by_options() {
    let host = Host::new();
    for (finding, line) in [
        ("refusal program: no such program", "-- [@/none|true]"),
        (
            "refusal program: no such program",
            "[|--filesystem /a=@/srv] -- @/srv/program",
        ),
        ("refusal program: no agent", "[--ocf none:such|-- true]"),
        (
            "refusal user: no such user",
            "--user [nobody-at-all|root] -- true",
        ),
        ("refusal user: --group", "--group [nobody-at-all|root] -- true"),
        (
            "refusal mount_point: mkdir -p",
            "--filesystem /a=@/[none|dev] -- true",
        ),
        (
            "refusal filesystem: device of the ostrakon volume",
            "--filesystem @/dev/[sda|sdb]=/b -- true",
        ),
        (
            "refusal filesystem: no such block",
            "--filesystem @/none=/b [|--on-elected a] -- true",
        ),
        (
            "hazard unlisted-device: no disk is listed",
            "--filesystem @/none=/b --on-elected a [|--disk @/dev/sdb] -- true",
        ),
        (
            "refusal address: no network interface",
            "--address 127.0.0.9/8@[none|lo] -- true",
        ),
        ("refusal disk: no such block", "--disk @/dev/[none|sdb]"),
        ("refusal disk: no disks configured", "[|--disk none] -- true"),
        ("warning program: is empty", "--check '[ |true]' -- true"),
        ("hazard daemon-client: through a daemon", "-- [virsh|true]"),
        ("hazard daemon-client: systemd-run", "-- systemd-run [|--scope] a"),
        (
            "hazard daemon-client: docker",
            "--on-deposed 'docker start b' -- sh -c 'cd /; [|echo] docker run a'",
        ),
        (
            "refusal options: with docker",
            "--filesystem /a=/b -- env A=1 [|echo] docker run a",
        ),
        (
            "warning program: --check",
            "--check '[@/none|/bin/sh] -q' -- true",
        ),
        ("warning program: --on-deposed", "--on-deposed [@/none|cd]"),
    ] {
        host.differs(finding, line);
    }
    for (level, tool) in [("blocks", "mount"), ("warning", "findmnt"), ("warning", "fuser")] {
        let name = if tool == "mount" { "mount command" } else { tool };
        let finding = format!("{level} program: {name} is missing");
        host.changes(
            &finding,
            "--filesystem /a=/b --user root --unit a",
            ":",
            &format!("program {tool} :"),
        );
    }
}

#[test]
fn checks_systemd_units() {
    let host = Host::new();
    host.changes("refusal unit: systemctl is not", "--unit a", ":", "unit ''");
    for (finding, shown) in [
        ("refusal unit: no such unit", "LoadState=masked"),
        ("refusal unit: systemctl disable --now a", "UnitFileState=enabled"),
        ("refusal unit: expected a service", "Id=a.target"),
        ("refusal unit: b.service", "ConsistsOf=b.service"),
        ("refusal unit: KillMode=none", "KillMode=none"),
        ("refusal unit: ExecStopPost", r"Type=oneshot\nExecStop=b"),
        ("refusal unit: CollectMode", "CollectMode=inactive-or-failed"),
        ("refusal unit: systemctl stop a", "ActiveState=active"),
        ("hazard unit-trigger: a.socket", "TriggeredBy=a.socket"),
        ("hazard unit-trigger: b.service", "BoundBy=b.service"),
        ("hazard unit-trigger: b.service", "OnFailureOf=b.service"),
        ("hazard unit-trigger: b.service", "OnSuccessOf=b.service"),
    ] {
        host.changes(finding, "--unit a", &format!("unit '{shown}'"), "unit ''");
    }
    host.changes(
        "refusal unit: PrivateTmp",
        "--unit a --filesystem /a=/b",
        "link proc/1/ns/mnt a; link proc/self/ns/mnt b",
        "link proc/self/ns/mnt a",
    );
}

#[test]
fn checks_network_shares() {
    let host = Host::new();
    for (finding, line, options) in [
        (
            "hazard network-share: after the lease",
            "--fence lease --on-elected true --on-deposed true",
            "hard",
        ),
        ("hazard network-share: is soft", HOOKS, "soft"),
        ("warning shares: server is down", SERVICE, "hard"),
    ] {
        host.changes(
            finding,
            line,
            &format!("mounted /home nfs4 rw,{options}"),
            "mounted /home nfs4 ro",
        );
    }
    host.changes(
        "hazard network-share: FUSE daemon",
        HOOKS,
        "mounted /home fuse.glusterfs rw,user_id=0",
        "mounted /home fuse.glusterfs rw,user_id=1000",
    );
}

#[test]
fn program_with_namespaces_starts_beside_an_unsafe_share() {
    if !ostrakon_supervisor::namespace::are_granted().unwrap() {
        return ostrakon_harness::skipped::note("a read-only share", "no namespaces, which take root");
    }

    let host = Host::new();
    host.sh("mounted /home cifs rw,soft");
    for line in [SERVICE, "--fence lease -- true"] {
        host.expect(true, "warning shares: sees /home as read-only", line);
        host.expect(false, "hazard network-share: ", line);
    }
    host.expect(
        false,
        "warning shares: as read-only",
        &format!("--accept-hazard network-share {SERVICE}"),
    );

    host.expect(true, "hazard network-share: is soft", &format!("{HOOKS} -- true"));
    host.sh("echo '99 1 0:99 / / rw - autofs systemd-1 rw' >>proc/self/mountinfo");
    host.expect(true, "hazard network-share: is soft", SERVICE);
}

#[test]
fn rejects_data_disk_mounted_at_boot() {
    let host = Host::new();
    host.sh("disk sdb1 sdb; put sys/class/block/sdb1/partition 1");
    host.sh("disk sdc; multipath; link dev/disk/by-uuid/1f dev/sdb; says blkid 'a b'");
    for (bad, good) in [
        (
            "/dev/sdb /srv xfs defaults 0 0",
            " #/dev/sdb /srv xfs defaults 0 0",
        ),
        (r"UUID=1f\t/srv xfs nofail", "UUID=1f /srv xfs nofail,noauto"),
        (r"LABEL=a\\040b /srv xfs", "LABEL=a /srv xfs"),
        (
            "/dev/sdb1 /srv xfs noauto,x-systemd.automount",
            "/dev/sdc /srv xfs defaults",
        ),
        ("/dev/dm-0 /srv xfs ro", "tmpfs /srv tmpfs"),
    ] {
        let [bad, good] = [bad, good].map(|line| format!(r"put etc/fstab '# \0374\n{line}'"));
        host.changes("refusal boot_mount: /etc/fstab:2", SERVICE, &bad, &good);
    }
    host.differs(
        "hazard boot-mount: at /srv",
        "--filesystem @/dev/sdb=[/srv|/data] -- true",
    );
    let enable = "put srv.mount What=/dev/sdb; link etc/systemd/system/a.target.wants/srv.mount srv.mount";
    host.changes(
        "refusal boot_mount: disable --now srv.mount",
        SERVICE,
        enable,
        "rm -r etc/systemd",
    );
}

#[test]
fn asks_systemd_which_mounts_another_unit_starts() {
    let host = Host::new();
    host.sh("mkdir -p run/systemd/system; put etc/fstab '/dev/sdb /srv xfs noauto'");
    let systemd = |mount: &str, starter: &str| {
        format!(
            r#"program systemctl "case \"\$*\" in *.mount*) printf 'Id=a.mount\n\nId=srv.mount\nLoadState=loaded\n\
FragmentPath=/run/srv.mount\nWhat=/dev/sdb\nWhere=/srv\n{mount}\n';; *) printf 'ActiveState=inactive\n{starter}\n';; esac""#
        )
    };

    let pulled = systemd("RequiredBy=backup.service", "UnitFileState=enabled");
    for harmless in [
        systemd("RequiredBy=", "UnitFileState=enabled"),
        systemd("RequiredBy=backup.service", "UnitFileState=disabled"),
    ] {
        host.changes("refusal boot_mount: backup.service", SERVICE, &pulled, &harmless);
    }
    host.sh(&pulled);
    host.expect(
        false,
        "refusal boot_mount: ",
        "--fence script:true --disk @/dev/sdb --unit backup.service",
    );

    host.changes(
        "warning boot_mount: cannot determine",
        SERVICE,
        "program systemctl 'exit 1'",
        "program systemctl true",
    );
}

#[test]
fn rejects_missing_namespace_support_when_required() {
    let host = Host::new();
    let is_refused = |line, granted| {
        let mut findings = Findings::default();
        ostrakon_daemon::setup::report_namespaces(&host.options(line), &Ok(granted), &mut findings);
        findings.accept().is_err()
    };
    for line in [
        "--filesystem /a=/b -- true",
        "--fence scsi -- true",
        "--fence lease -- true",
    ] {
        assert!(is_refused(line, false) && !is_refused(line, true), "{line}");
    }
    assert!(!is_refused(SERVICE, false));
    let mut findings = Findings::default();
    let failure = Err(std::io::ErrorKind::OutOfMemory.into());
    ostrakon_daemon::setup::report_namespaces(&host.options(SERVICE), &failure, &mut findings);
    assert!(
        findings
            .accept()
            .unwrap_err()
            .why
            .to_string()
            .contains("cannot create")
    );
}

/// Capabilities belong to a thread, so other tests keep theirs.
#[test]
fn reports_missing_root_privileges() {
    let host = Host::new();
    let without_rights = move || {
        let mut rights = rustix::thread::capabilities(None).unwrap();
        rights.effective = rustix::thread::CapabilitySet::empty();
        rustix::thread::set_capabilities(None, rights).unwrap();
        host.differs("warning rights: no namespaces", "[-- true|--unit a]");
        host.differs(
            "warning rights: CAP_SYS_PTRACE",
            "--disk [@/dev/sdb|none] -- true",
        );
        host.changes(
            "refusal volume: cannot write",
            SERVICE,
            "chmod 400 dev/sda",
            "chmod 600 dev/sda",
        );
    };
    std::thread::spawn(without_rights).join().unwrap();
}
