//! A write that no process of the service waits for may still be in flight when its host stops.
//! `cargo xtask scsi` has such cases with real iSCSI and NBD disks.

use std::fs;
use std::io::Write;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ostrakon_harness::fixture::disk_rig::{AGENT, DiskRig, command};
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::fixture::{Node, free_addr};
use ostrakon_harness::processes::Wrapper;
use ostrakon_harness::wait::until;
use rustix::process::Signal;
use serde_json::json;

const RUNS: &str = "exec 2>/dev/null; trap 'exit 0' TERM; echo runs >>$W; while :; do sleep 0.01; done";

/// The disk is a file in a frozen filesystem. So it answers reads, but holds a write.
/// `DISK` in the options stands for it. Checks whether the stop waits for the write.
fn stop_during_direct_write(options: &[&str], waits: bool) {
    let Some(rig) = DiskRig::new("a write in flight") else {
        return;
    };
    let dir = rig.path("folder0");
    let file = rig.path("folder0/disk");
    command("mount", &[&rig.disks[0], &dir]).unwrap();
    fs::write(&file, vec![0; 1 << 20]).unwrap();
    let disk = command("losetup", &["--find", "--show", &file]).unwrap();
    let options = options
        .iter()
        .map(|&word| if word == "DISK" { &disk } else { word });
    let mut host = rig.host(
        1,
        &[AGENT, &options.into_iter().collect::<Vec<_>>()].concat(),
        RUNS,
    );
    rig.wait_for("runs");

    command("fsfreeze", &["--freeze", &dir]).unwrap();
    let to = format!("of={disk}");
    let write = [
        "if=/dev/zero",
        &to,
        "bs=4096",
        "count=1",
        "oflag=direct",
        "status=none",
    ];
    let mut writer = Command::new("dd").args(write).spawn().unwrap();
    let counter = disk.replace("/dev", "/sys/block") + "/inflight";
    while fs::read_to_string(&counter).unwrap().ends_with(" 0\n") && writer.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(5));
    }
    host.signal(Signal::TERM);
    host.wait("program_ended");
    if waits {
        std::thread::sleep(Duration::from_millis(400));
    } else {
        host.wait("program_gone");
    }
    let was_gone = host
        .events_so_far()
        .iter()
        .any(|reported| reported["event"] == "program_gone");
    command("fsfreeze", &["--unfreeze", &dir]).unwrap();

    writer.wait().unwrap();
    let code = host.wait_exit().code();
    command("losetup", &["--detach", &disk]).unwrap();
    command("umount", &["--lazy", &dir]).unwrap();
    assert_eq!((was_gone, code), (!waits, Some(0)));
}

#[test]
#[ignore = "needs root"]
fn clean_stop_waits_for_in_flight_direct_write() {
    stop_during_direct_write(&[], true);
    stop_during_direct_write(&["--disk", "DISK"], true);
}

/// A counter that cannot be read must not count as zero.
#[test]
#[ignore = "needs root"]
fn keeps_waiting_for_write_during_fd_exhaustion() {
    let Some(rig) = DiskRig::new("a passing shortage") else {
        return;
    };
    let fake = rig.path("inflight");
    let counter = rig.disks[1].replace("/dev", "/sys/block") + "/inflight";
    fs::write(&fake, "0 1\n").unwrap();
    let options = [AGENT, &["--disk", &rig.disks[1]]].concat();
    let mut host = start_with_fake(&fake, &counter, &rig.command(1, &options, RUNS));
    rig.wait_for("runs");
    host.signal(Signal::TERM);
    host.wait("program_ended");
    let pid = host.pid().as_raw_nonzero().to_string();
    for limit in ["--nofile=3:", "--nofile=1024:"] {
        std::thread::sleep(Duration::from_secs(2));
        command("prlimit", &["--pid", &pid, limit]).expect("the host still waits");
    }
    let gone = host.wait("program_gone");
    assert!(gone["left"].to_string().contains("a write in flight"), "{gone}");
}

