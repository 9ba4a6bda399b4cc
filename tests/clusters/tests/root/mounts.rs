//! A program must write to the shared disk, not to the directory under the mount point. Its last write must
//! complete before the next host starts.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use ostrakon_harness::fixture::Node;
use ostrakon_harness::fixture::disk_rig::{AGENT, DiskRig, command, write_and_flush};
use ostrakon_harness::fixture::namespace::within;
use rustix::process::Signal;

fn is_empty(dir: &str) -> bool {
    fs::read_dir(dir).unwrap().next().is_none()
}

#[test]
#[ignore = "needs root"]
fn relative_path_follows_mount_over_working_directory() {
    let Some(rig) = DiskRig::new("a mount over the working directory") else {
        return;
    };
    let dir = rig.path("folder0");
    let filesystem = format!("--filesystem={}={dir}", rig.disks[0]);
    let hooks = [
        "--on-elected",
        "mount $DISK $FOLDER",
        "--on-deposed",
        "cd /; umount $FOLDER",
    ];
    for (name, mounts) in [("own", &[&*filesystem][..]), ("hook", &hooks)] {
        let script = format!("echo >{name}; echo {name} >>$W; exec sleep 300");
        // In the host's namespace, another test could copy the hook's mount and keep the disk busy.
        let run = rig.command(0, &[AGENT, mounts].concat(), &script);
        let mut run = within(&["unshare", "--mount"], &run);
        run.current_dir(&dir);
        let mut host = Node::start_run(run);
        rig.wait_for(name);
        host.signal(Signal::TERM);
        assert_eq!(host.wait_exit().code(), Some(0));
        assert!(is_empty(&dir), "{name}: the program wrote to the local disk");
    }
}

/// A process that outlives the first one would otherwise write to the local disk until the stop timeout.
#[test]
#[ignore = "needs root"]
fn lost_mount_point_kills_processes_that_outlive_the_first() {
    let Some(rig) = DiskRig::new("a mount point that is lost during a stop") else {
        return;
    };
    let dir = rig.path("folder0");
    let filesystem = format!("--filesystem={}={dir}", rig.disks[0]);
    let options = [AGENT, &[&filesystem, "--stop-timeout-ms=86400000"]].concat();
    let mut host = rig.host(0, &options, "(trap '' TERM; echo runs >>$W; sleep 300); :");
    rig.wait_for("runs");

    host.signal(Signal::TERM);
    host.wait("program_ended");
    fs::rename(&dir, rig.path("renamed")).unwrap();
    let failure = host.wait("program_failed").to_string();
    assert!(failure.contains("no longer mounted"), "{failure}");
    assert_eq!(host.wait_exit().code(), Some(0));
}

#[test]
#[ignore = "needs root"]
fn service_mounts_two_subvolumes_of_one_btrfs() {
    let test = "two subvolumes of a btrfs";
    if command("mkfs.btrfs", &["--version"]).is_err() || !Path::new("/sys/fs/btrfs").exists() {
        return ostrakon_harness::skipped::note(test, "no btrfs here");
    }
    let Some(rig) = DiskRig::new(test) else { return };
    let disk = &rig.disks[0];
    let dirs = ["folder0", "folder1"].map(|name| rig.path(name));
    let make = "mkfs.btrfs -qf --mixed $0 && mount $0 $1 && btrfs subvolume create $1/a && btrfs subvolume create $1/b";
    command("unshare", &["--mount", "sh", "-c", make, disk, &dirs[0]]).unwrap();
    let [a, b] =
        [(0, "a"), (1, "b")].map(|(at, name)| format!("--filesystem={disk}={},subvol={name}", dirs[at]));
    let mut host = rig.host(0, &[AGENT, &[&a, &b]].concat(), "echo runs >>$W; exec sleep 300");
    rig.wait_for("runs");
    host.signal(Signal::TERM);
    assert_eq!(host.wait_exit().code(), Some(0));
}

/// The writes of the unmount may have failed, and may still land. Only SCSI disks count errors.
#[test]
#[ignore = "needs root"]
fn disk_loss_during_stop_waits_for_late_writes() {
    let Some(rig) = DiskRig::new("a disk that is lost at the stop") else {
        return;
    };
    let link = rig.path("link");
    std::os::unix::fs::symlink(&rig.disks[0], &link).unwrap();
    let options = [AGENT, &["--io-timeout-ms=3000", "--disk", &link]].concat();
    let mut host = rig.host(0, &options, "echo runs >>$W; exec sleep 300");
    rig.wait_for("runs");
    fs::remove_file(&link).unwrap();
    let started_at = Instant::now();
    host.signal(Signal::TERM);
    host.wait("program_ended");
    host.wait("program_gone");
    assert!(
        started_at.elapsed().as_millis() >= 2_900,
        "{:?}",
        started_at.elapsed()
    );
}

