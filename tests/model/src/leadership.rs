//! The steps from the seal to the clean stop: silence, claim, lead, stop (R3, R6, R7, R8, R9 and
//! the read lease).

use ostrakon_core::election::rules::log::Log;
use ostrakon_core::election::rules::succession::{self, Stopping};
use ostrakon_core::{SuperBlock, SuperView};

use crate::action::Action;
use crate::state::{Ballots, LateUpdate, LateWrite, Process, Stage, State, Step, Super, members};
use crate::world::{World, give_up, kill, reset_process};

impl World<'_> {
    fn is_overtaken(&self, view: &SuperView, own: u8) -> bool {
        self.config.rules.check_silent && succession::is_overtaken(view, self.converter.ballot(own))
    }

    /// R6, and the victims of R7. The process has read the superblock after its seal.
    pub(crate) fn after_seal(&self, p: usize, view: &SuperView, next: &mut State) {
        let me = &mut next.processes[p];
        if self.is_overtaken(view, me.own) {
            give_up(me);
            me.step = Step::Begin;
            return;
        }
        me.log |= self.named(view);
        let log = self.log_of(me);
        me.victims = self.converter.victims(&log, me.own, view);
        if !self.config.rules.read_again {
            me.update = self.converter.copy_of(&view.state);
            me.copy = view.first_to_write() as u8;
        }
        me.stage = Stage::Silence;
        me.step = Step::SilenceNext;
        if me.victims == 0 {
            self.silenced(p, next, false);
        }
    }

    /// The live server that the superblock names, as a set to merge into the log.
    pub(crate) fn named(&self, view: &SuperView) -> Ballots {
        match view.live_server() {
            Some(server) if self.config.rules.silence_named => 1 << self.converter.number(server),
            _ => 0,
        }
    }

    fn log_of(&self, me: &Process) -> Log {
        self.converter.merge((me.log, me.confirmed), 0, 0, me.own)
    }

    /// All victims are silent, so R8 is next. After waiting for leases, the process first performs another
    /// check.
    fn silenced(&self, p: usize, next: &mut State, look: bool) {
        let me = &mut next.processes[p];
        me.stage = Stage::Claim;
        me.step = if look { Step::Begin } else { Step::BeforeClaim };
        if !self.config.rules.read_again {
            let state = self
                .converter
                .state_of(me.update)
                .expect("it was valid when it was read");
            let copy = me.copy;
            self.issue(p, next, &state, copy, succession::claim);
        }
    }

    pub(crate) fn silence_next(&mut self, p: usize) {
        let me = self.state.processes[p];
        if self.config.lease {
            self.wait_out(p);
        } else {
            for victim in members(me.victims) {
                self.fence(p, victim);
            }
        }
        if self.config.confirmed {
            self.give_up_after_fences(p);
        }
        if self.config.keeps_writing {
            let mut next = *self.state;
            next.processes[p].step = Step::Begin;
            self.emit(Action::Cycle(p as u8), next);
        }
    }

    /// Gives up before all victims are silent. The log still names the fences that were confirmed.
    fn give_up_after_fences(&mut self, p: usize) {
        let me = self.state.processes[p];
        let mut next = *self.state;
        give_up(&mut next.processes[p]);
        next.processes[p].step = Step::Begin;
        self.emit(Action::GiveUp(p as u8, me.own), next);
        if !self.config.rules.fence_confirmed {
            for victim in members(me.victims & !me.confirmed) {
                let mut next = *self.state;
                next.processes[p].confirmed |= 1 << victim;
                self.emit(Action::MarkEarly(p as u8, victim), next);
            }
        }
    }

    /// A victim whose fence was confirmed before needs no other fence.
    pub(crate) fn skip_fenced(&self, p: usize, next: &mut State) {
        let me = &mut next.processes[p];
        let left = me.victims & !me.confirmed;
        if left != me.victims && left == 0 {
            me.victims = 0;
            self.silenced(p, next, false);
        } else {
            me.victims = left;
        }
    }

    /// A fence was confirmed. The victim is dead, and its writes in flight have landed or were
    /// dropped (A4).
    pub(crate) fn fence(&mut self, p: usize, victim: u8) {
        let rid = self.state.rids[usize::from(victim)];
        let mut next = *self.state;
        next.processes[p].victims &= !(1 << victim);
        if self.config.confirmed {
            next.processes[p].confirmed |= 1 << victim;
        }
        let updating = self
            .state
            .processes
            .iter()
            .find(|process| process.rid == rid && process.step == Step::Update);
        if self.config.rules.fence_stops_writes {
            let dropped = |late: &LateWrite| late.at > 0 && late.rid == rid;
            for late in next.late.iter_mut().filter(|late| dropped(late)) {
                *late = LateWrite::default();
            }
            let late = &mut next.late_update;
            if late.at > 0 && self.state.rids[usize::from(late.ballot)] == rid {
                late.fenced = true;
            } else if let Some(updating) = updating
                && late.at == 0
            {
                *late = late_update(updating);
                late.fenced = true;
            }
            if !self.config.outlives_fence && late.fenced {
                *late = LateUpdate::default();
            }
        } else if let Some(updating) = updating {
            next.late_update = late_update(updating);
        }
        kill(&mut next, rid);
        if next.processes[p].victims == 0 && self.state.processes[p].stage == Stage::Silence {
            self.silenced(p, &mut next, false);
        }
        self.emit(Action::Fence(p as u8, victim, false), next);
        if let Some(updating) = updating
            && self.state.torn_updates_left > 0
        {
            next.torn_updates_left -= 1;
            next.supers[usize::from(updating.copy)] = Super::default();
            self.emit(Action::Fence(p as u8, victim, true), next);
        }
    }

    /// The leases of all victims have ended. Every lease renewed before the seal has expired, and all writes
    /// under it have landed or failed.
    fn wait_out(&mut self, p: usize) {
        let bit = 1 << p;
        let under_way = |process: &Process| process.step == Step::Update && process.right_before & bit != 0;
        if self.state.late_update.at > 0 || self.state.processes.iter().any(under_way) {
            return;
        }
        let mut next = *self.state;
        for process in &mut next.processes {
            if process.right_before & bit != 0 {
                process.right = false;
            }
            process.check_expired |= process.check_before & bit != 0;
        }
        next.processes[p].victims = 0;
        self.silenced(p, &mut next, true);
        self.emit(Action::WaitedOut(p as u8), next);
    }

    /// R8: decides after the second reading of the superblock.
    pub(crate) fn before_claim(&self, p: usize, view: &SuperView, next: &mut State) {
        let me = &mut next.processes[p];
        if self.is_overtaken(view, me.own) {
            if me.claimed {
                reset_process(me);
            } else {
                give_up(me);
            }
            me.step = Step::Begin;
            return;
        }
        if self.config.lease {
            if me.check_expired {
                me.step = Step::Begin;
                return;
            }
            (me.right, me.right_before) = (true, me.check_before);
        }
        self.issue(p, next, &view.state, view.first_to_write() as u8, |state, own| {
            succession::claim(state, own);
        });
    }

    /// Issues a write to the superblock.
    fn issue(
        &self,
        p: usize,
        next: &mut State,
        state: &SuperBlock,
        first: u8,
        change: impl FnOnce(&mut SuperBlock, ostrakon_core::Ballot),
    ) {
        let me = &mut next.processes[p];
        let mut update = *state;
        change(&mut update, self.converter.ballot(me.own));
        update.seq = state.seq + 1;
        me.update = self.converter.copy_of(&update);
        let two = self.config.copies == 2;
        me.copy = if two && self.config.rules.copy_order {
            first
        } else {
            0
        };
        me.second_due = two;
        me.step = Step::Update;
        me.claimed = true;
        me.unnamed = 0;
    }

    pub(crate) fn updating(&mut self, p: usize) {
        let me = self.state.processes[p];
        let process = p as u8;
        let mut landed = *self.state;
        landed.supers[usize::from(me.copy)] = me.update;
        self.landed(&mut landed.processes[p]);
        self.emit(Action::EndUpdate(process), landed);

        if self.state.failing_updates_left > 0 {
            self.update_failed(p);
            if self.state.late_update.at == 0 {
                let mut next = *self.state;
                next.failing_updates_left -= 1;
                next.late_update = late_update(&me);
                next.processes[p] = Process::default();
                self.emit(Action::DieUpdating(process, true), next);
            }
        }
        if self.state.torn_updates_left > 0 {
            let mut next = *self.state;
            next.torn_updates_left -= 1;
            next.supers[usize::from(me.copy)] = Super::default();
            next.processes[p] = Process::default();
            self.emit(Action::DieUpdating(process, false), next);
        }
    }

    /// One write of an update has landed.
    fn landed(&self, me: &mut Process) {
        if me.second_due {
            me.second_due = false;
            me.copy = 1 - me.copy;
            return;
        }
        (me.update, me.copy) = (Super::default(), 0);
        if me.stage == Stage::Claim {
            (me.stage, me.step) = (Stage::Lead, Step::Idle);
        } else {
            reset_process(me);
            me.step = Step::Begin;
        }
    }

    /// The write counts as failed. W has passed, so it can land only if a rule is off.
    fn update_failed(&mut self, p: usize) {
        let me = self.state.processes[p];
        let rules = &self.config.rules;
        let claiming = me.stage == Stage::Claim;
        let mut failed = *self.state;
        failed.failing_updates_left -= 1;
        let process = &mut failed.processes[p];
        (process.update, process.copy, process.second_due) = (Super::default(), 0, false);
        process.step = Step::Stopping;
        process.stage = Stage::Stop;
        self.emit(Action::FailUpdate(p as u8, false), failed);
        if claiming {
            // The process may also claim again.
            let mut again = failed;
            (again.processes[p].stage, again.processes[p].step) = (Stage::Claim, Step::BeforeClaim);
            self.emit(Action::FailUpdate(p as u8, false), again);
        }
        if self.state.late_update.at != 0 {
            return;
        }
        failed.late_update = late_update(&me);
        let process = &mut failed.processes[p];
        if claiming && !rules.no_void_after_claim {
            give_up(process);
            process.step = Step::Begin;
        } else if claiming && !rules.wait_for_failed_claim {
            process.step = Step::Stopping;
        } else if !claiming && !rules.one_ballot {
            reset_process(process);
            process.step = Step::Begin;
        } else {
            return;
        }
        self.emit(Action::FailUpdate(p as u8, true), failed);
    }

    /// A leader stops, renews its lease, or takes part in the region.
    pub(crate) fn lead(&mut self, p: usize) {
        let mut stop = *self.state;
        (stop.processes[p].stage, stop.processes[p].step) = (Stage::Stop, Step::Stopping);
        self.emit(Action::Stop(p as u8), stop);
        if self.config.lease || self.config.keeps_writing {
            let mut cycle = *self.state;
            cycle.processes[p].step = Step::Begin;
            self.emit(Action::Cycle(p as u8), cycle);
        }
    }

    /// Completes a lease check.
    pub(crate) fn end_lease_check(&self, p: usize, view: &SuperView, next: &mut State) {
        let me = &mut next.processes[p];
        if self.is_overtaken(view, me.own) {
            reset_process(me);
            me.step = Step::Begin;
            return;
        }
        if succession::look_gives_right(&self.log_of(me), view, self.converter.ballot(me.own)) {
            self.renew(me);
        } else {
            me.step = Step::Idle;
        }
    }

    /// R9, and the end of a failed claim (R3).
    pub(crate) fn stop(&mut self, p: usize, action: Action, view: &SuperView, mut next: State) {
        let me = &mut next.processes[p];
        let own = self.converter.ballot(me.own);
        match succession::stopping(view, own) {
            Stopping::Over { .. } => {
                reset_process(me);
                me.step = Step::Begin;
            }
            Stopping::Unnamed => {
                me.unnamed = succession::unnamed_readings(view.copies, me.unnamed);
                if succession::may_void(true, me.unnamed) {
                    give_up(me);
                    me.step = Step::Begin;
                }
            }
            Stopping::Named if self.config.lease && !me.right && self.config.rules.stop_within_right => {
                return;
            }
            Stopping::Named => {
                self.issue(
                    p,
                    &mut next,
                    &view.state,
                    view.first_to_write() as u8,
                    succession::stop,
                );
            }
        }
        self.emit(action, next);
    }
}

fn late_update(me: &Process) -> LateUpdate {
    LateUpdate {
        at: me.copy + 1,
        ballot: me.own,
        update: me.update,
        fenced: false,
    }
}
