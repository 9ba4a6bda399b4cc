//! A disk that fails slowly, fails for a moment, stalls, or loses a write.

use ostrakon_core::format::Kind;
use ostrakon_core::store::rules::{Rule, Rules};
use ostrakon_core::store::*;
use ostrakon_core::{DiskError, Duration};
use ostrakon_store_tests::device::WriteFault;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::corruption::{assert_stuck_at_one_of, blocks_of, has_kind, leaves_with, read_all, restart_on};
use crate::scenarios::{control, exists, key, put, put_with, second_format, world};

const KEYS: u64 = 60;

/// A store with a checkpoint, and with records in its log.
fn filled(mut world: World) -> World {
    for number in 0..KEYS {
        put(&mut world, &key(number), &[1; 300]);
    }
    world.run_for(Duration::from_secs(6));
    for number in 0..3 {
        put(&mut world, &key(number), &[2; 300]);
    }
    world
}

fn with_seats() -> World {
    World::new(1, Layout::plan(1000).unwrap().with_seats(), Machine::LARGE, 2)
}

fn is_stuck(world: &World) -> bool {
    matches!(world.notices.last(), Some(Notice::Stuck { .. }))
}

#[test]
fn slow_and_immediate_read_failures_give_same_result() {
    for mut world in [world(1000, Machine::LARGE), with_seats()].map(filled) {
        let intact = world.device.clone();
        for &at in intact.blocks.keys() {
            let error = [DiskError::TimedOut, DiskError::Failed][at as usize % 2];
            let [at_once, slowly] = [None, Some(error)].map(|error| {
                restart_on(&mut world, &intact);
                world.device.slow.extend(error.map(|error| (at, error)));
                world.device.unreadable.extend(error.is_none().then_some(at));
                let call = read_all(&mut world, 0, false);
                (call.result, call.lines)
            });
            assert!(at_once == slowly, "block {at}: {:?} {:?}", at_once.0, slowly.0);
        }
    }
}

#[test]
fn put_waiting_on_slow_leaf_does_not_block_reads() {
    let mut world = filled(world(1000, Machine::LARGE));
    world.stop_cleanly();
    let leaves = leaves_with(&world, b"\x02key000030");
    world
        .device
        .slow
        .extend(leaves.iter().map(|&at| (at, DiskError::TimedOut)));
    put(&mut world, &key(0), b"");
    let call = world.begin(1, &Request::of(&[Op::put(&key(30), b"")]));
    world.run_for(Duration::from_secs(1));
    assert!(exists(&mut world, &key(0)) && world.call(1, call).result.is_none());
    world.run_for(Duration::from_secs(7));
    assert!(matches!(
        world.call(1, call).result,
        Some(Err(Failure::Damaged(_)))
    ));
}

#[test]
fn scrub_and_leadership_check_tolerate_slow_block() {
    let mut world = filled(with_seats());
    world.run_for(Duration::from_secs(6));
    let blocks = leaves_with(&world, b"\x02key000030").into_iter().chain([22]);
    world
        .device
        .slow
        .extend(blocks.map(|at| (at, DiskError::TimedOut)));
    world.run_until(|world| matches!(world.notices.last(), Some(Notice::Damaged(_))));
    let began = world.now;
    put(&mut world, &key(0), b"");
    assert!(world.now.since(began) < Duration::from_millis(100) && world.terms() == 1);
}

#[test]
fn path_outage_is_not_reported_as_corruption() {
    for steps in (0..400).step_by(20) {
        let mut world = filled(world(1000, Machine::LARGE));
        let expected = read_all(&mut world, 0, false).lines;
        world.fail_over();
        let call = world.begin(0, &Request::of(&[Op::Range(Range::of(Keys::From(&[])))]));
        for _ in 0..steps {
            world.step();
        }
        world.device.outage = Some(DiskError::Failed);
        world.run_for(Duration::from_secs(5));
        world.device.outage = None;
        world.run_until(|world| world.call(0, call).result.is_some());
        assert!(
            world.call(0, call).lines == expected && world.terms() == 2,
            "{steps}"
        );
        assert!(
            world
                .notices
                .iter()
                .all(|notice| matches!(notice, Notice::Recovered { .. }))
        );
    }
}

