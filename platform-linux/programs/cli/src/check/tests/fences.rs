//! Agents, their map, and the watchdog.

use ostrakon_core::FenceParam;
use ostrakon_daemon::setup::Topic;
use ostrakon_fence::host_at;

use super::*;

const MAPPED: &str = "--fence agent:@/sbin/fence_mock --fence-map @/map";
const GOOD_MAP: &str = r#"map "$OWN plug=0a\n192.0.2.2 plug=0b\n192.0.2.3 plug=0c""#;
const WATCHED: &str = "--fence lease --watchdog @/dev/watchdog3";

#[test]
fn queries_fence_status_of_each_mapped_host() {
    let host = Host::new();
    host.sh(GOOD_MAP).expect(false, "blocks fence_status: ", MAPPED);
    host.expect(false, "warning fence_status: ", "--fence lease --fence-map @/map");
    host.changes(
        "refusal fence_agent: no such program",
        MAPPED,
        GOOD_MAP,
        "agent fence_mock",
    );
    host.expect(true, "good fence_status: 192.0.2.3 is on", MAPPED);
    for (finding, spoil) in [
        ("refusal fence_map: --fence-map", "chmod 644 map"),
        ("warning fence_map: DNS", "echo '* ip=pdu.invalid' >>map"),
        ("blocks fence_status: no entry for this host", "map ''"),
        ("blocks fence_status: no other host", "sed -i /^192/d map"),
        (
            "warning fence_status: whether other hosts can fence it is unknown",
            "sed -i s/0a/1a/ map",
        ),
        (
            "blocks fence_status: is off, but it is running",
            "sed -i s/0a/2a/ map",
        ),
        (
            "blocks fence_status: cannot get the power status of 192.0.2.3",
            "sed -i s/0c/1c/ map",
        ),
        ("warning fence_status: 192.0.2.2 is off", "sed -i s/0b/2b/ map"),
    ] {
        host.changes(finding, MAPPED, spoil, GOOD_MAP);
    }
    host.sh("sed -i s/0c/1c/ map");
    for second in ["lease", "script:true"] {
        host.differs(
            "blocks fence_status: cannot get the power status",
            &format!("{MAPPED} [|--fence {second}]"),
        );
    }
}

#[test]
fn running_voter_reports_a_map_that_has_outgrown_its_derived_timeout() {
    let host = Host::new();
    let metadata = r#"<resource-agent><action name=\"off\"/></resource-agent>"#;
    host.sh(&format!("program fence_mock \"echo '{metadata}'\"; {GOOD_MAP}"));
    let (setup, _) = Setup::examine(host.options(MAPPED));
    let is_reported = || {
        let risks = setup.risks(None);
        risks
            .iter()
            .any(|risk| risk.to_string().contains("has started with a fence-timeout"))
    };

    assert!(!is_reported());
    host.sh("echo '* power_timeout=20 delay=10' >>map");
    assert!(is_reported());
}

#[test]
fn standby_detects_takeover_blockers() {
    let host = Host::new();
    let all = format!("agent fence_mock; program served :; rm -rf dev/sdb proc; disk sdb; {GOOD_MAP}");
    let (setup, _) = Setup::examine(
        host.sh(&all)
            .options(&format!("{MAPPED} --disk @/dev/sdb -- @/sbin/served")),
    );
    let leader = host_at("192.0.2.2:340".parse().unwrap(), FenceParam::default());
    let topics = || {
        setup
            .obstacles(Some(&leader))
            .findings
            .iter()
            .map(|finding| finding.topic)
            .collect::<Vec<_>>()
    };
    for (topic, spoil) in [
        (Topic::Program, "rm sbin/served"),
        (Topic::Disk, "rm dev/sdb"),
        (
            Topic::Disk,
            "put proc/self/mountinfo '2 1 8:0 / /srv rw - xfs /dev/sdb rw'",
        ),
        (Topic::Disk, ": >dev/sdb"),
        (Topic::FenceStatus, "sed -i /0b/d map"),
        (Topic::FenceStatus, "sed -i s/0b/1b/ map"),
        (Topic::FenceStatus, "sed -i s/0b/2b/ map"),
    ] {
        host.sh(spoil);
        assert_eq!(topics(), [topic], "{spoil}");
        host.sh(&all);
        assert_eq!(topics(), [], "{spoil}");
    }
}

