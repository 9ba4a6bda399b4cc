//! Online growth: crashes at each step, and leaders that are paused across two growths (G1 to G5).

use std::panic::catch_unwind;

use ostrakon_core::Duration;
use ostrakon_core::format::Kind;
use ostrakon_core::server::stream::Backend;
use ostrakon_core::store::rules::{Rule, Rules};
use ostrakon_core::store::*;
use ostrakon_store_tests::device::PendingIo;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::corruption::has_kind;

const BLOCKS: u64 = 420;

fn plan(blocks: u64) -> Layout {
    Layout::plan_large(blocks, Some(4_000)).unwrap()
}

fn world(seed: u64, has_seats: bool, rules: Rules) -> World {
    let layout = if has_seats {
        plan(BLOCKS).with_seats()
    } else {
        plan(BLOCKS)
    };
    let mut world = World::new(seed, layout, Machine::LARGE, 2);
    world.rules = rules;
    world.elect_in(has_seats.then_some(SeatNumber::One));
    world
}

fn step_until<T>(world: &mut World, found: impl Fn(&mut World) -> Option<T>) -> T {
    let step = |_| {
        world.step();
        found(world)
    };
    (0..20_000).find_map(step).expect("progress")
}

fn dimensions(world: &mut World) -> Dimensions {
    step_until(world, |world| world.store().dimensions())
}

fn begin_growth(world: &mut World, blocks: u64) -> Result<Layout, GrowthRefusal> {
    let new = dimensions(world)
        .layout
        .grown_online(blocks, &plan(blocks))
        .unwrap();
    world.store().grow(new).map(|()| new)
}

/// Completes an interrupted growth first, if the store insists.
fn grow(world: &mut World, blocks: u64) {
    let new = begin_growth(world, blocks).unwrap_or_else(|refusal| {
        assert_eq!(refusal, GrowthRefusal::Unfinished);
        let planned = dimensions(world).planned.unwrap();
        world.store().grow(planned).unwrap();
        begin_growth(world, blocks).unwrap()
    });
    assert_eq!(dimensions(world).layout, new);
}

/// Puts keys from this number on until the store is full. Returns the next number.
fn fill(world: &mut World, from: u32) -> u32 {
    let is_full = |number: &u32| {
        let call = world.execute(0, &Request::of(&[Op::put(&number.to_be_bytes(), &[7; 3_700])]));
        call.result
            .unwrap()
            .inspect_err(|&failure| assert_eq!(failure, Failure::Full))
            .is_err()
    };
    (from..10_000).find(is_full).expect("a full store")
}

fn assert_keys(world: &mut World, count: u32) {
    for number in 0..count {
        let call = world.execute(0, &Request::of(&[Op::get(&number.to_be_bytes())]));
        assert!(
            call.result == Some(Ok(())) && call.lines[0].contains(" v1 "),
            "{number}: {:?}",
            call.lines
        );
    }
}

#[test]
fn online_growth_raises_capacity_and_request_limit() {
    let mut world = world(1, false, Rules::ALL);
    let before = fill(&mut world, 0);
    // The zones grow too, and the map takes a second block.
    let like = Layout::plan_large(20_000, Some(50_000)).unwrap();
    let new = world.layout.grown_online(20_000, &like).unwrap();
    world.store().grow(new).unwrap();
    assert_eq!(dimensions(&mut world).layout, new);
    for number in before..before + 30 {
        let call = world.execute(0, &Request::of(&[Op::put(&number.to_be_bytes(), &[8; 40_000])]));
        assert_eq!(call.result, Some(Ok(())));
    }
    assert_eq!(world.terms(), 1);
    world.stop_cleanly();
    assert_keys(&mut world, before + 30);
}

