//! `ostrakon clear-log` on a volume whose log is full of leaders that died before they served.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;

use ostrakon_core::bounds::{BLOCK_BYTES, LOG_ENTRIES_MAX};
use ostrakon_core::format::{QuorumHead, encode_quorum};
use ostrakon_core::{Ballot, BlockNo, BootId, FenceParam, HostId, LogEntry, Rid, Term};
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_linux::disk::Access;
use ostrakon_linux::offline::Volume;
use ostrakon_offline::checksum;
use rustix::process::Signal;
use serde_json::json;

/// The term of the last dead leader.
const TERM: u64 = 100;

fn voter_with_a_lease(fixture: &Fixture) -> Node {
    let addr = free_addr();
    let own = [
        "mount",
        "IMAGE",
        "--json",
        "--server-addr",
        &addr,
        "--fence",
        "lease",
    ];
    Node::start(fixture.command(&own))
}

/// Writes a full log to one block of the region.
fn fill_log(fixture: &Fixture, index: u64, quiet_ms: u32) {
    let state = *Volume::open(&fixture.image(), Access::Read).unwrap().state();
    let entry = |n: u64| LogEntry {
        ballot: Ballot {
            term: Term(TERM - n),
            rid: Rid::new(1 + n).unwrap(),
        },
        host: HostId(1),
        boot: BootId([1; 16]),
        addr: ([127, 0, 0, 1], 1).into(),
        quiet_ms,
        fence_confirmed: false,
        fence_param: FenceParam::default(),
    };
    let log: Vec<_> = (0..LOG_ENTRIES_MAX as u64).map(entry).collect();
    let at = BlockNo(state.geometry.region.0 + index);
    let mut block = [0; BLOCK_BYTES];
    let head = QuorumHead {
        writer: Rid::new(1).unwrap(),
        host: HostId(1),
        boot: BootId([1; 16]),
        write_nr: ostrakon_core::format::WriteNr(1),
        term: Term(1),
        kind: ostrakon_core::format::VoteKind::Vote,
        vote_for: None,
        own: None,
        void_term: Term(0),
        won: false,
        sealed: false,
        unreachable: false,
        doublings: 0,
        round: 0,
        answer: None,
        cycle: ostrakon_core::Duration(1_000),
    };
    encode_quorum(&head, &log, at, state.volume, checksum, &mut block);
    let image = File::options().write(true).open(fixture.image()).unwrap();
    image.write_all_at(&block, at.0 * BLOCK_BYTES as u64).unwrap();
    image.sync_all().unwrap();
}

#[test]
fn clear_log_keeps_terms_and_keys() {
    let fixture = Fixture::empty();
    let format = "format IMAGE --size 8M --clients-max 100 --quorum-count 1 --store";
    fixture.expect(0, &format.split(' ').collect::<Vec<_>>());
    let mut voter = voter_with_a_lease(&fixture);
    fixture.expect(0, &["kv", "put", "IMAGE", "town", "Athens"]);
    voter.signal(Signal::TERM);
    voter.wait_exit();
    fill_log(&fixture, 0, 200);
    fill_log(&fixture, 1, 200);
    voter = voter_with_a_lease(&fixture);
    assert_eq!(voter.wait("error")["kind"], json!("log_almost_full"));
    fixture.expect(3, &["clear-log", "IMAGE"]);
    voter.signal(Signal::KILL);
    voter.wait_exit();

    let (printed, _) = fixture.expect(0, &["clear-log", "IMAGE"]);
    assert!(
        printed.contains("waiting 0.") && printed.contains("removed 35"),
        "{printed}"
    );
    assert!(
        fixture
            .expect(0, &["clear-log", "IMAGE"])
            .0
            .contains("nothing to do")
    );
    voter = voter_with_a_lease(&fixture);
    assert_eq!(voter.wait("silenced")["how"], json!("lease_ran_out"));
    assert!(
        fixture
            .expect(0, &["kv", "get", "IMAGE", "town"])
            .0
            .contains("Athens")
    );
    let state = *Volume::open(&fixture.image(), Access::Read).unwrap().state();
    assert!(state.server.unwrap().term > Term(TERM));
}

#[test]
fn clear_log_is_refused_if_a_logged_leader_has_no_lease() {
    let fixture = Fixture::formatted("1");
    fill_log(&fixture, 0, 0);
    let before = std::fs::read(fixture.image()).unwrap();
    let (_, error) = fixture.expect(3, &["clear-log", "IMAGE"]);
    assert!(error.contains("has no lease"), "{error}");
    assert!(std::fs::read(fixture.image()).unwrap() == before);
}

#[test]
fn clear_log_aborts_on_concurrent_write() {
    let fixture = Fixture::formatted("1");
    fill_log(&fixture, 0, 3_000);
    let mut command = fixture.command(&["clear-log", "IMAGE"]);
    let mut child = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().contains("waiting"));
    fill_log(&fixture, 1, 3_000);
    assert_eq!(child.wait().unwrap().code(), Some(3));
    assert_eq!(fixture.status()["log"].as_array().unwrap().len(), LOG_ENTRIES_MAX);
}