#[test]
fn slow_or_untrusted_fence_device_gets_its_own_remedy() {
    let host = Host::new();
    host.sh(r#"map "$OWN plug=0a\n192.0.2.2 plug=0b power_wait=30"; agent fence_mock"#);
    let finding = "blocks fence_status: raise fence-timeout";
    host.differs(finding, &format!("{MAPPED} --fence-timeout-ms [30000|90000]"));
    let (setup, _) = Setup::examine(host.options(MAPPED));
    let obstacles = setup.obstacles(Some(&host_at(
        "192.0.2.2:340".parse().unwrap(),
        FenceParam::default(),
    )));
    assert!(
        obstacles
            .findings
            .iter()
            .any(|it| it.text.contains("raise fence-timeout")),
        "{:?}",
        obstacles.findings
    );
    host.changes(
        "blocks fence_status: ssl_insecure=1",
        MAPPED,
        "program fence_mock 'echo CERTIFICATE_VERIFY_FAILED >&2; exit 1'",
        "program fence_mock 'exit 1'",
    );
}

#[test]
fn reports_unsuitable_fence_agents() {
    let host = Host::new();
    host.sh("agent fence_ipmilan; agent fence_brocade; agent fence_dummy");
    host.differs(
        "warning fence_agent: cannot fence another",
        "--fence ['agent:ostrakon fence-kill'|script:true]",
    );
    host.differs(
        "hazard dummy-fence: does not power anything off",
        "--fence agent:@/sbin/fence_[dummy|ipmilan]",
    );
    host.differs(
        "hazard storage-fence: keeps running after",
        "--fence agent:@/sbin/fence_brocade [--unit a|-- true]",
    );
    host.changes(
        "warning fence_agent: exposes its password",
        "--fence agent:@/sbin/fence_ipmilan",
        "mounted /proc proc rw",
        "mounted /proc proc rw,hidepid=invisible",
    );
    host.differs("refusal reservations: --fence scsi", "--fence [scsi|lease]");
}

#[test]
fn watchdog_is_examined_without_opening_it() {
    let host = Host::new();
    for (finding, spoil) in [
        ("refusal watchdog: cannot be opened", ":"),
        (
            "refusal watchdog: not a watchdog",
            "rm dev/watchdog3; touch dev/watchdog3",
        ),
        (
            "refusal watchdog: stop_on_reboot=0",
            "put sys/module/watchdog/parameters/stop_on_reboot -1",
        ),
        ("refusal watchdog: expected inactive", "watchdog state active"),
        (
            "refusal watchdog: cannot reset the host",
            "watchdog options 0x8080",
        ),
        ("refusal watchdog: --lease-ms 30000", "watchdog min_timeout 30"),
        (
            "hazard weak-watchdog: softdog",
            "watchdog identity 'Software Watchdog'",
        ),
    ] {
        host.changes(finding, WATCHED, spoil, "watchdog options 0x8180");
    }
    host.expect(true, "good watchdog: ", WATCHED);
    let note = format!(
        ".{}",
        ostrakon_sys::runtime::RuntimeDir::default_dir()
            .watchdog_note_path(3)
            .display()
    );
    let write = |words| {
        format!(
            "put {note} ''; printf '{words} {}' >{note}",
            ostrakon_linux_shim::machine::boot_id()
        )
    };
    host.changes(
        "refusal watchdog: has to reset",
        WATCHED,
        &write("reset due"),
        &write("quiet now"),
    );
    let other_mount = std::fs::File::open(host.path(&note)).unwrap();
    other_mount.lock().unwrap();
    host.expect(true, "refusal watchdog: busy", WATCHED);
    other_mount.unlock().unwrap();
    host.expect(false, "refusal watchdog: ", WATCHED);
    let systemd =
        |time| format!(r"says systemctl 'WatchdogDevice=/dev/watchdog3\nRebootWatchdogUSec={time}'");
    host.changes(
        "hazard shared-watchdog: systemd may keep feeding",
        WATCHED,
        &systemd("10min"),
        &systemd("0"),
    );
    host.sh("mkdir sys/module/ipmi_watchdog");
    host.differs(
        "hazard weak-watchdog: ipmi_watchdog",
        "--fence lease --watchdog @/dev/watchdog[|3]",
    );
}