#[test]
fn stuck_leader_resumes_when_block_is_readable() {
    for kind in [Kind::StoreRoot, Kind::StoreMap, Kind::StoreLog, Kind::StorePage] {
        for mut world in [world(1000, Machine::SMALLEST), with_seats()].map(filled) {
            let expected = read_all(&mut world, 0, false).lines;
            world.fail_over();
            let blocks = world
                .device
                .blocks
                .iter()
                .filter(|(_, block)| has_kind(block, kind));
            world.device.unreadable = blocks.map(|(&at, _)| at).collect();
            world.run_until(is_stuck);
            world.run_for(Duration::from_millis(1500));
            world.device.unreadable.clear();
            world.run_for(Duration::from_secs(2));
            assert!(
                matches!(world.notices.last(), Some(Notice::Recovered { .. })),
                "{kind:?}"
            );
            assert!(
                read_all(&mut world, 0, false).lines == expected && world.terms() == 2,
                "{kind:?}"
            );
        }
    }
}

#[test]
fn stuck_record_is_applied_once_after_page_recovers() {
    let mut world = world(2000, Machine::SMALLEST);
    put(&mut world, b"first", &[[1; 20_000], [0xee; 20_000]].concat());
    let revision = (0..600)
        .map(|number| put(&mut world, &key(number), &[1; 300]))
        .last()
        .unwrap();
    world.device.unreadable.extend(leaves_with(&world, &[0xee; 100]));
    for value in [&[2; 5000][..], &[3; 5000], b"short"] {
        let call = world.execute(1, &Request::of(&[Op::put(b"second", value)]));
        assert!(matches!(call.result, Some(Err(Failure::Stuck { .. }))));
    }
    assert_eq!(read_all(&mut world, revision - 1, true).result, Some(Ok(())));
    world.device.unreadable.clear();
    world.run_for(Duration::from_secs(2));
    let call = world.execute(0, &Request::of(&[Op::get(b"second")]));
    assert!(call.value == [2; 5000] && call.outcome == Some((revision + 1, true)) && world.terms() == 1);
}

#[test]
fn read_errors_cause_bounded_handovers_and_corruption_causes_none() {
    for (is_readable, leaders) in [(false, 6), (true, 2)] {
        let mut world = filled(world(1000, Machine::LARGE));
        world.fail_over();
        for at in blocks_of(&world.device, Kind::StoreMap, 1) {
            if is_readable {
                world.device.block(at).fill(7);
            } else {
                _ = world.device.unreadable.insert(at);
            }
        }
        world.run_for(Duration::from_secs(10));
        assert_eq!(world.terms(), leaders.min(3));
        world.run_for(Duration::from_secs(300));
        assert!(world.terms() <= leaders && is_stuck(&world), "{}", world.terms());
    }
}

#[test]
fn lease_timer_pauses_during_disk_stall() {
    for mut world in [world(1000, Machine::LARGE), second_format(1000, Machine::LARGE)] {
        let (lease, _) = world
            .execute(0, &Request::Control(Control::Grant(3000)))
            .lease
            .unwrap();
        put_with(&mut world, 0, b"alive", lease).unwrap();
        world.device.stalls_until = world.now + Duration::from_secs(9);
        for _ in 0..3 {
            world.run_for(Duration::from_secs(1));
            assert_eq!(control(&mut world, Control::KeepAlive(lease)), Ok(()));
        }
        world.run_for(Duration::from_millis(2900));
        assert!(exists(&mut world, b"alive"));
        world.run_for(Duration::from_millis(300));
        assert!(!exists(&mut world, b"alive") && world.terms() == 1);
    }
}

/// The second leader acknowledges some puts and dies. This many writes of its first checkpoint
/// record are lost.
fn lose_first_checkpoint(world: World, writes: usize) -> World {
    let mut world = filled(world);
    world.fail_over();
    world.device.write_faults = vec![(Kind::StoreRoot, WriteFault::Lost); writes];
    for _ in 0..3 {
        put(&mut world, b"new", b"");
    }
    world.fail_over();
    world
}

#[test]
fn lost_first_checkpoint_is_tolerated_or_reported() {
    assert!(exists(
        &mut lose_first_checkpoint(world(1000, Machine::LARGE), 1),
        b"new"
    ));
    for (world, writes) in [
        (world(1000, Machine::LARGE), 2),
        (second_format(1000, Machine::LARGE), 1),
    ] {
        let mut world = lose_first_checkpoint(world, writes);
        // Further leaders leave the ring of the second one alone.
        for _ in 0..6 {
            assert_stuck_at_one_of(&mut world, &[14, 16]);
            world.fail_over();
        }
    }
}

