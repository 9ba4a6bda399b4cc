//! A range or a watch reads several pages at once, and few that it does not need.

use ostrakon_core::server::stream::Action;
use ostrakon_core::store::*;
use ostrakon_store_tests::device::PendingIo;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::scenarios::{key, put, world};

const KEYS: u64 = 1_500;

/// A store that is larger than its cache, and whose cache is empty. The values are not in the order
/// of their keys.
fn cold_store(value_bytes: usize) -> World {
    let mut world = world(20_000, Machine::LARGE);
    for number in 0..KEYS {
        put(&mut world, &key(number * 7 % KEYS), &vec![7; value_bytes]);
    }
    world.stop_cleanly();
    world.elect();
    world.run_until(World::has_one_leader);
    world
}

/// Returns how often a range has waited for a slow device, and the blocks that it has read.
fn waits_and_reads(world: &mut World, range: Range<'_>, keys: u64) -> (u64, u64) {
    let (call, waits, reads) = measure(world, &Request::of(&[Op::Range(range)]));
    assert_eq!(
        world.call(0, call).lines.last(),
        Some(&format!("done {keys} {}", keys < KEYS))
    );
    (waits, reads)
}

/// The same for any request, after the number of its call. A watch runs until it has caught up.
pub(crate) fn measure(world: &mut World, request: &Request<'_>) -> (usize, u64, u64) {
    let call = world.begin(0, request);
    let mut waits = 0;
    let before = world.device.reads;
    while world.call(0, call).result.is_none() && world.call(0, call).through == 0 {
        let mut held = Vec::new();
        for _ in 0..200 {
            held.append(world.in_flight());
            world.step();
        }
        held.append(world.in_flight());
        waits += u64::from(!held.is_empty());
        for io in held {
            world.complete(io);
        }
    }
    (call, waits, world.device.reads - before)
}

#[test]
fn long_range_batches_page_reads() {
    for value_bytes in [300, 1_500, 9_000] {
        let range = Range::of(Keys::Between(b"a", b"z"));
        let (waits, reads) = waits_and_reads(&mut cold_store(value_bytes), range, KEYS);
        assert!(
            reads > 100 && waits < reads / 3,
            "{value_bytes}: {waits} of {reads}"
        );
    }
}

#[test]
fn range_reads_only_values_it_returns() {
    let mut world = cold_store(4_000);
    let mut range = Range::of(Keys::Between(b"a", b"z"));
    range.limit = 2;
    let (_, reads) = waits_and_reads(&mut world, range, 2);
    assert!(reads <= 18, "{reads}");
    (range.limit, range.detail) = (0, Detail::Count);
    let (_, reads) = waits_and_reads(&mut world, range, KEYS);
    assert!(reads < KEYS / 10, "{reads}");
}

#[test]
fn bad_block_in_multi_page_read_affects_only_its_page() {
    let mut world = cold_store(9_000);
    let mut range = Range::of(Keys::Between(b"a", b"z"));
    range.salvage = true;
    let call = world.begin(0, &Request::of(&[Op::Range(range)]));
    let is_long = |io: &&PendingIo| io.transfer.action == Action::Read && io.transfer.count >= 3;
    let bad = loop {
        assert!(world.call(0, call).result.is_none(), "no read has several pages");
        world.step();
        if let Some(io) = world.in_flight().iter().find(is_long) {
            break io.transfer.first + 1;
        }
    };
    world.device.unreadable.insert(bad);
    world.run_until(|world| world.call(0, call).result.is_some());
    let block = world.block_number(bad);
    let call = world.call(0, call);
    assert_eq!(call.result, Some(Ok(())));
    let mut lost: Vec<_> = call
        .lines
        .iter()
        .filter(|line| line.starts_with("lost"))
        .collect();
    lost.dedup();
    assert_eq!(lost, [&format!("lost {}", block.0)]);
}
