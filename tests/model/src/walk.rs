//! The steps in the region: collect, merge, decide, write (R1, R2, R4, R5, R10 to R12).

use ostrakon_core::SuperView;
use ostrakon_core::election::rules::succession;

use crate::action::Action;
use crate::state::{Ballots, Block, LATE_WRITES_MAX, LateWrite, Process, Stage, State, Step, members, seen};
use crate::world::{World, give_up, highest, land, reset_process};

/// Under scoutfs's 2019 rules, a process leads after this many cycles with its entry in the log.
const CYCLES_2019: u8 = 2;

impl World<'_> {
    /// Handles a reading of the superblock before a collect.
    pub(crate) fn begin(&self, p: usize, view: &SuperView, next: &mut State) {
        let silent_up_to = self.converter.mark_number(self.converter.silent_up_to(view));
        let me = &mut next.processes[p];
        if me.own != 0
            && self.config.rules.check_silent
            && succession::is_overtaken(view, self.converter.ballot(me.own))
        {
            if me.claimed {
                reset_process(me);
            } else {
                give_up(me);
            }
        }
        me.silent_up_to = silent_up_to;
        me.step = Step::Collect;
        (me.log, me.voids, me.left_out) = (0, 0, 0);
        me.partial = false;
        match self.config.log_limit {
            None => me.log |= self.named(view),
            Some(_) => me.named = self.named(view),
        }
        (me.check_before, me.check_expired) = (0, false);
        for seen in &mut me.seen {
            let carried = *seen & seen::NOW != 0 && me.looked;
            *seen &= seen::CHANGED | seen::MINE;
            *seen |= if carried { seen::BEFORE } else { 0 };
        }
        if self.config.blocks == 0 {
            me.log = (1..=self.config.ballots)
                .filter(|&ballot| self.state.rids[usize::from(ballot)] != 0)
                .fold(0, |set, ballot| set | 1 << ballot);
            let voids = self
                .state
                .processes
                .iter()
                .fold(0, |set, process| set | self.converter.own_voids(process));
            let confirmed = self
                .state
                .processes
                .iter()
                .fold(0, |set, process| set | process.confirmed);
            next.processes[p].voids = voids;
            next.processes[p].confirmed |= confirmed;
            self.collected(p, next);
        }
    }

    pub(crate) fn collect(&mut self, p: usize) {
        let me = self.state.processes[p];
        for at in (0..self.config.blocks).filter(|&at| me.seen[at] & seen::READ == 0) {
            let mut next = *self.state;
            self.see(p, at, self.state.blocks[at], &mut next);
            self.read_block(Action::Read(p as u8, at as u8), p, next);

            let mut next = *self.state;
            next.processes[p].seen[at] = me.seen[at] & seen::BEFORE | seen::READ | seen::CHANGED;
            if me.left_out < self.config.left_out {
                next.processes[p].left_out += 1;
                self.read_block(Action::LeaveOut(p as u8, at as u8), p, next);
            } else if !self.config.rules.invalid_is_not_empty && self.is_block_written(p, at) {
                self.read_block(Action::TreatAsEmpty(p as u8, at as u8), p, next);
            }
        }
    }

    /// Reads one block instead of the region. The next write holds only this block's log and the own
    /// ballot. That is the worst case: core also keeps its last collect, and collects after a change.
    pub(crate) fn probe(&mut self, p: usize) {
        let is_own = |at: usize| self.state.processes[p].seen[at] & seen::MINE != 0;
        let targets = (0..self.config.blocks).filter(|&at| !self.config.calm || !is_own(at));
        for at in targets.collect::<Vec<usize>>() {
            let mut next = *self.state;
            let block = self.state.blocks[at];
            let me = &mut next.processes[p];
            me.confirmed |= block.confirmed;
            let voids = block.voids | self.converter.own_voids(me);
            let log = self.converter.merge((block.log, me.confirmed), voids, 0, me.own);
            (me.log, me.step) = (self.converter.ballots(&log), Step::Collected);
            if self.config.rules.probe_target {
                me.writing = at as u8 + 1;
            }
            self.emit(Action::Probe(p as u8, at as u8), next);
        }
    }

    fn is_block_written(&self, reader: usize, at: usize) -> bool {
        let others = self
            .state
            .processes
            .iter()
            .enumerate()
            .filter(|&(p, _)| p != reader);
        others
            .into_iter()
            .any(|(_, process)| usize::from(process.writing) == at + 1)
    }

    /// Handles a valid block.
    fn see(&self, p: usize, at: usize, block: Block, next: &mut State) {
        let me = &mut next.processes[p];
        if !self.config.rules.merge_all_terms {
            if block.term < me.term {
                me.seen[at] |= seen::READ;
                return;
            }
            if block.term > me.term {
                (me.term, me.log) = (block.term, 0);
            }
        }
        me.confirmed |= block.confirmed;
        me.voids |= block.voids;
        let mut seen = me.seen[at] & (seen::BEFORE | seen::MINE) | seen::READ;
        if !self.add_to_log(me, block.log & !me.evicted) {
            seen |= seen::UNMERGED;
        }
        if me.seen[at] & seen::CHANGED == 0 {
            seen |= seen::SAME;
        }
        if seen & seen::MINE != 0 {
            seen |= seen::MINE_READ;
        }
        if me.own != 0 && block.log & (1 << me.own) != 0 {
            seen |= seen::NOW;
        }
        me.seen[at] = seen;
    }

    /// Merges ballots. Returns whether all of them fitted.
    fn add_to_log(&self, me: &mut Process, ballots: Ballots) -> bool {
        let (log, fits) = match self.config.log_limit {
            None => (me.log | ballots, true),
            Some(limit) => self.converter.merge_within(limit, me, ballots),
        };
        me.log = log;
        me.partial |= !fits;
        fits
    }

    fn read_block(&mut self, action: Action, p: usize, mut next: State) {
        let all = (0..self.config.blocks).all(|at| next.processes[p].seen[at] & seen::READ != 0);
        if all {
            self.collected(p, &mut next);
        }
        self.emit(action, next);
    }

    /// Ends a collect: merges the logs (R1) and decides.
    fn collected(&self, p: usize, next: &mut State) {
        let me = &mut next.processes[p];
        if self.config.log_limit.is_some() {
            // The smallest logs have no entry to spare for the named server.
            me.log |= std::mem::take(&mut me.named);
        }
        if me.partial && !self.config.rules.overflow_recovery {
            me.step = Step::Begin;
            return;
        }
        let voids = me.voids | self.converter.own_voids(me);
        let log = self
            .converter
            .merge((me.log, me.confirmed), voids, me.silent_up_to, me.own);
        me.log = self.converter.ballots(&log);
        me.confirmed |= self.converter.confirmed(&log);
        me.step = Step::Collected;
        if me.own == 0 {
            return;
        }
        let higher = self.converter.aborts(&log, me.own);
        if me.stage == Stage::Lead {
            return self.looked(me, higher);
        }
        let is_blind = me.partial && self.config.rules.no_partial_seal;
        if (higher && self.config.rules.abort || is_blind) && !me.claimed {
            return give_up(me);
        }
        match me.stage {
            Stage::Seal => {
                let sealed = if !self.config.rules.count_blocks {
                    me.cycles >= CYCLES_2019
                } else {
                    self.config.blocks == 0 || self.converter.is_sealed(me)
                };
                me.looked = true;
                if sealed {
                    me.step = Step::AfterSeal;
                    self.mark_older_checks(p, next);
                }
            }
            Stage::Silence => self.skip_fenced(p, next),
            Stage::Claim => me.step = Step::BeforeClaim,
            _ => {}
        }
    }

    /// Notes that every lease check begun so far is older than this seal.
    fn mark_older_checks(&self, sealer: usize, next: &mut State) {
        if self.config.lease {
            for (_, process) in next
                .processes
                .iter_mut()
                .enumerate()
                .filter(|&(p, _)| p != sealer)
            {
                process.right_before |= 1 << sealer;
                process.check_before |= 1 << sealer;
            }
        }
    }

    /// Ends a leader's collect.
    fn looked(&self, me: &mut Process, higher: bool) {
        if !self.config.lease {
            return;
        }
        if self.config.rules.look_ends_with_super {
            me.step = Step::EndLeaseCheck;
        } else if higher {
            me.step = Step::Idle;
        } else {
            self.renew(me);
        }
    }

    /// Renews the lease, counting from the start of the check.
    pub(crate) fn renew(&self, me: &mut Process) {
        if !me.check_expired {
            (me.right, me.right_before) = (true, me.check_before);
        }
        me.step = if self.config.keeps_writing {
            Step::Collected
        } else {
            Step::Idle
        };
    }

    /// Writes a block, perhaps as newly elected, or gives up the ballot.
    pub(crate) fn write(&mut self, p: usize) {
        let me = self.state.processes[p];
        if me.stage == Stage::Seal && !self.config.calm && me.writing == 0 {
            let mut next = *self.state;
            give_up(&mut next.processes[p]);
            self.emit(Action::GiveUp(p as u8, me.own), next);
        }
        if self.config.fences_first && me.own == 0 {
            let others = members(me.log & !me.confirmed)
                .filter(|&ballot| self.state.rids[usize::from(ballot)] != me.rid);
            for victim in others {
                self.fence(p, victim);
            }
        }
        let has_waited = self.state.late_update.at == 0 || !self.config.rules.purge_waits;
        if self.config.purges && me.own == 0 && me.log & me.confirmed != 0 && has_waited {
            let mut next = *self.state;
            next.processes[p].log &= !me.confirmed;
            if me.partial {
                next.processes[p].evicted |= me.log & me.confirmed;
            }
            self.emit(Action::Purge(p as u8), next);
        }
        if self.config.blocks == 0 {
            return self.elect(p, None);
        }
        let config = self.config;
        let is_target = |&at: &usize| match me.writing {
            0 => !config.calm || is_picked(&me, at, config.blocks),
            probed => usize::from(probed) == at + 1,
        };
        if me.partial {
            let mut next = *self.state;
            next.processes[p].step = Step::Begin;
            self.emit(Action::Cycle(p as u8), next);
        }
        let is_writable = |&at: &usize| me.seen[at] & seen::UNMERGED == 0 || !config.rules.merged_blocks_only;
        let has_room = config.log_limit.is_none_or(|limit| me.log.count_ones() < limit);
        for at in (0..config.blocks).filter(is_target).filter(is_writable) {
            if me.own == 0 && has_room && !me.partial {
                self.elect(p, Some(at));
            }
            self.write_block(p, at, *self.state, None);
            if self.state.torn_left > 0 {
                self.tear(p, at);
            }
            self.die_writing(p, at);
        }
    }

    /// Declares the process elected. The model does not count votes, because safety does not depend on them.
    /// The new ballot is higher than all in the merged log, but not necessarily higher than the server in the
    /// superblock.
    fn elect(&mut self, p: usize, at: Option<usize>) {
        let me = self.state.processes[p];
        if self.config.one_term && me.rid != 0 {
            return;
        }
        let known = highest(me.log).max(me.voided);
        for ballot in known + 1..=self.config.ballots {
            if self.state.rids[usize::from(ballot)] != 0 {
                continue;
            }
            let mut next = *self.state;
            let elected = &mut next.processes[p];
            if elected.rid == 0 {
                elected.rid = ballot;
            }
            next.rids[usize::from(ballot)] = elected.rid;
            elected.own = ballot;
            elected.stage = Stage::Seal;
            elected.log |= 1 << ballot;
            elected.term = if self.config.rules.merge_all_terms {
                0
            } else {
                ballot
            };
            match at {
                Some(at) => self.write_block(p, at, next, Some(ballot)),
                None => {
                    elected.step = Step::Begin;
                    self.emit(Action::Write(p as u8, 0, Some(ballot)), next);
                }
            }
        }
    }

    fn write_block(&mut self, p: usize, at: usize, mut next: State, elected: Option<u8>) {
        let process = p as u8;
        let number = at as u8;
        if self.config.overlap {
            next.processes[p].step = Step::Writing;
            next.processes[p].writing = number + 1;
            self.emit(Action::BeginWrite(process, number, elected), next);
        } else {
            self.complete(p, at, &mut next);
            self.emit(Action::Write(process, number, elected), next);
        }
    }

    fn block_of(&self, me: &Process) -> Block {
        Block {
            log: me.log,
            confirmed: me.log & me.confirmed,
            voids: self.converter.own_voids(me),
            term: me.term,
        }
    }

    fn complete(&self, p: usize, at: usize, next: &mut State) {
        if !self.config.probes {
            for seen in &mut next.processes[p].seen {
                *seen &= !seen::MINE;
            }
        }
        land(next, Some(p), at, self.block_of(&next.processes[p]));
        let me = &mut next.processes[p];
        me.writing = 0;
        me.step = match me.stage {
            Stage::Silence => Step::SilenceNext,
            Stage::Lead => Step::Idle,
            _ => Step::Begin,
        };
        if !self.config.rules.count_blocks && me.stage == Stage::Seal {
            me.cycles = (me.cycles + 1).min(CYCLES_2019);
        }
    }

    pub(crate) fn writing(&mut self, p: usize) {
        let at = usize::from(self.state.processes[p].writing - 1);
        let mut next = *self.state;
        self.complete(p, at, &mut next);
        self.emit(Action::EndWrite(p as u8), next);
        if self.config.retries {
            let mut next = *self.state;
            land(&mut next, None, at, self.block_of(&self.state.processes[p]));
            self.emit(Action::RetryWrite(p as u8), next);
        }
        if self.state.torn_left > 0 {
            self.tear(p, at);
        }
        self.die_writing(p, at);
    }

    /// The write tears. The writer continues, or dies in a later step.
    fn tear(&mut self, p: usize, at: usize) {
        let mut next = *self.state;
        next.torn_left -= 1;
        land(&mut next, None, at, Block::default());
        let me = &mut next.processes[p];
        me.looked = false;
        me.writing = 0;
        for seen in &mut me.seen {
            *seen &= !(seen::MINE | seen::BEFORE);
        }
        me.step = match me.stage {
            Stage::Silence => Step::SilenceNext,
            Stage::Lead => Step::Idle,
            _ => Step::Begin,
        };
        self.emit(Action::Tear(p as u8, at as u8), next);
    }

    /// The process dies, and its write may land later.
    fn die_writing(&mut self, p: usize, at: usize) {
        let free = (0..LATE_WRITES_MAX).find(|&slot| self.state.late[slot].at == 0);
        let (Some(free), true) = (free, self.state.late_left > 0) else {
            return;
        };
        let me = &self.state.processes[p];
        let mut next = *self.state;
        next.late_left -= 1;
        next.late[free] = LateWrite {
            at: at as u8 + 1,
            rid: me.rid,
            block: self.block_of(me),
        };
        next.processes[p] = Process::default();
        self.emit(Action::DieWriting(p as u8, at as u8), next);
    }
}

/// Whether this block may be written. A writer prefers blocks that do not carry its ballot, but
/// safety does not depend on that.
fn is_picked(me: &Process, at: usize, blocks: usize) -> bool {
    let carries = |seen: &u8| seen & seen::NOW != 0;
    me.stage != Stage::Seal || !carries(&me.seen[at]) || me.seen[..blocks].iter().all(carries)
}
