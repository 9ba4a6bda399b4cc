//! What a hazard means for `check`, a start and a running voter, and where it is none.

use std::collections::BTreeSet;

use ostrakon_core::{Duration, VolumeId};
use ostrakon_daemon::report::Narrator;
use ostrakon_host::HostEvent;
use ostrakon_offline::mirror::{CreateOptions, create};
use ostrakon_sys::runtime::RuntimeDir;

use super::*;

const VIRTUAL_MACHINE: &str = "put proc/cpuinfo 'flags : hypervisor'";

const NVME: &str = "disk nvme0n1; fact nvme0n1/device/transport tcp; fact nvme0n1/device/kato 5
    fact nvme0n1/queue/io_timeout 30000";

/// The findings of all checks that precede a mount.
fn at_start(options: Options) -> Vec<Finding> {
    let (setup, first) = Setup::examine_for_start(options);
    let (volume, stack) = setup.options.open(Access::Read, || true).unwrap().unwrap();
    let all = [
        first,
        setup.examine_device(&volume, &stack),
        setup.examine_paths(),
    ];
    all.iter().flat_map(Findings::iter).cloned().collect()
}

fn while_running(setup: &Setup) -> Vec<Finding> {
    [setup.risks(None), setup.tool_risks(), setup.disk_risks()].concat()
}

/// The names of the hazards that `check` refuses. A start must refuse the same.
#[track_caller]
fn refused(options: Options) -> Vec<String> {
    let names = |findings: Vec<Finding>| {
        let refusals = findings
            .iter()
            .filter(|each| each.level == Level::Refusal(Cause::Host));
        let names: BTreeSet<_> = refusals
            .filter_map(|each| Some(each.hazard?.to_string()))
            .collect();
        names.into_iter().collect::<Vec<_>>()
    };

    let checked = names(Setup::examine_all(options.clone()).1.iter().cloned().collect());
    assert_eq!(names(at_start(options)), checked);
    checked
}

impl Host {
    /// A hazard is refused by `check` and by a start, unless it is accepted. A running voter reports it either
    /// way, and can still take over.
    #[track_caller]
    pub(super) fn expect_hazard(&self, is_there: bool, name: &str, words: &str, line: &str) {
        let is_it = |each: &&Finding| {
            each.to_string().contains(&format!("hazard {name}: ")) && each.to_string().contains(words)
        };
        let level = |findings: &[Finding]| findings.iter().find(is_it).map(|each| each.level);

        let (setup, findings) = Setup::examine_all(self.options(line));
        let checked: Vec<_> = findings.iter().cloned().collect();
        let expected = is_there.then_some(Level::Refusal(Cause::Host));
        assert_eq!(
            level(&checked),
            expected,
            "check: {name}: {words}\n{line}\n{checked:#?}"
        );
        assert_eq!(
            level(&at_start(self.options(line))),
            expected,
            "start: {name}: {line}"
        );
        assert_eq!(
            level(&while_running(&setup)),
            is_there.then_some(Level::Risk),
            "{name}: {line}"
        );
        if !is_there {
            return;
        }
        assert!(
            while_running(&setup)
                .iter()
                .filter(is_it)
                .all(Finding::blocks_start)
        );
        assert!(
            setup
                .obstacles(None)
                .findings
                .iter()
                .all(|each| each.hazard.is_none())
        );

        let accepting = self.options(&format!("--accept-hazard {name} {line}"));
        assert!(!refused(accepting.clone()).contains(&name.to_owned()));
        // A leader shows it too, although it does not read the data disks.
        let (leader, _) = Setup::examine_for_start(accepting);
        let risks = [leader.risks(None), leader.tool_risks()].concat();
        assert!(!risks.iter().filter(is_it).any(Finding::blocks_start));
        let shown = risks.iter().find(is_it).map(Finding::to_string);
        assert!(
            shown.is_some_and(|shown| shown.starts_with("accepted hazard")),
            "{risks:#?}"
        );
    }

    fn io_timeout(&self, line: &str) -> Duration {
        Setup::examine(self.options(line)).0.options.io_timeout
    }
}

#[test]
fn check_lists_every_hazard_and_accepts_only_the_named_ones() {
    let host = Host::new();
    host.sh(VIRTUAL_MACHINE)
        .sh("mkdir proc/vz; fact sdb/queue/write_cache 'write back'");
    let line = "--fence lease --watchdog @/w --disk @/dev/sdb";
    assert_eq!(
        refused(host.options(line)),
        ["fake-boot-id", "virtual-machine", "volatile-cache"]
    );

    let options = host.options(&format!("{line} --accept-hazard fake-boot-id,volatile-cache"));
    assert_eq!(refused(options.clone()), ["virtual-machine"]);

    let (setup, findings) = Setup::examine_all(options);
    let file = &ServiceFile::default();
    let report = Report {
        setup,
        findings,
        file,
    };
    let text = report.text();
    assert!(
        text.contains("warning  accepted hazard volatile-cache: sdb"),
        "{text}"
    );
    assert!(text.contains("accept-hazard = [\"virtual-machine\"]"), "{text}");
    assert!(
        report
            .json()
            .to_string()
            .contains("\"hazard\":\"virtual-machine\"")
    );
}

