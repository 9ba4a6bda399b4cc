//! `ostrakon run` must leave nothing behind. The programs of these tests mount a filesystem on a
//! disk that two hosts share.

mod killed;
mod leases;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ostrakon_harness::fixture::disk_rig::{AGENT, DiskRig, SYNCS, command, write_and_flush};
use ostrakon_harness::fixture::namespace::{Namespace, within};
use ostrakon_harness::fixture::{Node, free_addr};
use ostrakon_harness::{skipped, wait};
use rustix::process::{Pid, Signal};
use serde_json::json;

const LEASE: &[&str] = &["--fence", "lease", "--lease-ms", "1000", "--io-timeout-ms", "500"];

/// Mounts the disk, and writes without ever making the data durable.
const MOUNT: &str = "mount $DISK $FOLDER && echo mounted >>$W || exit 9; ";
const WRITE: &str = "i=0; while :; do i=$((i+1)); head -c 100000 /dev/urandom >$FOLDER/$i; sleep 0.01; done";

/// Enters the mount namespace of a process, as an operator's shell does.
fn enter(pid: &str) -> Child {
    let shell = Command::new("nsenter")
        .args(["--target", pid, "--mount", "sleep", "300"])
        .spawn()
        .unwrap();
    let entered = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/mnt")).unwrap();
    while entered(&shell.id().to_string()) != entered(pid) {
        std::thread::sleep(Duration::from_millis(5));
    }
    shell
}

#[test]
#[ignore = "needs root"]
fn timely_program_exit_gives_clean_stop() {
    let Some(rig) = DiskRig::new("a clean stop with a filesystem") else {
        return;
    };
    // The script does not unmount the filesystem. The kernel does, when the program's namespace
    // ends.
    let mut host = rig.host(0, AGENT, &format!("trap 'exit 0' TERM; {MOUNT} {WRITE}"));
    rig.wait_for("mounted");
    std::thread::sleep(Duration::from_millis(200));
    host.signal(Signal::TERM);
    assert_eq!(host.wait("program_unmounting")["devices"], json!([rig.disks[0]]));
    let gone = host.wait("program_gone");
    assert_eq!((&gone["in_time"], &gone["left"]), (&json!(true), &json!(null)));
    assert_eq!(host.wait_exit().code(), Some(0));
    assert_eq!(rig.fixture.status()["server"]["live"], json!(false));
    rig.assert_no_writes(0);
}

#[test]
#[ignore = "needs root"]
fn killed_program_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("a killed program with a filesystem") else {
        return;
    };
    let options = [AGENT, &["--stop-timeout-ms", "300"]].concat();
    let mut first = rig.host(0, &options, &format!("trap '' TERM; {MOUNT} {WRITE}"));
    let rid = first.rid();
    rig.wait_for("mounted");
    first.signal(Signal::TERM);
    first.wait("program_gone");
    assert_eq!(rig.fixture.status()["server"]["live"], json!(true));
    let mut second = rig.host(1, AGENT, &format!("{MOUNT} {WRITE}"));
    assert_eq!(second.wait("fence_report")["victim_rid"], json!(rid));
    second.wait("program_started");
    rig.assert_no_writes(0);
    assert_eq!(first.wait_exit().code(), Some(5));
}

#[test]
#[ignore = "needs root"]
fn busy_filesystem_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("a filesystem that is held from outside") else {
        return;
    };
    let mut host = rig.host(
        0,
        AGENT,
        &format!("trap 'exit 0' TERM; {MOUNT} while :; do sleep 0.01; done"),
    );
    let rid = host.rid();
    let supervisor = host.wait("program_started")["pid"].to_string();
    rig.wait_for("mounted");
    let mut shell = enter(&supervisor);
    host.signal(Signal::TERM);
    let gone = host.wait("program_gone");
    let left = gone["left"].as_str().unwrap();
    assert!(left.contains(&rig.disks[0]), "{gone}");
    assert_eq!(host.wait_exit().code(), Some(5));
    assert_eq!(rig.fixture.status()["server"]["live"], json!(true));
    // A service manager restarts the mount. The filesystem is still mounted here, so this host can still
    // write.
    let mut again = rig.host(0, AGENT, "sleep 300");
    assert_eq!(again.wait("fence_failed")["victim_rid"], json!(rid));
    shell.kill().unwrap();
    shell.wait().unwrap();
    rig.fixture.expect(0, &["fence", "IMAGE", &rid, "--confirmed"]);
    again.wait("program_started");
}

#[test]
#[ignore = "needs root"]
fn leftover_filesystem_blocks_self_fence_after_kill() {
    kill_with_a_filesystem_left(false);
}

