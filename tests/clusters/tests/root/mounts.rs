//! A program must write to the shared disk, not to the directory under the mount point. Its last write must
//! complete before the next host starts.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use ostrakon_harness::bench::Mount;
use ostrakon_harness::bench::namespace::within;
use ostrakon_harness::bench::stage::{AGENT, Stage, command, write_out};
use rustix::process::Signal;

fn is_empty(folder: &str) -> bool {
    fs::read_dir(folder).unwrap().next().is_none()
}

#[test]
#[ignore = "needs root"]
fn relative_path_follows_mount_over_working_directory() {
    let Some(stage) = Stage::new("a mount over the working directory") else {
        return;
    };
    let folder = stage.path("folder0");
    let filesystem = format!("--filesystem={}={folder}", stage.disks[0]);
    let hooks = [
        "--on-elected",
        "mount $DISK $FOLDER",
        "--on-deposed",
        "cd /; umount $FOLDER",
    ];
    for (name, mounts) in [("own", &[&*filesystem][..]), ("hook", &hooks)] {
        let script = format!("echo >{name}; echo {name} >>$W; exec sleep 300");
        // In the host's namespace, another test could copy the hook's mount and keep the disk busy.
        let run = stage.command(0, &[AGENT, mounts].concat(), &script);
        let mut run = within(&["unshare", "--mount"], &run);
        run.current_dir(&folder);
        let mut host = Mount::start_run(run);
        stage.wait_for(name);
        host.signal(Signal::TERM);
        assert_eq!(host.end().code(), Some(0));
        assert!(is_empty(&folder), "{name}: the program wrote to the local disk");
    }
}

#[test]
#[ignore = "needs root"]
fn service_mounts_two_subvolumes_of_one_btrfs() {
    let test = "two subvolumes of a btrfs";
    if command("mkfs.btrfs", &["--version"]).is_err() || !Path::new("/sys/fs/btrfs").exists() {
        return ostrakon_harness::skipped::note(test, "no btrfs here");
    }
    let Some(stage) = Stage::new(test) else { return };
    let (disk, folders) = (
        &stage.disks[0],
        ["folder0", "folder1"].map(|name| stage.path(name)),
    );
    let make = "mkfs.btrfs -qf --mixed $0 && mount $0 $1 && btrfs subvolume create $1/a && btrfs subvolume create $1/b";
    command("unshare", &["--mount", "sh", "-c", make, disk, &folders[0]]).unwrap();
    let [a, b] =
        [(0, "a"), (1, "b")].map(|(at, name)| format!("--filesystem={disk}={},subvol={name}", folders[at]));
    let mut host = stage.host(0, &[AGENT, &[&a, &b]].concat(), "echo runs >>$W; exec sleep 300");
    stage.wait_for("runs");
    host.signal(Signal::TERM);
    assert_eq!(host.end().code(), Some(0));
}

/// The writes of the unmount may have failed, and may still land. Only SCSI disks count errors.
#[test]
#[ignore = "needs root"]
fn disk_loss_during_stop_waits_for_late_writes() {
    let Some(stage) = Stage::new("a disk that is lost at the stop") else {
        return;
    };
    let link = stage.path("link");
    std::os::unix::fs::symlink(&stage.disks[0], &link).unwrap();
    let options = [AGENT, &["--io-timeout-ms=3000", "--disk", &link]].concat();
    let mut host = stage.host(0, &options, "echo runs >>$W; exec sleep 300");
    stage.wait_for("runs");
    fs::remove_file(&link).unwrap();
    let begun = Instant::now();
    host.signal(Signal::TERM);
    host.wait("program_ended");
    host.wait("program_gone");
    assert!(begun.elapsed().as_millis() >= 2_900, "{:?}", begun.elapsed());
}

