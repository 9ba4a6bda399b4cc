//! Records that need more pages than the tree has free (S10).

use fastrand::Rng;
use ostrakon_core::store::rules::{Rule, Rules};
use ostrakon_core::store::*;
use ostrakon_seeds::seeds;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::Call;
use ostrakon_store_tests::world::{World, rid};

use crate::filler::{Filler, Pattern};
use crate::oracle::Oracle;
use crate::plan::{PlannedRequest, layout_of};
use crate::quota::{Shape, usage};
use crate::random::require_progress;

fn is_out_of_pages(notice: &Notice) -> bool {
    matches!(
        notice,
        Notice::Stuck {
            block: Failure::NO_FREE_PAGE,
            ..
        }
    )
}

/// Each of four generations keeps a zone of free pages.
fn world_with_all_zones(seed: u64, layout: Layout, rules: Rules) -> World {
    let mut world = World::new(seed, layout, Machine::FULL_CACHE, 1);
    world.rules = rules;
    for _ in 0..4 {
        world.fail_over();
        world.execute(0, &Request::of(&[]));
    }
    world
}

/// Fills the store until the pattern ends, or the store is stuck. The oracle has every logged request.
fn fill(world: &mut World, pattern: &Pattern) -> Oracle {
    let mut filler = Filler::new(pattern);
    let mut oracle = Oracle::new();
    let mut rng = world.rng.fork();
    let mut last: Option<Call> = None;
    while !world.notices.iter().any(is_out_of_pages)
        && let Some(planned) = filler.next(last.as_ref(), &mut rng)
    {
        let call = planned.begin(world, 0);
        let call = last.insert(world.finish(0, call));
        if let PlannedRequest::Txn(_, [ops, _]) = planned
            && call.result != Some(Err(Failure::Full))
        {
            oracle.execute(&ops);
        }
    }
    oracle
}

fn assert_content(world: &mut World, mut oracle: Oracle) {
    let everything: [Op<'_>; 1] = [Op::Range(Range::of(Keys::From(&[])))];
    let call = world.execute(0, &Request::of(&everything));
    assert_eq!(
        (call.result, call.outcome),
        (Some(Ok(())), Some((oracle.revision, true)))
    );
    assert!(call.lines == oracle.execute(&everything));
}

/// Fills a store as releases up to 0.6.0 do. If it gets stuck, this many such leaders use up their zones too,
/// before one of this release takes over. Returns whether the last of them was still stuck.
fn recover_stuck_store(seed: u64, layout: Layout, pattern: &Pattern, old_leaders: u8) -> bool {
    let mut world = world_with_all_zones(seed, layout, Rules::without(Rule::RecordFits));
    let oracle = fill(&mut world, pattern);
    let is_stuck = |world: &World| world.notices.iter().any(is_out_of_pages);
    for _ in 0..old_leaders * u8::from(is_stuck(&world)) {
        world.notices.clear();
        world.fail_over();
        world.run_until(|world| !world.notices.is_empty());
    }
    let was_stuck = is_stuck(&world);
    if was_stuck {
        let refused = world.execute(0, &Request::of(&[Op::get(b"k")]));
        let failure = refused.result.unwrap().unwrap_err();
        assert!(failure.to_string().contains("no free page"), "{failure}");
    }
    (world.rules, world.machine) = (Rules::ALL, [Machine::SMALLEST, Machine::LARGE][seed as usize % 2]);
    for _ in 0..3 {
        for _ in 0..world.rng.u32(..3000) {
            world.step();
        }
        world.fail_over();
    }
    assert_content(&mut world, oracle);
    require_progress(&mut world);
    was_stuck
}

#[test]
fn store_overfilled_by_old_release_reports_and_recovers() {
    let layout = layout_of(4, 1700, 100_000).with_history(0);
    assert!(recover_stuck_store(0, layout, &Pattern::sparsest(&layout), 6));
}

#[test]
fn random_overfilled_stores_recover() {
    for seed in seeds(0..1) {
        let mut rng = Rng::with_seed(seed);
        let layout = layout_of([3, 4, 4][rng.usize(..3)], rng.u64(700..2000), 100_000);
        let layout = [layout, layout.with_history(0)][rng.usize(..2)];
        let pattern = Pattern::new(&layout, &mut rng);
        let was_stuck = recover_stuck_store(seed, layout, &pattern, rng.u8(..8));
        println!("seed {seed}: stuck: {was_stuck}");
    }
}

#[test]
fn transaction_that_may_not_fit_is_rejected_but_succeeds_in_parts() {
    const PUTS: u32 = 25;
    let mut world = World::new(
        1,
        layout_of(3, 1000, 30_000).with_history(0),
        Machine::FULL_CACHE,
        1,
    );
    let keys: Vec<_> = (0..PUTS)
        .map(|number| [&[b'k'; 500][..], &number.to_be_bytes()].concat())
        .collect();
    let puts: Vec<_> = keys
        .iter()
        .map(|key| Op::Put {
            key,
            value: b"",
            lease: LeaseId::of_mount(rid(0)),
            previous: false,
        })
        .collect();
    let shape = Shape::sorted(592, 0);
    let mut count: u32 = 1200;
    shape.fill(&mut world, 0..count);
    let mut revision: u64 = 0;
    while world.execute(0, &Request::of(&puts)).result == Some(Ok(())) {
        count = shape.fill(&mut world, count..count + 20);
        revision = world.execute(0, &Request::of(&[])).outcome.unwrap().0;
    }
    let Usage {
        used_bytes,
        used_bytes_max,
        ..
    } = usage(&mut world);
    assert!(
        used_bytes + 2 * u64::from(PUTS) * 4096 <= used_bytes_max,
        "{used_bytes} of {used_bytes_max}"
    );
    world.fail_over();
    for (part, revision) in puts.chunks(5).zip(revision + 1..) {
        assert_eq!(
            world.execute(0, &Request::of(part)).outcome,
            Some((revision, true))
        );
    }
}
