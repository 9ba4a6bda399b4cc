//! The background scrub of all pages.

use std::collections::BTreeSet;

use ostrakon_core::format::Kind;
use ostrakon_core::store::*;
use ostrakon_core::{BlockNo, Duration};
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::corruption::{has_kind, leaves_with, recompute_checksum};
use crate::scenarios::{exists, key, put, world};

/// Keys of this length make a tree of several levels.
fn long_key(number: u64) -> Vec<u8> {
    [vec![b'k'; 400], key(number)].concat()
}

/// A store with many more pages than its cache has.
fn filled() -> World {
    let mut world = world(2000, Machine::SMALLEST);
    for number in 0..300 {
        put(&mut world, &long_key(number), &[1; 300]);
    }
    world.run_for(Duration::from_secs(6));
    world
}

/// Advances time in large steps.
fn idle(world: &mut World, seconds: u64) {
    let until = world.now + Duration::from_secs(seconds);
    while world.now < until {
        world.now += Duration::from_secs(1);
        for _ in 0..4 {
            world.step();
        }
    }
}

fn pages(world: &mut World) -> u64 {
    world
        .execute(0, &Request::Control(Control::Usage))
        .usage
        .unwrap()
        .used_bytes
        / 4096
}

fn reported(world: &World) -> Vec<BlockNo> {
    let block = |notice: &Notice| match *notice {
        Notice::Damaged(block) => Some(block),
        _ => None,
    };
    world.notices.iter().filter_map(block).collect()
}

#[test]
fn scrub_checks_every_page() {
    let mut world = filled();
    let pages = pages(&mut world);
    world.device.read_blocks.clear();
    idle(&mut world, 2 * pages * 13 + 3600);
    let mut read = world.device.read_blocks.clone();
    read.retain(|&at| has_kind(world.device.block(at), Kind::StorePage));
    assert_eq!((read.len() as u64, reported(&world)), (pages, vec![]));

    // The leaves are corrupt in three ways. The cache has some of them.
    read.retain(|&at| world.device.block(at)[68] == 0);
    for &at in &read {
        let block = world.device.block(at);
        match at % 3 {
            0 => block[2000] ^= 1,
            1 => _ = world.device.unreadable.insert(at),
            _ => {
                // A page from a different checkpoint, as after a lost write.
                block[64] ^= 1;
                recompute_checksum(block);
            }
        }
    }
    // Each corrupt page is read up to 16 times, and an attempt takes a few time steps.
    idle(&mut world, pages * (13 + 16 * 3) + 3600);
    let expected: BTreeSet<_> = read.iter().map(|&at| world.block_number(at)).collect();
    assert!(expected.len() > 100 && reported(&world).into_iter().collect::<BTreeSet<_>>() == expected);
}

#[test]
fn scrub_continues_past_corrupt_inner_page() {
    let mut world = filled();
    world.await_idle_checkpoint();
    let pages = pages(&mut world);
    let last = leaves_with(&world, &long_key(299));
    let has_early_key = |block: &[u8]| block.windows(9).any(|part| part.starts_with(b"kkey0000"));
    let inner = world.device.blocks.iter();
    let inner =
        inner.filter(|(_, block)| has_kind(block, Kind::StorePage) && block[68] == 1 && has_early_key(block));
    let inner: Vec<_> = inner.map(|(&at, _)| at).collect();
    world.device.unreadable.extend(inner.iter().chain(&last));
    idle(&mut world, pages * 13);
    for corrupt in [inner, last] {
        assert!(
            corrupt
                .iter()
                .any(|&at| reported(&world).contains(&world.block_number(at)))
        );
    }
}

#[test]
fn scrub_is_throttled_and_does_not_evict_cache() {
    let mut world = world(8000, Machine::LARGE);
    for number in 0..200 {
        put(&mut world, &key(number), &[1; 12_000]);
    }
    world.run_for(Duration::from_secs(10));
    let pages = pages(&mut world);
    let read_hot_keys = |world: &mut World| (0..20).all(|number| exists(world, &key(number)));
    assert!(pages > 2 * Machine::LARGE.pages as u64 && read_hot_keys(&mut world));
    let reads = world.device.reads;
    let writes = world.writes;
    idle(&mut world, pages * 13);
    assert!((pages..pages + 20).contains(&(world.device.reads - reads + 1)) && world.writes == writes);
    world.device.read_blocks.clear();
    assert!(read_hot_keys(&mut world));
    assert_eq!(world.device.read_blocks.len(), 1, "only a marker is read");
}

/// The scrub's read is so slow that its page is freed, and the page number is reused.
#[test]
fn scrub_does_not_report_reused_page() {
    let mut world = world(600, Machine::LARGE);
    let change_all = |world: &mut World| {
        for number in 0..300 {
            put(world, &key(number * 7 % 50), &[1; 1000]);
        }
    };
    for _ in 0..3 {
        change_all(&mut world);
        idle(&mut world, 30);
        world.run_for(Duration::from_millis(100));
        while world.in_flight().is_empty() {
            world.step();
        }
        let read = std::mem::take(world.in_flight());
        assert_eq!(read.len(), 1);
        let at = read[0].transfer.first;
        let page = world.device.block(at).clone();
        while *world.device.block(at) == page {
            change_all(&mut world);
        }
        world.in_flight().extend(read);
    }
    // The scrub now reaches pages that are not written yet.
    for number in 0..600 {
        world.now += Duration::from_secs(60);
        world.execute(
            0,
            &Request::of(&[Op::put(
                &key(number * 7 % 50),
                &[1; 20_000][..number as usize * 20],
            )]),
        );
    }
    assert_eq!(reported(&world), []);
}

#[test]
fn scrub_pass_completes_despite_growing_history() {
    let mut world = filled();
    // Only the key table, because garbage collection reports corrupt history repeatedly.
    let row = [vec![2], long_key(0)].concat();
    let pages = pages(&mut world);
    let first = leaves_with(&world, &row);
    world.device.unreadable.extend(&first);
    let blocks: Vec<_> = first.iter().map(|&at| world.block_number(at)).collect();
    let reports = |world: &World| reported(world).iter().filter(|at| blocks.contains(at)).count();
    idle(&mut world, 30);
    let in_first_round = reports(&world);
    // Each put makes a third of a leaf of history, and the scrub reads a page every 10 s.
    for _ in 0..2 * pages {
        for _ in 0..5 {
            put(&mut world, &long_key(299), &[2; 300]);
        }
        idle(&mut world, 13);
    }
    world.now += Duration::from_secs(3600);
    idle(&mut world, 30);
    assert!(in_first_round > 0 && reports(&world) > in_first_round);
}
