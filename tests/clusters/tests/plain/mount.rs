//! Tests of nodes, elections and failovers with real processes on one image file.

use std::io::Write;
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::processes::Wrapper;
use rustix::process::Signal;
use serde_json::json;

fn at_ms(event: &serde_json::Value) -> u64 {
    event["at_ms"].as_u64().unwrap()
}

#[test]
fn one_voter_serves_a_client_and_both_leave() {
    let fixture = Fixture::formatted("1");
    let mut voter = fixture.voter(&[]);
    let mut client = fixture.client(&[]);
    let serving = voter.wait("serving");
    voter.wait("connected");
    let connected = client.wait("connected");
    assert_eq!(connected["server_addr"], serving["server_addr"]);
    assert_eq!(connected["term"], serving["term"]);
    if rustix::process::geteuid().is_root() {
        let process = std::fs::read_to_string(format!("/proc/{}/status", voter.pid())).unwrap();
        let locked = process.lines().find(|line| line.starts_with("VmLck:")).unwrap();
        assert!(
            !locked.ends_with("\t       0 kB"),
            "the kernel may drop its code: {locked}"
        );
    }
    let rid = voter.rid();
    let status = fixture.status();
    assert_eq!(status["server"]["rid"], json!(rid));
    assert_eq!(status["server"]["live"], json!(true));
    assert_eq!(status["clients"].as_array().unwrap().len(), 2);

    let (_, error) = fixture.expect(3, &["set-quorum-count", "IMAGE", "2"]);
    assert!(error.contains("stop it first"), "{error}");
    let (_, error) = fixture.expect(3, &["format", "IMAGE", "--quorum-count", "1"]);
    assert!(error.contains("in use"), "{error}");

    for node in [&mut client, &mut voter] {
        node.signal(Signal::TERM);
        node.wait("unmounting");
        node.wait("unmounted");
        assert_eq!(node.wait_exit().code(), Some(0));
    }
    let status = fixture.status();
    assert_eq!(status["clients"], json!([]));
    assert_eq!(status["server"]["live"], json!(false));
    assert_eq!(status["server_addr"], json!(null));
    fixture.expect(0, &["set-quorum-count", "IMAGE", "2"]);

    fixture.expect(0, &["set-quorum-count", "IMAGE", "1"]);
    let mut voter = fixture.voter(&[]);
    let mut client = fixture.client(&[]);
    client.wait("connected");
    for node in [&mut client, &mut voter] {
        node.signal(Signal::TERM);
        node.wait("unmounted");
        assert_eq!(node.wait_exit().code(), Some(0));
    }
}

#[test]
fn killed_leader_is_fenced_and_clients_fail_over() {
    let fixture = Fixture::formatted("2");
    let mut voters = [fixture.voter(&[]), fixture.voter(&[]), fixture.voter(&[])];
    let mut client = fixture.client(&[]);
    let first = client.wait("connected");
    for voter in &mut voters {
        drop(voter.wait("connected"));
    }
    let server = first["server_rid"].clone();
    let index = (0..3)
        .find(|&index| json!(voters[index].rid()) == server)
        .unwrap();
    voters[index].signal(Signal::KILL);
    client.wait("disconnected");
    let second = client.wait("connected");
    assert!(second["term"].as_u64() > first["term"].as_u64());
    let next = (0..3)
        .find(|&index| json!(voters[index].rid()) == second["server_rid"])
        .unwrap();
    assert_ne!(next, index);
    assert_eq!(voters[next].wait("fenced")["victim_rid"], server);
    assert_eq!(voters[index].wait_exit().signal(), Some(9));
}

#[test]
fn elections_complete_on_a_slow_disk() {
    let fixture = Fixture::formatted("2");
    let delay = ["--io-delay-ms", "40"];
    let mut one = fixture.voter(&delay);
    let mut two = fixture.voter(&delay);
    let first = one.wait("connected");
    assert_eq!(two.wait("connected")["term"], first["term"]);
}

