//! A write of a fenced server that lands late.

extern crate std;

use crate::format::encode_table_block;
use crate::format::ids::BlockNo;
use crate::platform::checksum::portable;
use crate::platform::disk::DiskError;
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};
use crate::server::State;
use crate::testing::sessions::{ADD, World};
use crate::testing::{FAILS, Io, VOLUME, rid};

/// The late write has the record of a client that the next server has put into another block. That
/// server dies `lives` after the write has landed.
fn duplicate_record_does_not_displace_a_client(lives: Duration) {
    let mut world = World::with_voters(1, 2);
    world.crowd(35);
    assert_eq!(world.recorded().len(), 37, "the first block is full");
    world.disk.writes_left = Some(0);
    let x = world.plain();
    world.settle();
    let late = world.intercept(0, Duration::ZERO, Io::is_write);
    world.hosts[x].frozen = true;
    world.kill(0);
    world.disk.mend();
    world.serve(1, 2);
    world.pass(Duration::from_millis(100));
    // A mount makes this call when it begins to serve.
    world.server(1).remove_fenced(rid(0));
    world.settle();
    world.hosts[x].frozen = false;
    world.cut(x);
    world.pass(Duration::from_secs(2));
    assert!(world.is_connected(x));
    world.disk.carry_out(&late);
    world.pass(lives);
    world.kill_server(1);
    world.serve(1, 3);
    world.pass(Duration::from_secs(30));
    assert!(world.is_connected(x));
    let gone = world.server(1).service().gone.contains(&rid(x));
    let told = world.told(1, &Event::ClientEvicted(rid(x)));
    assert!(
        !gone && !told,
        "gone: {gone}, told as evicted: {told}, though it is connected"
    );
    assert_eq!(
        world
            .recorded()
            .iter()
            .filter(|&&each| each == rid(x).value())
            .count(),
        1
    );
}

#[test]
fn late_duplicate_record_is_overwritten_after_write_timeout() {
    duplicate_record_does_not_displace_a_client(Duration::from_secs(60));
}

#[test]
fn server_that_loads_two_records_of_a_client_deletes_one() {
    duplicate_record_does_not_displace_a_client(Duration::ZERO);
}

/// The server of node 0 was fenced, and node 1 serves while one write may still land.
fn succeed_a_fenced_server(world: &mut World) {
    world.kill(0);
    world.serve(1, 2);
    let now = world.now;
    let write_time = world.nodes[1].config.write_time_max;
    world.server(1).expect_late_write(now, now + write_time);
    world.pass(Duration::from_secs(1));
}

/// Each write that the fenced server lost has put its numbers further ahead of the device.
#[test]
fn late_eviction_does_not_remove_readmitted_client() {
    for (copy, ahead) in [(0, 1), (0, 2), (1, 2), (1, 1_000)] {
        let mut world = World::with_voters(1, 2);
        let x = world.plain();
        world.settle();
        let seq = world.disk.table(0).iter().map(|copy| copy.seq).max().unwrap() + ahead;
        succeed_a_fenced_server(&mut world);
        assert!(world.is_connected(x));
        let geometry = world.disk.super_block().geometry;
        let at = BlockNo(geometry.clients.0 + copy * u64::from(geometry.clients_blocks));
        let nobody = core::iter::empty();
        encode_table_block(seq, nobody, at, VOLUME, portable, world.disk.block(at));
        world.kill_server(1);
        world.serve(1, 3);
        world.pass(Duration::from_secs(30));
        assert!(world.recorded().contains(&rid(x).value()), "{copy}, {ahead}");
        assert!(world.is_connected(x) && !world.told(x, &Event::Evicted));
    }
}

/// The number of the table after a server has started in this term, after a fence.
fn table_sequence_in_term(term: u64) -> u64 {
    let mut world = World::with_voters(1, 2);
    world.kill(0);
    world.serve(1, term);
    let now = world.now;
    world
        .server(1)
        .expect_late_write(now, now + Duration::from_secs(4));
    world.pass(Duration::from_secs(1));
    world.disk.table(0).iter().map(|copy| copy.seq).max().unwrap()
}

/// The fenced server may have skipped ahead too, although none of its writes has reached the device.
#[test]
fn table_sequence_jumps_ahead_each_term() {
    assert!(table_sequence_in_term(3) > table_sequence_in_term(2) + 1_000_000);
}

#[test]
fn server_tolerates_one_bad_copy_per_block_after_fence() {
    let mut world = World::with_voters(1, 2);
    world.crowd(40);
    let geometry = world.disk.super_block().geometry;
    let bad = [0, u64::from(geometry.clients_blocks) + 1].map(|at| BlockNo(geometry.clients.0 + at));
    world.fault = FAILS.on(move |io| bad.iter().any(|&at| io.writes(at)));
    succeed_a_fenced_server(&mut world);
    world.pass(Duration::from_secs(20));
    assert_eq!(world.server(1).state(), State::Serving);
}

