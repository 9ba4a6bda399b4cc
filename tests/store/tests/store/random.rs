//! Random requests under random faults. The answers are sorted by revision, and replayed on the
//! oracle.
//!
//! `OSTRAKON_STORE_SEEDS=1000..9000` chooses other seeds.

use std::panic::catch_unwind;

use fastrand::Rng;
use ostrakon_core::store::rules::{Rule, Rules};
use ostrakon_core::store::*;

use crate::answers::Call;
use crate::long_keys::{ATTACHMENTS, tables_with_tries};
use crate::machine::Machine;
use crate::oracle::Oracle;
use crate::world::World;

const USERS: usize = 3;

/// What a seed chooses. Requests borrow their keys and values from here.
struct Plan {
    layout: Layout,
    keys: Vec<Vec<u8>>,
    noise: Vec<u8>,
    value_bytes_max: usize,
    requests: usize,
    /// Whether history is given up, so that a read may fail.
    compacts: bool,
    /// One step in this many has a fault.
    steps_per_fault: u32,
    /// Whether a leader may be elected while its predecessor still runs.
    lacks_fence: bool,
}

impl Plan {
    fn new(rng: &mut Rng) -> Self {
        let compacts = rng.bool();
        let (blocks, history) = match compacts {
            true => (
                [420, 700, 3000][rng.usize(..3)],
                [0, 30_000, 400_000][rng.usize(..3)],
            ),
            false => ([1000, 4000][rng.usize(..2)], u64::MAX),
        };
        let layout = Layout::plan_for(blocks, 16_000).unwrap().with_history(history);
        let layout = match rng.u8(..4) {
            0 => layout.in_first_format().unwrap(),
            1 => layout.in_second_format(),
            _ => layout,
        };
        let (key_bytes_max, padding) = ([3, 30, layout.key_bytes()][rng.usize(..3)], rng.u8(b'a'..=b'c'));
        let count = [4, 60, 600][rng.usize(..3)];
        let key = |_| {
            let tail = [(); 3].map(|()| [0, b'a', b'b', b'c', b'd', b'e', b'f', 0xff][rng.usize(..8)]);
            let mut key =
                vec![padding; [0, key_bytes_max - 3, rng.usize(..=key_bytes_max - 3)][rng.usize(..3)]];
            key.extend(&tail[..rng.usize(1..=3)]);
            key
        };
        Self {
            layout,
            keys: (0..count).map(key).collect(),
            noise: (0..8000)
                .map(|index| if index < 4000 { 7 } else { rng.u8(..) })
                .collect(),
            value_bytes_max: [8, 400, 4000][rng.usize(..3)],
            requests: [40, 150, 400][rng.usize(..3)],
            compacts,
            steps_per_fault: [60, 400, 3000][rng.usize(..3)],
            lacks_fence: rng.u8(..3) == 0,
        }
    }

    fn key(&self, rng: &mut Rng) -> &[u8] {
        &self.keys[rng.usize(..self.keys.len())]
    }