/// A virtual machine or a container opens a raw disk without claiming it. It stays if the command
/// that should stop it reports a false success.
#[test]
#[ignore = "needs root"]
fn open_writer_on_data_disk_prevents_clean_stop() {
    let hook = ["--on-deposed", "true"];
    for (more, writes, code) in [(&[][..], true, 5), (&hook, true, 5), (&hook, false, 0)] {
        let Some(stage) = Stage::new("a writer outside the service") else {
            return;
        };
        let options = [AGENT, &["--disk", &stage.disks[0]], more].concat();
        let mut host = stage.host(0, &options, "echo runs >>$W; exec sleep 300");
        stage.wait_for("runs");
        let _open = fs::File::options()
            .read(true)
            .write(writes)
            .open(&stage.disks[0])
            .unwrap();
        host.signal(Signal::TERM);
        assert_eq!(host.end().code(), Some(code), "{more:?}, writes: {writes}");
    }
}

/// Leaves the disk `$0` as Linux 6.12 does if a write has failed before the unmount. A file is only in the
/// journal, and the superblock says that the journal is empty. A read of the loop device itself would see the
/// cached metadata.
const FAIL_UNMOUNT: &str = "mount $0 $1 && echo durable >$1/file && sync $1/file &&
    cp $(losetup --noheadings --output BACK-FILE $0) $2 && umount $1 &&
    printf '%s\\n' 'feature -needs_recovery' 'ssv state 3' 'ssv last_error_func ext4_put_super' | debugfs -w $2 &&
    dd if=$2 of=$0 bs=1M conv=fsync";

fn after_failed_unmount(test: &str) -> Option<Stage> {
    Stage::new(test).inspect(fail_unmount)
}

fn fail_unmount(stage: &Stage) {
    let (disk, folder, copy) = (&stage.disks[0], stage.path("folder0"), stage.path("copy"));
    let script = ["--mount", "sh", "-c", FAIL_UNMOUNT, disk, &folder, &copy];
    command("unshare", &script).unwrap();
}

/// The operator repairs on the second host, whose cache has the superblock from before the failure.
#[test]
#[ignore = "needs root"]
fn operator_mount_loses_nothing_after_journal_rescue() {
    let Some(stage) = Stage::new("a rescue by hand") else {
        return;
    };
    let (disk, folder) = (&stage.disks[1], stage.path("folder1"));
    let _held = hold_first_page(disk);
    fail_unmount(&stage);
    stage.bench.expect(0, &["rescue-journal", disk]);
    let read = ["--mount", "sh", "-c", "mount $0 $1 && cat $1/file", disk, &folder];
    assert_eq!(command("unshare", &read).as_deref(), Ok("durable"));
}

