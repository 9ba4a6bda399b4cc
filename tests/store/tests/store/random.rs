//! Random requests under random faults. The responses are sorted by revision, and replayed on the oracle.
//!
//! `OSTRAKON_SEED` and `OSTRAKON_SCALE` choose other seeds.

use std::panic::catch_unwind;

use fastrand::Rng;
use ostrakon_core::store::rules::{Rule, Rules};
use ostrakon_core::store::*;
use ostrakon_seeds::seeds;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::{Call, USED_LANES};
use ostrakon_store_tests::world::World;

use crate::filler::Filler;
use crate::long_keys::{ATTACHMENTS, tables_with_tries};
use crate::oracle::Oracle;
use crate::plan::{Observed, Plan, PlannedRequest};
use crate::private::extension;

const NODE_COUNT: usize = 3;

/// A request, its node and call, and the newest revision that anybody had seen when it began.
struct Sent<'a> {
    planned: PlannedRequest<'a>,
    node: usize,
    call: usize,
    after: u64,
}

impl<'a> Sent<'a> {
    fn begin(world: &mut World, node: usize, planned: PlannedRequest<'a>) -> Self {
        let after = Observed::of(world).newest;
        let call = planned.begin(world, node);
        Self {
            planned,
            node,
            call,
            after,
        }
    }
}

fn machine(plan: &Plan, is_filling: bool, rng: &mut Rng) -> Machine {
    let small = Machine {
        calls: 8,
        transfer_blocks: 3,
        ..Machine::SMALLEST
    };
    let mut machine = [Machine::SMALLEST, small, Machine::LARGE][rng.usize(..3)];
    if is_filling && rng.u8(..8) > 0 {
        machine = Machine::FULL_CACHE;
    }
    machine.pages = plan
        .growths
        .iter()
        .map(Layout::cache_pages_min)
        .fold(machine.pages, usize::max);
    machine
}

/// Begins the next growth, unless an earlier leader of a fenced store may still write (G5).
fn grow(world: &mut World, plan: &Plan) {
    let is_quiet = plan.layout.has_seats() || world.has_one_leader() && world.late.is_empty();
    if let Some(present) = world.store().dimensions()
        && is_quiet
        && let Some(&next) = plan.growths.get(present.layout.online_growths())
    {
        world.store().grow(next).unwrap();
    }
}

fn inject_fault(world: &mut World, plan: &Plan, rng: &mut Rng) {
    match rng.u8(..4) {
        1 | 2 if plan.layout.has_seats() => crate::seats::take_over(world, rng),
        0 => world.disconnect(rng.usize(..NODE_COUNT)),
        // A leader that grows takes a new number, and must be fenced until it has one (A4).
        1 if plan.lacks_fence
            && world.has_one_leader()
            && (plan.growths.is_empty() || world.store().dimensions().is_some()) =>
        {
            world.elect();
            world.disconnect(rng.usize(..NODE_COUNT));
        }
        1 if world.has_one_leader() => world.stop_cleanly(),
        1 => {}
        _ => {
            // Some leaders die during their recovery.
            for _ in 0..[0, 0, 1, 5][rng.usize(..4)] {
                world.fail_over();
                for _ in 0..rng.u32(..80) {
                    world.step();
                }
            }
            world.fail_over();
        }
    }
}

/// Runs a seed. With `cut_at`, the only fault is a power cut at that write. Returns the number of
/// writes.
fn run(seed: u64, rules: Rules, cut_at: Option<u64>) -> u64 {
    let mut rng = Rng::with_seed(seed);
    run_plan(seed, (Plan::new(&mut rng), rng), rules, cut_at)
}

/// Runs a seed in a small store with seats, whose rings and pages are soon used again.
pub(crate) fn run_with_seats(seed: u64, rules: Rules) {
    let mut rng = Rng::with_seed(seed);
    let plan = Plan {
        layout: Layout::plan_for(420, 16_000)
            .unwrap()
            .with_history(30_000)
            .with_seats(),
        compacts: true,
        lacks_fence: false,
        requests: 150,
        steps_per_fault: [60, 400][rng.usize(..2)],
        ..Plan::new(&mut rng)
    };
    run_plan(seed, (plan, rng), rules, None);
}

fn run_mixed(seed: u64, rules: Rules) {
    let mut rng = Rng::with_seed(seed);
    run_plan(seed, (Plan::mixed(&mut rng), rng), rules, None);
}