    fn keys(&self, rng: &mut Rng) -> Keys<'_> {
        let key = self.key(rng);
        match rng.u8(..12) {
            0 | 1 => Keys::Prefix(&key[..key.len() - 1]),
            2 => Keys::Between(key, self.key(rng)),
            3 => Keys::From(key),
            _ => Keys::One(key),
        }
    }

    /// Half of the values are equal as far as they go, and many have a length near a limit.
    fn value(&self, rng: &mut Rng) -> &[u8] {
        let length = [
            rng.usize(..=self.value_bytes_max),
            [0, 320, 321, 944, 945, 1888][rng.usize(..6)],
        ][rng.usize(..2)];
        &self.noise[if rng.bool() { 0 } else { rng.usize(..4000) }..][..length.min(self.value_bytes_max)]
    }

    fn compare(&self, rng: &mut Rng, known: &Known) -> Compare<'_> {
        Compare {
            keys: self.keys(rng),
            relation: [
                Relation::Equal,
                Relation::NotEqual,
                Relation::Less,
                Relation::Greater,
            ][rng.usize(..4)],
            field: match rng.u8(..6) {
                0 => Field::Version(rng.u64(..3)),
                1 => Field::Created(known.revision(rng)),
                2 => Field::Modified(known.revision(rng)),
                3 => Field::Lease(known.lease(rng)),
                _ => Field::Value(self.value(rng)),
            },
        }
    }

    fn ops(&self, rng: &mut Rng, known: &Known) -> Vec<Op<'_>> {
        let count = [0, 1, 1, 1, 3, 8][rng.usize(..6)];
        let op = |_| match rng.u8(..20) {
            0..12 => Op::Put {
                key: self.key(rng),
                value: self.value(rng),
                lease: known.lease(rng),
                previous: rng.bool(),
            },
            12 | 13 => Op::Delete {
                keys: self.keys(rng),
                previous: rng.bool(),
            },
            _ => Op::Range(Range {
                revision: if rng.bool() { 0 } else { known.revision(rng) },
                limit: [0, 1, 5][rng.usize(..3)],
                detail: [Detail::Values, Detail::Keys, Detail::Count][rng.usize(..3)],
                ..Range::of(self.keys(rng))
            }),
        };
        let mut ops = Vec::from_iter((0..count).map(op));
        if self.compacts && ops.iter().any(|op| matches!(op, Op::Delete { .. })) && rng.bool() {
            ops.push(Op::put(b"x", b""));
        }
        ops
    }

    fn request(&self, rng: &mut Rng, known: &Known, may_watch: bool) -> Asked<'_> {
        let control = match rng.u8(..60) {
            0 | 1 => Control::Grant(u64::MAX),
            2 => Control::Revoke(known.lease(rng)),
            3 => Control::KeepAlive(known.lease(rng)),
            4 | 5 if self.compacts => Control::Compact(known.revision(rng)),
            6..10 if may_watch => {
                let (keys, from) = (self.keys(rng), known.revision(rng) + rng.u64(..3));
                return Asked::Watch(Watch {
                    keys,
                    from,
                    previous: rng.bool(),
                });
            }
            _ => {
                let compares =
                    Vec::from_iter((0..rng.usize(..5).saturating_sub(2)).map(|_| self.compare(rng, known)));
                let otherwise = if compares.is_empty() {
                    Vec::new()
                } else {
                    self.ops(rng, known)
                };
                return Asked::Txn(compares, [self.ops(rng, known), otherwise]);
            }
        };
        Asked::Control(control)
    }
}

/// What the clients have learnt.
struct Known {
    newest: u64,
    leases: Vec<LeaseId>,
}

impl Known {
    fn of(world: &World) -> Self {
        let users = || world.users.iter().map(|user| &user.client.application);
        let leases = users()
            .flat_map(|calls| calls.all.iter().rev().take(20))
            .filter_map(|call| call.lease);
        Self {
            newest: users().map(|calls| calls.seen).fold(1, u64::max),
            leases: leases.map(|(id, _)| id).collect(),
        }
    }

    fn revision(&self, rng: &mut Rng) -> u64 {
        self.newest - [0, 3, self.newest].map(|age| rng.u64(..=age.min(self.newest - 1)))[rng.usize(..3)]
    }

    fn lease(&self, rng: &mut Rng) -> LeaseId {
        rng.choice(&self.leases)
            .copied()
            .filter(|_| rng.u8(..3) == 0)
            .unwrap_or(LeaseId::NONE)
    }
}

#[derive(Debug)]
enum Asked<'a> {
    Txn(Vec<Compare<'a>>, [Vec<Op<'a>>; 2]),
    Watch(Watch<'a>),
    Control(Control),
}