/// Fails all writes to one copy of the table's first block. Returns the other copy.
fn refuse_copy(world: &mut World, copy: u64) -> BlockNo {
    let geometry = world.disk.super_block().geometry;
    let at = |copy| BlockNo(geometry.clients.0 + copy * u64::from(geometry.clients_blocks));
    let bad = at(copy);
    world.fault = FAILS.on(move |io| io.writes(bad));
    at(1 - copy)
}

#[test]
fn single_copy_admission_waits_for_late_writes() {
    for (copy, after, at_once) in [(0, 0, false), (1, 0, false), (0, 60, true), (1, 60, true)] {
        let mut world = World::with_voters(1, 2);
        succeed_a_fenced_server(&mut world);
        world.pass(Duration::from_secs(after));
        refuse_copy(&mut world, copy);
        let x = world.plain();
        world.settle();
        assert_eq!(world.is_connected(x), at_once, "copy {copy}, after {after} s");
        world.pass(Duration::from_secs(10));
        assert!(world.is_connected(x), "copy {copy}: the server goes on");
    }
}

#[test]
fn late_eviction_is_overwritten_before_serving() {
    for copy in 0..2 {
        let mut world = World::with_voters(1, 2);
        let x = world.plain();
        world.settle();
        let seq = world.disk.table(0).iter().map(|copy| copy.seq).max().unwrap() + 1;
        let at = refuse_copy(&mut world, copy);
        succeed_a_fenced_server(&mut world);
        assert_eq!(world.server(1).state(), State::Starting);
        encode_table_block(
            seq,
            core::iter::empty(),
            at,
            VOLUME,
            portable,
            world.disk.block(at),
        );
        world.pass(Duration::from_secs(5));
        assert_eq!(world.server(1).state(), State::Serving);
        assert!(world.recorded().contains(&rid(x).value()), "copy {copy}");
    }
}

/// The service gives away what an evicted client held. Then the server dies before the eviction is
/// on the device.
#[test]
fn client_resources_are_released_only_after_durable_eviction() {
    let mut world = World::with_voters(1, 1);
    let x = world.plain();
    world.settle();
    world.cut(x);
    world.hosts[x].frozen = true;
    world.disk.writes_left = Some(0);
    world.pass(Duration::from_secs(120));
    let gone = world.server(0).service().gone.contains(&rid(x));
    world.kill_server(0);
    world.disk.mend();
    world.serve(0, 2);
    world.pass(Duration::from_secs(1));
    world.hosts[x].frozen = false;
    world.pass(Duration::from_secs(5));
    assert!(
        !(gone && world.is_connected(x)),
        "what it held was given away, and it goes on with the next server"
    );
}

/// A client is cut off during a request, and is evicted. It leaves before it learns of that.
fn leaves_after_eviction(voter: bool) -> (World, usize, u32) {
    let mut world = World::with_voters(1, 2);
    let x = if voter { world.voter() } else { world.plain() };
    world.settle();
    assert!(world.is_connected(x));
    world.cut(x);
    world.hosts[x].frozen = true;
    world.submit(x, ADD, &[1]);
    world.pass(Duration::from_secs(120));
    assert!(world.server(0).service().gone.contains(&rid(x)));
    let executed = world.server(0).service().executed;
    world.unmount(x);
    world.hosts[x].frozen = false;
    world.pass(Duration::from_secs(5));
    (world, x, executed)
}

#[test]
fn requests_from_evicted_client_are_not_executed() {
    let (mut world, _, before) = leaves_after_eviction(true);
    assert_eq!(world.server(0).service().executed, before);
}

#[test]
fn unmount_with_lost_request_reports_eviction() {
    let (mut world, x, before) = leaves_after_eviction(false);
    assert_eq!(world.server(0).service().executed, before);
    let answered = world.hosts[x]
        .events
        .iter()
        .any(|event| matches!(event, Event::Answered { .. }));
    assert!(!answered);
    assert_eq!(world.ended(x), Some(crate::platform::event::Unmounted::Evicted));
}

/// Each copy of the table's first block in turn becomes unwritable.
#[test]
fn one_unwritable_table_copy_causes_no_outage() {
    for copy in 0..2 {
        let mut world = World::with_voters(1, 2);
        let geometry = world.disk.super_block().geometry;
        let bad = BlockNo(geometry.clients.0 + copy * u64::from(geometry.clients_blocks));
        world.fault = FAILS.on(move |io| io.writes(bad));
        let x = world.plain();
        world.settle();
        assert!(world.is_connected(x), "copy {copy}: a client comes");
        world.kill(0);
        world.serve(1, 2);
        world.pass(Duration::from_secs(2));
        assert!(world.is_connected(x), "copy {copy}: the next server serves");
        // A client dies, and is evicted.
        world.hosts[x].frozen = true;
        world.cut(x);
        world.pass(Duration::from_secs(120));
        assert!(world.told(1, &Event::ClientEvicted(rid(x))));
        assert!(!world.recorded().contains(&rid(x).value()), "copy {copy}");
        let later = world.plain();
        world.pass(Duration::from_secs(1));
        assert!(world.is_connected(later), "copy {copy}: it still serves");
        // The block works again: both copies eventually match.
        world.fault = None;
        world.pass(Duration::from_secs(120));
        assert_eq!(world.disk.table(0).len(), 2);
        assert_eq!(world.server(1).state(), State::Serving);
    }
}

