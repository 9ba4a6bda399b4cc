//! A random run of the kit. Both boards make calls while faults strike, from the first boot on. Then
//! the faults stop, and the pair must elect a leader, acknowledge a put and bring its watches up to date.

use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use ostrakon_core::{Duration, Instant};
use ostrakon_kit::kv::Error;

use super::call::{Bytes, Call, CallId, End, KeyState, Observation, Record};
use super::fault::Fault;
use super::keys::{self, KEYS, PREFIXES, ValueId};
use super::{Appliance, BLOCKS, Chassis, WATCHED, WRITE_TIME, history, watches};
use crate::dice::Dice;
use crate::run::{Outcome, Verdict, last_panic};
use crate::trace::TraceMode;
use crate::world::RunFailure;

const SECOND_US: u64 = 1_000_000;

/// After the faults, each step of the recovery must succeed within this time.
const RECOVERY_TIME: Duration = Duration::from_secs(300);

/// A call's timeout covers at least this many rounds of a busy main loop.
const CALL_ROUNDS_MAX: u64 = 50;

/// A board makes no further write while it has this many in doubt. That bounds the checker's work.
const WRITES_IN_DOUBT_MAX: usize = 3;

/// For one seed in so many, a board on a formatted disk draws the same bytes at each boot, until the faults end.
const REPEATED_RANDOM_STEP: u64 = 3;

/// The application of one board.
#[derive(Default)]
struct Caller {
    call: Option<CallId>,
    next_at: Instant,
    writes_in_doubt: usize,
    /// Its last call has found no volume.
    lacks_volume: bool,
    /// Its last call has met a corrupt page.
    needs_repair: bool,
}

struct Run {
    appliance: Appliance,
    dice: Dice,
    /// The kinds of fault in this run.
    faults: Vec<(Fault, &'static str)>,
    /// The faults that last, with their ends.
    lasting: Vec<(Instant, Fault)>,
    callers: [Caller; 2],
    calls_left: u64,
    pause_max_us: u64,
    /// The calls use this many keys.
    key_count: u64,
    /// Whether an operator orders a reformat when a call finds no volume.
    has_operator: bool,
    /// Only a reformat may format this disk.
    needs_reformat: bool,
    /// Whether the boards forbid formatting once the volume exists.
    is_commissioned_later: bool,
    /// Whether the run begins with a disk that has no volume.
    is_first_boot: bool,
    /// The number of observations when pages were corrupted. The checkers know no lost keys, so they
    /// stop there. The pair must still recover.
    corrupted_after: Option<usize>,
    last_value: ValueId,
    /// The last value that was sent for each key, as a likely condition of a swap.
    likely: [Option<Bytes>; KEYS],
    conditions: BTreeSet<&'static str>,
}

/// A volume right after its format. Half of the runs begin with it, which saves a format's surveys.
static FORMATTED: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut appliance = Appliance::new(0);
    appliance.chassis().reset(0, Some(Duration::ZERO));
    appliance.until(|chassis| chassis.volume.is_some());
    std::mem::take(&mut appliance.chassis().disk.bytes)
});

pub(super) fn preformat(chassis: &mut Chassis) {
    chassis.disk.bytes.copy_from_slice(&FORMATTED);
    chassis.volume = chassis.disk.volume();
}

/// The command that replays the run of a seed.
pub fn replay_line(seed: u64) -> String {
    format!("cargo xtask sim --kit --seed {seed} --verbose")
}

/// Runs this seed. The conditions of the outcome name what has happened in the run.
pub fn random_run(seed: u64, trace_mode: TraceMode) -> Outcome {
    outcome_of(Run::new(seed, trace_mode))
}

/// Runs this seed with firmware whose transactions are not atomic, which the checker should notice.
pub fn run_with_split_transactions(seed: u64) -> Outcome {
    let run = Run::new(seed, TraceMode::Off);
    for board in &mut run.appliance.chassis().boards {
        (board.setup.splits_transactions, board.setup.is_superloop) = (true, false);
    }
    outcome_of(run)
}

fn outcome_of(mut run: Run) -> Outcome {
    let verdict = match catch_unwind(AssertUnwindSafe(|| run.execute())) {
        Ok(result) => result.map_or_else(Verdict::Failed, |()| Verdict::Passed),
        Err(_) => Verdict::Panic(last_panic()),
    };
    let chassis: RefMut<'_, Chassis> = run.appliance.chassis();
    run.conditions.extend(conditions(&chassis));
    Outcome {
        verdict,
        counts: Default::default(),
        stats: Default::default(),
        conditions: run.conditions.into_iter().collect(),
        time: chassis.now.0,
        steps: chassis.calls.len() as u64,
        digest: chassis.dice.clone().any(),
    }
}