/// Returns whether the growth had ended before the crash.
fn crash_after(steps: u64, has_seats: bool, rules: Rules) -> bool {
    let mut world = world(steps, has_seats, rules);
    let mut calls = Vec::new();
    let new = begin_growth(&mut world, 700).unwrap();
    for _ in 0..steps {
        if world.free_lane(1).is_some() {
            calls.push(world.begin(
                1,
                &Request::of(&[Op::put(&(calls.len() as u32).to_be_bytes(), b"v")]),
            ));
        }
        world.step();
    }
    let has_ended = world.store().dimensions().is_some();
    world.fail_over();
    if dimensions(&mut world).layout != new {
        assert!(!has_ended);
        grow(&mut world, 700);
    }
    for &call in &calls {
        assert_eq!(world.finish(1, call).result, Some(Ok(())));
    }
    world.fail_over();
    assert_keys(&mut world, calls.len() as u32);
    has_ended
}

#[test]
fn crash_at_any_growth_step_neither_loses_nor_repeats_requests() {
    for has_seats in [false, true] {
        let steps = (0..2_000)
            .step_by(2)
            .find(|&steps| crash_after(steps, has_seats, Rules::ALL));
        assert!(steps > Some(50), "{steps:?}");
    }
}

/// Seat 1 is paused with a write of this kind pending, which lands after two growths of seat 2.
/// Runs until the leader issues such a transfer, and holds it back.
fn intercept(world: &mut World, is_wanted: impl Fn(&PendingIo) -> bool) -> PendingIo {
    step_until(world, |world| {
        let index = world.in_flight().iter().position(&is_wanted)?;
        Some(world.in_flight().remove(index))
    })
}

/// A corrupt page normally starts a checkpoint, which would take the sequence number of the growth's commit.
#[test]
fn corrupt_page_that_is_found_during_the_commit_spoils_no_checkpoint() {
    const FILLER: u8 = 7;
    const READS_OF_CORRUPT_PAGE: usize = 16;
    let mut world = world(1, false, Rules::ALL);
    for key in [b"a", b"b", b"c", b"d"] {
        world.execute(0, &Request::of(&[Op::put(key, &[FILLER; 3_700])]));
    }
    for number in 0..40 {
        world.execute(0, &Request::of(&[Op::put(&[b'z', number], &[0; 300])]));
    }
    world.stop_cleanly();
    let holds_only_values = |block: &[u8]| block.iter().filter(|&&byte| byte == FILLER).count() > 3_600;
    let mut blocks = world.device.blocks.iter_mut();
    let found = blocks.find(|(_, block)| has_kind(block, Kind::StorePage) && holds_only_values(block));
    let (&leaf, block) = found.unwrap();
    block[2_000] ^= 1;
    world.elect();
    dimensions(&mut world);

    let reads_leaf = |io: &PendingIo| io.transfer.first == leaf;
    let is_leadership_check = |io: &PendingIo| !io.is_write() && (2..6).contains(&io.transfer.first);
    world.begin(1, &Request::of(&[Op::get(b"a"), Op::get(b"b"), Op::get(b"c")]));
    for _ in 1..READS_OF_CORRUPT_PAGE {
        let read = intercept(&mut world, reads_leaf);
        world.complete(read);
    }
    let last_read = intercept(&mut world, reads_leaf);
    begin_growth(&mut world, 700).unwrap();
    let announcement_check = intercept(&mut world, is_leadership_check);
    // A comparison that waits for a page delays the commit, so that another check can begin before it.
    let comparison = Request::Txn {
        compares: &[Compare {
            keys: Keys::One(&[b'z', 20]),
            relation: Relation::Equal,
            field: Field::Version(1),
        }],
        then: &[],
        otherwise: &[],
    };
    world.begin(0, &comparison);
    let other_leaf = intercept(&mut world, |_| true);
    world.complete(last_read);
    world.complete(announcement_check);
    let corruption_check = intercept(&mut world, is_leadership_check);
    world.complete(other_leaf);
    let new_map = intercept(&mut world, PendingIo::is_write);
    world.complete(corruption_check);
    world.complete(new_map);

    assert_eq!(dimensions(&mut world).layout.blocks(), 700);
    world.fail_over();
    let call = world.execute(0, &Request::of(&[Op::put(b"e", b"v")]));
    assert_eq!(call.result, Some(Ok(())));
}

