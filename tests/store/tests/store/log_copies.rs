//! One corrupt block of the log loses nothing, and a clean stop needs no log at all.

use ostrakon_core::format::Kind;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::corruption::{has_kind, read_all, restart_on};
use crate::scenarios::{key, put, second_format, world};

fn log_blocks(world: &World) -> Vec<u64> {
    let blocks = world
        .device
        .blocks
        .iter()
        .filter(|(_, block)| has_kind(block, Kind::StoreLog));
    blocks.map(|(&at, _)| at).collect()
}

/// The leader dies just after its last response. Counts the single corruptions that change a read.
fn harmful_corruptions(mut world: World) -> usize {
    for number in 0..7 {
        put(&mut world, &key(number), &vec![7; number as usize * 800]);
    }
    let intact = world.device.clone();
    let mut blocks = log_blocks(&world);
    // Also the blocks past the end, and the ring of the successor.
    blocks = (blocks[0]..blocks[blocks.len() - 1] + 100).collect();
    let expected = read_all(&mut world, 0, false).lines;
    let corruptions = blocks.into_iter().flat_map(|at| [(at, false), (at, true)]);
    let is_harmful = |&(at, is_readable): &(u64, bool)| {
        restart_on(&mut world, &intact);
        let call = world.begin(0, &Request::of(&[Op::Range(Range::of(Keys::From(&[])))]));
        // The block stays bad, whatever is written to it.
        while world.call(0, call).result.is_none() {
            if is_readable {
                world.device.block(at)[2000] = 0x99;
            } else {
                _ = world.device.unreadable.insert(at);
            }
            world.step();
        }
        world.call(0, call).lines != expected
    };
    corruptions.filter(is_harmful).count()
}

#[test]
fn single_corrupt_log_block_loses_no_acknowledged_request() {
    let odd = Machine {
        transfer_blocks: 3,
        ..Machine::SMALLEST
    };
    for machine in [Machine::SMALLEST, odd, Machine::LARGE] {
        for world in [world(1000, machine), second_format(1000, machine)] {
            assert_eq!(harmful_corruptions(world), 0, "{machine:?}");
        }
    }
}

#[test]
fn largest_requests_fit_smallest_log_across_failovers() {
    // The head of format 2 makes these records one block longer than the ring was planned for.
    let layout = Layout::plan_for(700, 5 * 3992 - 39).unwrap();
    let value =
        vec![7; layout.request_bytes() - Request::of(&[Op::put(b"k", b"")]).encode(&mut []).unwrap_err()];
    let mut world = World::new(1, layout, Machine::SMALLEST, 1);
    for round in 0..60 {
        let call = world.begin(0, &Request::of(&[Op::put(b"k", &value)]));
        for _ in 0..round * 4 {
            world.step();
        }
        world.fail_over();
        world.run_until(|world| world.call(0, call).result.is_some());
        assert_eq!(world.call(0, call).outcome, Some((round + 2, true)));
    }
}

#[test]
fn log_is_not_needed_after_clean_stop() {
    for mut world in [
        world(1000, Machine::SMALLEST),
        second_format(1000, Machine::LARGE),
    ] {
        for number in 0..5 {
            put(&mut world, &key(number), b"answered");
        }
        let expected = read_all(&mut world, 0, false).lines;
        world.stop_cleanly();
        for at in log_blocks(&world) {
            world.device.block(at).fill(0);
        }
        assert_eq!(read_all(&mut world, 0, false).lines, expected);
    }
}
