//! A voter that cannot allocate memory at takeover reports that, and recovers without a restart.

use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, prlimit};
use serde_json::Value;

/// Enough for disk buffers and threads, but not for the store's cache or a large client table.
const SPARE_BYTES: u64 = 20 << 20;

/// Returns a voter whose address space is limited, after its leader has been told to leave.
fn take_over_without_memory(clients_max: &str) -> (Fixture, Node, Node) {
    let fixture = Fixture::empty();
    let format = format!("format IMAGE --size 256M --clients-max {clients_max} --quorum-count 1 --store");
    fixture.expect(0, &format.split(' ').collect::<Vec<_>>());
    let mut leader = fixture.voter(&[]);
    leader.wait("store_ready");
    fixture.expect(0, &["kv", "put", "IMAGE", "key", "value"]);

    let mut command = fixture.command(&["mount", "IMAGE", "--json", "--server-addr", &free_addr()]);
    command.args(["--fence", "agent:ostrakon fence-kill"]);
    // A thread that starts late would otherwise reserve 64 MiB for an arena of its own, and use up the limit.
    command.env("MALLOC_ARENA_MAX", "1");
    let mut standby = Node::start(command);
    standby.wait("connected");
    let statm = std::fs::read_to_string(format!("/proc/{}/statm", standby.pid().as_raw_nonzero())).unwrap();
    let pages: u64 = statm.split(' ').next().unwrap().parse().unwrap();
    limit_memory(&standby, Some(pages * 4096 + SPARE_BYTES));
    leader.signal(Signal::TERM);
    (fixture, leader, standby)
}

fn limit_memory(mount: &Node, current: Option<u64>) {
    let limit = Rlimit {
        current,
        ..getrlimit(Resource::As)
    };
    prlimit(Some(mount.pid()), Resource::As, limit).unwrap();
}

fn expect_recovery(fixture: &Fixture, voter: &mut Node) {
    limit_memory(voter, getrlimit(Resource::As).current);
    voter.wait("store_ready");
    assert!(
        fixture
            .expect(0, &["kv", "get", "IMAGE", "key"])
            .0
            .contains("value")
    );
}

#[test]
fn leader_reports_its_store_as_impaired_until_it_gets_memory() {
    let (fixture, _leader, mut voter) = take_over_without_memory("100");
    while voter.wait("impaired")["part"] != "store" {}
    assert_eq!(voter.wait("store_off")["why"], "no_memory");
    while !fixture
        .run(&["status", "IMAGE"])
        .stdout
        .windows(22)
        .any(|text| text == b"cannot allocate memory")
    {
        voter.wait("store_off");
    }
    expect_recovery(&fixture, &mut voter);
    let is_restored = |event: &Value| event["event"] == "restored" && event["part"] == "store";
    while !voter.events_so_far().iter().any(is_restored) {
        voter.wait("restored");
    }
}

#[test]
fn voter_recovers_from_client_table_allocation_failure() {
    let (fixture, _leader, mut voter) = take_over_without_memory("300000");
    while voter.wait("error")["kind"] != "table_too_large" {}
    expect_recovery(&fixture, &mut voter);
}