#[test]
#[ignore = "needs root"]
fn clean_stop_ignores_unlisted_disk() {
    stop_during_direct_write(&["--disk", "none"], false);
}

/// No counter has a write that waits in the I/O scheduler. But it keeps its file open, as this test
/// does.
#[test]
#[ignore = "needs root"]
fn open_device_in_program_namespace_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("a device that stays open") else {
        return;
    };
    let mut host = rig.host(1, AGENT, RUNS);
    let supervisor = host.wait("program_started")["pid"].clone();
    rig.wait_for("runs");
    let _open = fs::File::open(format!("/proc/{supervisor}/root{}", rig.disks[1])).unwrap();
    assert_left(host, "is still open");
}

/// Two things are wrong at the stop: a disk counts no requests, and a device is open. The next mount
/// of this host can check only the disk. So a repair of the disk must not be enough.
#[test]
#[ignore = "needs root"]
fn open_device_is_remembered_across_restart() {
    let Some(rig) = DiskRig::new("an open device and no counters") else {
        return;
    };
    let mut first = host_with_counters(&rig, "1\n");
    let supervisor = first.wait("program_started")["pid"].clone();
    rig.wait_for("runs");
    let _open = fs::File::open(format!("/proc/{supervisor}/root{}", rig.disks[1])).unwrap();
    fs::write(rig.path("iostats"), "0\n").unwrap();
    first.signal(Signal::TERM);
    assert_eq!(first.wait_exit().code(), Some(5));
    let report = host_with_counters(&rig, "1\n").wait("fence_report");
    assert_eq!(report["done"], json!(false), "{report}");
}

/// The mounts below this `/dev` cannot be unmounted, so they keep it busy.
#[test]
#[ignore = "needs root"]
fn user_namespace_with_devices_of_its_host_stops_cleanly() {
    let test = "/dev in a user namespace";
    let Some(rig) = DiskRig::new(test) else { return };
    let unshare = [
        "--user",
        "--map-root-user",
        "--mount",
        "--pid",
        "--fork",
        "--mount-proc",
    ];
    if let Err(why) = command("unshare", &[&unshare[..], &["true"]].concat()) {
        return ostrakon_harness::skipped::note(test, &why);
    }
    let options = [AGENT, &["--disk", "none", "--on-exit", "leave"]].concat();
    let inner = rig.command(1, &options, "true");
    let mut outer = Command::new("unshare");
    outer
        .args(unshare)
        .args(["sh", "-c", "mount --rbind /dev /dev && exec \"$@\"", "sh"])
        .wrap(&inner)
        .stdout(Stdio::null());
    let mut host = Node::start_run(outer);
    assert_eq!(host.wait_exit().code(), Some(0));
}

#[test]
#[ignore = "needs root"]
fn current_directory_and_shared_memory_keep_no_device_open() {
    let Some(rig) = DiskRig::new("a directory in /dev") else {
        return;
    };
    let mut command = rig.command(1, AGENT, RUNS);
    command.current_dir("/dev");
    let mut host = Node::start_run(command);
    let supervisor = host.wait("program_started")["pid"].clone();
    rig.wait_for("runs");
    let _open = fs::File::open(format!("/proc/{supervisor}/root/dev/shm")).unwrap();
    host.signal(Signal::TERM);
    assert_eq!(host.wait_exit().code(), Some(0));
}

/// The host reads its setting `iostats` of its disk from a file. The real setting would disturb
/// other tests.
fn host_with_counters(rig: &DiskRig, iostats: &str) -> Node {
    let setting = rig.disks[1].replace("/dev", "/sys/block") + "/queue/iostats";
    let file = rig.path("iostats");
    fs::write(&file, iostats).unwrap();
    start_with_fake(&file, &setting, &rig.command(1, AGENT, RUNS))
}

