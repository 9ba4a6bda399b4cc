//! Interrupts each scenario at some write with a total power loss, including the device.
//!
//! [`Scenario::run`](super::Scenario::run) cuts each scenario at a few of its writes. With
//! `OSTRAKON_SCALE=all` it cuts at every write, with each kind of [`Cut`]. Short scenarios are cut a
//! second time while they recover.
//!
//! After a cut, nothing that was acknowledged may be lost. Then all nodes start again. There must
//! be a server, all must connect to it, and all must be able to leave. The invariants are checked
//! after every step.
//!
//! `OSTRAKON_SEED` replays a cut by its name. `3.17t` is seed 3, cut at its 17th write, which tears.
//! `3.17t.40m` is cut again, at the 40th write after the first cut.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::str::FromStr;

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_seeds::{SEED_VARIABLE, Scale};

use super::clock::Time;
use super::dice::Dice;
use super::disk::WriteOutcome;
use super::host::ProcId;
use super::scenario::Scenario;
use super::trace::{TraceMode, note};
use super::world::{SimEvent, World, violate};

/// Number of cuts of a scenario in the ordinary tests.
const CUTS: u64 = 3;
/// A sample begins at the first write, so only its second cut interrupts a running cluster.
const CUTS_MIN: u64 = 2;
/// Number of second cuts of a short scenario in the ordinary tests.
const SECOND_CUTS: u64 = 1;
/// A scenario with at most this many writes is short.
const SHORT_WRITES: u64 = 400;
/// All nodes start again within this time.
const RESTART_WITHIN_MS: u64 = 500;

/// What a power cut does to the writes in flight, within A1 to A3 and the budget of torn blocks. None of them
/// lands later, because the device has lost its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cut {
    /// Parts that have not landed are lost.
    Lost,
    /// All writes have landed.
    Whole,
    /// Some sectors of each write have landed.
    Torn,
    /// Each write has its own random result.
    Mixed,
}

impl Cut {
    /// All kinds, with the letters that name them.
    const ALL: [(Self, char); 4] = [
        (Self::Lost, 'l'),
        (Self::Whole, 'w'),
        (Self::Torn, 't'),
        (Self::Mixed, 'm'),
    ];

    fn write_outcome(self, dice: &mut Dice) -> WriteOutcome {
        match self {
            Self::Lost => WriteOutcome::Dropped,
            Self::Whole => WriteOutcome::Landed,
            Self::Torn => WriteOutcome::Torn,
            Self::Mixed => dice
                .pick(&[WriteOutcome::Dropped, WriteOutcome::Landed, WriteOutcome::Torn])
                .expect("there are three"),
        }
    }
}

/// One cut: the number of the write, from 1, and the kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CutAt {
    /// Number of the write that is in flight.
    pub write: u64,
    /// Kind of the cut.
    pub cut: Cut,
}

/// A seed and the cuts of its run. A second cut comes while the hosts recover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutId {
    /// The seed.
    pub seed: u64,
    /// The cuts, in order.
    pub cuts: Vec<CutAt>,
}

impl fmt::Display for CutId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        for CutAt { write, cut } in &self.cuts {
            let letter = Cut::ALL.iter().find(|(other, _)| other == cut);
            write!(f, ".{write}{}", letter.map_or('?', |(_, letter)| *letter))?;
        }
        Ok(())
    }
}

impl FromStr for CutId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let failure =
            || format!("{text:?} is not a valid cut: expected SEED.WRITE and one of l, w, t, m, as in 3.17t");
        let mut words = text.split('.');
        let seed = words
            .next()
            .and_then(|seed| seed.parse().ok())
            .ok_or_else(failure)?;
        let cut = |word: &str| {
            let (_, letter) = word.char_indices().next_back()?;
            let cut = Cut::ALL.iter().find(|(_, other)| *other == letter)?.0;
            let write = word.strip_suffix(letter)?.parse().ok()?;
            Some(CutAt { write, cut })
        };
        let cuts: Option<Vec<CutAt>> = words.map(cut).collect();
        let cuts = cuts.filter(|cuts| !cuts.is_empty()).ok_or_else(failure)?;
        Ok(Self { seed, cuts })
    }
}

