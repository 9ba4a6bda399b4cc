//! The successors of a state: every possible next step of each process, and of everything in
//! flight.

use ostrakon_core::SuperView;

use crate::action::{Action, Violation};
use crate::config::Config;
use crate::converter::Converter;
use crate::state::{
    BLOCKS_MAX, Block, LATE_WRITES_MAX, LateUpdate, LateWrite, PROCESSES_MAX, Process, Stage, State, Step,
    Super, members, seen,
};

/// A step, the state after it, and its violation if there is one.
pub type Successor = (Action, State, Option<Violation>);

/// Computes the successors of one state.
pub struct World<'a> {
    pub(crate) config: &'a Config,
    pub(crate) state: &'a State,
    pub(crate) converter: Converter<'a>,
    out: &'a mut Vec<Successor>,
}

impl<'a> World<'a> {
    /// Appends all successors of `state` to `out`.
    pub fn successors(config: &'a Config, state: &'a State, out: &'a mut Vec<Successor>) {
        let converter = Converter::new(config, state);
        let mut world = Self {
            config,
            state,
            converter,
            out,
        };
        for p in 0..config.processes {
            world.process(p);
        }
        world.late();
    }

    pub(crate) fn emit(&mut self, action: Action, mut next: State) {
        let violation = self.violation(&next);
        if self.config.calm && self.config.copies == 1 && violation.is_none() {
            begin_at_once(self.config, &mut next);
        }
        self.forget(&mut next);
        self.out.push((action, next, violation));
    }

    fn process(&mut self, p: usize) {
        let me = &self.state.processes[p];
        let seals = me.step == Step::Begin && matches!(me.stage, Stage::Follow | Stage::Seal);
        if seals && self.config.region_only {
            let oldest = Super {
                seq: 1,
                ..Super::default()
            };
            let mut next = *self.state;
            self.begin(p, &self.converter.atomic_view(oldest), &mut next);
            self.emit(Action::Cycle(p as u8), next);
        }
        if seals && may_probe(self.config, me) {
            self.probe(p);
        }
        match me.step {
            Step::Begin | Step::AfterSeal | Step::BeforeClaim | Step::EndLeaseCheck | Step::Stopping => {
                self.read(p);
            }
            Step::Collect => self.collect(p),
            Step::Collected => self.write(p),
            Step::Writing => self.writing(p),
            Step::SilenceNext => self.silence_next(p),
            Step::Update => self.updating(p),
            Step::Idle => self.lead(p),
        }
        if *me != Process::default() && !self.config.calm {
            let mut next = *self.state;
            next.processes[p] = Process::default();
            self.emit(Action::Crash(p as u8), next);
        }
    }

    fn late(&mut self) {
        for at in 0..LATE_WRITES_MAX {
            let write = self.state.late[at];
            if write.at > 0 {
                let mut next = *self.state;
                next.late[at] = LateWrite::default();
                land(&mut next, None, usize::from(write.at) - 1, write.block);
                self.emit(Action::LateWrite(write.at - 1), next);
            }
        }
        if self.state.region_left && self.only_leader_has_ballot() {
            let mut next = *self.state;
            next.region_left = false;
            next.blocks = [Block::default(); BLOCKS_MAX];
            self.emit(Action::LoseRegion, next);
        }
        let LateUpdate { at, update, .. } = self.state.late_update;
        if at > 0 {
            let mut next = *self.state;
            next.late_update = LateUpdate::default();
            self.emit(Action::DropUpdate, next);
            next.supers[usize::from(at) - 1] = update;
            self.emit(Action::LateUpdate, next);
        }
    }

    /// Whether every ballot in use belongs to a leader that the superblock names.
    fn only_leader_has_ballot(&self) -> bool {
        let mut standing = self.state.processes.iter().filter(|process| process.own != 0);
        self.state.late_update.at == 0 && standing.all(|process| process.step == Step::Idle)
    }