fn conditions(chassis: &Chassis) -> impl Iterator<Item = &'static str> {
    let ended = |end: End| chassis.calls.iter().any(|record| record.end == Some(end));
    let succeeded = |call: Call| {
        chassis
            .calls
            .iter()
            .any(|record| record.call == call && record.succeeded())
    };
    let changed = |observation: &Observation| matches!(observation, Observation::Changed(..));
    let has_call = |is_wanted: fn(&Call) -> bool, end: End| -> bool {
        chassis
            .calls
            .iter()
            .any(|record| is_wanted(&record.call) && record.end == Some(end))
    };
    let is_transaction: fn(&Call) -> bool = |call| matches!(call, Call::Transaction(..));
    let is_save: fn(&Call) -> bool = |call| matches!(call, Call::PutIfChanged(..));
    let all = [
        ("tight W", chassis.boards[0].setup.write_time < WRITE_TIME),
        ("transaction", has_call(is_transaction, End::Ok(true))),
        ("unmet condition", has_call(is_transaction, End::Ok(false))),
        ("cut transaction", has_call(is_transaction, End::Abandoned)),
        ("unchanged value", has_call(is_save, End::Ok(false))),
        (
            "blocking board",
            chassis.boards.iter().any(|board| !board.setup.is_async),
        ),
        (
            "async board",
            chassis.boards.iter().any(|board| board.setup.is_async),
        ),
        ("fence", chassis.fences > 0),
        (
            "reused node ID",
            chassis.boards.iter().any(|board| board.entropy_errors > 0),
        ),
        (
            "bad read delivered",
            chassis.boards.iter().any(|board| board.driver.bad_reads > 0),
        ),
        ("unknown outcome", ended(End::Failed(Error::OutcomeUnknown))),
        ("timeout", ended(End::Failed(Error::Unavailable))),
        ("abandoned call", ended(End::Abandoned)),
        ("watched change", chassis.observations.iter().any(changed)),
        ("verify", succeeded(Call::Verify)),
        ("repair", succeeded(Call::Repair)),
        ("factory reset", succeeded(Call::FactoryReset)),
        ("reformat", succeeded(Call::Reformat)),
        ("write cache", chassis.disk.has_write_cache),
        ("one error code", chassis.disk.has_one_error_code),
        (
            "aborted connection",
            chassis.boards.iter().any(|board| board.aborts > 0),
        ),
        (
            "listen warning",
            chassis.boards.iter().any(|board| board.listen_warnings > 0),
        ),
    ];
    all.into_iter().filter_map(|(name, holds)| holds.then_some(name))
}

impl Run {
    fn new(seed: u64, trace_mode: TraceMode) -> Self {
        let appliance = Appliance::new(seed);
        let mut dice = Dice::new(!seed);
        let is_first_boot = dice.one_in(2);
        let is_foreign = is_first_boot && dice.one_in(8);
        let forbids_formatting = is_first_boot && dice.one_in(8);
        let mut chassis: RefMut<'_, Chassis> = appliance.chassis();
        chassis.is_verbose = trace_mode == TraceMode::Print;
        chassis.disk.has_write_cache = dice.one_in(3);
        chassis.disk.has_one_error_code = dice.one_in(2);
        chassis.disk_latency = Duration(dice.scattered(200, 4_000));
        chassis.bits_per_second = if dice.one_in(2) { 115_200 } else { 1_000_000 };
        chassis.fence_time = Duration(dice.below(2) * dice.scattered(1_000, SECOND_US));
        for board in &mut chassis.boards {
            board.setup.buffer_blocks = dice.pick(&[1, 3, 16, 16, 64, 64]).unwrap_or(1);
            board.setup.may_format = !forbids_formatting;
            board.setup.timeout = Duration(dice.scattered(SECOND_US, 60 * SECOND_US));
            let pause = Duration(dice.below(2) * dice.scattered(1_000, SECOND_US / 2));
            board.setup.watch_pause = (!dice.one_in(4)).then_some(pause);
            (board.setup.is_superloop, board.setup.driver_blocks) = (dice.one_in(3), dice.one_in(4));
            board.setup.work = Duration(u64::from(dice.one_in(6)) * dice.scattered(500, 100_000));
            // A busy board reads its link once per round, so a listing takes many rounds.
            board.setup.timeout = board.setup.timeout.max(board.setup.work.times(CALL_ROUNDS_MAX));
        }
        if dice.one_in(6) {
            chassis.tighten_write_time();
        }
        if !is_first_boot {
            preformat(&mut chassis);
            chassis.boards[0].setup.repeats_random = seed.is_multiple_of(REPEATED_RANDOM_STEP);
        } else if is_foreign {
            // No long read begins at one of these blocks.
            let blocks = (1..BLOCKS).step_by(6);
            for at in blocks {
                dice.fill(&mut chassis.disk.block(at)[..64]);
            }
        }
        for board in 0..2 {
            chassis.trace(board, format_args!("{:?}", chassis.boards[board].setup));
        }
        chassis.power_cycle();
        drop(chassis);
        let mut faults = Vec::new();
        for fault in Fault::ALL {
            if dice.one_in(2) {
                faults.push(fault);
            }
        }
        Self {
            appliance,
            faults,
            lasting: Vec::new(),
            callers: Default::default(),
            calls_left: dice.scattered(16, 160),
            pause_max_us: dice.scattered(20_000, 2 * SECOND_US),
            key_count: if dice.one_in(2) { 4 } else { KEYS as u64 },
            has_operator: is_foreign || forbids_formatting || dice.one_in(3),
            needs_reformat: is_foreign || forbids_formatting,
            is_commissioned_later: dice.one_in(4),
            is_first_boot,
            corrupted_after: None,
            last_value: 0,
            likely: Default::default(),
            conditions: BTreeSet::new(),
            dice,
        }
    }