#[test]
fn host_hazards_need_a_volume_that_another_machine_can_open() {
    let host = Host::new();
    host.sh(VIRTUAL_MACHINE)
        .sh("mkdir -p proc/vz; masked; agent fence_dummy")
        .sh("rm sys/class/block/sda; cp dev/sda dev/loop0; disk loop0; fact loop0/loop/backing_file $R/dev/sda")
        .sh("fact loop0/queue/write_cache 'write back'");
    let all = [
        "daemon-client",
        "dummy-fence",
        "fake-boot-id",
        "suspend",
        "virtual-machine",
    ];

    for (filesystem, addr, expected) in [
        ("ext4", &*host.addr, &[][..]),
        ("nfs4", &*host.addr, &[]),
        ("ext4", "192.0.2.1:340", &["daemon-client"]),
        ("fuse", "192.0.2.1:340", &["daemon-client"]),
        ("nfs4", "192.0.2.1:340", &all),
        ("fuse.glusterfs", "192.0.2.1:340", &all),
        ("gpfs", "192.0.2.1:340", &all),
    ] {
        host.sh(&format!("mounted $R/dev {filesystem} ro"));
        for device in ["dev/sda", "dev/loop0"] {
            let fences = "--fence agent:@/sbin/fence_dummy --fence lease";
            let mut options = host.options(&format!("{fences} --server-addr {addr} -- virsh"));
            options.device = host.path(device);
            options.test_device.sysfs = None;
            assert_eq!(refused(options), expected, "{device} on {filesystem} at {addr}");
        }
    }
}

#[test]
fn passing_state_and_unknown_setting_block_nothing() {
    let host = Host::new();
    host.sh("session state FAILED; session targetname iqn.a; fact sdb/device/state transport-offline")
        .sh("program iscsiadm 'exit 1'; program lvm 'exit 1'; fact sdb/dm/uuid LVM-1")
        .sh(NVME)
        .sh("rm sys/class/block/nvme0n1/device/kato; : >dev/nvme0n1");
    let line = "--fence script:true --disk @/dev/sdb --disk @/dev/nvme0n1 -- true";

    let findings = at_start(host.options(line));
    assert!(
        findings
            .iter()
            .all(|each| !matches!(each.level, Level::Refusal(_))),
        "{findings:#?}"
    );
    assert_eq!(refused(host.options(line)), [""; 0]);
}

#[test]
fn default_io_timeout_covers_late_writes_of_a_fenced_host() {
    let host = Host::new();
    let seconds = Duration::from_secs;
    // The kernel's retries end with the fence, and do not count.
    host.sh("fact sda/device/timeout 30");
    assert_eq!(host.io_timeout(SERVICE), seconds(4));

    host.sh("session targetname iqn.a");
    assert_eq!(host.io_timeout(SERVICE), seconds(5));
    host.sh("fact sdb/device/vendor LIO-ORG").sh(NVME);
    assert_eq!(host.io_timeout(SERVICE), seconds(8));

    let both = format!("--disk @/dev/nvme0n1 {SERVICE}");
    assert_eq!(host.io_timeout(&both), seconds(47));
    assert_eq!(refused(host.options(&both)), [""; 0]);
    assert_eq!(
        host.io_timeout(&format!("--io-timeout-ms 4000 {both}")),
        seconds(4)
    );

    host.changes(
        "hazard short-io-timeout: --keep-alive-tmo",
        &both,
        "fact nvme0n1/device/kato 0",
        "fact nvme0n1/device/kato 5",
    );
}

#[test]
fn seats_and_offline_commands_wait_as_long_as_a_fenced_voter() {
    let host = Host::new();
    host.sh("fact sda/device/transport tcp; fact sda/device/kato 5; fact sda/queue/io_timeout 30000");
    assert_eq!(host.io_timeout("--fence script:true"), Duration::from_secs(47));
    assert_eq!(host.io_timeout("--seat 1"), Duration::from_secs(47));
    for line in ["--seat 1", "--seat 1 --io-timeout-ms 4000"] {
        assert_eq!(refused(host.options(line)), [""; 0]);
    }

    let root = Root::at(&host.path(""));
    let wait =
        |device, chosen_ms| ostrakon_daemon::setup::late_write_time(&root, &host.path(device), chosen_ms);
    assert_eq!(wait("dev/sda", None).as_secs(), 47);
    assert_eq!(wait("dev/sda", Some(1000)).as_secs(), 1);
    assert_eq!(wait("dev/sdb", None).as_secs(), 4);
}

