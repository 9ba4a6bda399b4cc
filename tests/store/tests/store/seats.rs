//! The store without a fence. A leader may pause at any step, and resume later.

use std::panic::catch_unwind;

use fastrand::Rng;
use ostrakon_core::Duration;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::server::stream::Action;
use ostrakon_core::store::rules::{Marker, Rule, Rules, SEAT_TURNS, TURNS};
use ostrakon_core::store::tools::Codec;
use ostrakon_core::store::*;
pub(crate) use ostrakon_seeds::seeds;
use ostrakon_store_tests::holders::{codec, holder};
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::Line;
use ostrakon_store_tests::world::{World, rid};

use crate::random::run_with_seats;

const ONE: SeatNumber = SeatNumber::One;
const TWO: SeatNumber = SeatNumber::Two;

/// A fault of a random run: one seat pauses, often within its recovery, and the other leads.
pub(crate) fn take_over(world: &mut World, rng: &mut Rng) {
    let (old, new) = [(ONE, TWO), (TWO, ONE)][rng.usize(..2)];
    if rng.bool() {
        world.elect_in(Some(old));
        for _ in 0..rng.u32(..300) {
            world.step();
        }
    }
    world.pause(old, [0, 100, 3000][rng.usize(..3)]);
    world.elect_in(Some(new));
    for node in 0..world.nodes.len() {
        if rng.u8(..4) > 0 {
            world.disconnect(node);
        }
    }
}

fn world(rules: Rules) -> World {
    let layout = Layout::plan_for(420, 4_000).unwrap().with_seats();
    let mut world = World::new(1, layout, Machine::LARGE, 2);
    world.rules = rules;
    world
}

/// Lets a seat lead, with all nodes.
fn lead(world: &mut World, seat: SeatNumber) {
    world.elect_in(Some(seat));
    for node in 0..world.nodes.len() {
        world.disconnect(node);
    }
}

fn put(world: &mut World, value: &[u8]) {
    assert_eq!(
        world.execute(0, &Request::of(&[Op::put(b"k", value)])).result,
        Some(Ok(()))
    );
}

fn get(world: &mut World, key: &[u8]) -> Vec<Line> {
    let call = world.execute(0, &Request::of(&[Op::get(key)]));
    assert_eq!(call.result, Some(Ok(())));
    call.lines
}

/// Seat 1 pauses after this many steps of its recovery. Seat 2 then leads twice, and so uses its rings again.
/// Seat 1 wakes, and no acknowledged put may be lost.
fn resume_during_recovery(rules: Rules, steps: u32, leaderships: usize) {
    let mut world = world(rules);
    world.machine = Machine::SMALLEST;
    lead(&mut world, TWO);
    for value in 0..3 {
        put(&mut world, &[value]);
    }
    world.crash();
    lead(&mut world, ONE);
    for _ in 0..steps {
        world.step();
    }
    world.pause(ONE, u32::MAX);
    for _ in 0..leaderships {
        lead(&mut world, TWO);
        put(&mut world, b"later");
    }
    let before = get(&mut world, b"k");
    world.pause(ONE, 0);
    world.run_for(Duration::from_millis(100));
    world.fail_over();
    assert_eq!(get(&mut world, b"k"), before);
}

fn resume_at_each_step(rules: Rules) {
    for (steps, leaderships) in (0..300).step_by(3).flat_map(|steps| [(steps, 1), (steps, 3)]) {
        resume_during_recovery(rules, steps, leaderships);
    }
}