fn resume_after_two_growths(kind: Kind, rules: Rules) {
    let mut world = world(2, true, rules);
    grow(&mut world, 560);
    let lowest: u64 = if kind == Kind::StoreMap {
        begin_growth(&mut world, 720).unwrap();
        560
    } else {
        world.begin(1, &Request::of(&[Op::put(b"late", b"")]));
        0
    };
    step_until(&mut world, |world| {
        let mut writes = world.in_flight().iter().filter(|io| io.is_write());
        writes
            .any(|io| io.bytes[10] == kind as u8 && io.transfer.first >= lowest)
            .then_some(())
    });
    world.pause(SeatNumber::One, u32::MAX);
    world.elect_in(Some(SeatNumber::Two));
    for node in 0..2 {
        world.disconnect(node);
    }
    grow(&mut world, 900);
    grow(&mut world, 1_400);
    let count = fill(&mut world, 0);
    world.pause(SeatNumber::One, 0);
    world.run_for(Duration::from_millis(100));
    world.fail_over();
    assert_keys(&mut world, count);
}

#[test]
fn leader_that_is_paused_across_two_growths_overwrites_no_page() {
    resume_after_two_growths(Kind::StoreLog, Rules::ALL);
    resume_after_two_growths(Kind::StoreMap, Rules::ALL);
}

#[test]
fn online_growth_scenario_detects_each_disabled_growth_safety_rule() {
    for (rule, kind) in [
        (Rule::AnnounceGrowth, Kind::StoreMap),
        (Rule::KeepPlan, Kind::StoreMap),
        (Rule::RetireBlocks, Kind::StoreLog),
        (Rule::RootDecidesLayout, Kind::StoreLog),
    ] {
        assert!(
            catch_unwind(|| resume_after_two_growths(kind, Rules::without(rule))).is_err(),
            "{rule:?}"
        );
    }
}

#[test]
fn stale_labels_from_before_growth_are_ignored_and_rewritten() {
    let mut world = world(3, false, Rules::ALL);
    let labels = |world: &mut World| tools::Codec::LABELS.map(|at| (at, world.device.block(at).clone()));
    let old = labels(&mut world);
    grow(&mut world, 700);
    let new = labels(&mut world);
    let grown = dimensions(&mut world);
    assert!(old != new);
    world.device.blocks.extend(old);
    world.fail_over();
    assert_eq!(dimensions(&mut world), grown);
    assert!(labels(&mut world) == new);
}

#[test]
fn growth_waits_for_late_writes_of_fenced_predecessor() {
    let mut world = world(4, false, Rules::ALL);
    let quiet_at = world.now + Duration::from_secs(4);
    world.store().expect_late_writes(quiet_at);
    begin_growth(&mut world, 700).unwrap();
    assert_eq!(
        world.execute(0, &Request::of(&[Op::put(b"k", b"")])).result,
        Some(Ok(()))
    );
    assert!(world.now < quiet_at);
    assert_eq!(dimensions(&mut world).layout.online_growths(), 1);
    assert!(world.now >= quiet_at);
}

#[test]
fn online_growth_count_is_limited_and_reset_by_offline_growth() {
    let mut world = world(5, false, Rules::ALL);
    assert_eq!(plan(BLOCKS).in_third_format().grown_online(700, &plan(700)), None);
    for count in 1..=ONLINE_GROWTHS_MAX as u64 {
        let old = dimensions(&mut world).layout;
        world
            .store()
            .grow(old.grown_online(BLOCKS + 200 * count, &old).unwrap())
            .unwrap();
    }
    let last = dimensions(&mut world).layout;
    assert_eq!(last.grown_online(20_000, &last), None);
    let offline = last.grown(20_000, &last).unwrap();
    assert_eq!(offline.online_growths(), 0);
    assert_eq!(world.store().grow(offline), Err(GrowthRefusal::Unrelated));
}
