//! Tests of hooks, and of reports to the service manager.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait::until;
use rustix::process::Signal;
use serde_json::json;

#[test]
fn hooks_run_in_order_and_delay_clean_stop() {
    let fixture = Fixture::formatted("1");
    let log_file = fixture.image().with_file_name("told");
    let command = format!("echo $OSTRAKON_HOOK $OSTRAKON_TERM >>{}", log_file.display());
    let slow = format!("sleep 0.7; {command}");
    let hooks = [
        "--on-elected",
        &command,
        "--on-deposed",
        &slow,
        "--on-connected",
        &command,
    ];
    let mut host = fixture.voter(&hooks);
    for _ in 0..2 {
        host.wait("hook");
    }
    let mut started_at = lines(&log_file);
    started_at.sort();
    assert_eq!(started_at, ["connected 1", "elected 1"]);
    let started_at = Instant::now();
    host.signal(Signal::TERM);
    let hook = host.wait("hook");
    assert_eq!((&hook["hook"], &hook["error"]), (&json!("deposed"), &json!(null)));
    host.wait("stopped_serving");
    assert!(started_at.elapsed() >= Duration::from_millis(700), "it waited");
    assert_eq!(host.wait_exit().code(), Some(0));
}

#[test]
fn slow_on_connected_hook_does_not_block_leader() {
    let fixture = Fixture::formatted("1");
    // It ends only when the test has removed its directory.
    let slow = format!(
        "exec >/dev/null 2>&1; while [ -e {} ]; do sleep 0.1; done",
        fixture.image().display()
    );
    let hooks = [
        "--on-connected",
        &slow,
        "--on-elected",
        "true",
        "--on-deposed",
        "true",
    ];
    let mut host = fixture.voter(&hooks);
    assert_eq!(host.wait("hook")["hook"], json!("elected"));
    host.signal(Signal::TERM);
    assert_eq!(host.wait("hook")["hook"], json!("deposed"));
    assert_eq!(host.wait_exit().code(), Some(0));
}

/// Another host starts its program as soon as this one has stopped cleanly.
#[test]
fn failed_hook_leaves_no_processes() {
    let fixture = Fixture::formatted("1");
    let written = fixture.image().with_file_name("written");
    let elected = format!(
        "(while :; do echo x >>{0}; sleep 0.01; done) >/dev/null 2>&1 & \
         until test -s {0}; do sleep 0.01; done; exit 1",
        written.display()
    );
    let mut host = fixture.voter(&["--on-elected", &elected, "--on-deposed", "true"]);
    host.wait("hook");
    let before = lines(&written).len();
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(lines(&written).len(), before);
}