#[test]
fn responses_match_reference_map() {
    let fails = |&seed: &u64| catch_unwind(|| run_with_seats(seed, Rules::ALL)).is_err();
    let failed: Vec<_> = seeds(0..40).filter(fails).take(3).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn simulation_detects_violation_when_a_seat_safety_rule_is_disabled() {
    for rule in [Rule::OtherTurn, Rule::LookAtAll, Rule::LookForSuccessor] {
        let fails = |seed| catch_unwind(|| run_with_seats(seed, Rules::without(rule))).is_err();
        assert!((0..600).any(fails), "{rule:?}");
    }
}

#[test]
fn leader_may_pause_at_any_recovery_step() {
    resume_at_each_step(Rules::ALL);
}

/// A recovery's I/O: `L` is a leadership check, `M` an epoch record, `W` another write, `r` another read.
fn recovery_steps(world: &mut World, seat: SeatNumber) -> String {
    let epoch_records = Codec::seat_marker_blocks(0)[0]..=Codec::seat_marker_blocks(TURNS - 1)[1];
    world.crash();
    lead(world, seat);
    let mut steps = String::new();
    while !world.has_one_leader() {
        for io in std::mem::take(world.in_flight()) {
            steps.push(
                match (io.transfer.action, epoch_records.contains(&io.transfer.first)) {
                    (Action::Read, true) => 'L',
                    (Action::Read, false) => 'r',
                    (_, true) => 'M',
                    (_, false) => 'W',
                },
            );
            world.complete(io);
        }
        world.step();
    }
    while steps.contains("rr") || steps.contains("WW") {
        steps = steps.replace("rr", "r").replace("WW", "W");
    }
    steps
}

#[test]
fn recovery_checks_leadership_before_log_copy_and_checkpoint() {
    let steps = |rules| recovery_steps(&mut world(rules), TWO);
    assert_eq!(steps(Rules::ALL), "rLMMrLrLWL");
    assert_eq!(steps(Rules::without(Rule::LookBeforeRoot)), "rLMMrLrWL");
}

#[test]
fn checkpoint_record_is_duplicated_before_fallback_is_reused() {
    let intact_checkpoints = |rules| {
        let mut world = world(rules);
        recovery_steps(&mut world, ONE);
        // The last of these blocks is a copy of the label.
        let newest = Codec::ROOTS
            .rev()
            .skip(1)
            .find(|&at| world.device.block(at)[..] != [0; BLOCK_BYTES])
            .unwrap();
        world.device.block(newest).fill(0);
        recovery_steps(&mut world, ONE);
        world.device.block(newest)[..] != [0; BLOCK_BYTES]
    };
    assert!(intact_checkpoints(Rules::ALL));
    assert!(!intact_checkpoints(Rules::without(Rule::SpareFallback)));
}

#[test]
fn tolerates_one_bad_copy_of_any_epoch_record() {
    for at in (0..TURNS).flat_map(Codec::seat_marker_blocks) {
        let mut world = world(Rules::ALL);
        lead(&mut world, ONE);
        put(&mut world, b"a");
        world.device.unreadable.insert(at);
        put(&mut world, b"b");
        let before = get(&mut world, b"k");
        assert!(!world.notices.contains(&Notice::Superseded));
        lead(&mut world, TWO);
        assert_eq!(get(&mut world, b"k"), before);
    }
}

#[test]
fn lost_epoch_record_stops_store_and_is_reported() {
    let mut world = world(Rules::ALL);
    lead(&mut world, ONE);
    put(&mut world, b"a");
    let copies = Codec::seat_marker_blocks(3);
    for at in copies {
        world.device.block(at)[70] ^= 1;
    }
    let call = world.execute(0, &Request::of(&[Op::get(b"k")]));
    assert_eq!(call.result, Some(Err(Failure::NoStore)));
    assert!(
        world
            .notices
            .contains(&Notice::Unreadable(world.block_number(copies[0])))
    );
}

#[test]
fn host_stops_serving_once_seat_is_reassigned() {
    let continues = |rules| {
        let mut world = world(rules);
        lead(&mut world, ONE);
        put(&mut world, b"a");
        let codec = codec(&world.state, &mut world.device);
        let epoch_records: Vec<_> = (0..SEAT_TURNS).flat_map(Codec::seat_marker_blocks).collect();
        for &at in &epoch_records {
            let old = codec.read_seat_marker(world.device.block(at), at).unwrap();
            let host = Some(holder(TWO));
            *world.device.block(at) = codec.seat_marker(at, Marker { host, ..old }).1.to_vec();
        }
        let block_sets = |world: &mut World| {
            epoch_records
                .iter()
                .map(|&at| world.device.block(at).clone())
                .collect::<Vec<_>>()
        };
        let before = block_sets(&mut world);
        get(&mut world, b"k");
        let responses = !world.notices.contains(&Notice::Superseded);
        lead(&mut world, ONE);
        world.run_for(Duration::from_millis(100));
        [responses, block_sets(&mut world) != before]
    };
    assert_eq!(continues(Rules::ALL), [false; 2]);
    assert_eq!(continues(Rules::without(Rule::OwnHost)), [true; 2]);
}

#[test]
fn new_leader_keeps_locks_of_unknown_clients_for_one_second() {
    let mut world = world(Rules::ALL);
    lead(&mut world, ONE);
    let lock = Op::Put {
        key: b"lock",
        value: b"",
        lease: LeaseId::of_mount(rid(1)),
        previous: false,
    };
    assert_eq!(world.execute(1, &Request::of(&[lock])).result, Some(Ok(())));
    let held = get(&mut world, b"lock");
    world.crash();
    world.evict(1);
    lead(&mut world, TWO);
    world.run_for(Duration::from_millis(900));
    assert_eq!(get(&mut world, b"lock"), held);
    world.run_for(Duration::from_millis(300));
    assert_eq!(get(&mut world, b"lock"), ["done 0 false"]);
}