#[test]
#[ignore = "needs root"]
fn unrecorded_filesystem_on_data_disk_is_found_after_kill() {
    kill_with_a_filesystem_left(true);
}

fn kill_with_a_filesystem_left(is_named: bool) {
    let Some(rig) = DiskRig::new("a filesystem that outlives a killed mount") else {
        return;
    };
    let mut options = vec!["--fence", "agent:false", "--io-timeout-ms", "500"];
    let mut script = format!("echo up >>$W; until [ -e $W.go ]; do sleep 0.01; done; {MOUNT}");
    if is_named {
        options.extend(["--disk", &rig.disks[0]]);
    } else {
        // Only the mount's note tells of a disk that is not named.
        script += "until [ -s ${W%/*}/ostrakon/*/*.mounted ]; do sleep 0.01; done; ";
    }
    let mut first = rig.host(0, &options, &format!("{script} echo ready >>$W; sleep 300"));
    let rid = first.rid();
    let supervisor = first.wait("program_started")["pid"].to_string();
    rig.wait_for("up");
    if is_named {
        first.signal(Signal::STOP);
    }
    fs::write(rig.path("witness.go"), "").unwrap();
    rig.wait_for("ready");
    let mut shell = enter(&supervisor);
    first.signal(Signal::KILL);
    first.wait_exit();
    let mut again = rig.host(0, &options, "sleep 300");
    assert_eq!(again.wait("fence_failed")["victim_rid"], json!(rid));
    shell.kill().unwrap();
    shell.wait().unwrap();
    again.wait("program_started");
}

#[test]
#[ignore = "needs root"]
fn self_fence_flushes_writes_of_killed_program() {
    let Some(rig) = DiskRig::new("writes of a killed mount") else {
        return;
    };
    let _other = File::open(&rig.disks[0]).unwrap();
    let options = ["--fence", "agent:false", "--io-timeout-ms", "500"];
    let write =
        "head -c 8000000 /dev/zero | dd of=$DISK bs=1M seek=40 conv=notrunc && echo written >>$W; sleep 300";
    let mut first = rig.host(0, &options, write);
    rig.wait_for("written");
    first.signal(Signal::KILL);
    first.wait_exit();
    let addr = free_addr();
    let own = ["mount", "IMAGE", "--json", "--server-addr", &addr];
    let mut again = Node::start(rig.fixture.command(&[&own, &options[..]].concat()));
    again.wait("fenced");
    rig.assert_no_writes(0);
}

/// Submits 32 direct writes of 256 KiB to a disk by io_uring, and ends without waiting for them.
/// Larger writes would begin later, and be cancelled.
const SUBMIT: &str = r#"
import ctypes, mmap, os, struct, sys
call = ctypes.CDLL(None).syscall
params = (ctypes.c_uint * 30)()
ring = call(425, 32, params)
tail, array = params[11], params[16]
queue = mmap.mmap(ring, array + 4 * 32)
requests = mmap.mmap(ring, 64 * 32, offset=0x10000000)
data = mmap.mmap(-1, 1 << 18)
address = ctypes.addressof(ctypes.c_char.from_buffer(data))
disk = os.open(sys.argv[1], os.O_WRONLY | os.O_DIRECT)
for i in range(32):
    request = struct.pack("<BBHiQQI", 23, 0, 0, disk, i << 18, address, 1 << 18)
    requests[64 * i : 64 * i + 64] = request.ljust(64, b"\0")
    queue[array + 4 * i : array + 4 * i + 4] = struct.pack("<I", i)
queue[tail : tail + 4] = struct.pack("<I", 32)
os._exit(call(426, ring, 32, 0, 0, None, 0) != 32)
"#;

/// The writes of io_uring would outlive the program, and hit what the next leader's program writes.
#[test]
#[ignore = "needs root"]
fn program_cannot_use_io_uring() {
    let Some(rig) = DiskRig::new("io_uring") else {
        return;
    };
    let submit = rig.path("submit");
    fs::write(&submit, SUBMIT).unwrap();
    if command("python3", &[&submit, &rig.disks[0]]).is_err() {
        return skipped::note("io_uring", "no python3 or no io_uring");
    }
    let mut host = rig.host(0, AGENT, &format!("python3 {submit} $DISK"));
    assert_ne!(host.wait("program_ended")["code"], json!(0));
}

