//! The proof of a shared disk is repeated while a standby runs.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::{Duration, Instant};

use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait::until;
use rustix::process::Signal;

const BLOCK_BYTES: u64 = 4096;
const MARKERS: [u64; 2] = [52, 56];
const CLIENT_TABLE: [u64; 2] = [129, 130];

/// The offset of a marker's number.
const NUMBER: usize = 24;

fn volume() -> Fixture {
    let fixture = Fixture::empty();
    let format = "format IMAGE --size=8M --quorum-count=1 --clients-max=30 --store --no-fence";
    fixture.expect(0, &format.split(' ').collect::<Vec<_>>());
    fixture
}

fn start(fixture: &Fixture, device: &str, seat: &str) -> Node {
    let arguments = [
        "mount",
        device,
        "--json",
        "--server-addr",
        &free_addr(),
        "--seat",
        seat,
    ];
    Node::start(fixture.command(&arguments))
}

fn leader(fixture: &Fixture) -> Node {
    let mut leader = start(fixture, "IMAGE", "1");
    leader.wait("store_ready");
    leader
}

fn read_block(file: &File, block: u64) -> Vec<u8> {
    let mut bytes = vec![0; BLOCK_BYTES as usize];
    file.read_exact_at(&mut bytes, block * BLOCK_BYTES).unwrap();
    bytes
}

fn open(path: impl AsRef<std::path::Path>) -> File {
    File::options().read(true).write(true).open(path).unwrap()
}

fn last_event<'a>(node: &'a mut Node, names: &[&str]) -> Option<&'a serde_json::Value> {
    let mut events = node.events_so_far().iter();
    events.rfind(|event| names.iter().any(|name| event["event"] == *name))
}

fn has_successor(leader: &mut Node) -> bool {
    last_event(leader, &["successors"]).is_some_and(|event| event["nodes"][0].is_string())
}

fn has_suspected_its_disk(node: &mut Node) -> bool {
    let mut events = node.events_so_far().iter();
    events.any(|event| event["part"] == "shared_disk")
}

/// Starts a standby whose disk follows the leader's until it is ready, and is a copy from then on.
fn standby_on_migrated_disk(fixture: &Fixture, leader: &mut Node) -> (Node, String) {
    let path = fixture.image().with_file_name("copy").display().to_string();
    fs::copy(fixture.image(), &path).unwrap();
    let original = open(fixture.image());
    let copy = open(&path);

    let standby = start(fixture, &path, "2");
    let mut changed_at = Instant::now();
    until("the standby to be ready, and the markers to end", || {
        for block in [CLIENT_TABLE, MARKERS].concat() {
            let bytes = read_block(&original, block);
            if bytes != read_block(&copy, block) {
                copy.write_all_at(&bytes, block * BLOCK_BYTES).unwrap();
                changed_at = Instant::now();
            }
        }
        has_successor(leader) && changed_at.elapsed() > Duration::from_secs(2)
    });
    (standby, path)
}

/// Writes a key, and waits for the marker that follows.
fn put_and_await_marker(fixture: &Fixture) {
    let image = open(fixture.image());
    let before = read_block(&image, MARKERS[1]);
    fixture.expect(0, &["kv", "put", "IMAGE", "key", "value"]);
    until("a marker", || read_block(&image, MARKERS[1]) != before);
}

#[test]
fn standby_whose_disk_was_copied_under_it_leads_only_if_the_loss_is_accepted() {
    let fixture = volume();
    let mut leader = leader(&fixture);
    let (mut standby, copy) = standby_on_migrated_disk(&fixture, &mut leader);

    fixture.expect(0, &["kv", "put", "IMAGE", "key", "value"]);
    until("the leader's status to name the copy", || {
        let status = fixture.run(&["status", "IMAGE"]).stdout;
        String::from_utf8_lossy(&status).contains("does not show the leader's writes")
    });

    leader.expect_clean_stop();
    standby.wait("waiting");
    assert_eq!(last_event(&mut standby, &["elected"]), None);

    fixture.expect(3, &["trust-disk", &copy]);
    fixture.expect(0, &["trust-disk", &copy, "--accept-loss"]);
    standby.wait("store_ready");
}

#[test]
fn clean_stop_right_after_a_write_does_not_promote_a_copy() {
    let fixture = volume();
    let mut leader = leader(&fixture);
    let (mut standby, _) = standby_on_migrated_disk(&fixture, &mut leader);

    fixture.expect(0, &["kv", "put", "IMAGE", "key", "value"]);
    leader.expect_clean_stop();

    until("the standby to lead or to refuse", || {
        has_suspected_its_disk(&mut standby) || last_event(&mut standby, &["elected"]).is_some()
    });
    assert_eq!(last_event(&mut standby, &["elected"]), None);
    standby.wait("waiting");
    assert_eq!(last_event(&mut standby, &["elected"]), None);
}

#[test]
fn frozen_standby_does_not_block_a_clean_stop_and_then_takes_over() {
    let fixture = volume();
    let mut leader = leader(&fixture);
    let mut standby = start(&fixture, "IMAGE", "2");
    until("a successor", || has_successor(&mut leader));
    put_and_await_marker(&fixture);

    standby.freeze();
    leader.expect_clean_stop();

    standby.signal(Signal::CONT);
    standby.wait("store_ready");
    assert!(!has_suspected_its_disk(&mut standby));
}

#[test]
fn late_write_over_one_marker_causes_no_suspicion() {
    let fixture = volume();
    let mut leader = leader(&fixture);
    let mut standby = start(&fixture, "IMAGE", "2");
    until("a successor", || has_successor(&mut leader));

    // The first block keeps getting older contents, as from a deposed leader.
    let image = open(fixture.image());
    for _ in 0..3 {
        let before = read_block(&image, MARKERS[1]);
        fixture.expect(0, &["kv", "put", "IMAGE", "key", "value"]);
        until("a marker", || {
            image.write_all_at(&before, MARKERS[0] * BLOCK_BYTES).unwrap();
            read_block(&image, MARKERS[1]) != before
        });
        image.write_all_at(&before, MARKERS[0] * BLOCK_BYTES).unwrap();
        thread::sleep(Duration::from_secs(1));
    }
    assert!(!has_suspected_its_disk(&mut standby));
}

#[test]
fn shared_disk_is_never_suspected_across_failovers() {
    let fixture = volume();
    let mut leader = leader(&fixture);
    let mut standby = start(&fixture, "IMAGE", "2");

    // Each frozen leader wakes up as the standby of its successor.
    for _ in 0..2 {
        until("a successor", || has_successor(&mut leader));
        put_and_await_marker(&fixture);
        leader.freeze();
        standby.wait("store_ready");
        leader.signal(Signal::CONT);
        std::mem::swap(&mut leader, &mut standby);
    }

    until("a successor", || has_successor(&mut leader));
    put_and_await_marker(&fixture);
    leader.signal(Signal::KILL);
    standby.wait("store_ready");
    assert!(!has_suspected_its_disk(&mut leader) && !has_suspected_its_disk(&mut standby));
}

#[test]
fn leader_writes_no_marker_while_it_is_alone_or_idle() {
    let fixture = volume();
    let _leader = leader(&fixture);
    let image = open(fixture.image());
    let number = || read_block(&image, MARKERS[1])[NUMBER];

    fixture.expect(0, &["kv", "put", "IMAGE", "key", "value"]);
    assert_eq!(number(), 0);

    let _standby = start(&fixture, "IMAGE", "2");
    until("a marker", || number() > 0);
    until("two seconds without a marker", || {
        let before = number();
        thread::sleep(Duration::from_secs(2));
        number() == before
    });
}