/// The power supply of the device and all hosts.
#[derive(Clone, Debug, Default)]
pub(crate) struct PowerSupply {
    /// Writes since the last cut, or since the beginning.
    writes: u64,
    planned: Option<CutAt>,
    out: Option<Cut>,
}

impl PowerSupply {
    /// Counts a write to the device.
    pub(crate) fn count_write(&mut self) {
        self.writes += 1;
        if let Some(planned) = self.planned.take_if(|planned| planned.write == self.writes) {
            self.out = Some(planned.cut);
        }
    }

    /// Whether the power is out.
    pub(crate) const fn is_out(&self) -> bool {
        self.out.is_some()
    }

    /// Result of a write in flight, if the power is out.
    pub(crate) fn write_outcome(&self, dice: &mut Dice) -> Option<WriteOutcome> {
        self.out.map(|cut| cut.write_outcome(dice))
    }

    fn plan(&mut self, cut: Option<CutAt>) {
        self.planned = cut;
        self.writes = 0;
    }
}

/// The panic that ends a scenario after a cut.
struct PowerIsOut;

impl World {
    /// Cuts the power, and ends the scenario.
    pub(crate) fn lose_power(&mut self) -> ! {
        note!(self, "run", "the power is cut: {:?}", self.supply.out);
        let promised = self.promised();
        for host in 0..self.hosts.len() {
            self.power_off(host);
        }
        self.abandon_all_io();
        self.dirty.clear();
        // No process is left that could be started or fenced.
        self.retain_events(|plan| matches!(plan, SimEvent::Net(_) | SimEvent::Nothing));
        self.supply.out = None;
        self.expect_nothing_lost(&promised);
        resume_unwind(Box::new(PowerIsOut))
    }

    /// Runs until the power is cut at this write, counted from now. `false` if that does not happen
    /// before `until`. After a cut nothing happens by itself.
    pub fn run_until_cut(&mut self, cut: CutAt, until: Time) -> bool {
        self.supply.plan(Some(cut));
        let interrupted = catch_unwind(AssertUnwindSafe(|| self.run_until(until)));
        self.supply.plan(None);
        match interrupted {
            Ok(()) => false,
            Err(panic) if panic.is::<PowerIsOut>() => true,
            Err(panic) => resume_unwind(panic),
        }
    }

    /// Processes that were told that they are mounted, and not that this has ended.
    fn promised(&self) -> Vec<ProcId> {
        let mounted = |id: &ProcId| {
            let proc = &self.procs[*id];
            let over = proc.unmounting || proc.forced || proc.evicted || proc.fenced;
            !proc.dead && proc.was_connected && !over
        };
        (0..self.procs.len()).filter(mounted).collect()
    }

    /// Checks that the device still has everything that was acknowledged before the cut.
    fn expect_nothing_lost(&mut self, promised: &[ProcId]) {
        for copy in 0..self.check.supers.len() {
            self.decode_superblock(copy);
        }
        for block in 0..self.check.table.len() {
            for copy in 0..2 {
                self.decode_table(block, copy);
            }
        }
        let fenced = self.check.silent_up_to;
        let server = self.check.server;
        let barrier = self.check.barrier;
        let found = self.check.super_block().copied();
        let held = found.is_some_and(|state| {
            (state.silent_up_to, state.server, state.unmount_barrier) == (fenced, server, barrier)
        });
        if !held {
            violate!(
                self,
                "after the power cut the superblock is {found:?}, expected {server:?}, fenced {fenced}, barrier {barrier}"
            );
        }
        let records = &self.check.records;
        if let Some(&lost) = promised
            .iter()
            .find(|&&id| !records.contains_key(&self.procs[id].rid))
        {
            let name = self.procs[lost].name.clone();
            violate!(
                self,
                "{name} was told that it is mounted, and the power cut took its record"
            );
        }
    }