    fn now(&self) -> Instant {
        self.appliance.chassis().now
    }

    fn execute(&mut self) -> Result<(), RunFailure> {
        let played = self.inject_faults().and_then(|()| self.recover());
        // A wrong result explains more than the stall that follows from it.
        let chassis: RefMut<'_, Chassis> = self.appliance.chassis();
        if !matches!(played, Err(RunFailure::Safety(_))) {
            let count = self.corrupted_after.unwrap_or(chassis.observations.len());
            let reads_fail = self
                .faults
                .iter()
                .any(|(fault, _)| matches!(fault, Fault::DiskErrors | Fault::BadReads));
            history::check(&chassis.calls, &chassis.observations[..count], reads_fail)
                .map_err(RunFailure::Safety)?;
            watches::check(&chassis.calls, &chassis.observations[..count]).map_err(RunFailure::Safety)?;
        }
        played
    }

    fn inject_faults(&mut self) -> Result<(), RunFailure> {
        self.conditions.extend(self.is_first_boot.then_some("first boot"));
        for _ in 0..self.dice.between(1, 8) {
            let end = self.now() + Duration(self.dice.scattered(100_000, 12 * SECOND_US));
            // Half of the faults strike during a write.
            let writes = if self.dice.one_in(2) {
                self.appliance.chassis().disk.writes + self.dice.scattered(1, 120)
            } else {
                u64::MAX
            };
            self.work(end, &|chassis| {
                chassis.disk.writes >= writes && chassis.writer().is_some()
            })?;
            if self.dice.one_in(30) {
                self.corrupt_pages();
            }
            if let Some((fault, name)) = self.dice.pick(&self.faults) {
                // Bad reads matter most if they outlast the opener's wait for W.
                let time_min_us = if fault == Fault::BadReads {
                    2 * WRITE_TIME.0
                } else {
                    100_000
                };
                let time = Duration(self.dice.scattered(time_min_us, 20 * SECOND_US));
                fault.begin(&mut self.appliance.chassis(), time);
                self.lasting.push((self.now() + time, fault));
                self.conditions.insert(name);
            }
        }
        let end = self.now() + Duration(self.dice.below(10 * SECOND_US));
        self.work(end, &|_| false)
    }

    fn corrupt_pages(&mut self) {
        let mut chassis: RefMut<'_, Chassis> = self.appliance.chassis();
        if chassis.volume.is_some() {
            chassis.trace(0, format_args!("FAULT corrupt pages"));
            for _ in 0..self.dice.scattered(1, 8) {
                chassis.disk.corrupt_page(&mut self.dice);
            }
            self.corrupted_after.get_or_insert(chassis.observations.len());
            self.conditions.insert("corrupt pages");
        }
    }

