//! The store on its device: what `status` and `dump` show, damage, and writes that hang.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use ostrakon_core::format::Kind;
use ostrakon_harness::fixture::{Fixture, Node};
use ostrakon_harness::wait::find;
use ostrakon_linux::kv::Connection;
use ostrakon_offline::checksum;
use rustix::process::Signal;
use serde_json::json;

/// Blocks of the store, as in `docs/internals/store.md`.
const LABELS: [u64; 3] = [0, 1, 21];
const EPOCH_RECORDS: u64 = 2;
const FIRST_ROOT: u64 = 6;
const FIRST_MAP: u64 = 22;

fn formatted() -> Fixture {
    let fixture = Fixture::empty();
    let format = "format IMAGE --size 8M --clients-max 100 --quorum-count 1 --store";
    fixture.expect(0, &format.split(' ').collect::<Vec<_>>());
    fixture
}

/// Changes a block of the store, and returns its number in the volume.
fn change(fixture: &Fixture, at: u64, change: impl FnOnce(&mut [u8; 4096])) -> u64 {
    let first = fixture.json(&["dump", "IMAGE", "store", "--json"])["store"][0]["block"].as_u64();
    let number = first.unwrap() + at;
    let mut block = [0; 4096];
    let image = File::options()
        .read(true)
        .write(true)
        .open(fixture.image())
        .unwrap();
    image.read_exact_at(&mut block, number * 4096).unwrap();
    change(&mut block);
    image.write_all_at(&block, number * 4096).unwrap();
    image.sync_all().unwrap();
    number
}

fn damage(fixture: &Fixture, at: u64) -> u64 {
    change(fixture, at, |block| block[2000] ^= 1)
}

#[test]
fn status_and_dump_show_the_store() {
    assert_eq!(Fixture::formatted("1").status()["store"], json!(null));
    let fixture = formatted();
    let mut leader = fixture.voter(&[]);
    // So much data causes a checkpoint at once.
    for _ in 0..4 {
        fixture.expect(0, &["kv", "put", "IMAGE", "k", &"v".repeat(100_000)]);
    }
    leader.signal(Signal::KILL);
    leader = fixture.voter(&[]);
    leader.wait("store_ready");
    let status = fixture.status();
    let usage = fixture.expect(0, &["kv", "usage", "IMAGE", "--json"]).0;
    let label = &status["store"]["label"];
    let root = &status["store"]["root"];
    assert!(
        usage.contains(&format!("\"used_bytes_max\":{}", label["used_bytes_max"])),
        "{status}"
    );
    assert!(
        (7 << 20..8 << 20).contains(&label["size_bytes"].as_u64().unwrap()),
        "{status}"
    );
    assert!((2..=5).contains(&root["revision"].as_u64().unwrap()), "{status}");
    assert!(root["used_bytes"].as_u64() > Some(100_000), "{status}");
    assert_eq!((&root["generation"], &status["damaged"]), (&json!(2), &json!([])));
    assert!(
        fixture
            .expect(0, &["status", "IMAGE"])
            .0
            .contains(", generation 2\n")
    );

    let block = damage(&fixture, LABELS[0]);
    assert_eq!(fixture.status()["damaged"][0]["block"], block);
    let dump = fixture.expect(0, &["dump", "IMAGE"]).0;
    for part in [
        &format!("block {block}: INVALID: checksum"),
        "label=(",
        "marker=(generation=2)",
        "root=(",
    ] {
        assert!(dump.contains(part), "{dump}");
    }
}

#[test]
fn leader_reports_why_store_is_disabled() {
    let [unlabelled, mirrored] = [(); 2].map(|()| formatted());
    for label in LABELS {
        damage(&unlabelled, label);
    }
    change(&mirrored, FIRST_ROOT, |block| {
        // The id of the second member.
        block[172] = 2;
        let sum = checksum(&block[4..]);
        block[..4].copy_from_slice(&sum.to_le_bytes());
    });
    for (fixture, why) in [(unlabelled, "no_label"), (mirrored, "mirror")] {
        let mut leader = fixture.voter(&[]);
        assert_eq!(leader.wait("store_off")["why"], why);
        fixture.expect(4, &["kv", "get", "IMAGE", "k"]);
    }
}

#[test]
fn stuck_store_reports_block_and_serves_old_revisions() {
    let fixture = formatted();
    let block = damage(&fixture, FIRST_MAP);
    let mut leader = fixture.voter(&[]);
    let stuck = leader.wait("store_stuck");
    assert_eq!((&stuck["block"], &stuck["revision"]), (&json!(block), &json!(1)));
    let printed = fixture.expect(1, &["kv", "put", "IMAGE", "k", "v"]).1;
    assert!(printed.contains(&format!("block {block} ")), "{printed}");
    fixture.expect(0, &["kv", "export", "IMAGE", "--revision", "1"]);
    expect_down(&fixture, block);
}

