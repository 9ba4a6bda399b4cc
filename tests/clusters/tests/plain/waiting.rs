//! A node that waits must report the reason, and what would help.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixDatagram;

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::lan::Lan;
use ostrakon_harness::skipped;
use rustix::process::Signal;
use serde_json::{Value, json};

/// The next report of a wait. It must have this reason.
fn expect(node: &mut Node, what: &str, words: &str) -> Value {
    let reported = node.wait("waiting");
    assert_eq!(reported["for"], json!(what), "{reported}");
    assert!(
        reported["message"].as_str().unwrap().contains(words),
        "{reported}"
    );
    reported
}

#[test]
fn client_and_voter_report_what_they_wait_for() {
    let fixture = Fixture::formatted("2");
    let mut voter = fixture.voter(&[]);
    let mut leader = fixture.voter(&[]);
    leader.wait("connected");
    if voter.wait("connected")["server_rid"] == json!(voter.rid()) {
        std::mem::swap(&mut voter, &mut leader);
    }
    leader.signal(Signal::KILL);
    voter.signal(Signal::TERM);
    let empty = Fixture::formatted("2");
    let manager = empty.image().with_file_name("notify");
    let notifications = UnixDatagram::bind(&manager).unwrap();
    let mut command = empty.command(&["mount", "IMAGE", "--json"]);
    command.env("NOTIFY_SOCKET", &manager);
    let mut client = Node::start(command);
    // The service is ready without a server.
    let mut bytes = [0; 500];
    let length = notifications.recv(&mut bytes).unwrap();
    assert!(bytes[..length].starts_with(b"READY=1\nSTATUS=started"));
    expect(&mut client, "voter", "--server-addr");
    let length = notifications.recv(&mut bytes).unwrap();
    assert!(bytes[..length].starts_with(b"STATUS=waiting there is no leader"));
    let reported = expect(&mut voter, "votes", "A second signal forces an immediate exit");
    assert_eq!((&reported["votes"], &reported["needed"]), (&json!(1), &json!(2)));
    let again = expect(&mut client, "voter", "--server-addr");
    assert!(again["seconds"].as_u64() >= Some(20), "{again}");
}

/// A host must finish booting while the other hosts are off.
#[test]
fn voter_is_ready_without_a_quorum() {
    let fixture = Fixture::formatted("2");
    let manager = fixture.image().with_file_name("notify");
    let notifications = UnixDatagram::bind(&manager).unwrap();
    notifications.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut command = fixture.command(&["mount", "IMAGE", "--json", "--fence", "agent:false"]);
    command.args(["--server-addr", &free_addr()]);
    command.env("NOTIFY_SOCKET", &manager);
    let _voter = Node::start(command);
    let mut bytes = [0; 500];
    let length = notifications.recv(&mut bytes).unwrap();
    assert!(bytes[..length].starts_with(b"READY=1\n"));
}

#[test]
fn lost_superblock_is_not_reported_as_network_failure() {
    let fixture = Fixture::formatted("1");
    let mut leader = fixture.voter(&[]);
    leader.wait("connected");
    let mut voter = fixture.voter(&[]);
    voter.wait("connected");
    let image = File::options().write(true).open(fixture.image()).unwrap();
    for copy in [16, 32] {
        image.write_all_at(&[0; 4096], copy * 4096).unwrap();
    }
    leader.signal(Signal::KILL);
    expect(&mut voter, "super_block", "both copies are lost");
}

#[test]
fn exiting_node_reports_failing_fence_and_lost_device() {
    let fixture = Fixture::formatted("1");
    let stall = fixture.image().with_file_name("stall");
    let voter = |more: &[&str]| fixture.voter_with_agent("false", more);
    let mut first = voter(&[]);
    first.wait("serving");
    let slow = [
        "--io-stall-file",
        stall.to_str().unwrap(),
        "--io-timeout-ms",
        "1000",
        "--fence-timeout-ms",
        "2000",
    ];
    let mut second = voter(&slow);
    second.wait("connected");
    first.signal(Signal::STOP);
    second.wait("fence_failed");
    second.signal(Signal::TERM);
    assert_eq!(
        expect(
            &mut second,
            "fence",
            "--confirmed`. Confirming a host that is still running can corrupt data. A second signal"
        )["victim_rid"],
        json!(first.rid())
    );
    std::fs::write(&stall, "").unwrap();
    expect(&mut second, "device", "the device is failing");
}

#[test]
fn outvoted_voter_reports_unreachable_leader() {
    let lan = match Lan::new(2) {
        Ok(lan) => lan,
        Err(failure) => return skipped::note("a voter that is outvoted", &failure.to_string()),
    };
    let fixture = Fixture::formatted("1");
    let [mut leader, mut cut_off] = [0, 1].map(|host| {
        let addr = lan.addr(host).to_string();
        let own = [
            "mount",
            "IMAGE",
            "--json",
            "--server-addr",
            &addr,
            "--fence",
            "agent:false",
        ];
        let mut node = Node::start(lan.within(host, &fixture.command(&own)));
        node.wait("connected");
        node
    });
    lan.disconnect(1).unwrap();
    cut_off.wait("disconnected");
    let reported = expect(
        &mut cut_off,
        "server",
        "If it is still running, check the network. If not, wait",
    );
    assert_eq!(reported["server_rid"], json!(leader.rid()));
    assert_eq!(reported["server_addr"], json!(lan.addr(0).to_string()));
}
