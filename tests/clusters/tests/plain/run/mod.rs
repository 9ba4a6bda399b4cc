//! Tests of `ostrakon run`, which runs a program on exactly one host.

mod isolation;
mod remainder;
mod stop_timeout;

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::fixture::{Fixture, NO_DISK, Node, free_addr};
use ostrakon_harness::skipped;
use ostrakon_harness::wait::until;
use rustix::process::{Pid, Signal};
use serde_json::json;

const AGENT: &[&str] = &["--fence", "agent:ostrakon fence-kill"];

/// A lease that outlasts every test.
const LEASE: &[&str] = &[
    "--fence",
    "lease",
    "--lease-ms",
    "600000",
    "--io-timeout-ms",
    "60000",
];

/// Writes its term and a number, repeatedly.
const WITNESS: &str = "i=0; while :; do i=$((i+1)); echo $OSTRAKON_TERM $i >>$W; sleep 0.002; done";

/// Ignores SIGTERM, and writes a note as soon as it does.
const IGNORE_SIGTERM: &str = "trap '' TERM; echo ready >>$W; while :; do sleep 0.01; done";

struct DiskRig {
    fixture: Fixture,
}

impl DiskRig {
    fn new() -> Self {
        let fixture = Fixture::formatted("1");
        fs::write(fixture.image().with_file_name("witness"), "").unwrap();
        Self { fixture }
    }

    fn witness(&self) -> PathBuf {
        self.fixture.image().with_file_name("witness")
    }

    /// A host that runs this script. `$W` is the file that the program writes to.
    fn host(&self, options: &[&str], script: &str) -> Node {
        Node::start_run(self.command(options, script))
    }

    fn command(&self, options: &[&str], script: &str) -> std::process::Command {
        let addr = free_addr();
        let own = ["run", "IMAGE", "--json", "--server-addr", &addr];
        // The shell also writes to stderr when its children are killed. These lines are between the
        // events.
        let script = format!("exec 2>/dev/null; {script}");
        let program = ["--", "sh", "-c", &script];
        let names_disks = options.iter().any(|word| word.starts_with("--disk"));
        let disks = if names_disks { &[] } else { NO_DISK };
        let mut command = self.fixture.command(&[&own, disks, options, &program].concat());
        command.env("W", self.witness()).stdout(Stdio::null());
        command
    }

    fn lines(&self) -> Vec<String> {
        let text = fs::read_to_string(self.witness()).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    fn wait_for_lines(&self, more: usize) {
        let wanted = self.lines().len() + more;
        until("the program's output", || self.lines().len() >= wanted);
    }

    /// Checks that no program writes after the next one has begun. Terms must grow, and each
    /// program's numbers must count up from 1 without a gap.
    fn check_witness(&self) -> u64 {
        let mut last = (0, 0);
        for line in self.lines() {
            let (term, number) = line.split_once(' ').unwrap();
            let now: (u64, u64) = (term.parse().unwrap(), number.parse().unwrap());
            let follows = now == (last.0, last.1 + 1) || (now.0 > last.0 && now.1 == 1);
            assert!(follows, "{now:?} after {last:?}");
            last = now;
        }
        last.0
    }
}

fn is_alive(pid: i64) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !stat.is_empty() && !stat.contains(") Z ")
}

fn pid_of(event: &serde_json::Value) -> i64 {
    event["pid"].as_i64().unwrap()
}

fn at_ms(event: &serde_json::Value) -> u64 {
    event["at_ms"].as_u64().unwrap()
}