/// Before a program starts, the kernel drops its cache of all disks. One of them is slow, and has much to write.
#[test]
#[ignore = "needs root"]
fn program_does_not_start_after_shutdown_request() {
    let Some(rig) = DiskRig::new("a slow disk at the start") else {
        return;
    };
    let mut other = File::options().write(true).open(&rig.disks[1]).unwrap();
    if !rig.throttle(1, true) {
        return;
    }
    std::io::Write::write_all(&mut other, &vec![1; 20_000_000]).unwrap();
    let mut host = rig.host(0, AGENT, "echo runs >>$W; while :; do sleep 0.01; done");
    host.wait("serving");
    std::thread::sleep(Duration::from_millis(300));
    host.signal(Signal::TERM);
    let code = host.wait_exit().code();
    rig.throttle(1, false);
    let written = fs::read_to_string(rig.path("witness")).unwrap_or_default();
    assert_eq!((code, written.as_str()), (Some(0), ""));
}

#[test]
#[ignore = "needs root"]
fn leftover_loop_device_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("a loop device that is left") else {
        return;
    };
    let script = "trap 'exit 0' TERM; losetup --find $DISK && echo runs >>$W; while :; do sleep 0.01; done";
    let mut host = rig.host(0, AGENT, script);
    rig.wait_for("runs");
    host.signal(Signal::TERM);
    assert_eq!(host.wait_exit().code(), Some(5));
}

#[test]
#[ignore = "needs root"]
fn leftover_address_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("an address that is left") else {
        return;
    };
    for (removes, code) in [("ip address del 10.9.8.7/32 dev lo;", 0), ("", 5)] {
        let script = format!(
            "trap '{removes} exit 0' TERM; ip address add 10.9.8.7/32 dev lo; echo up >>$W; while :; do sleep 0.01; done"
        );
        let host = rig.command(0, AGENT, &script);
        // In its own network namespace.
        let network = [
            "unshare",
            "--net",
            "sh",
            "-c",
            "ip link set lo up; exec \"$@\"",
            "sh",
        ];
        let mut host = Node::start_run(within(&network, &host));
        rig.wait_for("up");
        host.signal(Signal::TERM);
        let gone = host.wait("program_gone");
        assert_eq!(gone["left"] == json!("address 10.9.8.7"), code == 5, "{gone}");
        assert_eq!(host.wait_exit().code(), Some(code));
        fs::write(rig.path("witness"), "").unwrap();
    }
}

/// Mounts a tmpfs with the name of a disk. Any user can do that, in a user namespace, if the system
/// allows these.
const CLAIM: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups unshare --user --map-root-user --mount \
                     sh -c 'mount -t tmpfs $CLAIMED /mnt && echo claimed && exec sleep 300'";

#[test]
#[ignore = "needs root"]
fn clean_stop_flushes_cache_of_disk_held_open_by_others() {
    // A container may lack this capability. A process without it cannot tell the kernel to flush a
    // disk.
    let limited = ["setpriv", "--bounding-set=-sys_admin"];
    for (volume_on_disk, outer) in [(false, &["env"][..]), (true, &["env"]), (false, &limited)] {
        let Some(rig) = DiskRig::new("writes to a disk that others have open") else {
            return;
        };
        let mut options = AGENT.to_vec();
        if volume_on_disk {
            options.extend(["--disk", &rig.disks[0]]);
            fs::remove_file(rig.fixture.image()).unwrap();
            std::os::unix::fs::symlink(&rig.disks[0], rig.fixture.image()).unwrap();
            let format = ["format", "IMAGE", "--quorum-count", "1", "--clients-max", "100"];
            rig.fixture.expect(0, &[&format[..], &["--force"]].concat());
        }
        // The last process that closes a device makes the kernel write it out. This one closes it
        // later.
        let _other = File::open(&rig.disks[0]).unwrap();
        let mut user = Command::new("sh")
            .args(["-c", &format!("exec {CLAIM}")])
            .env("CLAIMED", &rig.disks[0])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        BufReader::new(user.stdout.take().unwrap()).lines().next();
        let write = "head -c 8000000 /dev/zero | dd of=$DISK bs=1M seek=40 conv=notrunc && echo written >>$W";
        let script = format!("trap 'exit 0' TERM; {write}; while :; do sleep 0.01; done");
        let mut host = Node::start_run(within(outer, &rig.command(0, &options, &script)));
        rig.wait_for("written");
        host.signal(Signal::TERM);
        assert_eq!(host.wait_exit().code(), Some(0));
        rig.assert_no_writes(0);
        user.kill().unwrap();
        user.wait().unwrap();
    }
}

