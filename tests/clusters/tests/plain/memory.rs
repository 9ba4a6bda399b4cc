//! A voter that cannot allocate memory at takeover reports that, and recovers without a restart.

use ostrakon_harness::bench::{Bench, Mount};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, prlimit};
use serde_json::Value;

/// Enough for disk buffers and threads, but not for the store's cache or a large client table.
const SPARE_BYTES: u64 = 20 << 20;

/// Returns a voter whose address space is limited, after its leader has been told to leave.
fn take_over_without_memory(clients_max: &str) -> (Bench, Mount, Mount) {
    let bench: Bench = Bench::empty();
    let format: String =
        format!("format IMAGE --size 256M --clients-max {clients_max} --quorum-count 1 --store");
    bench.expect(0, &Vec::from_iter(format.split(' ')));
    let mut leader: Mount = bench.voter(&[]);
    leader.wait("store_ready");
    bench.expect(0, &["kv", "put", "IMAGE", "key", "value"]);
    let mut standby: Mount = bench.voter(&[]);
    standby.wait("connected");
    let statm: String =
        std::fs::read_to_string(format!("/proc/{}/statm", standby.pid().as_raw_nonzero())).unwrap();
    let pages: u64 = statm.split(' ').next().unwrap().parse().unwrap();
    limit_memory(&standby, Some(pages * 4096 + SPARE_BYTES));
    leader.signal(Signal::TERM);
    (bench, leader, standby)
}

fn limit_memory(mount: &Mount, current: Option<u64>) {
    let limit: Rlimit = Rlimit {
        current,
        ..getrlimit(Resource::As)
    };
    prlimit(Some(mount.pid()), Resource::As, limit).unwrap();
}

fn expect_recovery(bench: &Bench, voter: &mut Mount) {
    limit_memory(voter, getrlimit(Resource::As).current);
    voter.wait("store_ready");
    assert!(
        bench
            .expect(0, &["kv", "get", "IMAGE", "key"])
            .0
            .contains("value")
    );
}

#[test]
fn leader_reports_its_store_as_impaired_until_it_gets_memory() {
    let (bench, _leader, mut voter) = take_over_without_memory("100");
    while voter.wait("impaired")["part"] != "store" {}
    assert_eq!(voter.wait("store_off")["why"], "no_memory");
    while !bench
        .run(&["status", "IMAGE"])
        .stdout
        .windows(22)
        .any(|text| text == b"cannot allocate memory")
    {
        voter.wait("store_off");
    }
    expect_recovery(&bench, &mut voter);
    let is_restored = |event: &Value| event["event"] == "restored" && event["part"] == "store";
    while !voter.so_far().iter().any(is_restored) {
        voter.wait("restored");
    }
}

#[test]
fn voter_recovers_from_client_table_allocation_failure() {
    let (bench, _leader, mut voter) = take_over_without_memory("300000");
    while voter.wait("error")["kind"] != "table_too_large" {}
    expect_recovery(&bench, &mut voter);
}
