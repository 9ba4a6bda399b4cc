//! Command-line tests of a volume without a fence.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::Stdio;
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::event::{Kind, Record};
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, NodeId, Options, TEST_TIMEOUT};
use ostrakon_harness::failure::During;
use ostrakon_harness::scratch;
use ostrakon_harness::wait::retry;

/// W of all voters.
const WRITE_TIME: Duration = Duration::from_millis(1500);

struct Pair {
    cluster: Cluster,
    addrs: [SocketAddr; 3],
}

impl Pair {
    fn new() -> Self {
        let cluster = Cluster::unformatted(binary_under_test(), &scratch::dir(), "seats").unwrap();
        cluster.tool().format_seats("16M").unwrap();
        let addrs = [(); 3].map(|()| cluster.free_addr().unwrap());
        Self { cluster, addrs }
    }

    /// Starts a voter at one of the addresses, and waits until it is mounted.
    fn start(&mut self, addr: usize, seat: usize) -> NodeId {
        let write_ms = WRITE_TIME.as_millis().to_string();
        let options = Options::seated(self.addrs[addr], seat).with(&["--io-timeout-ms", &write_ms]);
        let id = self.cluster.mount(&format!("host{addr}"), options).unwrap();
        self.cluster.wait_event(id, Kind::Connected, Mark::START).unwrap();
        id
    }

    fn stop(&mut self, id: NodeId) {
        self.cluster.get_mut(id).terminate().unwrap();
        self.cluster.wait_clean_exit(id).unwrap();
    }

    /// Runs a command line with the words IMAGE and ADDR0 to ADDR2. Checks its exit code, and that
    /// its output has the expected text.
    fn expect_output(&self, code: i32, line: &str, expected: &str) {
        let fill = |text: &str| {
            let text = text.replace("IMAGE", self.cluster.image().to_str().unwrap());
            (0..3).fold(text, |text, at| {
                text.replace(&format!("ADDR{at}"), &self.addrs[at].to_string())
            })
        };
        let output = self
            .cluster
            .tool()
            .command(&super::words(&fill(line)))
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && printed.contains(&fill(expected)),
            "{line}: {}: {printed}",
            output.status
        );
    }
}

#[test]
fn fenceless_voters_reject_programs_hooks_and_fences() {
    let pair = Pair::new();
    for line in [
        "run IMAGE --server-addr ADDR0 --seat 1 -- true",
        "run IMAGE --server-addr ADDR0 -- true",
        "run IMAGE --server-addr ADDR0 --fence lease -- true",
        "check IMAGE --server-addr ADDR0 --seat 1 -- true",
        "mount IMAGE --server-addr ADDR0 --fence lease",
        "mount IMAGE --server-addr ADDR0 --seat 1 --on-elected true --on-deposed true",
        "mount IMAGE --server-addr ADDR0 --on-connected true",
    ] {
        pair.expect_output(2, line, "safe only for the store");
    }
    pair.expect_output(
        2,
        "mount IMAGE --server-addr ADDR0 --seat 1 --fence lease",
        "uses no fencing",
    );
    pair.expect_output(2, "mount IMAGE --server-addr ADDR0 --seat 3", "expected 1 or 2");
    pair.expect_output(0, "status IMAGE", "seat 1        no host yet");
    pair.expect_output(0, "dump IMAGE seats", "seat=2");
    pair.expect_output(6, "move IMAGE", "there is no leader");
    pair.expect_output(3, "seat IMAGE 1 --server-addr ADDR0", "seat 1 is free");
    pair.expect_output(
        3,
        "format IMAGE --quorum-count 1",
        "a paused voter may still write",
    );
    pair.expect_output(2, "format IMAGE --force --quorum-count 1 --no-fence", "--store");
    pair.expect_output(
        0,
        "format IMAGE --force --quorum-count 1 --store",
        "store with room",
    );
    pair.expect_output(
        2,
        "mount IMAGE --server-addr ADDR0 --seat 1",
        "--seat needs a volume formatted with --no-fence",
    );
    pair.expect_output(2, "mount IMAGE --server-addr ADDR0", "a voter needs --fence");
    pair.expect_output(2, "seat IMAGE 1 --server-addr ADDR0", "has no seats");
}