/// Copies the mount namespace of the host, as any user can. Then fills its mount table.
const COPY: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups unshare --user --map-root-user --mount \
                    sh -c 'mount -t tmpfs none /mnt; i=0; while mkdir /mnt/$i && mount --rbind /mnt /mnt/$i; do \
                    i=$((i+1)); done; echo copied; exec sleep 300' 2>/dev/null";

fn copy(mut shell: Command) -> Child {
    let mut user = shell
        .args(["-c", &format!("exec {COPY}")])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    BufReader::new(user.stdout.take().unwrap()).lines().next();
    user
}

#[test]
#[ignore = "needs root"]
fn mount_in_copied_namespace_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("a filesystem in a copied namespace") else {
        return;
    };
    let up = "mount $DISK $FOLDER";
    let down = "umount $FOLDER";
    let hooks = [AGENT, &["--on-elected", up, "--on-deposed", down]].concat();
    let namespace = Namespace::new();
    let mut host = Node::start_run(namespace.enter(&rig.command(0, &hooks, "echo runs >>$W; sleep 300")));
    rig.wait_for("runs");
    let mut user = copy(namespace.enter(&Command::new("sh")));
    host.signal(Signal::TERM);
    let reported = host.wait("hook");
    let reported = if reported["hook"] == json!("deposed") {
        reported
    } else {
        host.wait("hook")
    };
    user.kill().unwrap();
    user.wait().unwrap();
    assert!(
        reported["error"]
            .as_str()
            .is_some_and(|error| error.contains(&rig.disks[0])),
        "{reported}"
    );
    assert_eq!(host.wait_exit().code(), Some(5));
}

#[test]
#[ignore = "needs root"]
fn exclusive_open_of_unrelated_disk_does_not_prevent_clean_stop() {
    let Some(rig) = DiskRig::new("a program that claims a disk") else {
        return;
    };
    // As a disk that belongs to a RAID or holds swap space.
    let exclusive = rustix::fs::OFlags::EXCL | rustix::fs::OFlags::CLOEXEC;
    let _raid = rustix::fs::open(&rig.disks[1], exclusive, rustix::fs::Mode::empty()).unwrap();
    let script = format!(
        "export CLAIMED={}; trap 'exit 0' TERM; ({CLAIM} || echo claimed) >>$W & while :; do sleep 0.01; done",
        rig.disks[1]
    );
    let mut host = rig.host(0, AGENT, &script);
    rig.wait_for("claimed");
    host.signal(Signal::TERM);
    let gone = host.wait("program_gone");
    assert!(gone["left"].is_null(), "{gone}");
    assert_eq!(host.wait_exit().code(), Some(0));
}

#[test]
#[ignore = "needs root"]
fn program_sees_remote_writes_despite_local_cache() {
    let Some(rig) = DiskRig::new("a disk with an old state in memory") else {
        return;
    };
    write_and_flush(&rig.disks[1], "old\n");
    // A monitor reads the disk on a host that does not lead.
    let monitor = File::open(&rig.disks[1]).unwrap();
    assert!(BufReader::new(&monitor).lines().next().unwrap().unwrap() == "old");
    let mut first = rig.host(
        0,
        AGENT,
        "echo new | dd of=$DISK conv=fsync && echo written >>$W; sleep 300",
    );
    rig.wait_for("written");
    let read = "head -n 1 $DISK >>$W";
    let options = [AGENT, &["--on-elected", read, "--on-deposed", "true"]].concat();
    let mut second = rig.host(1, &options, &format!("{read}; echo read >>$W; sleep 300"));
    second.wait("connected");
    first.signal(Signal::TERM);
    rig.wait_for("read");
    assert_eq!(rig.output_lines(), ["written", "new", "new", "read"]);
    first.wait_exit();
}

#[test]
#[ignore = "needs root"]
fn mount_in_nested_namespace_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("a filesystem in a nested namespace") else {
        return;
    };
    let script = format!(
        "trap 'exit 0' TERM; unshare --mount sh -c '{MOUNT} sleep 300' & while :; do sleep 0.01; done"
    );
    let mut host = rig.host(0, AGENT, &script);
    let supervisor = host.wait("program_started")["pid"].to_string();
    rig.wait_for("mounted");
    let search = ["--ns", &supervisor, "--nslist", "pid", "--full", "^sleep 300$"];
    let inner = wait::find("the sleep", || command("pgrep", &search).ok());
    let mut shell = enter(&inner);
    host.signal(Signal::TERM);
    let gone = host.wait("program_gone");
    assert!(gone["left"].as_str().unwrap().contains(&rig.disks[0]), "{gone}");
    shell.kill().unwrap();
    shell.wait().unwrap();
    assert_eq!(host.wait_exit().code(), Some(5));
}

