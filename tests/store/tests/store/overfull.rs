//! Records that need more pages than the tree has free (S10).

use fastrand::Rng;
use ostrakon_core::Duration;
use ostrakon_core::store::rules::{Rule, Rules};
use ostrakon_core::store::*;

use crate::answers::Call;
use crate::filler::{Filler, Pattern};
use crate::machine::Machine;
use crate::oracle::Oracle;
use crate::plan::{Asked, layout_of};
use crate::random::{require_progress, seeds};
use crate::world::World;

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
    let mut world = World::new(seed, layout, Machine::ROOMY, 1);
    world.rules = rules;
    for _ in 0..4 {
        world.fail_over();
        world.ask(0, &Request::of(&[]));
    }
    world
}

/// Fills the store until the pattern ends, or the store is stuck. The oracle has every logged request.
fn fill(world: &mut World, pattern: &Pattern) -> Oracle {
    let (mut filler, mut oracle, mut rng) = (Filler::new(pattern), Oracle::new(), world.rng.fork());
    let mut last: Option<Call> = None;
    while !world.notices.iter().any(is_out_of_pages)
        && let Some(asked) = filler.next(last.as_ref(), &mut rng)
    {
        let call: usize = asked.begin(world, 0);
        let call: &Call = last.insert(world.finish(0, call));
        if let Asked::Txn(_, [ops, _]) = asked
            && call.result != Some(Err(Failure::Full))
        {
            oracle.execute(&ops);
        }
    }
    oracle
}

fn assert_content(world: &mut World, mut oracle: Oracle) {
    let everything: [Op<'_>; 1] = [Op::Range(Range::of(Keys::From(&[])))];
    let call: Call = world.ask(0, &Request::of(&everything));
    assert_eq!(
        (call.result, call.outcome),
        (Some(Ok(())), Some((oracle.revision, true)))
    );
    assert!(call.lines == oracle.execute(&everything));
}

/// Fills a store as releases up to 0.6.0 do. If it gets stuck, so many such leaders use up their zones
/// too, before one of this release takes over. Returns whether the store was stuck.
fn recover_stuck_store(seed: u64, layout: Layout, pattern: &Pattern, old_leaders: u8) -> bool {
    let mut world: World = world_with_all_zones(seed, layout, Rules::without(Rule::RecordFits));
    let oracle: Oracle = fill(&mut world, pattern);
    let was_stuck: bool = world.notices.iter().any(is_out_of_pages);
    for _ in 0..old_leaders * u8::from(was_stuck) {
        world.notices.clear();
        world.fail_over();
        world.run_until(|world| !world.notices.is_empty());
        world.run_for(Duration::from_secs(2));
    }
    (world.rules, world.machine) = (Rules::ALL, [Machine::SMALLEST, Machine::LARGE][seed as usize % 2]);
    for _ in 0..3 {
        world.fail_over();
        (0..world.rng.u32(..3000)).for_each(|_| world.step());
    }
    assert_content(&mut world, oracle);
    require_progress(&mut world);
    was_stuck
}

#[test]
fn a_store_that_an_older_release_has_stopped_recovers() {
    for (seed, old_leaders) in [(0, 0), (1, 6)] {
        let layout: Layout = layout_of(4, 1000, 60_000).with_history(0);
        let pattern = Pattern::sparsest(&layout);
        assert!(recover_stuck_store(seed, layout, &pattern, old_leaders));
    }
}

#[test]
fn any_store_that_an_older_release_has_filled_recovers() {
    for seed in seeds("0..3") {
        let mut rng = Rng::with_seed(seed);
        let layout: Layout = layout_of(rng.u8(3..=4), rng.u64(700..1400), 60_000);
        let pattern = Pattern::new(&layout, &mut rng);
        println!(
            "seed {seed}: {}",
            recover_stuck_store(seed, layout, &pattern, rng.u8(..8))
        );
    }
}