#[test]
fn format_3_survives_losing_any_64_kib_of_metadata() {
    let mut world = filled(world(1000, Machine::LARGE));
    let expected = read_all(&mut world, 0, false).lines;
    let intact = world.device.clone();
    for first in 0..=5 {
        restart_on(&mut world, &intact);
        for at in first..first + 17 {
            world.device.block(at).fill(0);
        }
        assert!(read_all(&mut world, 0, false).lines == expected, "{first}");
    }
}

#[test]
fn recovery_detects_log_beyond_64_kib_of_zeros() {
    let mut world = second_format(2000, Machine::LARGE);
    for number in 0..14 {
        put(&mut world, &key(number), b"");
    }
    world.fail_over();
    let lost = &blocks_of(&world.device, Kind::StoreLog, 1)[4..22];
    for &at in lost {
        world.device.block(at).fill(0);
    }
    assert_stuck_at_one_of(&mut world, lost);
}

/// S3. The leader dies while its root is in flight, and that lands after its successor has served.
#[test]
fn late_checkpoint_record_does_not_hide_next_generation() {
    for (rules, is_kept) in [(Rules::ALL, true), (Rules::without(Rule::GenerationFirst), false)] {
        let mut world = world(1000, Machine::LARGE);
        world.rules = rules;
        put(&mut world, b"old", b"");
        let mut before = world.device.clone();
        world.run_for(Duration::from_secs(6));
        let mut late = world.device.blocks.clone();
        before
            .blocks
            .extend(late.extract_if(.., |_, block| !has_kind(block, Kind::StoreRoot)));
        restart_on(&mut world, &before);
        put(&mut world, b"new", b"");
        world.device.blocks.extend(late);
        world.fail_over();
        assert_eq!(exists(&mut world, b"new"), is_kept);
    }
}

/// S1. Generation 5 would take the block set of generation 1, whose checkpoint is generation 2's fallback.
#[test]
fn leader_preserves_fallback_of_single_copy_checkpoint() {
    for (rules, expected) in [(Rules::ALL, 7), (Rules::without(Rule::SpareFallback), 5)] {
        let mut world = world(1000, Machine::LARGE);
        world.rules = rules;
        for _ in 0..2 {
            put(&mut world, b"k", b"");
            world.fail_over();
        }
        let copy = blocks_of(&world.device, Kind::StoreRoot, 2)[1];
        world.device.block(copy).fill(0);
        for generation in [3, 4] {
            world.run_until(|world| !blocks_of(&world.device, Kind::StoreMarker, generation).is_empty());
            world.fail_over();
        }
        put(&mut world, b"k", b"");
        let last = world.notices.last();
        assert!(
            matches!(last, Some(&Notice::Recovered { generation, .. }) if generation == expected),
            "{last:?}"
        );
    }
}

#[test]
fn format_3_log_survives_lost_write_or_64_kib_loss() {
    for machine in [Machine::SMALLEST, Machine::LARGE] {
        let mut world = World::new(1, Layout::plan_for(2000, 9000).unwrap(), machine, 1);
        for number in 0..5 {
            put(&mut world, &key(number), &vec![7; number as usize * 1200]);
        }
        let intact = world.device.clone();
        let log = blocks_of(&world.device, Kind::StoreLog, 1);
        world.device.write_faults.push((Kind::StoreLog, WriteFault::Lost));
        put(&mut world, b"last", b"");
        world.fail_over();
        assert!(exists(&mut world, b"last"));
        restart_on(&mut world, &intact);
        let expected = read_all(&mut world, 0, false).lines;
        for first in log[0] - 10..=log[log.len() - 1] {
            restart_on(&mut world, &intact);
            match first % 2 {
                0 => {
                    for at in first..first + 17 {
                        world.device.block(at).fill(0);
                    }
                }
                _ => world.device.unreadable.extend(first..first + 17),
            }
            assert!(read_all(&mut world, 0, false).lines == expected, "{first}");
        }
    }
}

#[test]
fn transient_error_does_not_hide_lost_first_checkpoint() {
    for (kind, generation) in [(Kind::StoreLog, 1), (Kind::StoreMap, 2), (Kind::StoreLog, 2)] {
        let mut world = lose_first_checkpoint(second_format(1000, Machine::LARGE), 1);
        world
            .device
            .unreadable
            .extend(blocks_of(&world.device, kind, generation));
        world.run_for(Duration::from_millis(1500));
        world.device.unreadable.clear();
        world.run_for(Duration::from_secs(2));
        assert_stuck_at_one_of(&mut world, &[14, 16]);
    }
}