    /// Reads one superblock copy, and handles the result if the reading is complete.
    fn read(&mut self, p: usize) {
        if self.config.copies == 1 {
            let view = self.converter.atomic_view(self.state.supers[0]);
            return self.read_ended(p, Action::ReadSuper(p as u8, None), *self.state, &view);
        }
        for copy in 0..2 {
            if self.state.processes[p].found_copy == copy as u8 + 1 {
                continue;
            }
            let whole = (self.state.supers[copy], false);
            // Copies differ only within one sector, so a real device returns no mixture. With late
            // writes, the model leaves this fault out.
            let mixes = self.is_written(copy) && !self.config.outlives_fence;
            let mixed = mixes.then_some((Super::default(), true));
            for (found, overlapped) in [Some(whole), mixed].into_iter().flatten() {
                let action = Action::ReadSuper(p as u8, Some((copy as u8, overlapped)));
                let (next, ended) = self.pass(p, copy, found);
                match ended {
                    None => self.emit(action, next),
                    Some((_, true)) => self.out.push((action, next, Some(Violation::Stale))),
                    Some((view, false)) => self.read_ended(p, action, next, &view),
                }
            }
        }
    }

    /// Whether a write to this copy is in flight.
    fn is_written(&self, copy: usize) -> bool {
        let by_process =
            |process: &Process| process.step == Step::Update && usize::from(process.copy) == copy;
        self.state.processes.iter().any(by_process) || usize::from(self.state.late_update.at) == copy + 1
    }

    /// Handles a copy that was read. Returns the result if the reading is complete, and whether it
    /// is stale: older than the state on the device when the reading began.
    fn pass(&self, p: usize, copy: usize, found: Super) -> (State, Option<(SuperView, bool)>) {
        let mut next = *self.state;
        let me = &mut next.processes[p];
        if me.found_copy == 0 {
            if me.only_copy == 0 {
                let settled = self.state.supers[0] == self.state.supers[1];
                // A late write may overwrite a claim whose second write is still to come.
                me.newest = if settled || !self.config.outlives_fence {
                    self.state.newest().seq
                } else {
                    0
                };
            }
            (me.found_copy, me.found) = (copy as u8 + 1, found);
            return (next, None);
        }
        let copies = if copy == 0 {
            [found, me.found]
        } else {
            [me.found, found]
        };
        let belief = self.converter.belief(copies, (me.only_copy, me.only));
        (me.found_copy, me.found) = (0, Super::default());
        (me.only_copy, me.only) = (0, Super::default());
        match belief {
            Ok(view) => {
                let stale = view.state.seq < u64::from(std::mem::take(&mut me.newest));
                (next, Some((view, stale)))
            }
            Err((only_copy, only)) => {
                (me.only_copy, me.only) = (only_copy, only);
                (next, None)
            }
        }
    }

    fn read_ended(&mut self, p: usize, action: Action, mut next: State, view: &SuperView) {
        match self.state.processes[p].step {
            Step::Begin => self.begin(p, view, &mut next),
            Step::AfterSeal => self.after_seal(p, view, &mut next),
            Step::BeforeClaim => self.before_claim(p, view, &mut next),
            Step::EndLeaseCheck => self.end_lease_check(p, view, &mut next),
            Step::Stopping => return self.stop(p, action, view, next),
            _ => {}
        }
        self.emit(action, next);
    }

    /// The violation between this state and the next, if there is one.
    fn violation(&self, next: &State) -> Option<Violation> {
        let before = self.state.newest();
        let after = next.newest();
        let settled = self.state.supers[0] == self.state.supers[1];
        let landed = self.state.late_update.fenced && next.late_update.at == 0;
        let unfinished = landed && !settled && self.config.copies == 2 && after.seq > 0;
        if unfinished {
            // A late write may overwrite a claim whose second write is still to come. That write
            // repairs it.
        } else if after.seq == 0 || after.silent_up_to < before.silent_up_to || after.server < before.server {
            return Some(Violation::Regressed);
        }
        // Two different copies of the same order. No reader would accept either of them.
        let [first, second] = &next.supers;
        let one_order = first.server == second.server || !self.config.rules.ballot_before_number;
        let twice = self.config.copies == 2 && first != second && first.seq == second.seq && one_order;
        // A late write of a fenced leader may have the same number as its successor's claim.
        let comparable = after.server == before.server || !self.config.outlives_fence;
        let lost = comparable && after.seq <= before.seq && after != before;
        if twice || (lost && !unfinished) {
            return Some(Violation::LostUpdate);
        }
        if let Some(forgotten) = self.forgotten(next) {
            return Some(Violation::Forgotten(forgotten));
        }
        let late = next.late_update;
        let late = (late.at > 0 && !late.fenced).then_some(late.ballot);
        let processes = next.processes.iter().filter(|process| self.may_act(process));
        let mut acting = processes.map(|process| process.own).chain(late);
        let first = acting.next()?;
        if acting.next().is_some() {
            return Some(Violation::TwoLeaders);
        }
        (first < after.server).then_some(Violation::NotSilent(first))
    }