/// Runs a seed with these keys in a store of format 4. See [`run`].
pub(crate) fn run_with_keys(seed: u64, keys: Vec<Vec<u8>>, requests: usize, cut_at: Option<u64>) -> u64 {
    let mut rng = Rng::with_seed(seed);
    let plan = Plan::new(&mut rng);
    let (blocks, history) = if plan.compacts {
        ([600, 3000][rng.usize(..2)], [0, 30_000, 400_000][rng.usize(..3)])
    } else {
        (4000, u64::MAX)
    };
    let layout = Layout::plan_large(blocks, Some(40_000))
        .unwrap()
        .with_history(history);
    run_plan(
        seed,
        (
            Plan {
                layout,
                keys,
                requests,
                ..plan
            },
            rng,
        ),
        Rules::ALL,
        cut_at,
    )
}

fn run_plan(seed: u64, (plan, mut rng): (Plan, Rng), rules: Rules, cut_at: Option<u64>) -> u64 {
    let mut world = World::new(
        seed,
        plan.layout,
        machine(&plan, plan.pattern.is_some(), &mut rng),
        NODE_COUNT,
    );
    (world.rules, world.read_errors) = (rules, [0, 0, 10][rng.usize(..3)]);
    let mut sent = Vec::<Sent<'_>>::new();
    let mut held = None;
    let mut cut = cut_at;
    let mut filler: Option<Filler<'_>> = plan.pattern.as_ref().map(Filler::new);
    let mut requests_left = plan.requests;
    for step in 0.. {
        assert!(step < 3_000_000, "no progress");
        if requests_left == 0 {
            break;
        }
        let node = rng.usize(..NODE_COUNT);
        if let Some(active) = &mut filler {
            let last = sent.last().map(|sent| world.call(sent.node, sent.call));
            if last.is_none_or(|last| last.result.is_some()) {
                match active.next(last, &mut rng) {
                    Some(planned) => sent.push(Sent::begin(&mut world, 0, planned)),
                    None => filler = None,
                }
            }
        } else if world.free_lane(node).is_some() && rng.u8(..4) == 0 {
            let observed = Observed::of(&world);
            let is_open_watch = |sent: &Sent<'_>| {
                matches!(sent.planned, PlannedRequest::Watch(_))
                    && world.call(sent.node, sent.call).result.is_none()
            };
            let may_watch = !sent.iter().any(|sent| sent.node == node && is_open_watch(sent));
            let planned = plan.request(&mut rng, &observed, may_watch);
            sent.push(Sent::begin(&mut world, node, planned));
            requests_left -= 1;
        }
        if !plan.growths.is_empty() && rng.u32(..if filler.is_some() { 20_000 } else { 300 }) == 0 {
            grow(&mut world, &plan);
        }
        if rng.u8(..50) == 0 {
            let lane = USED_LANES[usize::from(rng.u8(..3))];
            let next = held.is_none().then_some((node, lane));
            for (holds, lane) in [(false, std::mem::replace(&mut held, next)), (true, next)] {
                lane.inspect(|&(node, lane)| world.nodes[node].client.hold(lane, holds));
            }
        }
        if cut.take_if(|at| world.writes >= *at).is_some() {
            world.fail_over();
        } else if cut_at.is_none() && rng.u32(..plan.steps_per_fault + step / 100) == 0 {
            world.machine = machine(&plan, filler.as_ref().is_some_and(Filler::is_filling), &mut rng);
            inject_fault(&mut world, &plan, &mut rng);
        }
        world.step();
    }
    held.inspect(|&(node, lane)| world.nodes[node].client.hold(lane, false));
    let writes = world.writes;
    finish(&mut world, &plan, &sent);
    writes
}