/// A virtual machine or a container opens a raw disk without claiming it. It stays if the command
/// that should stop it reports a false success.
#[test]
#[ignore = "needs root"]
fn open_writer_on_data_disk_prevents_clean_stop() {
    let hook = ["--on-deposed", "true"];
    for (more, writes, code) in [(&[][..], true, 5), (&hook, true, 5), (&hook, false, 0)] {
        let Some(rig) = DiskRig::new("a writer outside the service") else {
            return;
        };
        let options = [AGENT, &["--disk", &rig.disks[0]], more].concat();
        let mut host = rig.host(0, &options, "echo runs >>$W; exec sleep 300");
        rig.wait_for("runs");
        let _open = fs::File::options()
            .read(true)
            .write(writes)
            .open(&rig.disks[0])
            .unwrap();
        host.signal(Signal::TERM);
        assert_eq!(host.wait_exit().code(), Some(code), "{more:?}, writes: {writes}");
    }
}

/// Leaves the disk `$0` as Linux 6.12 does if a write has failed before the unmount. A file is only in the
/// journal, and the superblock says that the journal is empty. A read of the loop device itself would see the
/// cached metadata.
const FAIL_UNMOUNT: &str = "mount $0 $1 && echo durable >$1/file && sync $1/file &&
    cp $(losetup --noheadings --output BACK-FILE $0) $2 && umount $1 &&
    printf '%s\\n' 'feature -needs_recovery' 'ssv state 3' 'ssv last_error_func ext4_put_super' | debugfs -w $2 &&
    dd if=$2 of=$0 bs=1M conv=fsync";

fn after_failed_unmount(test: &str) -> Option<DiskRig> {
    DiskRig::new(test).inspect(fail_unmount)
}

fn fail_unmount(rig: &DiskRig) {
    let disk = &rig.disks[0];
    let dir = rig.path("folder0");
    let copy = rig.path("copy");
    let script = ["--mount", "sh", "-c", FAIL_UNMOUNT, disk, &dir, &copy];
    command("unshare", &script).unwrap();
}

/// The operator repairs on the second host, whose cache has the superblock from before the failure.
#[test]
#[ignore = "needs root"]
fn operator_mount_loses_nothing_after_journal_rescue() {
    let Some(rig) = DiskRig::new("a rescue by hand") else {
        return;
    };
    let disk = &rig.disks[1];
    let dir = rig.path("folder1");
    let _held = hold_first_page(disk);
    fail_unmount(&rig);
    rig.fixture.expect(0, &["rescue-journal", disk]);
    let read = ["--mount", "sh", "-c", "mount $0 $1 && cat $1/file", disk, &dir];
    assert_eq!(command("unshare", &read).as_deref(), Ok("durable"));
}

/// A purge fails without `CAP_SYS_ADMIN`, as it does on sectors of 4096 bytes.
#[test]
#[ignore = "needs root"]
fn rescue_journal_fails_while_cache_keeps_old_superblock() {
    for cached_before_mkfs in [false, true] {
        let Some(rig) = DiskRig::new("an old superblock") else {
            return;
        };
        if cached_before_mkfs {
            command("wipefs", &["--all", "--force", &rig.disks[0]]).unwrap();
        }
        let held = hold_first_page(&rig.disks[1]);
        command("mkfs.ext4", &["-q", "-F", &rig.path("beneath")]).unwrap();
        command("blockdev", &["--flushbufs", &rig.disks[0]]).unwrap();
        fail_unmount(&rig);
        let rescue = rig.fixture.command(&["rescue-journal", &rig.disks[1]]);
        let mut rescue = within(&["setpriv", "--bounding-set=-sys_admin"], &rescue);
        let refusal = rescue.output().unwrap();
        assert_eq!(refusal.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&refusal.stderr).contains("stale superblock"));
        drop(held);
        assert!(rescue.status().unwrap().success());
    }
}

#[test]
#[ignore = "needs root"]
fn rescue_journal_refuses_the_disk_below_a_partition() {
    let Some(rig) = DiskRig::new("a rescue of the wrong layer") else {
        return;
    };
    let disk = &rig.disks[0];
    command("addpart", &[disk, "1", "2048", "2048"]).unwrap();
    let refusal = rig.fixture.command(&["rescue-journal", disk]).output();
    // A partition outlives its loop device. Another test may have it open for a moment.
    let remove = "until delpart $0 1; do sleep 0.1; done";
    command("timeout", &["30", "sh", "-c", remove, disk]).unwrap();
    assert_eq!(refusal.unwrap().status.code(), Some(2));
}