#[test]
#[ignore = "needs root"]
fn killed_host_writes_nothing_after_takeover() {
    let Some(rig) = DiskRig::new("killed hosts with a filesystem") else {
        return;
    };
    for (kills_host, kills_supervisor) in [(true, false), (false, true), (true, true)] {
        let fill = "head -c 6000000 /dev/urandom >$FOLDER/much; echo full >>$W; while :; do sleep 0.01; done";
        let mut first = rig.host(0, AGENT, &format!("{MOUNT} {fill}"));
        let supervisor = first.wait("program_started")["pid"].as_i64().unwrap();
        let supervisor = Pid::from_raw(supervisor as i32).unwrap();
        rig.wait_for("full");
        let mut second = rig.host(1, AGENT, "while :; do sleep 0.01; done");
        second.wait("connected");
        // The kernel needs longer to write its cache than the second host needs to be elected.
        rig.throttle(0, true);
        if kills_supervisor {
            rustix::process::kill_process(supervisor, Signal::KILL).unwrap();
        }
        if kills_host {
            first.signal(Signal::KILL);
        }
        second.wait("program_started");
        rig.throttle(0, false);
        rig.assert_no_writes(0);
        first.wait_exit();
        fs::write(rig.path("witness"), "").unwrap();
    }
}

/// A process of the program hangs in the kernel, and cannot be killed. Another host must take over.
#[test]
#[ignore = "needs root"]
fn unkillable_program_does_not_retain_leadership() {
    let Some(rig) = DiskRig::new("a process that hangs") else {
        return;
    };
    let dir = rig.path("folder0");
    command("mount", &[&rig.disks[0], &dir]).unwrap();
    if let Err(why) = command("fsfreeze", &["--freeze", &dir]) {
        command("umount", &[&dir]).unwrap();
        return skipped::note("a process that hangs", &why);
    }
    let options = [AGENT, &["--stop-timeout-ms", "500"]].concat();
    let script = "mkdir $FOLDER/hangs & until grep -q '(mkdir) D' /proc/$!/stat; do sleep 0.01; done; \
                  sleep 0.2; exit 1";
    let mut host = rig.host(0, &options, script);
    let ended = host.wait("program_ended");
    let how = host.wait("unmounted")["how"].clone();
    command("fsfreeze", &["--unfreeze", &dir]).unwrap();
    command("umount", &[&dir]).unwrap();
    assert_eq!((&ended["code"], &how), (&json!(1), &json!("not_stepped_down")));
    assert_eq!(host.wait_exit().code(), Some(5));
}

/// The hooks of a first leadership have left a note of the disk. In a second one the disk is mounted again.
#[test]
#[ignore = "needs root"]
fn filesystem_from_second_term_is_unmounted_after_kill() {
    let Some(rig) = DiskRig::new("a second leadership with hooks") else {
        return;
    };
    let dir = rig.path("folder0");
    let mount = format!("mount {} {dir}", rig.disks[0]);
    let unmount = format!("! mountpoint -q {dir} || umount {dir}");
    let hooks = ["--on-elected", &mount, "--on-deposed", &unmount];
    let options = [&["--fence", "agent:false", "--io-timeout-ms", "500"][..], &hooks].concat();
    let namespace = Namespace::new();
    let start = |script| Node::start_run(namespace.enter(&rig.command(0, &options, script)));
    let mut host = start("echo runs >>$W; test $(wc -l <$W) -gt 1 && sleep 300; exit 0");
    host.wait("program_started");
    host.wait("program_started");
    host.signal(Signal::KILL);
    host.wait_exit();
    let mut again = start("sleep 300");
    again.wait("program_started");
    again.signal(Signal::TERM);
    assert_eq!(again.wait_exit().code(), Some(0));
}

/// This test limits a duration.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root and an idle machine"]
    fn huge_mount_tables_do_not_delay_clean_stop() {
        let Some(rig) = DiskRig::new("endless mount tables of other users") else {
            return;
        };
        let users = [(); 4].map(|()| copy(Command::new("sh")));
        let mut host = rig.host(
            0,
            AGENT,
            "trap 'exit 0' TERM; echo runs >>$W; while :; do sleep 0.01; done",
        );
        rig.wait_for("runs");
        host.signal(Signal::TERM);
        let ended = host.wait("program_ended")["at_ms"].as_u64().unwrap();
        let gone = host.wait("program_gone")["at_ms"].as_u64().unwrap();
        for mut user in users {
            user.kill().unwrap();
            user.wait().unwrap();
        }
        assert!(gone - ended < 1000, "{} ms", gone - ended);
    }
}
