//! What reads of the history cost, in disk reads and in waits for the disk.

use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::read_ahead::measure;
use crate::scenarios::{key, world};

const KEYS: u64 = 100;

fn put_all(world: &mut World, keys: &[u64], value: &[u8]) -> u64 {
    let keys: Vec<_> = keys.iter().copied().map(key).collect();
    let puts: Vec<_> = keys.iter().map(|key| Op::put(key, value)).collect();
    world.execute(0, &Request::of(&puts)).outcome.unwrap().0
}

/// A store with an empty cache, an old revision, and the lines of a range at that revision.
fn changed_store(changes: &[u64], value_bytes: usize) -> (World, u64, Vec<String>) {
    let mut world = world(20_000, Machine::LARGE);
    let revision = put_all(&mut world, &(0..KEYS).collect::<Vec<_>>(), &vec![0; value_bytes]);
    let lines = world.execute(0, &Request::of(&[at(0)])).lines;
    for keys in changes.chunks(50) {
        put_all(&mut world, keys, &vec![1; value_bytes]);
    }
    world.stop_cleanly();
    world.elect();
    world.run_until(World::has_one_leader);
    (world, revision, lines)
}

fn at(revision: u64) -> Op<'static> {
    Op::Range(Range {
        revision,
        ..Range::of(Keys::Prefix(b"key"))
    })
}

fn waits_and_reads(changes: &[u64], value_bytes: usize) -> (u64, u64) {
    let (mut world, revision, lines) = changed_store(changes, value_bytes);
    let (call, waits, reads) = measure(&mut world, &Request::of(&[at(revision)]));
    assert_eq!(world.call(0, call).lines, lines);
    (waits, reads)
}

fn scattered(count: u64) -> Vec<u64> {
    let mut random = fastrand::Rng::with_seed(1);
    (0..count).map(|_| random.u64(..KEYS)).collect()
}

#[test]
fn writes_fill_a_large_cache() {
    let mut world = world(
        40_000,
        Machine {
            pages: 16_384,
            ..Machine::LARGE
        },
    );
    for number in 0..32 {
        put_all(&mut world, &[number], &vec![0; 1 << 20]);
    }
    let (_, _, reads) = measure(&mut world, &Request::of(&[at(0)]));
    assert!(reads < 50, "{reads}");
}

#[test]
fn recent_history_is_read_from_a_large_cache() {
    let mut world = world(
        60_000,
        Machine {
            pages: 16_384,
            ..Machine::LARGE
        },
    );
    let revision = put_all(&mut world, &(0..KEYS).collect::<Vec<_>>(), &[0; 4_000]);
    let lines = world.execute(0, &Request::of(&[at(0)])).lines;
    // 40 MB of history, in a cache of 64 MiB.
    for keys in scattered(10_000).chunks(50) {
        put_all(&mut world, keys, &[1; 4_000]);
    }
    let (call, _, reads) = measure(&mut world, &Request::of(&[at(revision)]));
    assert_eq!(world.call(0, call).lines, lines);
    assert!(reads < 10, "{reads}");
}

#[test]
fn historical_range_of_hot_keys_reads_little_history() {
    let [(_, few), (waits, many)] = [500, 5_000].map(|count| waits_and_reads(&scattered(count), 300));
    assert!(many < 4 * few && waits < many / 2, "{few} {many} {waits}");
}

#[test]
fn historical_range_cost_is_linear_for_sequential_changes() {
    let in_turn = |each: u64| (0..KEYS * each).map(|change| change / each).collect::<Vec<_>>();
    let [few, many] = [5, 50].map(|each| waits_and_reads(&in_turn(each), 300).1);
    assert!(many <= 12 * few, "{few} {many}");
}

#[test]
fn historical_range_prefetches_large_values() {
    let (waits, reads) = waits_and_reads(&scattered(300), 4_000);
    assert!(waits < reads / 2, "{waits} of {reads}");
}

#[test]
fn watch_batches_page_reads_without_repeats() {
    for (keys, value_bytes, changes, events) in [
        (Keys::One(b"quiet"), 300, 2_000, 0),
        (Keys::Prefix(b"key"), 4_000, 300, 300),
    ] {
        let (mut world, revision, _) = changed_store(&scattered(changes), value_bytes);
        world.device.read_blocks.clear();
        let watch = Watch {
            keys,
            from: revision + 1,
            previous: false,
        };
        let (call, waits, reads) = measure(&mut world, &Request::Watch(watch));
        assert_eq!(world.call(0, call).lines.len(), events);
        assert!(reads > 300 && waits < reads / 3, "{waits} of {reads}");
        assert!(reads < world.device.read_blocks.len() as u64 * 11 / 10, "{reads}");
    }
}