    /// Makes calls and ends lasting faults, until `end` or until `is_over`.
    fn work(&mut self, end: Instant, is_over: &dyn Fn(&Chassis) -> bool) -> Result<(), RunFailure> {
        while self.now() < end && !is_over(&self.appliance.chassis()) {
            let now = self.now();
            for (_, fault) in self.lasting.extract_if(.., |lasting| lasting.0 <= now) {
                self.appliance
                    .chassis()
                    .trace(0, format_args!("END of {fault:?}"));
                fault.end(&mut self.appliance.chassis());
            }
            let calls_at = [0, 1].map(|board| self.drive_caller(board));
            let due = self.lasting.iter().map(|lasting| lasting.0).chain(calls_at);
            let calls = self.callers.each_ref().map(|caller| caller.call);
            self.appliance.advance(due.fold(end, Instant::min), &|chassis| {
                is_over(chassis) || calls.iter().flatten().any(|&id| chassis.calls[id].end.is_some())
            })?;
            self.check_format()?;
        }
        Ok(())
    }

    fn check_format(&mut self) -> Result<(), RunFailure> {
        let mut chassis: RefMut<'_, Chassis> = self.appliance.chassis();
        if self.is_commissioned_later && chassis.volume.is_some() {
            for board in &mut chassis.boards {
                board.setup.may_format = false;
            }
        }
        if self.needs_reformat && chassis.format_writes > 0 {
            Err(RunFailure::Safety(
                "the disk was formatted without the order that it needs".into(),
            ))
        } else {
            Ok(())
        }
    }

    /// Takes the end of a board's call, and begins the next one. Returns when that is due.
    fn drive_caller(&mut self, board: usize) -> Instant {
        let now = self.now();
        let caller = &mut self.callers[board];
        if let Some(id) = caller.call {
            let Record {
                call, end: Some(end), ..
            } = &self.appliance.chassis().calls[id]
            else {
                return Instant::NEVER;
            };
            match (call, *end) {
                (Call::Verify | Call::Repair | Call::Reformat | Call::Resign | Call::Unmount, _) => {}
                (Call::PairState, _) => {}
                (_, End::Ok(_)) => caller.writes_in_doubt = 0,
                (Call::Get(_) | Call::List(_), _) => {}
                (_, end) => caller.writes_in_doubt += usize::from(history::is_in_doubt(end)),
            }
            caller.needs_repair = *end == End::Failed(Error::Damaged);
            caller.lacks_volume = matches!(end, End::Failed(Error::Volume(_)));
            (caller.call, caller.next_at) =
                (None, now + Duration(self.dice.scattered(100, self.pause_max_us)));
        }
        if self.calls_left == 0 {
            return Instant::NEVER;
        } else if now < caller.next_at {
            return caller.next_at;
        }
        let call = self.draw_call(board);
        self.needs_reformat &= call != Call::Reformat;
        let mut chassis: RefMut<'_, Chassis> = self.appliance.chassis();
        let id = chassis.begin(board, call);
        chassis.calls[id].dropped_after = self
            .dice
            .one_in(10)
            .then(|| Duration(self.dice.scattered(100, SECOND_US)));
        (self.callers[board].call, self.calls_left) = (Some(id), self.calls_left - 1);
        Instant::NEVER
    }

    fn new_value(&mut self, key: usize) -> Bytes {
        self.last_value += 1;
        self.likely[key].insert(keys::value(self.last_value)).clone()
    }

    /// At most one of three consecutive values is long, so the transaction fits.
    fn draw_transaction(&mut self, first: usize) -> Call {
        let condition = self
            .dice
            .one_in(2)
            .then(|| (keys::key(first), self.likely[first].clone()));
        let writes: Vec<KeyState> = (0..self.dice.between(2, 3))
            .map(|offset| {
                let index = (first + offset as usize) % self.key_count as usize;
                self.likely[index] = None;
                (
                    keys::key(index),
                    (!self.dice.one_in(8)).then(|| self.new_value(index)),
                )
            })
            .collect();
        Call::Transaction(condition.into_iter().collect::<Vec<_>>(), writes)
    }