#[test]
fn path_that_comes_back_with_a_hazard_is_refused_at_the_next_mount() {
    let host = Host::new();
    let (setup, _) = Setup::examine_for_start(host.options(SERVICE));
    assert!(setup.examine_paths().accept().is_ok());

    host.sh("session targetname iqn.a");
    let refusal = setup.examine_paths().accept().unwrap_err();
    assert_eq!(refusal.cause, Cause::Host);
    assert!(
        refusal.why.to_string().contains("io-timeout = \"5s\""),
        "{}",
        refusal.why
    );
}

#[test]
fn wait_for_a_lease_outlasts_slewed_clocks() {
    use ostrakon_core::election::rules::succession::quiet_time;

    let config = Host::new()
        .options("--fence lease")
        .config(ostrakon_linux_shim::entropy::rid());
    let wait = quiet_time(9_000, config.voter.unwrap().clock_error_ppm);
    // 9 s on a clock that is a tenth slow are 10 s, and 11 s on one that is a tenth fast.
    assert!(wait >= Duration::from_secs(11), "{wait:?}");
}

#[test]
fn private_locks_endanger_only_a_seat() {
    let host = Host::new();
    let locks = RuntimeDir::default_dir().path().join("ostrakon");
    let shared = format!("mounted {} ext4 rw", locks.display());
    let finding = "hazard private-locks: --volume /run/ostrakon";
    host.changes(finding, "--seat 1", "container; mounted / overlay rw", &shared);

    host.sh("mounted / overlay rw");
    host.differs(finding, "[--seat 1|--fence script:true]");

    host.sh("touch .dockerenv; ln -sfn 'pid:[4026531836]' proc/self/ns/pid");
    host.expect(false, finding, "--seat 1");
}

#[test]
fn reservations_on_a_fabric_do_not_cover_a_paused_machine() {
    let host = Host::new();
    host.sh(VIRTUAL_MACHINE).sh(NVME);
    host.differs(
        "hazard virtual-machine: NVMe",
        "--fence scsi --disk @/dev/[nvme0n1|sdb]",
    );
}

#[test]
fn silent_program_blocks_nothing_but_is_a_risk_until_it_answers() {
    for (line, name, silent, harmless, harmful) in [
        (
            "--fence scsi --disk @/dev/dm-0",
            "reservation-key",
            "multipath",
            "multipathd 'on|0'",
            "multipathd 'on|0' 0x1",
        ),
        (
            "--fence script:true --disk @/dev/dm-0",
            "ext4-fsync",
            r"bytes 1080 '\0123\0357'; multipath; cp dev/sdb dev/dm-0",
            "multipathd 'on|0'",
            "multipathd '-|0'",
        ),
        (
            "--fence script:true --disk @/dev/sdb",
            "autoactivation",
            "fact sdb/dm/uuid LVM-1",
            r#"program lvm '[ $1 != lvs ] || echo "data||a||0|0|1"'"#,
            r#"program lvm '[ $1 != lvs ] || echo "data||a||0|1|1"'"#,
        ),
    ] {
        let host = Host::new();
        host.sh(silent);
        assert_eq!(refused(host.options(line)), [""; 0]);
        let has = |findings: Vec<Finding>, words: &str| {
            findings.iter().any(|each| each.to_string().contains(words))
        };

        // A leader runs only these two checks.
        let (leader, _) = Setup::examine_for_start(host.options(line));
        leader.examine_paths();
        assert!(has(leader.risks(None), "cannot determine"), "{name}");
        assert!(has(leader.tool_risks(), "cannot determine"), "{name}");

        host.sh(harmful);
        assert!(has(leader.tool_risks(), &format!("hazard {name}:")));
        host.sh(harmless);
        assert!(!has([leader.tool_risks(), leader.risks(None)].concat(), name));

        host.sh("rm sbin/*");
        let (accepting, _) =
            Setup::examine_for_start(host.options(&format!("--accept-hazard {name} {line}")));
        assert!(!has(while_running(&accepting), "cannot determine"), "{name}");
    }
}

#[test]
fn image_on_smb_is_refused() {
    let host = Host::new();
    host.sh("rm sys/class/block/sda");
    host.changes(
        "hazard network-share: on SMB",
        "--fence script:true --server-addr 192.0.2.1:340",
        "mounted $R/dev cifs rw,hard",
        "mounted $R/dev nfs4 rw,hard",
    );
}