/// Starts a host that sees the file or directory `fake` in place of `real`.
fn start_with_fake(fake: &str, real: &str, host: &Command) -> Node {
    let script = "mount --bind $0 $1 && shift && exec \"$@\"";
    Node::start_run(within(
        &["unshare", "--mount", "sh", "-c", script, fake, real],
        host,
    ))
}

#[test]
#[ignore = "needs root"]
fn disabled_iostats_prevents_start_and_clean_stop() {
    let Some(rig) = DiskRig::new("a disk without counters") else {
        return;
    };
    let file = rig.path("iostats");
    let mut host = host_with_counters(&rig, "0\n");
    let failed = host.wait("program_failed");
    assert!(failed.to_string().contains("queue/iostats"), "{failed}");
    fs::write(&file, "1\n").unwrap();
    host.wait("program_started");
    rig.wait_for("runs");
    fs::write(&file, "0\n").unwrap();
    assert_left(host, "has I/O statistics disabled");
}

#[test]
#[ignore = "needs root"]
fn move_that_would_fence_needs_force() {
    let Some(rig) = DiskRig::new("a move that would fence") else {
        return;
    };
    let setting = rig.disks[1].replace("/dev", "/sys/block") + "/queue/iostats";
    let file = rig.path("iostats");
    fs::write(&file, "1\n").unwrap();
    let options = |node, disk| [AGENT, &["--node", node, "--disk", disk]].concat();
    let mut first = start_with_fake(
        &file,
        &setting,
        &rig.command(1, &options("a", &rig.disks[1]), RUNS),
    );
    rig.wait_for("runs");
    fs::write(&file, "0\n").unwrap();
    let mut second = rig.host(0, &options("b", "none"), RUNS);
    second.wait("connected");
    until("the leader's report", || {
        rig.fixture
            .json(&["status", "IMAGE", "--json"])
            .to_string()
            .contains("a stop would end in a fence")
    });
    let (_, refusal) = rig.fixture.expect(3, &["move", "IMAGE", "b"]);
    assert!(
        refusal.contains("I/O statistics disabled") && refusal.contains("--force"),
        "{refusal}"
    );
    let (_, refusal) = rig.fixture.expect(3, &["standby", "IMAGE", "--node", "a"]);
    assert!(refusal.contains("`standby --force`"), "{refusal}");
    // The refusal has saved nothing, and does not apply to a host that runs nothing.
    rig.fixture.expect(0, &["standby", "IMAGE", "--node", "b"]);
    let (status, _) = rig
        .fixture
        .expect(0, &["standby", "IMAGE", "--node", "b", "--off"]);
    assert!(!status.contains("a: on standby"), "{status}");

    rig.fixture.expect(0, &["move", "IMAGE", "b", "--force"]);
    assert_eq!(first.wait("program_gone")["in_time"], json!(false));
    second.wait("program_started");
}

#[test]
#[ignore = "needs root"]
fn exits_on_persistent_fd_exhaustion() {
    let Some(rig) = DiskRig::new("no file descriptors") else {
        return;
    };
    let events = rig.path("events");
    let mut host = rig.command(1, &[AGENT, &["--events", &events]].concat(), RUNS);
    host.stderr(fs::File::create(rig.path("said")).unwrap());
    let mut host = Node::start(host);
    rig.wait_for("runs");
    let pid = host.pid().as_raw_nonzero().to_string();
    command("prlimit", &["--pid", &pid, "--nofile=3", "--core=0"]).unwrap();
    assert_eq!(host.wait_exit().signal(), Some(Signal::ABORT.as_raw()));
    let printed = fs::read_to_string(rig.path("said")).unwrap();
    assert!(printed.contains("Raise the open file limit"), "{printed}");
}

/// Starts a host that sees no process with more privileges than its own, as in the unit `ostrakon@`.
fn host_in_sandbox(rig: &DiskRig) -> Node {
    let inner = rig.command(1, AGENT, RUNS);
    let mut outer = Command::new("setpriv");
    outer
        .args(["--bounding-set", "-sys_ptrace"])
        .wrap(&inner)
        .stdout(Stdio::null());
    Node::start_run(outer)
}