    /// A live, sealed ballot that a collect may miss.
    fn forgotten(&self, next: &State) -> Option<u8> {
        if !self.config.watch_seals {
            return None;
        }
        let silent_up_to = next.newest().silent_up_to;
        let is_sealed = |process: &&Process| {
            !matches!(process.stage, Stage::Follow | Stage::Seal) || process.step == Step::AfterSeal
        };
        let carriers = |own: u8| {
            next.blocks
                .iter()
                .filter(|block| block.log & (1 << own) != 0)
                .count()
        };
        let sealed = next.processes.iter().filter(is_sealed).map(|process| process.own);
        // The mark that covers a ballot has twice its number.
        let mut live = sealed.filter(|&own| silent_up_to < 2 * own);
        live.find(|&own| carriers(own) <= usize::from(self.config.left_out))
    }

    /// Whether a process can write outside the region without reading anything before.
    fn may_act(&self, process: &Process) -> bool {
        process.step == Step::Update
            || (process.stage == Stage::Lead && (!self.config.lease || process.right))
    }

    /// Clears everything that can no longer matter, so that fewer states are different. Sorts what
    /// has no order.
    fn forget(&self, next: &mut State) {
        let waiting = (0..PROCESSES_MAX)
            .filter(|&p| {
                next.processes[p].step == Step::AfterSeal || next.processes[p].stage == Stage::Silence
            })
            .fold(0, |set, p| set | 1 << p);
        let in_logs = next.blocks.iter().map(|block| block.log);
        let known = in_logs
            .chain(next.processes.iter().map(|process| process.log | process.victims))
            .chain(next.late.iter().map(|late| late.block.log))
            .fold(0, |set, log| set | log);
        // A perfect region loses no entry.
        let known = if self.config.blocks == 0 { u8::MAX } else { known };
        for process in &mut next.processes {
            process.confirmed &= known;
            process.evicted &= known;
            process.right_before &= waiting;
            process.check_before &= waiting;
            if process.stage != Stage::Seal {
                process.looked = false;
                for seen in &mut process.seen {
                    *seen &= seen::OF_COLLECT;
                }
            }
            if !self.config.lease || process.own == 0 {
                (process.right, process.check_expired) = (false, false);
                (process.right_before, process.check_before) = (0, 0);
            }
            let keeps_log = matches!(
                process.step,
                Step::Collect | Step::Collected | Step::Writing | Step::EndLeaseCheck
            ) || (process.step == Step::AfterSeal);
            if !keeps_log {
                process.log = 0;
            }
            if !matches!(process.step, Step::Collect | Step::Collected) {
                process.partial = false;
                for seen in &mut process.seen {
                    *seen &= !seen::UNMERGED;
                }
            }
            if process.step != Step::Collect {
                process.left_out = 0;
                process.voids = 0;
                for seen in &mut process.seen {
                    *seen &= !seen::READ;
                }
            }
            if !matches!(process.step, Step::Collect | Step::EndLeaseCheck) {
                process.silent_up_to = 0;
            }
        }
        next.late.sort_unstable();
    }

    /// An equivalent of `state` in a fixed order: names of processes and blocks do not matter.
    pub fn canonical(config: &Config, state: &State) -> State {
        let mut next = *state;
        if config.processes > 1 {
            order_processes(&mut next, config.processes);
        }
        if config.blocks > 1 {
            order_blocks(&mut next, config);
        }
        next
    }
}

/// In a calm world, a candidate probes only before the first collect of its seal, or after a torn write.
fn may_probe(config: &Config, process: &Process) -> bool {
    config.probes && process.stage == Stage::Seal && !(config.calm && process.looked)
}