    /// Recovers after a cut. Faults have stopped. All nodes start again, are served, and leave.
    fn recover_from_cut(&mut self) {
        self.expect_no_failure();
        self.heal_all();
        // Without a writable superblock copy, there is no volume.
        for copy in SUPER_COPIES {
            self.accept_writes(copy);
        }
        // Voters replace a leader that lost its power only if they can write the doorbell.
        let layout = self.device.geometry();
        if !layout.is_for_electors() {
            self.accept_writes(layout.doorbell);
        }
        for host in 0..self.hosts.len() {
            let after = self.dice.between(0, RESTART_WITHIN_MS * 1_000);
            self.after(after, SimEvent::Start(host));
        }
        self.run_for(RESTART_WITHIN_MS);
        if self.options.voters >= usize::from(self.options.quorum_count) {
            // A leader may fence a machine for its process before the cut. The machine then starts
            // once more.
            self.run_until_holds("everybody back and served", |world| {
                world.hosts.iter().all(|host| host.process.is_some()) && world.is_converged()
            });
        }
        self.expect_store_responses();
        self.retain_events(|plan| !matches!(plan, SimEvent::Start(_)));
        self.expect_clean_shutdown();
        self.expect_no_failure();
    }
}

/// The cuts of a scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Plan {
    cuts: u64,
    second_cuts: u64,
}

impl Plan {
    fn from_env() -> Self {
        let scale = Scale::from_env();
        Self {
            cuts: match scale {
                Scale::All => u64::MAX,
                Scale::Factor(_) => scale.size(CUTS).max(CUTS_MIN),
            },
            // There are too many pairs of cuts to run them all.
            second_cuts: scale.size(SECOND_CUTS),
        }
    }
}

/// Some of the cuts at these writes, or all of them. They are spread over the writes, and each has
/// another kind than the one before.
fn sample(writes: u64, wanted: u64) -> impl Iterator<Item = CutAt> {
    let kinds = Cut::ALL.len() as u64;
    let all = writes.saturating_mul(kinds);
    let taken = wanted.min(all);
    (0..taken).map(move |index| {
        let place = (u128::from(index) * u128::from(all) / u128::from(taken.max(1))) as u64;
        let kind = if taken < all { index } else { place };
        CutAt {
            write: 1 + place / kinds,
            cut: Cut::ALL[(kind % kinds) as usize].0,
        }
    })
}

/// Result of a run with cuts.
struct CutResult {
    /// Number of cuts that happened.
    happened: usize,
    /// Writes after the last cut.
    writes: u64,
}

/// Runs one seed of a scenario with these cuts.
fn run_with_cuts(
    scenario: &Scenario,
    id: &CutId,
    trace_mode: TraceMode,
    script: &impl Fn(&mut World),
) -> CutResult {
    let mut world = scenario.world(id.seed, trace_mode);
    let mut happened = 0;
    let result = catch_unwind(AssertUnwindSafe(|| {
        let cuts = id.cuts.iter().map(|cut| Some(*cut)).chain([None]);
        for cut in cuts {
            world.supply.plan(cut);
            let first = happened == 0;
            let interrupted = catch_unwind(AssertUnwindSafe(|| {
                if first {
                    script(&mut world);
                    world.expect_no_failure();
                } else {
                    world.recover_from_cut();
                }
            }));
            match interrupted {
                Ok(()) => return,
                Err(panic) if panic.is::<PowerIsOut>() => happened += 1,
                Err(panic) => resume_unwind(panic),
            }
        }
    }));
    if let Err(panic) = result {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("");
        eprintln!(
            "replay: {SEED_VARIABLE}={id} cargo test -p ostrakon-simulator {name} -- --include-ignored --nocapture"
        );
        resume_unwind(panic);
    }
    CutResult {
        happened,
        writes: world.supply.writes,
    }
}

/// Replays the cut with this name.
pub(crate) fn replay(scenario: &Scenario, name: &str, script: &impl Fn(&mut World)) {
    let id: CutId = name
        .parse()
        .unwrap_or_else(|failure: String| panic!("{SEED_VARIABLE}: {failure}"));
    let played = run_with_cuts(scenario, &id, TraceMode::Print, script);
    if played.happened < id.cuts.len() {
        panic!(
            "{} of the cuts of {id} happened: the scenario ended before the next one, after {} writes more",
            played.happened, played.writes
        );
    }
}