fn lines(path: &std::path::Path) -> Vec<String> {
    fs::read_to_string(path)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

/// A host that runs a program between two hooks.
fn run(fixture: &Fixture, elected: &str, deposed: &str, program: &str) -> Node {
    let addr = free_addr();
    let command = fixture.command(&[
        "run",
        "IMAGE",
        "--disk=none",
        "--json",
        "--server-addr",
        &addr,
        "--fence",
        "agent:ostrakon fence-kill",
        "--on-elected",
        elected,
        "--on-deposed",
        deposed,
        "--",
        "sh",
        "-c",
        program,
    ]);
    Node::start_run(command)
}

#[test]
fn program_runs_between_its_hooks() {
    let fixture = Fixture::formatted("1");
    let log_file = fixture.image().with_file_name("told");
    let log_command = |word: &str| format!("echo {word} >>{}", log_file.display());
    let elected = format!("sleep 0.5; {}", log_command("elected"));
    let program = format!(
        "trap 'sleep 0.5; {}; exit 0' TERM; {}; while :; do sleep 0.01; done",
        log_command("stops"),
        log_command("runs")
    );
    let mut host = run(&fixture, &elected, &log_command("deposed"), &program);
    until("the program", || log_file.exists() && lines(&log_file).len() >= 2);
    host.signal(Signal::TERM);
    assert_eq!(host.wait_exit().code(), Some(0));
    assert_eq!(lines(&log_file), ["elected", "runs", "stops", "deposed"]);
}

#[test]
fn failed_on_elected_hook_hands_over_without_starting_program() {
    let fixture = Fixture::formatted("1");
    let mut first = run(&fixture, "exit 3", "true", "sleep 300");
    let hook = first.wait("hook");
    assert_eq!(hook["hook"], json!("elected"));
    assert!(hook["error"].as_str().unwrap().contains('3'), "{hook}");
    assert_eq!(first.wait("hook")["hook"], json!("deposed"), "to clean up");
    assert_eq!(first.wait("stopped_serving")["clean"], json!(true));
    let mut second = run(&fixture, "true", "true", "sleep 300");
    second.wait("program_started");
    first.signal(Signal::KILL);
    first.wait_exit();
    assert!(
        first
            .all()
            .iter()
            .all(|event| event["event"] != "program_started")
    );
}

#[test]
fn failed_on_deposed_hook_makes_stop_unclean() {
    let fixture = Fixture::formatted("1");
    let mut host = fixture.voter(&["--on-elected", "true", "--on-deposed", "exit 3"]);
    host.wait("hook");
    host.signal(Signal::TERM);
    let hook = host.wait("hook");
    assert!(hook["error"].as_str().unwrap().contains('3'), "{hook}");
    assert_eq!(host.wait_exit().code(), Some(5));
    assert_eq!(fixture.status()["server"]["live"], json!(true));
}

#[test]
fn on_deposed_runs_after_crash_before_fence_completes() {
    let fixture = Fixture::formatted("1");
    let mounted = fixture.image().with_file_name("mounted");
    let mount = format!("mkdir {}", mounted.display());
    let unmount = format!("rmdir {}", mounted.display());
    let voter = || {
        let hooks = ["--on-elected", &mount, "--on-deposed", &unmount];
        fixture.voter_with_agent("false", &[&["--io-timeout-ms", "500"], &hooks[..]].concat())
    };
    let mut first = voter();
    first.wait("hook");
    first.signal(Signal::KILL);
    first.wait_exit();
    assert!(mounted.exists());
    let mut second = voter();
    second.wait("fenced");
    let hook = second.wait("hook");
    assert_eq!((&hook["hook"], &hook["error"]), (&json!("elected"), &json!(null)));
    second.signal(Signal::TERM);
    assert_eq!(second.wait_exit().code(), Some(0));
    assert!(!mounted.exists());
}

/// The program may have asked a daemon for something that only --on-deposed ends.
#[test]
fn on_deposed_runs_after_crash_without_on_elected() {
    let fixture = Fixture::formatted("1");
    let undone = fixture.image().with_file_name("undone");
    let deposed = format!("touch {}", undone.display());
    let start = || {
        let mut command = fixture.command(&["run", "IMAGE", "--json", "--server-addr", &free_addr()]);
        command.args([
            "--fence",
            "agent:false",
            "--io-timeout-ms",
            "500",
            "--disk",
            "none",
        ]);
        command.args(["--on-deposed", &deposed, "--", "sleep", "300"]);
        Node::start_run(command)
    };
    let mut first = start();
    first.wait("program_started");
    assert!(first.events_so_far().iter().all(|event| event["event"] != "hook"));
    drop(first);
    start().wait("fenced");
    assert!(undone.exists());
}

#[test]
fn orphaned_hook_finishes_before_cleanup() {
    let fixture = Fixture::formatted("1");
    let log_file = fixture.image().with_file_name("told");
    let log_command = |word: &str| format!("echo {word} >>{}", log_file.display());
    let elected = format!("{}; sleep 3; {}", log_command("begins"), log_command("ends"));
    let voter = |elected: &str| {
        let hooks = [
            "--io-timeout-ms",
            "500",
            "--on-elected",
            elected,
            "--on-deposed",
            &log_command("undone"),
        ];
        fixture.voter_with_agent("false", &hooks)
    };
    let mut first = voter(&elected);
    until("the hook", || log_file.exists());
    let mut second = voter("true");
    second.wait("connected");
    first.signal(Signal::KILL);
    first.wait_exit();
    second.wait("fenced");
    assert_eq!(lines(&log_file), ["begins", "ends", "undone"]);
}

#[test]
fn notifies_systemd_of_ready_watchdog_and_stopping() {
    let fixture = Fixture::formatted("1");
    let path = fixture.image().with_file_name("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let addr = free_addr();
    let mut command = fixture.command(&[
        "mount",
        "IMAGE",
        "--json",
        "--server-addr",
        &addr,
        "--fence",
        "lease",
    ]);
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "200000");
    let started_at = Instant::now();
    let mut host = Node::start(command);
    let await_notification = |wanted: &str| loop {
        let mut bytes = [0; 4096];
        let length = socket.recv(&mut bytes).unwrap();
        if String::from_utf8_lossy(&bytes[..length]).contains(wanted) {
            return;
        }
    };
    await_notification("READY=1");
    for _ in 0..5 {
        await_notification("WATCHDOG=1");
    }
    assert!(
        started_at.elapsed() >= Duration::from_millis(300),
        "twice per timeout, no more"
    );
    host.signal(Signal::TERM);
    await_notification("STOPPING=1");
    assert_eq!(host.wait_exit().code(), Some(0));
}

#[test]
fn systemd_stop_timeout_is_extended_by_a_long_io_timeout() {
    let fixture = Fixture::formatted("1");
    let path = fixture.image().with_file_name("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let addr = format!("--server-addr={}", free_addr());
    let mut command = fixture.command(&["mount", "IMAGE", &addr, "--fence=lease"]);
    command.args(["--io-timeout-ms=470000", "--unmount-timeout-ms=300000"]);
    command.env("NOTIFY_SOCKET", &path);
    let host = Node::start(command);
    let await_value = |key: &str| loop {
        let mut bytes = [0; 4096];
        let length = socket.recv(&mut bytes).unwrap();
        if let Some((_, value)) = String::from_utf8_lossy(&bytes[..length]).split_once(key) {
            return value.to_owned();
        }
    };

    await_value("READY=1");
    host.signal(Signal::TERM);
    let micros = await_value("EXTEND_TIMEOUT_USEC=").parse().unwrap();
    assert!(Duration::from_micros(micros) > 2 * Duration::from_secs(470 + 300));
}

/// A process that mounts again may wait for its device longer than `WatchdogSec=`.
#[test]
fn systemd_watchdog_is_fed_while_device_hangs() {
    let fixture = Fixture::formatted("1");
    let path = fixture.image().with_file_name("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut command = fixture.command(&["mount", "IMAGE", "--json", "--io-delay-ms", "60000"]);
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "200000");
    let _host = Node::start(command);
    let mut bytes = [0; 4096];
    let length = socket.recv(&mut bytes).unwrap();
    assert_eq!(&bytes[..length], b"WATCHDOG=1");
}

/// The killed leader may have been waiting for the last write of its own victim.
#[test]
fn fence_kill_skips_wait_for_late_writes_unless_other_fence_methods_are_used() {
    let waits = |more: &[&str], by_operator: bool| {
        let fixture = Fixture::formatted("1");
        let hooks = ["--on-elected", "true", "--on-deposed", "true"];
        let options = [&hooks[..], &["--io-timeout-ms", "20000"], more].concat();
        let serve = || {
            let mut host = fixture.voter(&options);
            host.wait("serving");
            host
        };
        if by_operator {
            let rid = serve().rid();
            fixture.expect(0, &["fence", "IMAGE", &rid, "--confirmed"]);
        }
        drop(serve());
        serve()
            .events_so_far()
            .iter()
            .any(|event| event["event"] == "settling")
    };
    let agent = ["--fence", "agent:true"];
    let found = [waits(&[], false), waits(&agent, false), waits(&[], true)];
    assert_eq!(found, [false, true, true]);
}