/// A purge fails without `CAP_SYS_ADMIN`, as it does on sectors of 4096 bytes.
#[test]
#[ignore = "needs root"]
fn rescue_journal_fails_while_cache_keeps_old_superblock() {
    for cached_before_mkfs in [false, true] {
        let Some(stage) = Stage::new("an old super block") else {
            return;
        };
        if cached_before_mkfs {
            command("wipefs", &["--all", "--force", &stage.disks[0]]).unwrap();
        }
        let held = hold_first_page(&stage.disks[1]);
        command("mkfs.ext4", &["-q", "-F", &stage.path("beneath")]).unwrap();
        command("blockdev", &["--flushbufs", &stage.disks[0]]).unwrap();
        fail_unmount(&stage);
        let rescue = stage.bench.command(&["rescue-journal", &stage.disks[1]]);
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
    let Some(stage) = Stage::new("a rescue of the wrong layer") else {
        return;
    };
    let disk = &stage.disks[0];
    command("addpart", &[disk, "1", "2048", "2048"]).unwrap();
    let refusal = stage.bench.command(&["rescue-journal", disk]).output();
    // A partition outlives its loop device. Another test may have it open for a moment.
    let remove = "until delpart $0 1; do sleep 0.1; done";
    command("timeout", &["30", "sh", "-c", remove, disk]).unwrap();
    assert_eq!(refusal.unwrap().status.code(), Some(2));
}

#[test]
#[ignore = "needs root"]
fn rescue_journal_refuses_an_inactive_physical_volume() {
    let Some(stage) = Stage::new("a rescue of a physical volume") else {
        return;
    };
    for (label, exit) in [("unknown", 0), ("LABELONE", 1)] {
        write_out(&stage.disks[0], &format!("{:512}{label:2048}", ""));
        stage.bench.expect(exit, &["rescue-journal", &stage.disks[0]]);
    }
}

#[test]
#[ignore = "needs root"]
fn rescue_journal_refuses_directory_and_disk_that_is_in_use() {
    let Some(stage) = Stage::new("a refused rescue") else {
        return;
    };
    let (disk, folder) = (&stage.disks[0], stage.path("folder0"));
    stage.bench.expect(2, &["rescue-journal", &folder]);
    let filesystem = format!("--filesystem={disk}={folder}");
    let _host = stage.host(
        0,
        &[AGENT, &[&filesystem]].concat(),
        "echo runs >>$W; exec sleep 300",
    );
    stage.wait_for("runs");
    let (_, error) = stage.bench.expect(3, &["rescue-journal", disk]);
    assert!(error.contains("the disk must be unused"), "{error}");
}

#[test]
#[ignore = "needs root"]
fn journal_that_failed_unmount_has_marked_as_empty_is_replayed() {
    let Some(stage) = after_failed_unmount("a failed unmount") else {
        return;
    };
    let (disk, folder) = (&stage.disks[0], stage.path("folder0"));
    let filesystem = format!("--filesystem={disk}={folder}");
    // The second start finds the same error in the superblock, and a journal that is really empty.
    for start in 1..=2 {
        let script = format!("echo {start} $(cat $FOLDER/file) >>$W; exec sleep 300");
        let mut host = stage.host(0, &[AGENT, &[&filesystem]].concat(), &script);
        stage.wait_for(&format!("{start} durable"));
        host.signal(Signal::TERM);
        host.end();
    }
}

/// A failed thaw leaves no error in the superblock. The formats place their journals in different ways.
#[test]
#[ignore = "needs root"]
fn rescue_saves_unflagged_journal_and_skips_empty_one() {
    for format in [
        "-t ext4 -b 4096",
        "-t ext3",
        "-t ext4 -b 1024 -g 1024 -O ^flex_bg,^resize_inode -J size=16",
    ] {
        let Some(stage) = Stage::new("a failed thaw") else {
            return;
        };
        let (disk, folder) = (&stage.disks[0], stage.path("folder0"));
        command("sh", &["-c", "mke2fs -qF $1 $0", disk, format]).unwrap();
        stage.bench.expect(0, &["rescue-journal", disk]);
        assert!(
            !command("dumpe2fs", &["-h", disk])
                .unwrap()
                .contains("needs_recovery"),
            "{format}"
        );

        fail_unmount(&stage);
        command("debugfs", &["-w", "-R", "ssv last_error_func none", disk]).unwrap();
        stage.bench.expect(0, &["rescue-journal", disk]);
        let read = ["--mount", "sh", "-c", "mount $0 $1 && cat $1/file", disk, &folder];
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
    let Some(stage) = after_failed_unmount("a failed rescue of a journal") else {
        return;
    };
    let (disk, folder, tools) = (&stage.disks[0], stage.path("folder0"), stage.path("tools"));
    let _monitor = File::open(disk).unwrap();
    let make = r#"mkdir $0 && echo "$1" >$0/debugfs && chmod +x $0/debugfs"#;
    command("sh", &["-c", make, &tools, FAIL_DEBUGFS_ONCE]).unwrap();
    let filesystem = format!("--filesystem={disk}={folder}");
    let script = "cat $FOLDER/file >>$W; echo read >>$W; exec sleep 300";
    let mut run = stage.command(0, &[AGENT, &[&filesystem]].concat(), script);
    run.env("PATH", format!("{tools}:{}", std::env::var("PATH").unwrap()));
    let mut host = Mount::start_run(run);
    stage.wait_for("read");
    assert_eq!(stage.said(), ["durable", "read"]);
    let failure = host.wait("program_failed").to_string();
    assert!(failure.contains("cannot save the journal"), "{failure}");
}

/// A loop device reports a cache.
#[test]
#[ignore = "needs root"]
fn volatile_cache_of_a_data_disk_is_reported() {
    let Some(stage) = Stage::new("the cache of a data disk") else {
        return;
    };
    let options = [AGENT, &["--disk", &stage.disks[0]]].concat();
    let mut host = stage.host(0, &options, "sleep 300");
    assert_eq!(
        host.wait("volatile_cache")["disk"].as_str(),
        stage.disks[0].strip_prefix("/dev/")
    );
}

/// A backup on a host that does not lead has stalled. Its pipe holds a page of the disk's cache.
#[test]
#[ignore = "needs root"]
fn program_does_not_read_stale_page_pinned_by_pipe() {
    let Some(stage) = Stage::new("an old page in a pipe") else {
        return;
    };
    write_out(&stage.disks[1], "old\n");
    let _held = hold_page_and_write_elsewhere(&stage);
    let options = [AGENT, &["--disk", &stage.disks[1]]].concat();
    let _host = stage.host(1, &options, "head -n 1 $DISK >>$W; echo read >>$W; sleep 300");
    stage.wait_for("read");
    assert_eq!(stage.said(), ["new", "read"]);
}

/// An operator's unmount does not reach a copy of the mount in another namespace.
#[test]
#[ignore = "needs root"]
fn nothing_starts_while_another_namespace_has_named_disk_mounted() {
    let starts = "echo starts >>$W";
    let hooks = ["--on-elected", starts, "--on-deposed", starts];
    for (options, event) in [(&[][..], "program_failed"), (&hooks, "hook")] {
        let Some(stage) = Stage::new("a mount in another namespace") else {
            return;
        };
        let mut other = Command::new("unshare");
        other.args([
            "--mount",
            "sh",
            "-c",
            "mount $0 $1 && echo mounted >>$2 && read -r end",
        ]);
        other.args([&stage.disks[1], &stage.path("folder1"), &stage.path("witness")]);
        let mut other = other.stdin(Stdio::piped()).spawn().unwrap();
        stage.wait_for("mounted");
        let options = [AGENT, &["--disk", &stage.disks[1]], options].concat();
        let mut host = stage.host(1, &options, starts);
        let refusal = host.wait(event).to_string();
        assert_eq!(host.end().code(), Some(5), "the next leader must fence this host");
        other.wait().unwrap();
        assert!(refusal.contains("the disk must be unused"), "{refusal}");
        assert_eq!(stage.said(), ["mounted"]);
    }
}

/// A purge could drop what a writer of the service has just written. An old page shows whether there
/// was one.
#[test]
#[ignore = "needs root"]
fn cache_is_not_purged_after_the_hook_or_the_first_run() {
    let waits = "echo waits >>$W; until grep -q go $W; do sleep 0.01; done";
    let script =
        format!("if grep -q go $W; then head -n 1 $DISK >>$W; echo read >>$W; sleep 300; fi; {waits}");
    let hooks = ["--on-elected", waits, "--on-deposed", "true"];
    for options in [&hooks[..], &["--on-exit", "restart"]] {
        let Some(stage) = Stage::new("no second purge") else {
            return;
        };
        write_out(&stage.disks[1], "old\n");
        let _host = stage.host(
            1,
            &[AGENT, &["--disk", &stage.disks[1]], options].concat(),
            &script,
        );
        stage.wait_for("waits");
        let _held = hold_page_and_write_elsewhere(&stage);
        fs::write(stage.path("witness"), "go\n").unwrap();
        stage.wait_for("read");
        assert_eq!(stage.said(), ["go", "old", "read"]);
    }
}

/// Puts the first page of the second host's disk into a pipe. The first host then overwrites it.
fn hold_page_and_write_elsewhere(stage: &Stage) -> impl Sized + use<> {
    let held = hold_first_page(&stage.disks[1]);
    write_out(&stage.disks[0], "new\n");
    held
}

fn hold_first_page(disk: &str) -> impl Sized + use<> {
    let (backup, (reader, pipe)) = (File::open(disk).unwrap(), std::io::pipe().unwrap());
    rustix::fs::sendfile(&pipe, &backup, None, 4096).unwrap();
    (backup, reader)
}