/// Processes with this word in their command line.
fn running(word: &str) -> usize {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    processes
        .filter(|process| {
            let line = fs::read(process.path().join("cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&line).contains(word)
        })
        .count()
}

#[test]
fn program_moves_to_another_host_when_its_host_is_killed() {
    let rig = DiskRig::new();
    let mut first = rig.host(AGENT, WITNESS);
    let started = first.wait("program_started");
    let mut second = rig.host(AGENT, WITNESS);
    second.wait("connected");
    rig.wait_for_lines(20);
    first.signal(Signal::KILL);
    let moved = second.wait("program_started");
    assert!(moved["term"].as_u64() > started["term"].as_u64());
    assert!(!is_alive(pid_of(&started)));
    rig.wait_for_lines(20);
    assert_eq!(json!(rig.check_witness()), moved["term"]);
}

#[test]
fn program_descendants_die_with_killed_host() {
    let rig = DiskRig::new();
    // One child has its own session, and another has lost its parent. Neither is in the program's
    // process group.
    let child = "sh -c 'while :; do sleep 0.1; done' $W.child";
    let mut host = rig.host(AGENT, &format!("setsid {child} & (setsid {child} &); sleep 302"));
    host.wait("program_started");
    let word = format!("{}.child", rig.witness().display());
    until("two children", || running(&word) == 2);
    host.signal(Signal::KILL);
    host.wait_exit();
    until("the end of all", || running(&word) == 0);
}

#[test]
fn frozen_host_is_fenced_even_with_frozen_supervisor() {
    for supervisor_too in [false, true] {
        let rig = DiskRig::new();
        let mut first = rig.host(AGENT, WITNESS);
        let started = first.wait("program_started");
        let mut second = rig.host(AGENT, WITNESS);
        second.wait("connected");
        rig.wait_for_lines(20);
        let supervisor = Pid::from_raw(pid_of(&started) as i32).unwrap();
        first.signal(Signal::STOP);
        if supervisor_too {
            rustix::process::kill_process(supervisor, Signal::STOP).unwrap();
        }
        second.wait("program_started");
        assert!(!is_alive(pid_of(&started)), "it was fenced");
        first.signal(Signal::CONT);
        first.wait_exit();
        rig.wait_for_lines(20);
        rig.check_witness();
    }
}

/// Only the supervisor ends the program, also when the lease runs out.
#[test]
fn stopped_supervisor_still_terminates_its_program() {
    let rig = DiskRig::new();
    let mut host = rig.host(LEASE, WITNESS);
    let supervisor = Pid::from_raw(pid_of(&host.wait("program_started")) as i32).unwrap();
    rig.wait_for_lines(20);
    rustix::process::kill_process(supervisor, Signal::STOP).unwrap();
    host.signal(Signal::TERM);
    host.wait("program_gone");
}

#[test]
fn unread_events_do_not_block_exit() {
    let rig = DiskRig::new();
    let addr = free_addr();
    let own = ["run", "IMAGE", "--disk=none", "--server-addr", &addr];
    let program = ["--", "sh", "-c", "echo ready >>$W; yes >&2"];
    let mut command = rig.fixture.command(&[&own, AGENT, &program].concat());
    command
        .env("W", rig.witness())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut host = command.spawn().unwrap();
    until("the program", || rig.lines() == ["ready"]);
    // Until the pipe is full.
    std::thread::sleep(Duration::from_millis(200));
    rustix::process::kill_process(Pid::from_child(&host), Signal::TERM).unwrap();
    let started_at = Instant::now();
    while host.try_wait().unwrap().is_none() {
        if started_at.elapsed() > TEST_TIMEOUT {
            host.kill().unwrap();
            panic!("it does not end");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn shutdown_signals_program_and_waits() {
    let rig = DiskRig::new();
    let mut host = rig.host(
        AGENT,
        "trap 'until [ -e $W.go ]; do sleep 0.01; done; echo bye >>$W; exit 4' TERM; echo ready >>$W; \
         while :; do sleep 0.01; done",
    );
    let started = host.wait("program_started");
    until("the program's trap", || rig.lines() == ["ready"]);
    host.signal(Signal::TERM);
    host.wait("program_stopping");
    std::thread::sleep(Duration::from_millis(400));
    let status = rig.fixture.status();
    assert_eq!(
        status["server"]["live"],
        json!(true),
        "nobody may take it for stopped"
    );
    assert!(is_alive(pid_of(&started)));
    fs::write(rig.fixture.image().with_file_name("witness.go"), "").unwrap();
    assert_eq!(host.wait("program_ended")["code"], json!(4));
    host.wait("stopped_serving");
    assert_eq!(host.wait_exit().code(), Some(0));
    assert_eq!(rig.lines(), ["ready", "bye"]);
    assert_eq!(rig.fixture.status()["server"]["live"], json!(false));
}

#[test]
fn program_that_ignores_sigterm_is_killed() {
    let rig = DiskRig::new();
    let options = [AGENT, &["--stop-timeout-ms", "300"]].concat();
    let mut host = rig.host(&options, IGNORE_SIGTERM);
    host.wait("program_started");
    until("the program's trap", || rig.lines() == ["ready"]);
    let started_at = Instant::now();
    host.signal(Signal::TERM);
    let asked = host.wait("program_stopping");
    let ended = host.wait("program_ended");
    assert_eq!(ended["signal"], json!(9));
    assert!(
        started_at.elapsed() >= Duration::from_millis(250),
        "it was not given its time: {asked} {ended}"
    );
    assert_eq!(host.wait("program_gone")["in_time"], json!(false));
    assert_eq!(host.wait_exit().code(), Some(5), "no clean stop");
    assert_eq!(rig.fixture.status()["server"]["live"], json!(true));
}

#[test]
fn on_exit_leave_propagates_exit_code_of_program() {
    let rig = DiskRig::new();
    for (script, code) in [("exit 7", 7), ("kill -9 $$", 137), ("exit 0", 0)] {
        let mut host = rig.host(&[AGENT, &["--on-exit", "leave"]].concat(), script);
        assert_eq!(host.wait_exit().code(), Some(code), "{script}");
        assert_eq!(rig.fixture.status()["server"]["live"], json!(false));
    }
}

#[test]
fn exited_program_fails_over_or_restarts() {
    let rig = DiskRig::new();
    let mut first = rig.host(AGENT, "until [ -e $W.go ]; do sleep 0.01; done; exit 1");
    first.wait("program_started");
    let mut second = rig.host(AGENT, WITNESS);
    second.wait("connected");
    fs::write(rig.witness().with_file_name("witness.go"), "").unwrap();
    assert_eq!(first.wait("program_ended")["code"], json!(1));
    first.wait("stopped_serving");
    let taken = second.wait("program_started");
    first.wait("connected");
    assert!(taken["term"].as_u64() > Some(1));

    let rig = DiskRig::new();
    let mut host = rig.host(&[AGENT, &["--on-exit", "restart"]].concat(), "exit 1");
    let first = host.wait("program_started");
    let again = host.wait("program_started");
    assert_eq!(first["term"], again["term"]);
    assert!(at_ms(&again) - at_ms(&first) >= 900, "not in a flood");
}

/// The host is already leaving because its program has exited. A single signal must not force it.
#[test]
fn first_signal_during_shutdown_does_not_force_exit() {
    let rig = DiskRig::new();
    let mut host = rig.host(&[AGENT, &["--on-exit", "leave"]].concat(), "exit 7");
    host.wait("program_ended");
    std::thread::sleep(Duration::from_millis(200));
    host.signal(Signal::TERM);
    assert_eq!(host.wait_exit().code(), Some(7));
}

/// A program may fail because the disk failed a write. That write may still land.
#[test]
fn waits_for_late_writes_of_failed_program() {
    let rig = DiskRig::new();
    let script = "trap 'exit 1' TERM; echo on >>$W; until rm $W.fail; do sleep 0.01; done; exit 1";
    let options = [AGENT, &["--io-timeout-ms", "6000", "--on-exit", "restart"]].concat();
    let mut host = rig.host(&options, script);
    let started = host.wait("program_started");
    // The event `program_ended` may be dated well after the wait has begun.
    let waits = |host: &mut Node, started_at: Instant| {
        host.wait("program_ended");
        host.wait("program_gone");
        assert!(started_at.elapsed() >= Duration::from_millis(5_900));
    };
    until("the first run", || rig.lines().len() == 1);
    let started_at = Instant::now();
    fs::write(rig.witness().with_file_name("witness.fail"), "").unwrap();
    waits(&mut host, started_at);
    assert_eq!(host.wait("program_started")["term"], started["term"]);
    until("the second run", || rig.lines().len() == 2);
    let started_at = Instant::now();
    host.signal(Signal::TERM);
    waits(&mut host, started_at);
    assert_eq!(host.wait_exit().code(), Some(0));
}

#[test]
fn signals_are_forwarded_to_program() {
    let rig = DiskRig::new();
    let mut host = rig.host(
        AGENT,
        "trap 'echo hup >>$W' HUP; trap 'echo usr1 >>$W' USR1; echo on >>$W; while :; do sleep 0.01; done",
    );
    host.wait("program_started");
    until("the program", || rig.lines() == ["on"]);
    host.signal(Signal::HUP);
    until("one signal", || rig.lines() == ["on", "hup"]);
    host.signal(Signal::USR1);
    until("the other", || rig.lines() == ["on", "hup", "usr1"]);
}

#[test]
fn program_gets_environment_and_output_is_forwarded() {
    let fixture = Fixture::formatted("1");
    let addr = free_addr();
    let (out, err) = fixture.expect(
        5,
        &[
            "run", "IMAGE", "--disk=none", "--server-addr", &addr, "--fence", "lease", "--lease-ms", "600000",
            "--on-exit", "leave", "--", "sh", "-c",
            "echo $OSTRAKON_TERM $OSTRAKON_SERVER_ADDR $OSTRAKON_DEVICE; echo $OSTRAKON_RID $OSTRAKON_VOLUME >&2; cat; exit 5",
        ],
    );
    assert_eq!(out, format!("1 {addr} {}\n", fixture.image().display()));
    let volume = fixture.status()["volume"].as_str().unwrap().to_owned();
    let printed = err
        .lines()
        .find(|line| line.ends_with(&volume) && line.len() == 16 + 1 + 32);
    assert!(printed.is_some(), "{err}");
}

/// With exit code 2, a service is not started again. So what depends on the host has another code.
#[test]
fn rejects_invalid_run_options() {
    let fixture = Fixture::formatted("1");
    let addr = free_addr();
    for (code, options, word) in [
        (2, &["run", "IMAGE", "--", "true"][..], "needs --server-addr"),
        (
            1,
            &[
                "run",
                "IMAGE",
                "--server-addr",
                &addr,
                "--fence",
                "lease",
                "--",
                "/nonexistent/x",
            ],
            "no such program",
        ),
        (
            2,
            &["run", "IMAGE", "--server-addr", &addr, "--", "true"],
            "needs --fence",
        ),
        (
            2,
            &[
                "run",
                "IMAGE",
                "--server-addr",
                &addr,
                "--fence",
                "scsi",
                "--",
                "true",
            ],
            "without data disks",
        ),
        (
            1,
            &["mount", "IMAGE", "--server-addr", &addr, "--fence", "scsi"],
            "files do not support reservations",
        ),
        (
            2,
            &["run", "IMAGE", "--server-addr", &addr, "--fence", "lease"],
            "PROGRAM",
        ),
    ] {
        let (_, error) = fixture.expect(code, options);
        assert!(error.contains(word), "{options:?}: {error}");
    }
}

#[test]
fn rejects_filesystem_invisible_to_daemon_that_program_uses() {
    let fixture = Fixture::formatted("1");
    for (program, code) in [
        ("/bin/docker run", 2),
        ("podman --remote run", 2),
        ("podman run", 1),
    ] {
        let line = format!(
            "check IMAGE --server-addr=127.0.0.1:7 --fence=agent:false --filesystem=/dev/missing=/mnt -- {program}"
        );
        let (_, error) = fixture.expect(code, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(error.contains("its daemon"), code == 2, "{program}: {error}");
    }
}

#[test]
fn second_signal_kills_the_program_and_leaves_immediately() {
    let rig = DiskRig::new();
    // Nobody should wait for this long.
    let options = [AGENT, &["--stop-timeout-ms", "86400000"]].concat();
    let mut host = rig.host(&options, IGNORE_SIGTERM);
    let started = host.wait("program_started");
    until("the program's trap", || rig.lines() == ["ready"]);
    host.signal(Signal::TERM);
    host.wait("program_stopping");
    host.signal(Signal::TERM);
    assert_eq!(host.wait_exit().code(), Some(5), "its ballot is still live");
    assert!(!is_alive(pid_of(&started)), "nothing outlives it");
}

#[test]
fn program_gets_configured_stop_signal() {
    let rig = DiskRig::new();
    let options = [AGENT, &["--stop-signal", "INT"]].concat();
    let script = "trap '' TERM; trap 'exit 0' INT; echo ready >>$W; while :; do sleep 0.01; done";
    let mut host = rig.host(&options, script);
    until("the program", || rig.lines() == ["ready"]);
    host.signal(Signal::TERM);
    assert_eq!(host.wait("program_gone")["in_time"], json!(true));
    assert_eq!(host.wait_exit().code(), Some(0));
}

/// These tests need short leases, or stall the kernel for all processes.
mod timed {
    use super::*;

    const SHORT_LEASE: &[&str] = &["--fence", "lease", "--lease-ms", "600", "--io-timeout-ms", "500"];

    #[test]
    #[ignore = "needs an idle machine"]
    fn supervisor_stops_program_of_frozen_host_before_lease_expires() {
        let rig = DiskRig::new();
        let mut first = rig.host(SHORT_LEASE, WITNESS);
        let started = first.wait("program_started");
        let mut second = rig.host(SHORT_LEASE, WITNESS);
        second.wait("connected");
        rig.wait_for_lines(20);
        // However many processes the program starts, one thread of the supervisor runs before them.
        let threads = fs::read_dir(format!("/proc/{}/task", pid_of(&started)))
            .unwrap()
            .flatten();
        let policies = threads.map(|thread| {
            let stat = fs::read_to_string(thread.path().join("stat")).unwrap();
            stat.split_whitespace().nth(40).unwrap().to_owned()
        });
        const FIFO: &str = "1";
        assert_eq!(policies.filter(|policy| policy == FIFO).count(), 1);
        first.signal(Signal::STOP);
        second.wait("program_started");
        assert!(
            !is_alive(pid_of(&started)),
            "its lease was waited out, and it still runs"
        );
        first.signal(Signal::CONT);
        rig.wait_for_lines(20);
        rig.check_witness();
    }

    /// Fills the mount tables of two namespaces, as any user can.
    const FILL_MOUNT_TABLES: &str = "for n in 1 2; do unshare --user --map-root-user --mount sh -c '
        mount -t tmpfs none /mnt && i=0
        while mkdir /mnt/$i && mount --rbind /mnt /mnt/$i; do i=$((i+1)); done
        touch $W.$0 && exec sleep 300' $n & done
        until [ -e $W.1 -a -e $W.2 ]; do sleep 0.1; done;";

    #[test]
    #[ignore = "needs an idle machine"]
    fn huge_mount_tables_do_not_let_program_outlive_lease() {
        let unshare = ["--user", "--map-root-user", "--mount", "true"];
        if !std::process::Command::new("unshare")
            .args(unshare)
            .status()
            .is_ok_and(|status| status.success())
        {
            skipped::note("endless mount tables", "this user may not make user namespaces");
            return;
        }
        // Longer than in other tests: the kernel stalls other processes while it fills the tables.
        let lease = ["--fence", "lease", "--lease-ms", "2000", "--io-timeout-ms", "500"];
        for watchdog in [false, true] {
            let rig = DiskRig::new();
            let file = rig.fixture.image().with_file_name("watchdog");
            fs::write(&file, "").unwrap();
            let file = [
                "--watchdog",
                file.to_str().unwrap(),
                "--watchdog-pretend-ms",
                "500",
            ];
            let options = [&lease[..], if watchdog { &file } else { &[] }].concat();
            let mut host = rig.host(&options, &format!("{FILL_MOUNT_TABLES} {WITNESS}"));
            host.wait("program_started");
            rig.wait_for_lines(20);
            host.signal(Signal::STOP);
            std::thread::sleep(Duration::from_secs(2));
            let written = rig.lines().len();
            std::thread::sleep(Duration::from_millis(200));
            assert_eq!(rig.lines().len(), written, "the lease is over");
            host.signal(Signal::CONT);
        }
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn graceful_stop_may_take_longer_than_lease() {
        let rig = DiskRig::new();
        let options = ["--fence", "lease", "--lease-ms", "1500", "--io-timeout-ms", "500"];
        let slow = "trap 'sleep 4; exit 0' TERM; echo ready >>$W; while :; do sleep 0.01; done";
        let mut host = rig.host(&options, slow);
        host.wait("program_started");
        until("the program's trap", || rig.lines() == ["ready"]);
        host.signal(Signal::TERM);
        assert_eq!(host.wait("program_gone")["in_time"], json!(true));
        assert_eq!(host.wait_exit().code(), Some(0));
        assert_eq!(rig.fixture.status()["server"]["live"], json!(false));
    }

    /// The disk responds so late that the program is told to stop. The next renewal then restores the lease.
    #[test]
    #[ignore = "needs an idle machine"]
    fn program_stopped_for_expiring_lease_restarts_once_lease_is_renewed() {
        for script in [
            "trap 'sleep 0.3; exit 0' TERM; while :; do sleep 0.01; done",
            "exec sleep 1000",
        ] {
            let rig = DiskRig::new();
            let stall = rig.witness().with_file_name("stall");
            let stall_file = ["--io-stall-file", stall.to_str().unwrap()];
            let options = [&["--fence", "lease", "--on-exit", "leave"], &stall_file[..]].concat();
            let mut host = rig.host(&options, script);
            let term = host.wait("program_started")["term"].clone();
            std::thread::sleep(Duration::from_secs(1));
            fs::write(&stall, "").unwrap();
            std::thread::sleep(Duration::from_millis(1_900));
            fs::remove_file(&stall).unwrap();
            let ended = host.wait("program_ended");
            // Nothing failed, so no write is waited for. A watchdog would reset the host meanwhile.
            assert!(at_ms(&host.wait("program_gone")) - at_ms(&ended) < 3_500);
            assert_eq!(host.wait("program_started")["term"], term);
            host.signal(Signal::TERM);
            assert_eq!(host.wait_exit().code(), Some(0));
        }
    }
}