/// Stops the host while the filesystem of another service has a write in flight on each of its disks. That
/// service has its own mount namespace. Checks that the stop is clean.
fn stop_with_busy_filesystem(rig: &DiskRig, mut host: Node, mkfs: &str, disks: usize) {
    rig.wait_for("runs");
    let dir = rig.path("folder0");
    command("mount", &[&rig.disks[0], &dir]).unwrap();
    let disks: Vec<_> = (0..disks)
        .map(|number| {
            let file = format!("{dir}/disk{number}");
            fs::File::create(&file).unwrap().set_len(128 << 20).unwrap();
            command("losetup", &["--find", "--show", &file]).unwrap()
        })
        .collect();
    let script = format!(
        "{mkfs} $@ >/dev/null && mount $1 $0 && fsfreeze --freeze {dir} && echo frozen >>{} && \
         touch $0/new && sync $0/new; umount $0",
        rig.path("witness")
    );
    let mut service = Command::new("unshare");
    service.args(["--mount", "sh", "-c", &script, &rig.path("folder1")]);
    let mut service = service.args(&disks).spawn().unwrap();
    rig.wait_for("frozen");
    std::thread::sleep(Duration::from_millis(100));
    host.signal(Signal::TERM);
    let gone = host.wait("program_gone");

    command("fsfreeze", &["--unfreeze", &dir]).unwrap();
    service.wait().unwrap();
    for disk in &disks {
        command("losetup", &["--detach", disk]).unwrap();
    }
    command("umount", &["--lazy", &dir]).unwrap();
    assert_eq!(gone["in_time"], json!(true), "{gone}");
}

#[test]
#[ignore = "needs root"]
fn sandboxed_host_ignores_disk_mounted_by_other_service() {
    let Some(rig) = DiskRig::new("a mount of another service") else {
        return;
    };
    stop_with_busy_filesystem(&rig, host_in_sandbox(&rig), "mkfs.ext4 -q", 1);
}

#[test]
#[ignore = "needs root"]
fn stop_ignores_all_disks_of_mounted_btrfs() {
    let test = "a btrfs on two disks";
    if command("mkfs.btrfs", &["--version"]).is_err() || !Path::new("/sys/fs/btrfs").exists() {
        return ostrakon_harness::skipped::note(test, "no btrfs here");
    }
    let Some(rig) = DiskRig::new(test) else { return };
    let mkfs = "mkfs.btrfs -q --data raid1 --metadata raid1";
    stop_with_busy_filesystem(&rig, rig.host(1, AGENT, RUNS), mkfs, 2);
}

/// A host that sees a directory in place of `/sys/class`. Its fence agent never confirms.
fn host(rig: &DiskRig) -> Node {
    let options = ["--fence", "agent:false", "--io-timeout-ms", "500"];
    let addr = free_addr();
    let own = ["run", "IMAGE", "--json", "--server-addr", &addr];
    let mut inner = rig
        .fixture
        .command(&[&own, &options[..], &["--", "sh", "-c", RUNS]].concat());
    inner.env("W", rig.path("witness"));
    start_with_fake(&rig.path("class"), "/sys/class", &inner)
}