#[test]
fn leaderless_node_can_be_cancelled() {
    let fixture = Fixture::formatted("2");
    for mut node in [fixture.client(&[]), fixture.voter(&[])] {
        node.wait("started");
        std::thread::sleep(Duration::from_millis(300));
        node.signal(Signal::INT);
        assert_eq!(node.wait("unmounted")["how"], json!("never_mounted"));
        assert_eq!(node.wait_exit().code(), Some(0));
    }
}

#[test]
fn sighup_exits_cleanly_unless_under_nohup() {
    let fixture = Fixture::formatted("1");
    for signal in [Signal::HUP, Signal::QUIT] {
        let mut node = fixture.voter(&[]);
        node.wait("connected");
        for signal in [Signal::USR1, signal, signal, signal] {
            node.signal(signal);
            std::thread::sleep(Duration::from_millis(20));
        }
        assert_eq!(node.wait_exit().code(), Some(0));
    }
    let node = fixture.command(&["mount", "IMAGE", "--json"]);
    let mut nohup = Command::new("sh");
    nohup.args(["-c", "trap '' HUP; exec \"$@\"", "sh"]);
    nohup.wrap(&node);
    let mut node = Node::start(nohup);
    let _voter = fixture.voter(&[]);
    node.wait("started");
    node.signal(Signal::HUP);
    node.wait("connected");
    node.expect_clean_stop();
}

#[test]
fn second_signal_forces_exit() {
    let fixture = Fixture::formatted("2");
    let mut one = fixture.voter(&[]);
    let mut two = fixture.voter(&[]);
    one.wait("connected");
    two.wait("connected");
    // One voter is killed, so the other cannot leave: there is no quorum.
    one.signal(Signal::KILL);
    one.wait_exit();
    two.signal(Signal::TERM);
    two.wait("unmounting");
    std::thread::sleep(Duration::from_millis(300));
    two.signal(Signal::TERM);
    assert_eq!(two.wait("unmounted")["how"], json!("forced"));
    assert_eq!(two.wait_exit().code(), Some(5));
}

#[test]
fn unmount_without_quorum_times_out() {
    let fixture = Fixture::formatted("2");
    let mut one = fixture.voter(&[]);
    let mut two = fixture.voter(&["--unmount-timeout-ms", "500"]);
    one.wait("connected");
    two.wait("connected");
    one.signal(Signal::KILL);
    one.wait_exit();
    two.signal(Signal::TERM);
    assert_eq!(two.wait("unmounted")["how"], json!("left_record"));
    assert_eq!(two.wait_exit().code(), Some(5));
}