#[test]
#[ignore = "needs root"]
fn rescue_journal_refuses_an_inactive_physical_volume() {
    let Some(rig) = DiskRig::new("a rescue of a physical volume") else {
        return;
    };
    for (label, exit) in [("unknown", 0), ("LABELONE", 1)] {
        write_and_flush(&rig.disks[0], &format!("{:512}{label:2048}", ""));
        rig.fixture.expect(exit, &["rescue-journal", &rig.disks[0]]);
    }
}

#[test]
#[ignore = "needs root"]
fn rescue_journal_refuses_directory_and_disk_that_is_in_use() {
    let Some(rig) = DiskRig::new("a refused rescue") else {
        return;
    };
    let disk = &rig.disks[0];
    let dir = rig.path("folder0");
    rig.fixture.expect(2, &["rescue-journal", &dir]);
    let filesystem = format!("--filesystem={disk}={dir}");
    let _host = rig.host(
        0,
        &[AGENT, &[&filesystem]].concat(),
        "echo runs >>$W; exec sleep 300",
    );
    rig.wait_for("runs");
    let (_, error) = rig.fixture.expect(3, &["rescue-journal", disk]);
    assert!(error.contains("the disk must be unused"), "{error}");
}

#[test]
#[ignore = "needs root"]
fn journal_that_failed_unmount_has_marked_as_empty_is_replayed() {
    let Some(rig) = after_failed_unmount("a failed unmount") else {
        return;
    };
    let disk = &rig.disks[0];
    let dir = rig.path("folder0");
    let filesystem = format!("--filesystem={disk}={dir}");
    // The second start finds the same error in the superblock, and a journal that is really empty.
    for start in 1..=2 {
        let script = format!("echo {start} $(cat $FOLDER/file) >>$W; exec sleep 300");
        let mut host = rig.host(0, &[AGENT, &[&filesystem]].concat(), &script);
        rig.wait_for(&format!("{start} durable"));
        host.signal(Signal::TERM);
        host.wait_exit();
    }
}

/// A failed thaw leaves no error in the superblock. The formats place their journals in different ways.
#[test]
#[ignore = "needs root"]
fn rescue_journal_saves_journal_without_error_flag_and_skips_empty_journal() {
    for format in [
        "-t ext4 -b 4096",
        "-t ext3",
        "-t ext4 -b 1024 -g 1024 -O ^flex_bg,^resize_inode -J size=16",
    ] {
        let Some(rig) = DiskRig::new("a failed thaw") else {
            return;
        };
        let disk = &rig.disks[0];
        let dir = rig.path("folder0");
        command("sh", &["-c", "mke2fs -qF $1 $0", disk, format]).unwrap();
        rig.fixture.expect(0, &["rescue-journal", disk]);
        assert!(
            !command("dumpe2fs", &["-h", disk])
                .unwrap()
                .contains("needs_recovery"),
            "{format}"
        );

        fail_unmount(&rig);
        command("debugfs", &["-w", "-R", "ssv last_error_func none", disk]).unwrap();
        rig.fixture.expect(0, &["rescue-journal", disk]);
        let read = ["--mount", "sh", "-c", "mount $0 $1 && cat $1/file", disk, &dir];
        assert_eq!(command("unshare", &read).as_deref(), Ok("durable"), "{format}");
    }
}

