//! Hooks and programs must leave nothing behind, whatever their exit code says.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::processes::Wrapper;
use ostrakon_harness::skipped;
use rustix::process::Signal;
use serde_json::json;

/// A host with its own mounts and addresses. Its directory has a device `disk` and a mount point `data`.
struct Host {
    fixture: Fixture,
    /// Keeps the namespaces until its input is closed.
    keeper: Child,
}

impl Host {
    fn new(test: &str) -> Option<Self> {
        let fixture = Fixture::on_disk().with_image("1");
        let script = "exec unshare --mount --net sh -ec 'ip link set lo up; mkfs.ext4 -q image.ext4 16M >&2; \
                      mkdir data; loop=$(losetup --find --show image.ext4); ln -s $loop disk; \
                      echo ready; cat'";
        let mut keeper = Command::new("sh")
            .args(["-c", script])
            .current_dir(fixture.image().parent().unwrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let ready = BufReader::new(keeper.stdout.take().unwrap()).lines().next();
        if ready.is_none() {
            skipped::note(test, "no namespaces or no loop devices, which take root");
        }
        ready.and(Some(Self { fixture, keeper }))
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("nsenter");
        shell.args(["--target", &self.keeper.id().to_string()]);
        shell.args(["--mount", "--net", "--wd", "sh", "-ec", script, "sh"]);
        shell
    }

    /// The command of a voter, whose process first runs the script `before`.
    fn command(&self, before: &str, verb: &str) -> Command {
        let voter = self.fixture.command(&[verb, "IMAGE", "--json"]);
        let mut shell = self.shell(&format!("{before}\nexec \"$@\""));
        shell
            .wrap(&voter)
            .args(["--server-addr", &free_addr(), "--fence", "agent:false"]);
        shell
    }

    fn await_file(&self, name: &str) {
        let script = format!("timeout 20 sh -c 'until test -e {name}; do sleep 0.01; done'");
        assert!(self.shell(&script).status().unwrap().success(), "no file {name}");
    }

    fn voter(&self, before: &str, elected: &str, deposed: &str) -> Node {
        let mut voter = self.command(before, "mount");
        voter.args(["--on-elected", elected, "--on-deposed", deposed]);
        Node::start(voter)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.keeper.wait();
        // From outside, because a test may have made the device unusable in its namespace.
        let detach = "losetup --associated \"$0\" --noheadings --output NAME | xargs -r losetup --detach";
        let image = self.fixture.image().with_file_name("image.ext4");
        let _ = Command::new("sh").args(["-c", detach]).arg(image).status();
    }
}

/// --on-deposed succeeds, but does nothing. The host is not silent before `undo` has run.
fn must_be_undone(elected: &str, undo: &str, named: &str) {
    for signal in [Signal::TERM, Signal::KILL] {
        let Some(host) = Host::new(elected) else { return };
        let mut first = host.voter("", elected, "true");
        assert_eq!(first.wait("hook")["error"], json!(null));
        first.signal(signal);
        assert_eq!(first.wait_exit().code(), (signal == Signal::TERM).then_some(5));
        let mut again = host.voter("", elected, "true");
        let report = again.wait("fence_report");
        assert!(report["failures"].to_string().contains(named), "{report}");
        assert!(host.shell(undo).status().unwrap().success());
        assert_eq!(again.wait("hook")["error"], json!(null));
        assert!(host.shell(undo).status().unwrap().success());
        again.expect_clean_stop();
    }
}

#[test]
#[ignore = "needs root"]
fn leftover_mount_prevents_clean_stop() {
    must_be_undone("mount disk data", "umount data", "is still in use");
}

#[test]
#[ignore = "needs root"]
fn leftover_address_prevents_clean_stop() {
    let [add, del] = ["add", "del"].map(|verb| format!("ip address {verb} 10.9.8.7/32 dev lo"));
    must_be_undone(&add, &del, "10.9.8.7");
}

/// The host would otherwise keep the address through its next clean stop.
#[test]
#[ignore = "needs root"]
fn leftover_address_of_killed_program_blocks_serving() {
    let Some(host) = Host::new("an address of a killed program") else {
        return;
    };
    let start = |program| {
        let mut run = host.command("", "run");
        run.args([
            "--io-timeout-ms",
            "500",
            "--disk",
            "none",
            "--",
            "sh",
            "-c",
            program,
        ]);
        Node::start_run(run)
    };
    let first = start("ip address add 10.9.8.7/32 dev lo; touch added; exec sleep 300");
    host.await_file("added");
    drop(first);
    let mut again = start("exec sleep 300");
    let report = again.wait("fence_report");
    assert!(report["failures"].to_string().contains("10.9.8.7"), "{report}");
    let removed = host.shell("ip address del 10.9.8.7/32 dev lo").status();
    assert!(removed.unwrap().success());
    again.wait("program_started");
}

/// Neither process shows the disk in `/proc/PID/fd`.
#[test]
#[ignore = "needs root"]
fn hidden_disk_writer_prevents_clean_stop() {
    let maps = "libc.mmap(None, 4096, 3, 1, disk, ctypes.c_long(0)); os.close(disk)";
    let ends = "libc.pthread_exit(None)";
    for hides in [maps, ends] {
        if Command::new("python3").arg("-V").output().is_err() {
            return skipped::note("a hidden writer", "no python3");
        }
        let Some(host) = Host::new("a hidden writer") else {
            return;
        };
        let mut voter = host.command("", "mount");
        voter.args(["--disk", "disk", "--on-elected", "true", "--on-deposed", "true"]);
        let mut voter = Node::start(voter);
        voter.wait("hook");
        let script = format!(
            "import ctypes, os, threading, time; libc = ctypes.CDLL(None); disk = os.open('disk', os.O_RDWR); \
             threading.Timer(0.2, lambda: (open('hidden', 'w'), time.sleep(60))).start(); {hides}"
        );
        let mut writer = host.shell("exec python3 -c \"$1\"").arg(script).spawn().unwrap();
        host.await_file("hidden");
        voter.signal(Signal::TERM);
        let hook = voter.wait("hook");
        let code = voter.wait_exit().code();
        writer.kill().unwrap();
        writer.wait().unwrap();
        assert!(
            hook["error"].to_string().contains("for writing"),
            "{hides}: {hook}"
        );
        assert_eq!(code, Some(5));
    }
}

/// A daemon of the host, such as docker, may have mounted the disk for the program. A loop device
/// does not claim its disk.
#[test]
#[ignore = "needs root"]
fn host_mount_of_data_disk_prevents_clean_stop() {
    for mount in ["mount disk data", "mount -o loop disk data"] {
        let Some(host) = Host::new("a mount by a daemon") else {
            return;
        };
        let mut run = host.command("", "run");
        run.args(["--disk", "disk", "--", "sleep", "300"]);
        let mut run = Node::start_run(run);
        run.wait("program_started");
        assert!(host.shell(mount).status().unwrap().success());
        run.signal(Signal::TERM);
        assert_eq!(run.wait_exit().code(), Some(5), "{mount}");
    }
}

/// The kernel and lvmpolld continue with the move, although nothing is mounted or open.
#[test]
#[ignore = "needs root"]
fn active_pvmove_prevents_clean_stop() {
    let Some(host) = Host::new("a pvmove") else { return };
    let write_fake = "holders=/sys/block/$(basename $(readlink disk))/holders; mount -t tmpfs none $holders && \
                   mkdir -p $holders/dm-9/dm && echo vg-pvmove0 >$holders/dm-9/dm/name";
    let mut voter = host.command("", "mount");
    voter.args([
        "--disk",
        "disk",
        "--on-elected",
        write_fake,
        "--on-deposed",
        "true",
    ]);
    let mut voter = Node::start(voter);
    voter.wait("hook");
    voter.signal(Signal::TERM);
    let hook = voter.wait("hook");
    assert!(hook["error"].to_string().contains("dm-9 is an active"), "{hook}");
    assert_eq!(voter.wait_exit().code(), Some(5));
}

/// udev removes the links of a disk that has lost its path.
#[test]
#[ignore = "needs root"]
fn data_disk_is_checked_after_its_symlink_vanishes() {
    let Some(host) = Host::new("a link that vanishes") else {
        return;
    };
    let mut voter = host.command("", "mount");
    voter.args(["--disk", "disk", "--on-elected", "true", "--on-deposed", "true"]);
    let mut voter = Node::start(voter);
    voter.wait("hook");
    assert!(host.shell("mount disk data; rm disk").status().unwrap().success());
    voter.signal(Signal::TERM);
    let hook = voter.wait("hook");
    assert!(hook["error"].to_string().contains("is still in use"), "{hook}");
    assert_eq!(voter.wait_exit().code(), Some(5));
}

/// No event tells udev that the path is back, so the link would stay away until a reboot.
#[test]
#[ignore = "needs root"]
fn missing_disk_symlink_triggers_udev() {
    let Some(host) = Host::new("a link that stays away") else {
        return;
    };
    let start = |before| {
        let mut voter = host.command(before, "mount");
        voter.args(["--disk", "disk"]);
        Node::start(voter).wait("started");
    };
    start("");
    start(
        "node=$(readlink disk); rm disk; touch uevent; mount --bind uevent /sys/block/${node#/dev/}/uevent; \
         timeout 20 sh -c \"until grep -q change uevent; do sleep 0.01; done; ln -s $node disk\" >/dev/null &",
    );
}

#[test]
#[ignore = "needs root"]
fn warns_when_writer_scan_lacks_privileges() {
    for (bounding, warns) in [("+all", false), ("-sys_ptrace", true)] {
        let Some(host) = Host::new("a sandbox") else {
            return;
        };
        let before = format!("exec 2>said; set -- setpriv --bounding-set={bounding} \"$@\"");
        let mut voter = host.command(&before, "mount");
        voter.args(["--disk", "disk", "--on-deposed", "true"]);
        Node::start(voter).wait("started");
        let printed = host.shell("grep -q CAP_SYS_PTRACE said").status();
        assert_eq!(printed.unwrap().success(), warns, "{bounding}");
    }
}

#[test]
#[ignore = "needs root"]
fn filesystem_that_cannot_write_may_stay_mounted() {
    for (kind, code) in [("squashfs", 0), ("ext4", 5)] {
        let Some(host) = Host::new(kind) else { return };
        let forge = "touch table; mount --bind table /proc/$$/mountinfo";
        let elected =
            format!("mount disk data; grep '/data ' /proc/self/mountinfo | sed 's/ ext4 / {kind} /' >table");
        let mut voter = host.voter(forge, &elected, "true");
        assert_eq!(voter.wait("hook")["error"], json!(null));
        voter.signal(Signal::TERM);
        assert_eq!(voter.wait_exit().code(), Some(code), "{kind}");
    }
}

/// Checks that a cached write reaches the disk before a clean stop. `forge` disguises the disk.
fn must_be_written(test: &str, forge: &str) {
    // The `sync` of one test would also write the cache of the other.
    static ALONE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _alone = ALONE.lock();
    let Some(host) = Host::new(test) else { return };
    let before = format!("mount disk data; {forge}");
    let mut voter = host.voter(&before, "echo the last write >data/file", "true");
    assert_eq!(voter.wait("hook")["error"], json!(null));
    voter.expect_clean_stop();
    let found = host.shell("grep -q 'the last write' image.ext4").status();
    assert!(found.unwrap().success(), "the write is still in the cache");
}

#[test]
#[ignore = "needs root"]
fn cache_of_network_filesystem_is_written_before_clean_stop() {
    let as_nfs = "grep '/data ' /proc/self/mountinfo | sed 's/ - ext4 / - nfs4 /' >table; \
                  mount --bind table /proc/$$/mountinfo";
    must_be_written("a network filesystem", as_nfs);
}

#[test]
#[ignore = "needs root"]
fn all_caches_are_written_before_clean_stop_if_disk_is_offline() {
    // No driver has this number, so the device node fails like that of an offline disk.
    let offline = "(mount -t tmpfs x /sys/dev/block; cd /sys/dev/block; mknod node b 4000 0; \
                   mkdir 4000:0; echo DEVNAME=$PWD/node >4000:0/uevent)";
    must_be_written("an offline disk", offline);
}

/// Mounts FUSE without a server. Its root is a pipe, so that opening and flushing need no response. The file
/// `table` shows it as NFS.
const DEAD_SHARE: &str = "touch share; exec 3<>/dev/fuse; echo \"1 1 0:1 / $PWD/share rw - nfs4 x rw\" >table; \
                          mount -i -t fuse -o fd=3,rootmode=10000,user_id=0,group_id=0 x share";

#[test]
#[ignore = "needs root"]
fn unresponsive_file_server_prevents_clean_stop() {
    let forge = |pid| format!("mount --bind table /proc/{pid}/mountinfo");
    let mut found = Vec::new();
    for (by_host, by_program) in [(forge("$$"), String::new()), (String::new(), forge("1"))] {
        let Some(host) = Host::new("a dead file server") else {
            return;
        };
        if std::fs::File::open("/dev/fuse").is_err() {
            return skipped::note("a dead file server", "no FUSE");
        }
        let mut run = host.command(&format!("{DEAD_SHARE}; {by_host}"), "run");
        run.args(["--on-exit", "leave", "--", "sh", "-c", &by_program]);
        found.push(Node::start_run(run).wait_exit().code());
    }
    assert_eq!(found, [Some(5); 2]);
}

/// A host, and the script that gives it a share whose requests fail at once, as on a soft mount.
fn with_failing_share(test: &str) -> Option<(Host, String)> {
    if std::fs::File::open("/dev/fuse").is_err() {
        skipped::note(test, "no FUSE");
        return None;
    }
    let script =
        format!("cd $(mktemp -d -p .); {DEAD_SHARE}; exec 3>&-; mount --bind table /proc/$$/mountinfo");
    Some((Host::new(test)?, script))
}

#[test]
#[ignore = "needs root"]
fn file_server_error_prevents_clean_stop() {
    let Some((host, share)) = with_failing_share("a soft share") else {
        return;
    };
    let mut voter = host.voter(&share, "true", "true");
    voter.wait("hook");
    voter.signal(Signal::TERM);
    assert_eq!(voter.wait_exit().code(), Some(5));
}

#[test]
#[ignore = "needs root"]
fn network_share_hidden_from_the_service_is_not_checked() {
    let Some((host, share)) = with_failing_share("a hidden share") else {
        return;
    };
    let mut voter = host.voter(&format!("{share}; mount -t tmpfs x $PWD"), "true", "true");
    voter.wait("hook");
    voter.expect_clean_stop();
}

#[test]
#[ignore = "needs root"]
fn network_share_delays_takeover_only_if_dead_process_had_hooks() {
    for hooks in [&[][..], &["--on-deposed", "true"]] {
        let Some((host, share)) = with_failing_share("a share and a dead process") else {
            return;
        };
        let mut first = host.command("", "mount");
        first.args(hooks);
        let mut first = Node::start(first);
        first.wait("serving");
        first.signal(Signal::KILL);
        first.wait_exit();
        let mut second = host.command(&share, "mount");
        second.args(hooks);
        let report = Node::start(second).wait("fence_report");
        let delays = report["failures"].to_string().contains("share is not flushed");
        assert_eq!(delays, !hooks.is_empty(), "{report}");
    }
}

/// Fakes a SCSI disk, whose directory is `scsi`.
fn scsi_disk(sectors: u32) -> String {
    let disk = "/sys/class/scsi_disk/0:0:0:0/device";
    format!(
        "mount -t tmpfs x /sys/class; mkdir -p {disk}/block/sda; ln -s {disk} scsi; \
         echo 0x3 >scsi/ioerr_cnt; echo {sectors} >scsi/block/sda/size"
    )
}

const DISK_ERROR: &str = "echo 0x4 >scsi/ioerr_cnt";

/// A program that dies by the stop signal cannot report that its last write has failed.
#[test]
#[ignore = "needs root"]
fn clean_stop_waits_for_failed_write_after_disk_error() {
    for (sectors, error, age_s, waits) in [
        (8, "true", 0, false),
        (8, DISK_ERROR, 0, true),
        (8, DISK_ERROR, 32, false),
        (0, DISK_ERROR, 0, false),
    ] {
        let Some(host) = Host::new("a failed write") else {
            return;
        };
        let program = format!("{error}; sleep {age_s}; kill $$");
        // A needless wait must stand out from the flushes of a busy machine, which take seconds.
        let timeout_ms: u64 = if waits { 4_000 } else { 30_000 };
        let mut run = host.command(&scsi_disk(sectors), "run");
        run.args(["--io-timeout-ms", &timeout_ms.to_string()]);
        run.args(["--on-exit", "leave", "--", "sh", "-c", &program]);
        let mut run = Node::start_run(run);
        let [started, gone] =
            ["program_started", "program_gone"].map(|event| run.wait(event)["at_ms"].as_u64().unwrap());
        let took_ms = gone - started;
        assert_eq!(
            took_ms > age_s * 1_000 + timeout_ms - 500,
            waits,
            "{program}: {took_ms} ms"
        );
    }
}

/// The hook and the wait together take longer than a hook alone may.
#[test]
#[ignore = "needs root"]
fn write_that_fails_during_on_deposed_delays_the_clean_stop() {
    let Some(host) = Host::new("a failed write of a hook") else {
        return;
    };
    let mut voter = host.voter(&scsi_disk(8), "true", &format!("sleep 6.5; {DISK_ERROR}"));
    voter.wait("hook");
    let started_at = std::time::Instant::now();
    voter.expect_clean_stop();
    assert!(
        started_at.elapsed().as_millis() >= 10_500,
        "{:?}",
        started_at.elapsed()
    );
}

/// Some parents pass this on. Each agent and hook would then seem to fail.
#[test]
#[ignore = "needs root"]
fn voter_that_inherits_ignored_sigchld_still_gets_exit_codes() {
    let Some(host) = Host::new("an ignored SIGCHLD") else {
        return;
    };
    let ignore = r#"set -- env --ignore-signal=CHLD "$@""#;
    assert_eq!(
        host.voter(ignore, "true", "true").wait("hook")["error"],
        json!(null)
    );
}

/// Podman hides this directory. The checks for what is left would then find nothing.
#[test]
#[ignore = "needs root"]
fn voter_with_hooks_is_rejected_if_list_of_block_devices_is_hidden() {
    let Some(host) = Host::new("a hidden /sys/dev/block") else {
        return;
    };
    let hide = "mount -t tmpfs none /sys/dev/block";
    assert_eq!(host.voter(hide, "true", "true").wait_exit().code(), Some(3));
    Node::start(host.command("", "mount")).wait("serving");
}

/// A container may have a node for a disk, and none for a mounted partition of it.
#[test]
#[ignore = "needs root"]
fn unopenable_data_disk_prevents_clean_stop() {
    let Some(host) = Host::new("a disk that cannot be opened") else {
        return;
    };
    let mut voter = host.command("", "mount");
    voter.args(["--disk", "disk", "--on-elected", "true", "--on-deposed"]);
    voter.arg("mount --bind -o nodev $(readlink disk) $(readlink disk)");
    let mut voter = Node::start(voter);
    voter.wait("hook");
    voter.signal(Signal::TERM);
    let error = voter.wait("hook")["error"].to_string();
    assert!(error.contains("cannot inspect"), "{error}");
    assert_eq!(voter.wait_exit().code(), Some(5));
}