#[test]
fn closed_stdout_does_not_stop_node() {
    let fixture = Fixture::formatted("1");
    let addr = free_addr();
    let own = [
        "mount",
        "IMAGE",
        "--json",
        "--server-addr",
        &addr,
        "--fence",
        "agent:true",
    ];
    let mut child = fixture.command(&own).stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let mut client = fixture.client(&[]);
    client.wait("connected");
    client.signal(Signal::TERM);
    assert_eq!(client.wait_exit().code(), Some(0));
    rustix::process::kill_process(rustix::process::Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn events_come_in_order_with_their_common_fields() {
    let fixture = Fixture::formatted("1");
    let mut voter = fixture.voter(&[]);
    voter.wait("connected");
    voter.signal(Signal::TERM);
    voter.wait_exit();
    let reported = voter.all().to_vec();
    assert_eq!(reported[0]["event"], "started");
    assert_eq!(reported.last().unwrap()["event"], "unmounted");
    for pair in reported.windows(2) {
        assert!(at_ms(&pair[0]) <= at_ms(&pair[1]));
        assert_eq!(pair[0]["rid"], pair[1]["rid"]);
    }
    let place = |name: &str| {
        reported
            .iter()
            .position(|event| event["event"] == name)
            .unwrap_or_else(|| panic!("{name}"))
    };
    let steps = [
        "started",
        "elected",
        "sealed",
        "serving",
        "unmounting",
        "stopped_serving",
        "unmounted",
    ];
    assert!(
        steps.windows(2).all(|pair| place(pair[0]) < place(pair[1])),
        "{reported:#?}"
    );
}

#[test]
fn frozen_leader_is_fenced_and_killed_and_never_writes_again() {
    let fixture = Fixture::formatted("1");
    let mut first = fixture.voter(&[]);
    first.wait("serving");
    let mut second = fixture.voter(&[]);
    second.wait("connected");
    first.signal(Signal::STOP);
    assert_eq!(second.wait("fenced")["victim_rid"], json!(first.rid()));
    let serving = second.wait("serving");
    first.signal(Signal::CONT);
    assert_eq!(first.wait_exit().signal(), Some(9));
    assert_eq!(fixture.status()["server"]["term"], serving["term"]);
}

#[test]
fn evicted_client_rejoins_with_new_node_id() {
    let fixture = Fixture::formatted("1");
    let quick = ["--recovery-ms", "400"];
    let mut voter = fixture.voter(&quick);
    let mut client = fixture.client(&quick);
    client.wait("connected");
    let rid = client.rid();
    client.signal(Signal::STOP);
    assert_eq!(voter.wait("client_evicted")["client"], json!(rid));
    client.signal(Signal::CONT);
    client.wait("evicted");
    let started = client.wait("started");
    assert_ne!(started["rid"], json!(rid));
    client.wait("connected");
    assert_eq!(fixture.status()["clients"].as_array().unwrap().len(), 2);
}

#[test]
fn metrics_file_is_refreshed() {
    let fixture = Fixture::formatted("1");
    let path = fixture.image().with_file_name("ostrakon.prom");
    let mut voter = fixture.voter(&["--metrics-file", path.to_str().unwrap()]);
    voter.wait("connected");
    let expect = |line: &str| {
        let started_at = Instant::now();
        while !std::fs::read_to_string(&path).unwrap().lines().any(|found| {
            found.starts_with(line.split_once(' ').unwrap().0)
                && found.ends_with(line.split_once(' ').unwrap().1)
        }) {
            assert!(started_at.elapsed() < TEST_TIMEOUT, "{line}");
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    expect("ostrakon_leads{ 1");
    expect("ostrakon_connected{ 1");
    voter.signal(Signal::TERM);
    voter.wait_exit();
    expect("ostrakon_leads{ 0");
    expect("ostrakon_events_total{ 1");
    let last = std::fs::read_to_string(&path).unwrap();
    assert!(last.contains("event=\"unmounted\"} 1"), "{last}");
}

/// These tests have a short lease or a deadline.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn fails_over_with_lease_only() {
        let fixture = Fixture::formatted("1");
        let lease = |addr: &str| {
            let own = [
                "mount",
                "IMAGE",
                "--json",
                "--server-addr",
                addr,
                "--fence",
                "lease",
            ];
            let times = ["--lease-ms", "500", "--io-timeout-ms", "400"];
            Node::start(fixture.command(&[&own[..], &times].concat()))
        };
        let mut first = lease(&free_addr());
        let serving = first.wait("serving");
        first.wait("connected");
        let mut second = lease(&free_addr());
        second.wait("connected");
        let killed = Instant::now();
        first.signal(Signal::KILL);
        let silenced = second.wait("silenced");
        assert_eq!(silenced["how"], json!("lease_ran_out"));
        assert_eq!(silenced["victim_term"], serving["term"]);
        assert!(
            killed.elapsed() >= Duration::from_millis(900),
            "lease and the longest write were waited out"
        );
        second.wait("serving");
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn server_tolerates_garbage_idle_connections_and_floods() {
        let fixture = Fixture::formatted("1");
        let mut voter = fixture.voter(&[]);
        let addr = voter.wait("serving")["server_addr"].as_str().unwrap().to_owned();
        let mut outsiders = Vec::new();
        for number in 0..200u32 {
            let Ok(mut outsider) = TcpStream::connect(&addr) else {
                continue;
            };
            if number % 2 == 0 {
                let _ = outsider.write_all(&[number as u8; 2000]);
            }
            outsiders.push(outsider);
        }
        let started_at = Instant::now();
        let mut client = fixture.client(&[]);
        client.wait("connected");
        assert!(
            started_at.elapsed() < Duration::from_secs(5),
            "{:?}",
            started_at.elapsed()
        );
        drop(outsiders);
        client.signal(Signal::TERM);
        assert_eq!(client.wait_exit().code(), Some(0));
        voter.expect_clean_stop();
    }
}