/// Cuts a scenario whose uninterrupted run with this seed has this many writes.
pub(crate) fn cut(scenario: &Scenario, seed: u64, writes: u64, script: &impl Fn(&mut World)) {
    let plan = Plan::from_env();
    let mut twice = 0;
    let first: Vec<CutAt> = sample(writes, plan.cuts).collect();
    let short = writes <= SHORT_WRITES;
    let second_each = if short {
        plan.second_cuts.div_ceil(first.len().max(1) as u64)
    } else {
        0
    };
    for first in first {
        let id = CutId {
            seed,
            cuts: vec![first],
        };
        let played = run_with_cuts(scenario, &id, TraceMode::Off, script);
        assert_eq!(
            played.happened, 1,
            "the same seed gives the same run, and so the same writes: {id}"
        );
        for second in sample(played.writes, second_each.min(plan.second_cuts - twice)) {
            let id = CutId {
                seed,
                cuts: vec![first, second],
            };
            let played = run_with_cuts(scenario, &id, TraceMode::Off, script);
            assert_eq!(played.happened, 2, "{id}");
            twice += 1;
        }
    }
}

impl World {
    /// Number of writes to the device since the last power cut, or since the beginning.
    pub fn writes(&self) -> u64 {
        self.supply.writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::voters;

    /// Cuts the power of two voters when the second one has just learned that it is mounted. `harm`
    /// damages the device before that.
    fn cut_after(harm: impl Fn(&mut World)) {
        let scenario = voters(2).quorum(1);
        let script = |world: &mut World| {
            world.expect_connected_all();
            harm(world);
            world.supply.out = Some(Cut::Lost);
            world.lose_power()
        };
        // The scenario ends itself with a cut, long before this one.
        let never = CutAt {
            write: u64::MAX,
            cut: Cut::Lost,
        };
        let id = CutId {
            seed: 0,
            cuts: vec![never],
        };
        let played = run_with_cuts(&scenario, &id, TraceMode::Off, &script);
        assert_eq!(played.happened, 1);
    }

    #[test]
    fn plain_power_cut_passes_checks() {
        cut_after(|_| {});
    }

    #[test]
    #[should_panic(expected = "after the power cut the superblock is None")]
    fn detects_lost_superblock() {
        cut_after(|world| {
            for at in ostrakon_core::format::SUPER_COPIES {
                world.device.write_sectors(at.0, 1, &[1; 512]);
            }
        });
    }

    #[test]
    #[should_panic(expected = "and the power cut took its record")]
    fn detects_lost_client_record() {
        cut_after(|world| {
            let state = *world.check.super_block().expect("it stands");
            let blocks = u64::from(state.geometry.clients_blocks);
            let at = state.geometry.clients.0;
            for at in (at..at + 2 * blocks).map(ostrakon_core::BlockNo) {
                let mut block = vec![0; ostrakon_core::bounds::BLOCK_BYTES];
                ostrakon_core::format::encode_table_block(
                    1 << 20,
                    std::iter::empty(),
                    at,
                    state.volume,
                    crate::checksum::checksum,
                    &mut block,
                );
                world.device.write_sectors(at.0, 0, &block);
            }
        });
    }

    #[test]
    fn power_cut_ids_round_trip() {
        for name in ["0.1l", "3.17t", "3.17t.40m", "12.900w.1l.2t"] {
            assert_eq!(
                name.parse::<CutId>().map(|id| id.to_string()),
                Ok(name.to_owned())
            );
        }
        for failure in ["", "3", "3.", "3.t", "3.17", "3.17x", "x.17t", "3.17t.", "3.é"] {
            assert!(failure.parse::<CutId>().is_err(), "{failure}");
        }
    }

    #[test]
    fn exhaustive_power_cuts_cover_every_failure_mode_at_every_write() {
        let all: Vec<CutAt> = sample(3, u64::MAX).collect();
        assert_eq!(all.len(), 12);
        for write in 1..=3 {
            for (cut, _) in Cut::ALL {
                assert!(all.contains(&CutAt { write, cut }));
            }
        }
        assert_eq!(sample(0, u64::MAX).count(), 0);
    }

    #[test]
    fn sampled_power_cuts_hit_distinct_writes_and_cover_every_failure_mode() {
        let some: Vec<CutAt> = sample(1_000, 8).collect();
        assert_eq!(some.len(), 8);
        assert!(some.windows(2).all(|pair| pair[0].write < pair[1].write));
        for (cut, _) in Cut::ALL {
            assert!(some.iter().any(|at| at.cut == cut), "{cut:?}");
        }
    }
}