/// The first rewrite of the table fails for one block, and succeeds for the others.
#[test]
fn late_write_is_repaired_despite_unrelated_unwritable_block() {
    let mut world = World::with_voters(1, 2);
    world.crowd(35);
    let x = world.plain();
    world.settle();
    world.kill_server(0);
    world.serve(0, 2);
    world.pass(Duration::from_millis(100));
    let geometry = world.disk.super_block().geometry;
    world.fault = FAILS.on(move |io| io.writes(geometry.clients));
    // A fenced server had evicted everybody in the second block.
    let at = BlockNo(geometry.clients.0 + 1);
    let seq = world.disk.table(1).last().unwrap().seq + 1;
    encode_table_block(
        seq,
        core::iter::empty(),
        at,
        VOLUME,
        portable,
        world.disk.block(at),
    );
    world.pass(Duration::from_secs(30));
    assert!(world.recorded().contains(&rid(x).value()));
}

/// The disk fails briefly during a rewrite of the table. Then a client comes, and then both failed
/// writes land.
#[test]
fn admission_waits_while_stale_writes_may_hit_both_copies() {
    let mut world = World::with_voters(1, 2);
    let geometry = world.disk.super_block().geometry;
    let copies = [0, u64::from(geometry.clients_blocks)].map(|copy| BlockNo(geometry.clients.0 + copy));
    world.kill_server(0);
    world.serve(0, 2);
    world.pass(Duration::from_millis(100));
    world.fault = FAILS.on(move |io| copies.iter().any(|&at| io.writes(at)));
    let failed = |first| {
        Event::Fault(Fault::Disk {
            first,
            write: true,
            error: DiskError::Failed,
        })
    };
    let old = copies.map(|at| world.disk.block(at).to_vec());
    while !copies.iter().any(|&at| world.told(0, &failed(at))) {
        world.pass(Duration::from_millis(10));
        assert!(world.now < Instant(60_000_000));
    }
    world.pass(Duration::from_millis(10));
    world.fault = None;
    let x = world.plain();
    world.pass(Duration::from_secs(1));
    for (at, bytes) in copies.into_iter().zip(old) {
        if world.told(0, &failed(at)) {
            world.disk.block(at).copy_from_slice(&bytes);
        }
    }
    world.pass(Duration::from_secs(10));
    assert!(world.is_connected(x));
    world.kill_server(0);
    world.serve(0, 3);
    world.pass(Duration::from_secs(30));
    assert!(world.is_connected(x));
    assert!(!world.told(x, &Event::Evicted));
}

/// The table is rewritten every minute while one copy is unwritable.
#[test]
fn sole_writable_table_copy_is_rewritten_only_on_change() {
    let mut world = World::with_voters(1, 2);
    let first = world.disk.super_block().geometry.clients;
    world.fault = FAILS.on(move |io| io.writes(first));
    world.plain();
    // The first try covers several blocks. It does not show yet which of them is bad.
    world.pass(Duration::from_secs(10));
    let newest = |world: &World| world.disk.table(0).iter().map(|copy| copy.seq).max();
    let before = newest(&world);
    world.pass(Duration::from_secs(200));
    assert_eq!(newest(&world), before);
}

/// Two writes of one block fail within W, one to each copy. The first write may still land, and
/// overwrite the only copy with the newest state.
#[test]
fn copy_with_pending_stale_write_is_not_relied_on() {
    let mut world = World::with_voters(1, 2);
    let clients = world.disk.super_block().geometry.clients;
    let first = BlockNo(clients.0);
    let second = BlockNo(clients.0 + u64::from(world.disk.super_block().geometry.clients_blocks));
    for (gap, serves) in [
        (Duration::from_millis(100), false),
        (Duration::from_secs(60), true),
    ] {
        world.fault = FAILS.on(move |io| io.writes(second));
        world.plain();
        world.settle();
        world.fault = None;
        world.pass(gap);
        world.fault = FAILS.on(move |io| io.writes(first));
        let x = world.plain();
        world.settle();
        let state = world.server(0).state();
        assert_eq!(
            (state == State::Serving, world.is_connected(x)),
            (serves, serves),
            "{gap:?}"
        );
        world.fault = None;
        if !serves {
            world.kill_server(0);
            world.serve(0, 2);
            world.pass(Duration::from_secs(60));
        }
    }
}