#[test]
fn seat_of_another_host_is_rejected_until_it_is_handed_over() {
    let mut pair = Pair::new();
    let old = pair.start(0, 1);
    pair.expect_output(
        3,
        "mount IMAGE --server-addr ADDR1 --seat 1",
        "Use --seat 2, which is free",
    );
    let other = pair.start(1, 2);
    pair.expect_output(0, "kv put IMAGE town Delphi", "");
    pair.expect_output(
        3,
        "mount IMAGE --server-addr ADDR2 --seat 1",
        "this seat belongs to ADDR0",
    );
    let hand_over = "seat IMAGE 1 --server-addr ADDR2 --io-timeout-ms 100";
    pair.expect_output(3, hand_over, "with --old-host-is-off");
    let hand_over = format!("{hand_over} --old-host-is-off");
    pair.expect_output(3, &hand_over, "a process on this host is using seat 1");
    let mut elsewhere = pair
        .cluster
        .tool()
        .command(&["seat", "--old-host-is-off", "--io-timeout-ms=100"]);
    elsewhere
        .arg(pair.cluster.image())
        .args(["1", "--server-addr", &pair.addrs[2].to_string()]);
    let runtime = tempfile::tempdir().unwrap();
    let printed = elsewhere
        .env("OSTRAKON_RUNTIME_DIR", runtime.path())
        .output()
        .unwrap()
        .stderr;
    assert!(
        String::from_utf8(printed)
            .unwrap()
            .contains("still the leader or a cluster member")
    );

    pair.stop(old);
    pair.expect_output(
        3,
        "mount IMAGE --server-addr ADDR0 --seat 2",
        "already has seat 1",
    );
    let started_at = Instant::now();
    pair.expect_output(
        0,
        &hand_over.replace("-ms 100", "-ms 1500"),
        "seat 1 belongs to ADDR2",
    );
    assert!(started_at.elapsed() >= WRITE_TIME);
    pair.expect_output(
        3,
        "mount IMAGE --server-addr ADDR0 --seat 1",
        "this seat belongs to ADDR2",
    );
    let new = pair.start(2, 1);
    pair.cluster.kill(other).unwrap();
    pair.cluster.wait_event(new, Kind::Serving, Mark::START).unwrap();
    pair.expect_output(0, "kv get IMAGE town", "Delphi");
}

#[test]
fn restarted_leader_waits_for_late_writes_and_third_voter_never_leads() {
    let mut pair = Pair::new();
    let first = pair.start(0, 1);
    let options = Options {
        server_addr: Some(pair.addrs[2]),
        ..Options::client()
    };
    let third = pair.cluster.mount("third", options).unwrap();
    pair.cluster
        .wait_event(third, Kind::Connected, Mark::START)
        .unwrap();
    pair.cluster.kill(first).unwrap();
    let started_at = Instant::now();
    let second = pair.start(0, 1);
    assert!(started_at.elapsed() >= WRITE_TIME);
    let leaders = pair.cluster.log().since(Mark::START).into_iter();
    let leaders = leaders.filter(|record| record.event.kind == Kind::Elected);
    assert_eq!(
        leaders.map(|record| record.node).collect::<Vec<_>>(),
        [first, second]
    );
}

#[test]
fn only_last_seat_holder_can_skip_write_wait() {
    let mut pair = Pair::new();
    let first = pair.start(0, 1);
    pair.stop(first);
    // With this W, a node that waited would exceed the test's timeout.
    let without_wait = Options::seated(pair.addrs[0], 1).with(&["--io-timeout-ms", "600000"]);
    let second = pair.cluster.mount("second", without_wait).unwrap();
    pair.cluster
        .wait_event(second, Kind::Serving, Mark::START)
        .unwrap();
    pair.stop(second);

    let runtime = tempfile::tempdir().unwrap();
    let addr = pair.addrs[0].to_string();
    let mut command = pair.cluster.tool().command(&["mount", "--json", "--seat=1"]);
    command.arg(pair.cluster.image()).args(["--server-addr", &addr]);
    command
        .env("OSTRAKON_RUNTIME_DIR", runtime.path())
        .stdout(Stdio::piped());
    let apart = pair.cluster.start("apart", Options::client(), command).unwrap();
    pair.cluster
        .wait_event(apart, Kind::Serving, Mark::START)
        .unwrap();
    pair.cluster.kill(apart).unwrap();
    let started_at = Instant::now();
    pair.start(0, 1);
    assert!(started_at.elapsed() >= WRITE_TIME);
}

#[test]
fn restart_waits_for_hung_request_of_previous_process() {
    let mut pair = Pair::new();
    let first = pair.start(0, 1);
    pair.cluster.kill(first).unwrap();
    // A request in the kernel keeps the lock of its node.
    let runtime = pair.cluster.dir().join("run/ostrakon");
    let files = fs::read_dir(runtime)
        .unwrap()
        .flat_map(|volume| fs::read_dir(volume.unwrap().path()).unwrap());
    let mut files = files.map(|file| file.unwrap().path());
    let lock = files.find(|path| path.extension().is_some_and(|kind| kind == "lock"));
    let request = fs::File::open(lock.unwrap()).unwrap();
    request.lock().unwrap();
    let options = Options::seated(pair.addrs[0], 1).with(&["--io-timeout-ms", "500"]);
    let second = pair.cluster.mount("second", options).unwrap();
    let is_of_second = |record: &Record| (record.node == second).then_some(());
    assert!(
        pair.cluster
            .wait(Mark::START, WRITE_TIME, "a start", is_of_second)
            .is_err()
    );
    drop(request);
    pair.cluster
        .wait_event(second, Kind::Serving, Mark::START)
        .unwrap();
}