    fn draw_call(&mut self, board: usize) -> Call {
        let index = self.dice.below(self.key_count) as usize;
        let key = keys::key(index);
        let prefix: Bytes = self.dice.pick(&PREFIXES).unwrap_or_default().into();
        match self.dice.below(200) {
            0..100 if self.has_operator && self.callers[board].lacks_volume => Call::Reformat,
            0..100 if self.callers[board].needs_repair => Call::Repair,
            _ if self.callers[board].writes_in_doubt >= WRITES_IN_DOUBT_MAX => Call::Get(key),
            0..35 => self.draw_transaction(index),
            35..40 => Call::PutIfChanged(key, self.new_value(index)),
            // The checker of watches needs unique values, so only an unwatched key repeats one.
            40..50 => {
                let last = self.likely[KEYS - 1].clone();
                Call::PutIfChanged(
                    keys::key(KEYS - 1),
                    last.unwrap_or_else(|| self.new_value(KEYS - 1)),
                )
            }
            50..55 => Call::PairState,
            55..90 => Call::Put(key, self.new_value(index)),
            90..120 => {
                let old = self.likely[index].take();
                Call::CompareAndSwap(key, old, (!self.dice.one_in(8)).then(|| self.new_value(index)))
            }
            120..150 => Call::Get(key),
            150..170 => Call::List(prefix),
            170..182 => Call::Delete(key),
            182..186 => Call::DeletePrefix(prefix),
            186..190 => Call::Verify,
            190..193 => Call::Repair,
            193..195 => Call::FactoryReset,
            195..198 => Call::Resign,
            198 => Call::Unmount,
            _ if self.has_operator => Call::Reformat,
            _ => Call::Get(key),
        }
    }

    fn expect(&mut self, what: &str, holds: &dyn Fn(&Chassis) -> bool) -> Result<(), RunFailure> {
        let holds = self.appliance.advance(self.now() + RECOVERY_TIME, holds)?;
        holds
            .then_some(())
            .ok_or_else(|| RunFailure::NoProgress(format!("after the faults, {what}")))
    }

    /// Repeats a call until it succeeds.
    fn retry_until_success(
        &mut self,
        board: usize,
        mut draw: impl FnMut(&mut Self) -> Call,
    ) -> Result<Record, RunFailure> {
        let deadline = self.now() + RECOVERY_TIME;
        loop {
            let call = draw(self);
            let id = self.appliance.chassis().begin(board, call);
            self.expect("a call does not end", &|chassis| chassis.calls[id].end.is_some())?;
            let record = self.appliance.chassis().calls[id].clone();
            if record.succeeded() {
                return Ok(record);
            } else if self.now() >= deadline {
                let call = record.call;
                let end = record.end;
                return Err(RunFailure::NoProgress(format!(
                    "after the faults, {call} of board {board} keeps ending with {end:?}"
                )));
            }
            self.appliance
                .advance(self.now() + Duration::from_secs(1), &|_| false)?;
        }
    }

    /// Follows the guide: a repair, and a factory reset if the damage is beyond it.
    fn repair(&mut self) -> Result<(), RunFailure> {
        let first = self.appliance.chassis().calls.len();
        self.retry_until_success(0, |run| {
            let is_damaged = |record: &Record| record.end == Some(End::Failed(Error::Damaged));
            let is_beyond_repair = run.appliance.chassis().calls[first..].iter().any(is_damaged);
            if is_beyond_repair {
                Call::FactoryReset
            } else {
                Call::Repair
            }
        })?;
        self.retry_until_success(1, |_| Call::Verify).map(drop)
    }

    fn recover(&mut self) -> Result<(), RunFailure> {
        self.appliance
            .chassis()
            .trace(0, format_args!("END of all faults"));
        for (fault, _) in &Fault::ALL {
            fault.end(&mut self.appliance.chassis());
        }
        self.appliance.chassis().boards[0].setup.repeats_random = false;
        self.expect("a call does not end", &|chassis| {
            chassis.calls.iter().all(|record| record.end.is_some())
        })?;
        self.check_format()?;
        if self.has_operator && self.appliance.chassis().volume.is_none() {
            self.retry_until_success(0, |_| Call::Reformat)?;
        }
        self.expect("the boards form no pair", &Chassis::is_pair)?;
        if self.corrupted_after.is_some() || self.dice.one_in(4) {
            self.repair()?;
        }
        for board in 0..2 {
            self.retry_until_success(board, |_| Call::List(Vec::new()))?;
            self.retry_until_success(board, |run| Call::Put(keys::key(board), run.new_value(board)))?;
        }
        let stored: BTreeMap<Bytes, Bytes> = self
            .retry_until_success(0, |_| Call::List(WATCHED.into()))?
            .entries
            .into_iter()
            .collect();
        self.expect("a watch stays out of date", &|chassis| {
            let mut watchers = chassis
                .boards
                .iter()
                .filter(|board| board.setup.watch_pause.is_some());
            watchers.all(|board| board.watched.as_ref() == Some(&stored))
        })?;
        // The last listing then comes from the disk.
        if self.dice.one_in(3) {
            self.appliance.chassis().power_cycle();
            self.retry_until_success(1, |_| Call::List(Vec::new()))?;
        }
        Ok(())
    }
}