/// Runs the real `debugfs`, and reverts its superblock write behind the kernel's cache. A failed write leaves
/// the same state. The script then removes itself from the path.
const FAIL_DEBUGFS_ONCE: &str = r#"#!/bin/sh
beneath=$(losetup --noheadings --output BACK-FILE $DISK)
head -c 2048 $beneath >$0.old
PATH=${PATH#*:} debugfs "$@"
dd if=$0.old of=$beneath conv=notrunc
rm $0"#;

/// A failed write stays in the kernel's cache while a process has the disk open.
#[test]
#[ignore = "needs root"]
fn journal_is_not_discarded_if_write_that_saves_it_fails() {
    let Some(rig) = after_failed_unmount("a failed rescue of a journal") else {
        return;
    };
    let disk = &rig.disks[0];
    let dir = rig.path("folder0");
    let tools = rig.path("tools");
    let _monitor = File::open(disk).unwrap();
    let make = r#"mkdir $0 && echo "$1" >$0/debugfs && chmod +x $0/debugfs"#;
    command("sh", &["-c", make, &tools, FAIL_DEBUGFS_ONCE]).unwrap();
    let filesystem = format!("--filesystem={disk}={dir}");
    let script = "cat $FOLDER/file >>$W; echo read >>$W; exec sleep 300";
    let mut run = rig.command(0, &[AGENT, &[&filesystem]].concat(), script);
    run.env("PATH", format!("{tools}:{}", std::env::var("PATH").unwrap()));
    let mut host = Node::start_run(run);
    rig.wait_for("read");
    assert_eq!(rig.output_lines(), ["durable", "read"]);
    let failure = host.wait("program_failed").to_string();
    assert!(failure.contains("cannot save the journal"), "{failure}");
}

/// A loop device reports a cache.
#[test]
#[ignore = "needs root"]
fn volatile_cache_of_a_data_disk_is_reported() {
    let Some(rig) = DiskRig::new("the cache of a data disk") else {
        return;
    };
    let options = [AGENT, &["--disk", &rig.disks[0]]].concat();
    let mut host = rig.host(0, &options, "sleep 300");
    assert_eq!(
        host.wait("volatile_cache")["disk"].as_str(),
        rig.disks[0].strip_prefix("/dev/")
    );
}

/// A backup on a host that does not lead has stalled. Its pipe holds a page of the disk's cache.
#[test]
#[ignore = "needs root"]
fn program_does_not_read_stale_page_pinned_by_pipe() {
    let Some(rig) = DiskRig::new("an old page in a pipe") else {
        return;
    };
    write_and_flush(&rig.disks[1], "old\n");
    let _held = hold_page_and_write_elsewhere(&rig);
    let options = [AGENT, &["--disk", &rig.disks[1]]].concat();
    let _host = rig.host(1, &options, "head -n 1 $DISK >>$W; echo read >>$W; sleep 300");
    rig.wait_for("read");
    assert_eq!(rig.output_lines(), ["new", "read"]);
}

/// An operator's unmount does not reach a copy of the mount in another namespace.
#[test]
#[ignore = "needs root"]
fn nothing_starts_while_another_namespace_has_named_disk_mounted() {
    let starts = "echo starts >>$W";
    let hooks = ["--on-elected", starts, "--on-deposed", starts];
    for (options, event) in [(&[][..], "program_failed"), (&hooks, "hook")] {
        let Some(rig) = DiskRig::new("a mount in another namespace") else {
            return;
        };
        let mut other = Command::new("unshare");
        other.args([
            "--mount",
            "sh",
            "-c",
            "mount $0 $1 && echo mounted >>$2 && read -r end",
        ]);
        other.args([&rig.disks[1], &rig.path("folder1"), &rig.path("witness")]);
        let mut other = other.stdin(Stdio::piped()).spawn().unwrap();
        rig.wait_for("mounted");
        let options = [AGENT, &["--disk", &rig.disks[1]], options].concat();
        let mut host = rig.host(1, &options, starts);
        let refusal = host.wait(event).to_string();
        assert_eq!(
            host.wait_exit().code(),
            Some(5),
            "the next leader must fence this host"
        );
        other.wait().unwrap();
        assert!(refusal.contains("the disk must be unused"), "{refusal}");
        assert_eq!(rig.output_lines(), ["mounted"]);
    }
}

/// A purge could drop what a writer of the service has just written. An old page shows whether there
/// was one.
#[test]
#[ignore = "needs root"]
fn page_cache_is_not_purged_once_hook_or_program_has_run() {
    let waits = "echo waits >>$W; until grep -q go $W; do sleep 0.01; done";
    let script =
        format!("if grep -q go $W; then head -n 1 $DISK >>$W; echo read >>$W; sleep 300; fi; {waits}");
    let hooks = ["--on-elected", waits, "--on-deposed", "true"];
    for options in [&hooks[..], &["--on-exit", "restart"]] {
        let Some(rig) = DiskRig::new("no second purge") else {
            return;
        };
        write_and_flush(&rig.disks[1], "old\n");
        let _host = rig.host(1, &[AGENT, &["--disk", &rig.disks[1]], options].concat(), &script);
        rig.wait_for("waits");
        let _held = hold_page_and_write_elsewhere(&rig);
        fs::write(rig.path("witness"), "go\n").unwrap();
        rig.wait_for("read");
        assert_eq!(rig.output_lines(), ["go", "old", "read"]);
    }
}

/// Puts the first page of the second host's disk into a pipe. The first host then overwrites it.
fn hold_page_and_write_elsewhere(rig: &DiskRig) -> impl Sized + use<> {
    let held = hold_first_page(&rig.disks[1]);
    write_and_flush(&rig.disks[0], "new\n");
    held
}

fn hold_first_page(disk: &str) -> impl Sized + use<> {
    let backup = File::open(disk).unwrap();
    let (reader, pipe) = std::io::pipe().unwrap();
    rustix::fs::sendfile(&pipe, &backup, None, 4096).unwrap();
    (backup, reader)
}