fn finish(world: &mut World, plan: &Plan, sent: &[Sent<'_>]) {
    let is_watch = |sent: &&Sent<'_>| matches!(sent.planned, PlannedRequest::Watch(_));
    let has_ended = |world: &World, sent: &Sent<'_>| world.call(sent.node, sent.call).result.is_some();
    world.run_until(|world| sent.iter().all(|sent| is_watch(&sent) || has_ended(world, sent)));
    world.fail_over();
    let everything = [Op::Range(Range::of(Keys::From(&[])))];
    let last = world.execute(0, &Request::of(&everything));
    let mut oracle = replay(world, plan, sent);
    assert_eq!(
        (last.result, last.outcome),
        (Some(Ok(())), Some((oracle.revision, true)))
    );
    assert_eq!(last.lines, oracle.execute(&everything));
    for sent in sent {
        let PlannedRequest::Watch(watch) = &sent.planned else {
            continue;
        };
        let expected = oracle.watch(watch, u64::MAX);
        world.run_until(|world| {
            has_ended(world, sent) || world.call(sent.node, sent.call).lines.len() >= expected.len()
        });
        let call = world.call(sent.node, sent.call);
        assert!(
            expected.starts_with(&call.lines),
            "{watch:?}: {:#?} {expected:#?}",
            call.lines
        );
        assert!(
            call.lines.len() >= oracle.watch(watch, call.through).len(),
            "a gap"
        );
    }
    for sent in sent {
        match world.call(sent.node, sent.call).result {
            None
            | Some(Ok(()) | Err(Failure::NoSuchLease | Failure::TooManyWatches | Failure::TooLong(_))) => {}
            Some(Err(Failure::Full)) if sent.planned.adds_data() => {}
            Some(Err(Failure::Compacted(_))) if plan.compacts => {}
            Some(Err(failure)) => panic!("{failure:?}: {:?}", sent.planned),
        }
    }
    assert!(
        !world
            .notices
            .iter()
            .any(|notice| matches!(notice, Notice::Damaged(_) | Notice::Stuck { .. }))
            || plan.lacks_fence
    );
    require_progress(world);
    check_that_no_page_leaks(world);
}

/// Without faults, a leader acknowledges a put. A full store must delete first.
pub(crate) fn require_progress(world: &mut World) {
    world.read_errors = 0;
    let put = |world: &mut World| world.execute(0, &Request::of(&[Op::put(b"x", b"")])).result;
    let mut result = put(world);
    if result == Some(Err(Failure::Full)) {
        let revision = delete_all(world);
        world.execute(0, &Request::Control(Control::Compact(revision)));
        result = put(world);
    }
    assert_eq!(result, Some(Ok(())));
}

/// Deletes the keys and the private values. Returns the revision.
fn delete_all(world: &mut World) -> u64 {
    let everything = Op::Delete {
        keys: Keys::From(&[]),
        previous: false,
    };
    let call = world.execute(0, &Request::of(&[everything]));
    assert_eq!(call.result, Some(Ok(())));
    if world.layout.has_private_values() {
        for slot in 0..PRIVATE_SLOTS {
            let cleared = extension(world, Extension::SetPrivate { slot, value: &[] });
            assert_eq!(cleared.result, Some(Ok(())));
        }
    }
    call.outcome.unwrap().0
}

/// Replays the responses in the order of their revisions. Of those with one revision, the one that made it
/// comes first.
fn replay(world: &World, plan: &Plan, sent: &[Sent<'_>]) -> Oracle {
    let completed = sent.iter().filter_map(|sent| {
        let call = world.call(sent.node, sent.call);
        Some((call.outcome?, sent, call))
    });
    let mut completed: Vec<_> = completed.into_iter().collect();
    completed.sort_by_key(|((revision, _), ..)| *revision);
    let mut oracle = Oracle::new();
    let mut granted = Vec::new();
    for group in completed.chunk_by_mut(|one, other| one.0.0 == other.0.0) {
        let revision = group[0].0.0;
        group.sort_by_key(|((_, succeeded), sent, call)| {
            std::cmp::Reverse(claim(&oracle, &sent.planned, *succeeded, call))
        });
        for &((_, succeeded), sent, call) in &*group {
            assert!(
                revision >= sent.after + u64::from(revision > oracle.revision),
                "an answer from the past"
            );
            match &sent.planned {
                PlannedRequest::Txn(compares, lists) => {
                    assert_eq!(
                        succeeded,
                        compares.iter().all(|compare| oracle.holds(compare)),
                        "{compares:?}"
                    );
                    let ops: &[Op<'_>] = &lists[usize::from(!succeeded)];
                    let mut expected = oracle.execute(ops);
                    if plan.pattern.is_some() {
                        accept_lower_bounds(ops, &call.lines, &mut expected);
                    }
                    let may_be_cut = plan.compacts && call.result != Some(Ok(()));
                    let length = if may_be_cut {
                        call.lines.len()
                    } else {
                        expected.len()
                    };
                    assert_eq!(Some(&call.lines[..]), expected.get(..length), "{:?}", call.result);
                }
                PlannedRequest::Control(Control::Revoke(lease)) => oracle.revoke(*lease),
                PlannedRequest::Control(Control::Grant(_)) => {
                    assert!(!granted.contains(&call.lines), "two grants have one id");
                    granted.push(call.lines.clone());
                }
                _ => {}
            }
            assert_eq!(
                oracle.revision, revision,
                "a revision is missing, or was made twice"
            );
        }
    }
    for (_, sent, _) in completed {
        if let PlannedRequest::Control(Control::Revoke(lease)) = sent.planned {
            assert!(oracle.keys_of(lease).is_empty(), "a key has outlived its lease");
        }
    }
    oracle
}

/// In a full store, a deletion can outgrow its history. Its count is then a lower bound, and says so.
fn accept_lower_bounds(ops: &[Op<'_>], lines: &[String], expected: &mut [String]) {
    let count = |line: &str| line.split(' ').nth(1).and_then(|count| count.parse::<u64>().ok());
    let ends = lines
        .iter()
        .zip(expected)
        .filter(|(_, exact)| exact.starts_with("done "));
    for (op, (line, exact)) in ops.iter().zip(ends) {
        let is_bound = line.starts_with("done ") && line.ends_with(" true") && count(line) <= count(exact);
        if is_bound && matches!(op, Op::Delete { previous: false, .. }) {
            exact.clone_from(line);
        }
    }
}

/// How sure it is that this request has made the next revision.
fn claim(oracle: &Oracle, planned: &PlannedRequest<'_>, succeeded: bool, call: &Call) -> u8 {
    let ops = match planned {
        PlannedRequest::Txn(_, lists) => &lists[usize::from(!succeeded)],
        PlannedRequest::Control(Control::Revoke(lease)) => {
            return 2 * u8::from(!oracle.keys_of(*lease).is_empty());
        }
        _ => return 0,
    };
    let mut counts = call.lines.iter().filter(|line| line.starts_with("done "));
    let claims = ops.iter().map(|op| match (op, counts.next()) {
        (Op::Put { .. }, _) => 3,
        (Op::Delete { .. }, Some(count)) if !count.starts_with("done 0") => 3,
        // Compaction has discarded the count.
        (Op::Delete { .. }, None) => 1,
        (Op::Delete { .. }, Some(count)) if count.ends_with(" true") => 1,
        _ => 0,
    });
    claims.max().unwrap_or(0)
}

fn check_that_no_page_leaks(world: &mut World) {
    delete_all(world);
    for node in &mut world.nodes[..NODE_COUNT] {
        for lane in USED_LANES {
            node.client.cancel(lane);
        }
    }
    for _ in 0..2 {
        let (revision, _) = world.execute(0, &Request::of(&[])).outcome.unwrap();
        assert_eq!(
            world
                .execute(0, &Request::Control(Control::Compact(revision)))
                .result,
            Some(Ok(()))
        );
        assert_eq!(
            world.execute(0, &Request::of(&[Op::put(b"x", b"")])).result,
            Some(Ok(()))
        );
    }
    world.run_for(ostrakon_core::Duration::from_secs(12));
    let usage = world.execute(0, &Request::Control(Control::Usage)).usage.unwrap();
    assert!(
        crate::quota::tree_bytes(world) <= 16 * 4096 && usage.history_bytes < 400,
        "{usage:?}"
    );
    if world.layout.is_large() {
        // An attachment that a crash has left stays until its lease ends.
        assert!(tables_with_tries(world).iter().all(|&table| table == ATTACHMENTS));
    }
}

#[test]
fn responses_match_reference_map() {
    let failed: Vec<_> = seeds(0..80)
        .filter(|&seed| catch_unwind(|| run(seed, Rules::ALL, None)).is_err())
        .take(3)
        .collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn mixed_features_lose_nothing_and_make_progress() {
    let fails = |&seed: &u64| catch_unwind(|| run_mixed(seed, Rules::ALL)).is_err();
    let failed: Vec<_> = seeds(0..16).filter(fails).take(5).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn simulation_exhausts_pages_without_space_check() {
    let stops = |&seed: &u64| {
        let panic = catch_unwind(|| run_mixed(seed, Rules::without(Rule::RecordFits))).err();
        panic.is_some_and(|panic| {
            panic
                .downcast_ref::<String>()
                .is_some_and(|text| text.contains("no free page"))
        })
    };
    // A smaller store has enough spare pages for any transaction.
    let is_large_and_filled = |&seed: &u64| {
        let plan = Plan::mixed(&mut Rng::with_seed(seed));
        plan.layout.is_large() && plan.layout.blocks() > 900 && plan.pattern.is_some()
    };
    let found = (120..2000).filter(is_large_and_filled).find(stops);
    println!("seed {found:?}");
    assert!(found.is_some());
}

#[test]
fn power_cut_at_any_write_loses_nothing() {
    let is_short = |&seed: &u64| {
        let plan = Plan::new(&mut Rng::with_seed(seed));
        plan.requests == 40 && plan.value_bytes_max == 4000 && plan.compacts
    };
    let seed = (0..).find(is_short).unwrap();
    for write in 1..=run(seed, Rules::ALL, Some(u64::MAX)) {
        run(seed, Rules::ALL, Some(write));
    }
}

/// These runs show that the store consults its rules. Random runs miss two of them, which only the model
/// covers: they need a ring that wraps within a record, or a long race with an unfenced leader. `KeepZones`
/// and `GenerationFirst` have scenarios.
#[test]
fn simulation_detects_violation_when_a_store_safety_rule_is_disabled() {
    let is_rare = |rule: &Rule| {
        matches!(
            rule,
            Rule::KeepZones | Rule::GenerationFirst | Rule::LogNumber | Rule::SettleAfterLook
        )
    };
    for rule in Rule::ALL.into_iter().filter(|rule| !is_rare(rule)) {
        let fails = |seed| catch_unwind(|| run(seed, Rules::without(rule), None)).is_err();
        assert!((0..600).any(fails), "{rule:?}");
    }
}