impl Asked<'_> {
    fn request(&self) -> Request<'_> {
        match self {
            Self::Txn(compares, [then, otherwise]) => Request::Txn {
                compares,
                then,
                otherwise,
            },
            Self::Watch(watch) => Request::Watch(*watch),
            Self::Control(control) => Request::Control(*control),
        }
    }
}

/// A request, its user and call, and the newest revision that anybody had seen when it began.
struct Sent<'a> {
    asked: Asked<'a>,
    user: usize,
    call: usize,
    after: u64,
}

fn machine(rng: &mut Rng) -> Machine {
    let small = Machine {
        calls: 8,
        transfer_blocks: 3,
        ..Machine::SMALLEST
    };
    [Machine::SMALLEST, small, Machine::LARGE][rng.usize(..3)]
}

fn cause_fault(world: &mut World, plan: &Plan, rng: &mut Rng) {
    world.machine = machine(rng);
    match rng.u8(..4) {
        1 | 2 if plan.layout.has_seats() => crate::seats::take_over(world, rng),
        0 => world.disconnect(rng.usize(..USERS)),
        1 if plan.lacks_fence && world.has_one_leader() => {
            world.elect();
            world.disconnect(rng.usize(..USERS));
        }
        1 if world.has_one_leader() => world.stop_cleanly(),
        1 => {}
        _ => {
            // Some leaders die during their recovery.
            for _ in 0..[0, 0, 1, 5][rng.usize(..4)] {
                world.fail_over();
                (0..rng.u32(..80)).for_each(|_| world.step());
            }
            world.fail_over();
        }
    }
}

/// Runs a seed. With `cut_at`, the only fault is a power cut at that write. Returns the number of
/// writes.
fn run(seed: u64, rules: Rules, cut_at: Option<u64>) -> u64 {
    let mut rng = Rng::with_seed(seed);
    play(seed, (Plan::new(&mut rng), rng), rules, cut_at)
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
    play(seed, (plan, rng), rules, None);
}