/// Makes processes that are about to begin a cycle read the superblock at once.
fn begin_at_once(config: &Config, next: &mut State) {
    for p in 0..config.processes {
        if next.processes[p].step != Step::Begin || may_probe(config, &next.processes[p]) {
            continue;
        }
        let state = *next;
        let converter = Converter::new(config, &state);
        let mut out = Vec::new();
        let world = World {
            config,
            state: &state,
            converter,
            out: &mut out,
        };
        world.begin(p, &converter.atomic_view(state.supers[0]), next);
    }
}

/// Sorts the processes by everything but their knowledge of blocks.
fn order_processes(state: &mut State, processes: usize) {
    let key = |process: &Process| {
        let mut key = *process;
        (key.right_before, key.check_before, key.writing) = (0, 0, 0);
        key.seen = [0; BLOCKS_MAX];
        let mut seen = process.seen;
        seen.sort_unstable();
        (key, seen)
    };
    let mut order = [0, 1, 2];
    order[..processes].sort_by_key(|&p| key(&state.processes[p]));
    if order == [0, 1, 2] {
        return;
    }
    let before = state.processes;
    let renamed = |set: u8| {
        (0..processes)
            .filter(|&p| set & (1 << order[p]) != 0)
            .fold(0, |set, p| set | 1 << p)
    };
    for p in 0..processes {
        let mut process = before[order[p]];
        process.right_before = renamed(process.right_before);
        process.check_before = renamed(process.check_before);
        state.processes[p] = process;
    }
}

/// Sorts the blocks, together with what each process knows of them.
fn order_blocks(state: &mut State, config: &Config) {
    let column = |at: usize| {
        let number = at as u8 + 1;
        let seen: [u8; PROCESSES_MAX] = core::array::from_fn(|p| state.processes[p].seen[at]);
        let writing: [bool; PROCESSES_MAX] = core::array::from_fn(|p| state.processes[p].writing == number);
        let late: [bool; LATE_WRITES_MAX] = core::array::from_fn(|slot| state.late[slot].at == number);
        (state.blocks[at], seen, writing, late)
    };
    let mut order: [usize; BLOCKS_MAX] = core::array::from_fn(|at| at);
    order[..config.blocks].sort_by_key(|&at| column(at));
    if order.is_sorted() {
        return;
    }
    let before = *state;
    let renamed = |number: u8| {
        let place = order.iter().position(|&at| at + 1 == usize::from(number));
        place.map_or(0, |place| place as u8 + 1)
    };
    for (place, &at) in order.iter().enumerate() {
        state.blocks[place] = before.blocks[at];
        for p in 0..PROCESSES_MAX {
            state.processes[p].seen[place] = before.processes[p].seen[at];
        }
    }
    for process in &mut state.processes {
        process.writing = renamed(process.writing);
    }
    for late in &mut state.late {
        late.at = renamed(late.at);
    }
}

/// A region write lands.
pub(crate) fn land(next: &mut State, writer: Option<usize>, at: usize, block: Block) {
    next.blocks[at] = block;
    for (p, process) in next.processes.iter_mut().enumerate() {
        if writer == Some(p) {
            process.seen[at] |= seen::MINE | seen::CHANGED;
        } else {
            process.seen[at] = (process.seen[at] | seen::CHANGED) & !seen::MINE;
        }
        if process.stage != Stage::Seal {
            process.seen[at] &= seen::OF_COLLECT;
        }
    }
}

/// Removes the process with this rid from its slot.
pub(crate) fn kill(next: &mut State, rid: u8) {
    for process in next.processes.iter_mut().filter(|process| process.rid == rid) {
        *process = Process::default();
    }
}

/// Gives up the own ballot permanently.
pub(crate) fn give_up(process: &mut Process) {
    process.voided = process.own;
    reset_process(process);
}

/// Resets a process that has no live ballot any more.
pub(crate) fn reset_process(process: &mut Process) {
    *process = Process {
        step: process.step,
        rid: process.rid,
        voided: process.voided,
        log: process.log & !(1 << process.own),
        confirmed: process.confirmed,
        voids: process.voids,
        silent_up_to: process.silent_up_to,
        term: process.term,
        seen: process.seen.map(|seen| seen & seen::OF_COLLECT),
        partial: process.partial,
        evicted: process.evicted,
        named: process.named,
        left_out: process.left_out,
        ..Process::default()
    };
}

/// The highest ballot in a set.
pub(crate) fn highest(ballots: u8) -> u8 {
    members(ballots).next_back().unwrap_or(0)
}