fn write_fake(rig: &DiskRig, file: &str, text: &str) {
    let path = Path::new(&rig.path("class")).join(file);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Fakes an iSCSI session, and returns its target.
fn log_in(rig: &DiskRig) -> TcpListener {
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = target.local_addr().unwrap().port().to_string();
    write_fake(rig, "iscsi_connection/connection1:0/persistent_port", &port);
    write_fake(rig, "iscsi_connection/connection1:0/state", "up");
    target
}

/// A socket that was shut down with data to send, because the other end reads nothing.
fn failed_connection(to: &TcpListener) -> TcpStream {
    let mut socket = TcpStream::connect(to.local_addr().unwrap()).unwrap();
    socket.set_nonblocking(true).unwrap();
    while socket.write(&[0; 1 << 16]).is_ok() {}
    socket.shutdown(Shutdown::Write).unwrap();
    socket
}

fn assert_left(mut host: Node, words: &str) {
    host.signal(Signal::TERM);
    let gone = host.wait("program_gone");
    assert!(
        gone["left"].as_str().is_some_and(|left| left.contains(words)),
        "{gone}"
    );
}

#[test]
#[ignore = "needs root"]
fn logged_out_iscsi_socket_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("a session that was logged out") else {
        return;
    };
    let target = log_in(&rig);
    let host = host(&rig);
    rig.wait_for("runs");
    let _socket = failed_connection(&target);
    fs::remove_dir_all(rig.path("class/iscsi_connection/connection1:0")).unwrap();
    assert_left(host, "a failed iSCSI connection");
}

/// A failed write may wait in the network card. No counter and no socket shows it there.
#[test]
#[ignore = "needs root"]
fn clean_stop_requires_all_written_paths_to_be_up() {
    let session = "session1/iscsi_session/session1/state";
    for (state, writes, is_clean) in [("LOGGED_IN", 1, true), ("FREE", 0, true), ("FREE", 1, false)] {
        let Some(rig) = DiskRig::new("a lost path") else {
            return;
        };
        write_fake(&rig, session, "LOGGED_IN");
        write_fake(&rig, "session1/sdz/stat", &format!("0 0 0 0 {writes}"));
        let devices = rig.path("devices");
        fs::create_dir(&devices).unwrap();
        symlink(rig.path("class/session1/sdz"), format!("{devices}/4000:0")).unwrap();
        let mut host = start_with_fake(&devices, "/sys/dev/block", &rig.command(1, AGENT, RUNS));
        rig.wait_for("runs");

        write_fake(&rig, session, state);
        host.signal(Signal::TERM);
        let gone = host.wait("program_gone").to_string();
        assert_eq!(
            gone.contains("iSCSI session1 of sdz is down"),
            !is_clean,
            "{gone}"
        );
        assert_eq!(host.wait_exit().code(), Some(if is_clean { 0 } else { 5 }));
    }
}

#[test]
#[ignore = "needs root"]
fn unsent_nbd_data_prevents_clean_stop() {
    let Some(rig) = DiskRig::new("a socket of NBD") else {
        return;
    };
    write_fake(&rig, "block/nbd0/stat", "4 0 32 1");
    let host = host(&rig);
    rig.wait_for("runs");
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let _socket = failed_connection(&server);
    assert_left(host, "an NBD write");
}

/// The mount ends by this signal while a socket holds a write. The next mount of the same host must
/// wait for that socket, and no longer.
fn restart_while_a_socket_holds_a_write(signal: Signal) {
    let Some(rig) = DiskRig::new("a socket that outlives a mount") else {
        return;
    };
    let target = log_in(&rig);
    let mut first = host(&rig);
    rig.wait_for("runs");
    let socket = failed_connection(&target);
    first.signal(signal);
    first.wait_exit();
    let mut again = host(&rig);
    let report = again.wait("fence_report");
    assert_eq!(report["victim_rid"], json!(first.rid()));
    assert!(
        report["failures"]
            .to_string()
            .contains("a failed iSCSI connection"),
        "{report}"
    );
    // The end of the listener resets the connection.
    drop((target, socket));
    again.wait("program_started");
}

#[test]
#[ignore = "needs root"]
fn self_fence_waits_for_write_held_in_socket() {
    restart_while_a_socket_holds_a_write(Signal::KILL);
}

#[test]
#[ignore = "needs root"]
fn host_serves_again_after_leftover_write_drains() {
    restart_while_a_socket_holds_a_write(Signal::TERM);
}
