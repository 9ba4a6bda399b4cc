//! After an error, a filesystem may stay mounted and refuse all writes. The program may not notice.

use ostrakon_harness::fixture::Node;
use ostrakon_harness::fixture::disk_rig::{AGENT, DiskRig, command};
use rustix::process::Signal;

/// Makes ext4 act as if it had found damage.
const CAUSE_ERROR: &str = "echo test >/sys/fs/ext4/${DISK##*/}/trigger_fs_error";

/// `EXT4_IOC_SHUTDOWN`, without a flush of the journal.
const SHUT_DOWN: &str = r#"perl -e 'open F, $ENV{FOLDER}; ioctl F, 0x8004587d, $how = pack "L", 2'"#;

/// ostrakon reports a failure only after this time.
const REMOUNT_SECONDS: u32 = 3;

fn host(rig: &DiskRig, number: usize, mount_option: &str, more: &[&str], script: &str) -> Node {
    let dir = rig.path(&format!("folder{number}"));
    let filesystem = format!("--filesystem={}={dir}/,{mount_option}", rig.disks[number]);
    let options = [AGENT, &[&filesystem, "--check-interval-ms=10"], more].concat();
    rig.host(number, &options, &format!("{script}; exec sleep 300"))
}

#[test]
#[ignore = "needs root"]
fn service_whose_ext4_refuses_writes_fails_and_keeps_its_files() {
    for fault in [CAUSE_ERROR, SHUT_DOWN] {
        let Some(rig) = DiskRig::new("an ext4 that refuses writes") else {
            return;
        };
        // The background process can save nothing, so the stop must not wait for it.
        let write =
            format!("(trap '' TERM; sleep 300) & echo durable >$FOLDER/file; sync $FOLDER/file; {fault}");
        let options = ["--on-exit=leave", "--stop-timeout-ms=86400000"];
        let mut first = host(&rig, 0, "errors=remount-ro", &options, &write);
        let failure = first.wait("service_failed").to_string();
        assert!(failure.contains("refuses writes"), "{failure}");
        first.wait_exit();
        let _second = host(&rig, 1, "rw", &[], "touch $FOLDER/new && cat $FOLDER/file >>$W");
        rig.wait_for("durable");
    }
}

#[test]
#[ignore = "needs root"]
fn intentional_read_only_and_errors_continue_do_not_fail_service() {
    for (option, action) in [
        ("ro", "true"),
        ("rw", "mount -o remount,ro $FOLDER"),
        ("errors=continue", CAUSE_ERROR),
        // A check holds the mount writable for a moment.
        (
            "errors=continue",
            &format!("{CAUSE_ERROR}; until mount -o remount,ro $FOLDER; do sleep 0.01; done"),
        ),
    ] {
        let Some(rig) = DiskRig::new("a filesystem without a failure") else {
            return;
        };
        let script = format!(
            "{action} && sleep {REMOUNT_SECONDS} && : >$W && until [ $(wc -l <$W) -ge 5 ]; do sleep 0.01; done && echo lives >>$W"
        );
        let mut host = host(&rig, 0, option, &["--check=echo checked >>$W"], &script);
        rig.wait_for("lives");
        host.signal(Signal::TERM);
        assert_eq!(host.wait_exit().code(), Some(0), "{option}");
        let events = host.all();
        let failure = events.iter().find(|event| event["event"] == "service_failed");
        assert_eq!(failure, None, "{action}");
    }
}

#[test]
#[ignore = "needs root"]
fn service_fails_if_its_btrfs_cannot_write_to_the_disk() {
    let test = "a btrfs that refuses writes";
    if command("mkfs.btrfs", &["--version"]).is_err() || !std::path::Path::new("/sys/fs/btrfs").exists() {
        return ostrakon_harness::skipped::note(test, "no btrfs here");
    }
    let Some(rig) = DiskRig::new(test) else { return };
    command("mkfs.btrfs", &["-qf", "--mixed", &rig.disks[0]]).unwrap();
    let shrink = format!(
        "truncate -s 1M {}; losetup --set-capacity $DISK",
        rig.path("beneath")
    );
    let script = format!("{shrink}; touch $FOLDER/file; sync -f $FOLDER");
    let mut host = host(&rig, 0, "rw", &["--on-exit=leave"], &script);
    let failure = host.wait("service_failed").to_string();
    assert!(failure.contains("refuses writes"), "{failure}");
    host.wait_exit();
}

#[test]
#[ignore = "needs root"]
fn write_protected_disk_is_mounted_only_with_the_option_ro() {
    let Some(mut rig) = DiskRig::new("a write-protected disk") else {
        return;
    };
    let protected = command(
        "losetup",
        &["--find", "--show", "--read-only", &rig.path("beneath")],
    );
    rig.disks.insert(0, protected.unwrap());
    for (option, code) in [("noatime", 1), ("ro", 42)] {
        let mut host = host(&rig, 0, option, &["--on-exit=leave"], "exit 42");
        assert_eq!(host.wait_exit().code(), Some(code), "{option}");
    }
}