fn expect_down(fixture: &Fixture, block: u64) {
    let status = find("the leader's report", || {
        let status = fixture.json(&["status", "IMAGE", "--json"]);
        let advice = status["leader"]["advice"].to_string();
        advice.contains(&format!("block {block} ")).then_some(status)
    });
    assert_eq!(
        (&status["verdict"], &status["leader"]["works"]),
        (&json!("down"), &json!(false)),
        "{status}"
    );
}

#[test]
fn store_with_corrupt_root_is_down() {
    let fixture = formatted();
    let mut leader = fixture.voter(&[]);
    fixture.expect(0, &["kv", "put", "IMAGE", "only-key", "v"]);
    leader.expect_clean_stop();
    let mut image = fs::read(fixture.image()).unwrap();
    let is_leaf =
        |block: &[u8]| block[10] == Kind::StorePage as u8 && block.windows(8).any(|it| it == b"only-key");
    let block = image.chunks(4096).position(is_leaf).unwrap();
    image[block * 4096 + 2000] ^= 1;
    fs::write(fixture.image(), image).unwrap();
    let _leader = fixture.voter(&[]);
    fixture.expect(1, &["kv", "put", "IMAGE", "k", "v"]);
    expect_down(&fixture, block as u64);
}

#[test]
fn corrupt_epoch_record_starts_new_generation() {
    let fixture = formatted();
    let mut leader = fixture.voter(&[]);
    assert_eq!(leader.wait("store_ready")["generation"], 1);
    damage(&fixture, EPOCH_RECORDS + 2);
    assert_eq!(fixture.expect(0, &["kv", "put", "IMAGE", "k", "v"]).0, "2\n");
    leader.wait("store_superseded");
    assert_eq!(leader.wait("store_ready")["generation"], 2);
}

const SHORT_LIMIT: [&str; 2] = ["--io-timeout-ms", "1000"];

/// Also returns the path of its stall file.
fn voter_that_can_stall(fixture: &Fixture) -> (Node, PathBuf) {
    let stall = fixture.image().with_file_name("stall");
    let options = [SHORT_LIMIT, ["--io-stall-file", stall.to_str().unwrap()]];
    (fixture.voter(options.as_flattened()), stall)
}

/// The write could land after a later epoch has reused the same block set (turn).
#[test]
fn leader_with_hung_store_write_is_fenced() {
    let fixture = formatted();
    let (mut leader, stall) = voter_that_can_stall(&fixture);
    leader.wait("store_ready");
    let mut next = fixture.voter(&SHORT_LIMIT);
    next.wait("connected");
    let connection = Connection::open(&fixture.image(), Duration::from_secs(40)).unwrap();
    connection.put(b"early", b"1").unwrap();
    fs::write(&stall, "one write").unwrap();
    connection.put(b"late", b"2").unwrap();
    next.wait("store_ready");
    let fenced = next
        .events_so_far()
        .iter()
        .any(|event| event["event"] == "fenced");
    assert!(fenced, "{:?}", next.events_so_far());
}

/// Two such writes of two leaders could replace both copies of a block.
#[test]
fn leader_with_hung_client_table_write_is_fenced() {
    let fixture = formatted();
    let (mut leader, stall) = voter_that_can_stall(&fixture);
    leader.wait("store_ready");
    // The first write of a new client's record hangs. Its other copy is written.
    fs::write(&stall, "one write").unwrap();
    let mut next = fixture.voter(&SHORT_LIMIT);
    next.wait("connected");
    leader.signal(Signal::TERM);
    next.wait("serving");
    let fenced = next
        .events_so_far()
        .iter()
        .any(|event| event["event"] == "fenced");
    assert!(fenced, "{:?}", next.events_so_far());
}

/// With `--fence scsi`, the lock keeps the host from registering beside that write.
#[test]
fn exit_with_hung_write_keeps_lock_file() {
    let fixture = formatted();
    fixture.expect(0, &["set-quorum-count", "IMAGE", "2"]);
    fs::write(fixture.image().with_file_name("stall"), "one write").unwrap();
    let (mut voter, _) = voter_that_can_stall(&fixture);
    let rid = voter.rid();
    voter.wait("disk_error");
    voter.signal(Signal::TERM);
    assert_eq!(voter.wait("unmounted")["how"], "never_mounted");
    voter.wait_exit();
    let mut volumes = fs::read_dir(fixture.image().with_file_name("ostrakon")).unwrap();
    assert!(volumes.any(|volume| volume.unwrap().path().join(format!("{rid}.lock")).exists()));
}