#[test]
fn fenced_client_checks_its_data_disks() {
    let host = Host::new();
    host.sh(NVME);
    let examine = |line| {
        ostrakon_daemon::setup::examine_client_disks(host.options(line)).map_err(|found| found.message())
    };
    assert_eq!(examine("--disk @/dev/sdb"), Ok(Duration::ZERO));
    assert_eq!(examine("--disk @/dev/nvme0n1"), Ok(Duration::from_secs(47)));
    assert_eq!(
        examine("--disk @/dev/nvme0n1 --accept-hazard short-io-timeout"),
        Ok(Duration::ZERO)
    );

    // The client does not write to the volume.
    host.sh("fact sda/queue/write_cache 'write back'");
    assert_eq!(examine("--disk @/dev/sdb"), Ok(Duration::ZERO));
    host.sh("fact sdb/queue/write_cache 'write back'");
    assert!(
        examine("--disk @/dev/nvme0n1 --disk @/dev/sdb")
            .unwrap_err()
            .starts_with("hazard volatile-cache")
    );
    assert_eq!(
        examine("--disk @/dev/sdb --accept-hazard volatile-cache"),
        Ok(Duration::ZERO)
    );

    host.sh("multipath");
    assert!(
        examine("--disk @/dev/sdb")
            .unwrap_err()
            .starts_with("hazard single-path")
    );
}

#[test]
fn socket_that_nothing_starts_is_harmless() {
    let host = Host::new();
    host.sh("unit TriggeredBy=a.socket")
        .sh(r#"program systemctl 'case $4 in a.socket) cat "$0.socket";; *) cat "$0.says";; esac'"#);
    let socket = |state: &str| format!(r"put sbin/systemctl.socket '{state}\nActiveState=inactive'");

    for (bad, good) in [
        ("UnitFileState=enabled", "UnitFileState=disabled"),
        (
            r"UnitFileState=masked\nActiveState=active",
            "UnitFileState=masked",
        ),
        (
            r"UnitFileState=static\nRequiredBy=a.service",
            "UnitFileState=static",
        ),
    ] {
        host.changes(
            "hazard unit-trigger: mask --now a.socket",
            "--unit a",
            &socket(bad),
            &socket(good),
        );
    }
}

#[test]
fn share_that_the_unit_cannot_see_is_harmless() {
    let host = Host::new();
    host.sh("mounted /home/a nfs4 rw,soft; says systemctl 'LoadState=loaded\\nTemporaryFileSystem=/home:ro'");
    let mut options = host.options(HOOKS);
    assert_eq!(refused(options.clone()), ["network-share"]);

    let unit = OwnUnit::new(
        &options.root,
        "a.service".to_owned(),
        "",
        &host.path("a.toml"),
        true,
    );
    options.hidden_directories = unit.hidden_directories();
    assert_eq!(refused(options), [""; 0]);
}

#[test]
fn replicas_need_durable_storage_but_tolerate_late_writes_to_the_witness() {
    let host = Host::new();
    host.sh(
        "rm dev/sda; disk sda session1; put sys/devices/session1/iscsi_session/session1/targetname iqn.a",
    )
    .sh("fact sda/device/vendor SCST; says iscsiadm 'node.session.iscsi.DefaultTime2Wait = 2'");
    let creation = CreateOptions {
        size: Some(8 << 20),
        store: Default::default(),
        force: true,
    };
    create(&host.path("dev/sda"), &host.path("replica"), creation).unwrap();
    let is_refused = |name: &str| {
        let found = refused(host.options("--seat 1 --copy @/replica"));
        found.iter().any(|each| each == name)
    };
    assert!(!is_refused("early-login") && !is_refused("volatile-cache"));

    host.sh("fact sda/queue/write_cache 'write back'");
    assert!(is_refused("volatile-cache"));

    let in_memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let line = format!("--seat 2 --copy {}/replica", in_memory.path().display());
    assert!(refused(host.options(&line)).contains(&"volatile-replica".to_owned()));
}

#[test]
fn slow_disk_under_an_agent_does_not_mention_a_lease() {
    let host = Host::new();
    host.sh("fact sda/device/timeout 30");
    let findings = at_start(host.options(SERVICE));
    let notice = findings.into_iter().find_map(|each| each.notice).unwrap();

    let mut narrator = Narrator::new(ostrakon_linux_shim::entropy::rid(), VolumeId([0; 16]), None);
    let logged = narrator.describe(&HostEvent::Notice(notice));
    assert_eq!(logged.event, "slow_disk");
    assert!(!logged.text.contains("lease"), "{}", logged.text);
}