/// Runs a seed with these keys in a store of format 4. See [`run`].
pub(crate) fn run_with_keys(seed: u64, keys: Vec<Vec<u8>>, requests: usize, cut_at: Option<u64>) -> u64 {
    let mut rng = Rng::with_seed(seed);
    let plan = Plan::new(&mut rng);
    let (blocks, history) = match plan.compacts {
        true => ([600, 3000][rng.usize(..2)], [0, 30_000, 400_000][rng.usize(..3)]),
        false => (4000, u64::MAX),
    };
    let layout: Layout = Layout::plan_large(blocks, Some(40_000))
        .unwrap()
        .with_history(history);
    play(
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

/// The seeds of `OSTRAKON_STORE_SEEDS`, or else the usual ones.
pub(crate) fn seeds(usual: &str) -> std::ops::Range<u64> {
    let seeds = std::env::var("OSTRAKON_STORE_SEEDS").unwrap_or_else(|_| usual.to_owned());
    let (first, end) = seeds.split_once("..").expect("a range of seeds");
    first.parse().unwrap()..end.parse().unwrap()
}

fn play(seed: u64, (plan, mut rng): (Plan, Rng), rules: Rules, cut_at: Option<u64>) -> u64 {
    let mut world = World::new(seed, plan.layout, machine(&mut rng), USERS);
    (world.rules, world.read_errors) = (rules, [0, 0, 10][rng.usize(..3)]);
    let (mut sent, mut held) = (Vec::<Sent<'_>>::new(), None);
    let mut cut = cut_at;
    for step in 0.. {
        assert!(step < 3_000_000, "no progress");
        if sent.len() == plan.requests {
            break;
        }
        let user = rng.usize(..USERS);
        if world.users[user].client.free_lane().is_some() && rng.u8(..4) == 0 {
            let known = Known::of(&world);
            let is_open_watch = |sent: &Sent<'_>| {
                matches!(sent.asked, Asked::Watch(_)) && world.call(sent.user, sent.call).result.is_none()
            };
            let may_watch = !sent.iter().any(|sent| sent.user == user && is_open_watch(sent));
            let asked = plan.request(&mut rng, &known, may_watch);
            let call = world.begin(user, &asked.request());
            sent.push(Sent {
                asked,
                user,
                call,
                after: known.newest,
            });
        }
        if rng.u8(..50) == 0 {
            let next = Some((user, Lane(rng.u8(..3)))).filter(|_| held.is_none());
            for (holds, lane) in [(false, std::mem::replace(&mut held, next)), (true, next)] {
                lane.inspect(|&(user, lane)| world.users[user].client.hold(lane, holds));
            }
        }
        if cut.take_if(|at| world.writes >= *at).is_some() {
            world.fail_over();
        } else if cut_at.is_none() && rng.u32(..plan.steps_per_fault + step / 100) == 0 {
            cause_fault(&mut world, &plan, &mut rng);
        }
        world.step();
    }
    held.inspect(|&(user, lane)| world.users[user].client.hold(lane, false));
    let writes = world.writes;
    finish(&mut world, &plan, &sent);
    writes
}

fn finish(world: &mut World, plan: &Plan, sent: &[Sent<'_>]) {
    let is_watch = |sent: &&Sent<'_>| matches!(sent.asked, Asked::Watch(_));
    let has_ended = |world: &World, sent: &Sent<'_>| world.call(sent.user, sent.call).result.is_some();
    world.run_until(|world| sent.iter().all(|sent| is_watch(&sent) || has_ended(world, sent)));
    world.fail_over();
    let everything = [Op::Range(Range::of(Keys::From(&[])))];
    let last = world.ask(0, &Request::of(&everything));
    let mut oracle = replay(world, plan, sent);
    assert_eq!(
        (last.result, last.outcome),
        (Some(Ok(())), Some((oracle.revision, true)))
    );
    assert_eq!(last.lines, oracle.execute(&everything));
    for sent in sent {
        let Asked::Watch(watch) = &sent.asked else {
            continue;
        };
        let expected = oracle.watch(watch, u64::MAX);
        world.run_until(|world| {
            has_ended(world, sent) || world.call(sent.user, sent.call).lines.len() >= expected.len()
        });
        let call = world.call(sent.user, sent.call);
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
        match world.call(sent.user, sent.call).result {
            None
            | Some(Ok(()) | Err(Failure::NoSuchLease | Failure::TooManyWatches | Failure::TooLong(_))) => {}
            Some(Err(Failure::Full)) => {}
            Some(Err(Failure::Compacted(_))) if plan.compacts => {}
            Some(Err(failure)) => panic!("{failure:?}: {:?}", sent.asked),
        }
    }
    assert!(
        !world
            .notices
            .iter()
            .any(|notice| matches!(notice, Notice::Damaged(_) | Notice::Stuck { .. }))
            || plan.lacks_fence
    );
    check_that_no_page_leaks(world);
}

/// Replays the answers in the order of their revisions. Of those with one revision, the one that
/// made it comes first.
fn replay(world: &World, plan: &Plan, sent: &[Sent<'_>]) -> Oracle {
    let answered = sent.iter().filter_map(|sent| {
        let call = world.call(sent.user, sent.call);
        Some((call.outcome?, sent, call))
    });
    let mut answered = Vec::from_iter(answered);
    answered.sort_by_key(|((revision, _), ..)| *revision);
    let (mut oracle, mut granted) = (Oracle::new(), Vec::new());
    for group in answered.chunk_by_mut(|one, other| one.0.0 == other.0.0) {
        let revision = group[0].0.0;
        group.sort_by_key(|((_, succeeded), sent, call)| {
            std::cmp::Reverse(claim(&oracle, &sent.asked, *succeeded, call))
        });
        for &((_, succeeded), sent, call) in &*group {
            assert!(
                revision >= sent.after + u64::from(revision > oracle.revision),
                "an answer from the past"
            );
            match &sent.asked {
                Asked::Txn(compares, lists) => {
                    assert_eq!(
                        succeeded,
                        compares.iter().all(|compare| oracle.holds(compare)),
                        "{compares:?}"
                    );
                    let expected = oracle.execute(&lists[usize::from(!succeeded)]);
                    let may_be_cut = plan.compacts && call.result != Some(Ok(()));
                    let length = if may_be_cut {
                        call.lines.len()
                    } else {
                        expected.len()
                    };
                    assert_eq!(Some(&call.lines[..]), expected.get(..length), "{:?}", call.result);
                }
                Asked::Control(Control::Revoke(lease)) => oracle.revoke(*lease),
                Asked::Control(Control::Grant(_)) => {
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
    for (_, sent, _) in answered {
        if let Asked::Control(Control::Revoke(lease)) = sent.asked {
            assert!(oracle.keys_of(lease).is_empty(), "a key has outlived its lease");
        }
    }
    oracle
}

/// How sure it is that this request has made the next revision.
fn claim(oracle: &Oracle, asked: &Asked<'_>, succeeded: bool, call: &Call) -> u8 {
    let ops = match asked {
        Asked::Txn(_, lists) => &lists[usize::from(!succeeded)],
        Asked::Control(Control::Revoke(lease)) => return 2 * u8::from(!oracle.keys_of(*lease).is_empty()),
        _ => return 0,
    };
    let mut counts = call.lines.iter().filter(|line| line.starts_with("done "));
    let claims = ops.iter().map(|op| match (op, counts.next()) {
        (Op::Put { .. }, _) => 3,
        (Op::Delete { .. }, Some(count)) if !count.starts_with("done 0") => 3,
        // The compaction has taken the count.
        (Op::Delete { .. }, None) => 1,
        _ => 0,
    });
    claims.max().unwrap_or(0)
}

fn check_that_no_page_leaks(world: &mut World) {
    let everything = Op::Delete {
        keys: Keys::From(&[]),
        previous: false,
    };
    world.ask(0, &Request::of(&[everything]));
    for user in 0..USERS {
        (0..3).for_each(|lane| world.users[user].client.cancel(Lane(lane)));
    }
    for _ in 0..2 {
        let (revision, _) = world.ask(0, &Request::of(&[])).outcome.unwrap();
        assert_eq!(
            world.ask(0, &Request::Control(Control::Compact(revision))).result,
            Some(Ok(()))
        );
        assert_eq!(
            world.ask(0, &Request::of(&[Op::put(b"x", b"")])).result,
            Some(Ok(()))
        );
    }
    world.run_for(ostrakon_core::Duration::from_secs(12));
    let usage = world.ask(0, &Request::Control(Control::Usage)).usage.unwrap();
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
fn every_answer_is_that_of_a_plain_map() {
    let failed = Vec::from_iter(
        seeds("0..80")
            .filter(|&seed| catch_unwind(|| run(seed, Rules::ALL, None)).is_err())
            .take(3),
    );
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn a_power_cut_at_any_write_loses_nothing() {
    let is_short = |&seed: &u64| {
        let plan = Plan::new(&mut Rng::with_seed(seed));
        plan.requests == 40 && plan.value_bytes_max == 4000 && plan.compacts
    };
    let seed = (0..).find(is_short).unwrap();
    for write in 1..=run(seed, Rules::ALL, Some(u64::MAX)) {
        run(seed, Rules::ALL, Some(write));
    }
}

/// These runs show that the store asks its rules. Random runs miss two of them, which only the model
/// covers: they need a ring that wraps within a record, or a long race with an unfenced leader.
/// `KeepZones` and `GenerationFirst` have scenarios.
#[test]
fn a_run_fails_without_a_rule() {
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