#[test]
fn store_with_seats_is_repaired_and_grows_when_its_voters_are_stopped() {
    let mut pair = Pair::new();
    let voter = pair.start(0, 1);
    pair.expect_output(0, "kv put IMAGE town Delphi", "");
    pair.expect_output(0, "kv verify IMAGE", "the store is whole");
    pair.stop(voter);
    // Both copies of turn 0's epoch record (marker) follow the four of a store with a fence.
    let mut bytes = fs::read(pair.cluster.image()).unwrap();
    let markers = bytes.chunks_mut(4096).filter(|block| block[10] == 6);
    for block in markers.skip(4).take(2) {
        block[70] ^= 1;
    }
    bytes.resize(32 << 20, 0);
    fs::write(pair.cluster.image(), bytes).unwrap();
    let voter = pair.start(0, 1);
    let is_off = |record: &Record| record.event.kind == Kind::Other("store_off".into());
    pair.cluster
        .wait(Mark::START, TEST_TIMEOUT, "a store that is off", |record| {
            is_off(record).then_some(())
        })
        .unwrap();
    pair.stop(voter);
    pair.expect_output(1, "kv verify IMAGE", "damaged");
    for (line, done) in [
        ("kv repair IMAGE", "no data was lost"),
        ("grow IMAGE", "store with room"),
        ("set-quorum-count IMAGE 1", "from 1 to 1"),
    ] {
        pair.expect_output(3, line, "add --voters-are-stopped");
        pair.expect_output(0, &format!("{line} --voters-are-stopped"), done);
    }
    pair.expect_output(0, "kv verify IMAGE", "the store is whole");
    pair.expect_output(
        3,
        "mount IMAGE --server-addr ADDR1 --seat 1",
        "this seat belongs to ADDR0",
    );
    pair.start(1, 2);
    pair.expect_output(0, "kv get IMAGE town", "Delphi");
}

#[test]
fn repairs_corrupt_seat_records_after_a_crash() {
    const REPAIR: &str = "kv repair IMAGE --voters-are-stopped --io-timeout-ms 50";
    let mut pair = Pair::new();
    let voter = pair.start(0, 1);
    pair.expect_output(0, "kv put IMAGE town Delphi", "");
    pair.cluster.kill(voter).unwrap();
    let mut bytes = fs::read(pair.cluster.image()).unwrap();
    let epoch_records = bytes.chunks_mut(4096).filter(|block| block[10] == 6);
    for block in epoch_records.skip(4).take(8) {
        block.fill(0xAA);
    }
    fs::write(pair.cluster.image(), bytes).unwrap();
    // A paused leader on another host holds no lock here, but its port still accepts connections.
    let paused = retry("a free port", || {
        TcpListener::bind(pair.addrs[0]).during("listening")
    })
    .unwrap();
    pair.expect_output(3, REPAIR, "is running or did not stop cleanly");
    drop(paused);
    pair.expect_output(3, "kv repair IMAGE", "add --voters-are-stopped");
    pair.expect_output(0, REPAIR, "no data was lost");
    pair.expect_output(
        0,
        "seat IMAGE 1 --server-addr ADDR0 --old-host-is-off --io-timeout-ms 50",
        "seat 1 belongs to",
    );
    pair.start(0, 1);
    pair.expect_output(0, "kv get IMAGE town", "Delphi");
}

#[test]
fn store_grows_with_frozen_leader_then_offline() {
    let mut pair = Pair::new();
    let frozen = pair.start(0, 1);
    let other = pair.start(1, 2);
    pair.expect_output(0, "kv put IMAGE town Athens", "");
    pair.cluster.get_mut(frozen).freeze().unwrap();
    pair.cluster
        .wait_event(other, Kind::Serving, Mark::START)
        .unwrap();
    pair.expect_output(0, "grow IMAGE --size 32M", "IMAGE: store with room");
    pair.expect_output(0, "grow IMAGE --size 64M", "IMAGE: store with room");
    pair.expect_output(0, "kv put IMAGE town Delphi", "");
    pair.cluster.get_mut(frozen).thaw().unwrap();
    pair.expect_output(0, "kv get IMAGE town", "Delphi");
    pair.stop(other);
    pair.expect_output(0, "kv get IMAGE town", "Delphi");
    pair.stop(frozen);
    pair.expect_output(0, "grow IMAGE --voters-are-stopped", "IMAGE: store with room");
    pair.expect_output(0, "kv verify IMAGE", "the store is whole");
    pair.expect_output(
        0,
        "grow IMAGE --size 80M --voters-are-stopped",
        "IMAGE: store with room",
    );
    pair.expect_output(0, "kv verify IMAGE", "the store is whole");
    pair.start(1, 2);
    pair.expect_output(0, "kv get IMAGE town", "Delphi");
}
