//! The steps between states, and the checks.
//!
//! Two simplifications keep the search small, and hide no violation:
//!
//! - The write of a running leader is one step. When a successor is elected, all writes that the leader could
//!   have in flight become *late*. Each may land at any time, be torn, or never land.
//! - A leadership check is one step, together with the request before it and the response after it. An
//!   earlier request or a later response would be a weaker constraint. Likewise, a read that finds corruption
//!   is one step with its check.

use ostrakon_core::store::rules::{Rule, TURNS};

use super::Violation;
use super::config::{Config, Predecessor};
use super::device::{At, Block, Copies, Device, History, Write};
use super::hosts::{self, HandoverState};
use super::leader::{Checkpoint, Leader, Stage};
use super::search::{Model, Successors};
use super::step::{Act, Step};

/// A late write with its block, or a write in the cache with the block that the medium has.
#[derive(Clone, Copy, Hash, Debug)]
pub(super) struct PendingWrite {
    /// The id of the leader.
    pub(super) writer: u8,
    generation: u8,
    write: Write,
}

#[derive(Clone, Hash, Debug)]
pub(super) struct State {
    pub(super) device: Device,
    /// The newest leader, and one earlier leader that still runs. With seats, the process of each
    /// host.
    pub(super) leaders: [Option<Leader>; 3],
    pub(super) late: Vec<PendingWrite>,
    pub(super) cached: Vec<PendingWrite>,
    pub(super) moved: HandoverState,
    /// The longest history that a response has shown.
    pub(super) acknowledged: History,
    /// Counters for the limits of the world.
    pub(super) terms: u8,
    requests: u8,
    checkpoints: u8,
    pub(super) growths: u8,
    pub(super) landings: u8,
    damaged: u8,
    lost_writes: u8,
}

impl Model for Config {
    type State = State;
    type Step = Step;

    fn first(&self) -> State {
        State {
            device: Device::new(|turn| hosts::first_host(self, turn)),
            moved: HandoverState::NotBegun,
            leaders: [None; _],
            late: Vec::new(),
            cached: Vec::new(),
            acknowledged: History::default(),
            terms: 0,
            requests: 0,
            checkpoints: 0,
            growths: 0,
            landings: 0,
            damaged: 0,
            lost_writes: 0,
        }
    }

    /// Recovery must find every acknowledged request.
    fn check(&self, before: &State, state: &State) -> Result<(), Violation> {
        if state.device == before.device
            && (state.acknowledged, state.moved) == (before.acknowledged, before.moved)
        {
            return Ok(());
        }
        match Leader::recover(self, &state.device) {
            Ok(found) if found.has_repeat() => Err(Violation::AppliedTwice),
            Ok(found) if found.begins_with(state.acknowledged) => hosts::check_progress(self, state),
            Ok(_) => Err(Violation::Lost),
            Err(Violation::NoRoot) if self.may_lose_root => Ok(()),
            Err(Violation::NoRoot | Violation::NoMap | Violation::NoPage | Violation::LogEndsEarly)
                if state.lost_writes > 0 =>
            {
                Ok(())
            }
            Err(stuck) => Err(stuck),
        }
    }

    fn successors(&self, state: &State, out: &mut Successors<Self>) {
        let mut world = World {
            config: self,
            state,
            out,
        };
        match self.seats {
            None => world.elections(),
            Some(seats) => world.hosts(seats),
        }
        for (index, leader) in state.leaders.iter().enumerate() {
            let Some(leader) = leader else { continue };
            world.reads(index, leader);
            world.checks_leadership(index, leader);
            if index == 0 || self.seats.is_some() || self.predecessor != Predecessor::Resumed {
                world.requests(index, leader);
                world.growths(index, leader);
                world.writes(index, leader);
            }
        }
        world.faults();
    }
}

impl State {
    pub(super) fn write_durably(&mut self, write: Write) {
        self.cached.retain(|cached| cached.write.at != write.at);
        self.device.write(write);
    }

    pub(super) fn tear(&mut self, write: Write) {
        self.cached.retain(|cached| cached.write.at != write.at);
        self.device.tear(write);
    }

    fn write_to_cache(&mut self, mut pending: PendingWrite) {
        let write = pending.write;
        let earlier = self.cached.iter().find(|cached| cached.write.at == write.at);
        pending.write.block = earlier.map_or(self.device.read(write.at), |cached| cached.write.block);
        self.write_durably(write);
        self.cached.push(pending);
    }

    /// The design assumes that an epoch has stopped writing before its block set (turn) is reused.
    fn end_old_generations(&mut self, config: &Config, marker: u8) {
        let is_old = |generation| generation + config.quiet_after <= marker;
        self.late.retain(|late| !is_old(late.generation));
        self.cached.retain(|cached| !is_old(cached.generation));
        self.leaders[1].take_if(|leader| leader.number != marker && is_old(leader.number));
    }

    /// All writes that this leader may have in flight become late.
    pub(super) fn fence(&mut self, config: &Config, leader: &Leader) {
        if self.landings < config.late {
            let writes = leader.open_writes(config);
            self.late.extend(writes.map(|write| pending(leader, write)));
        }
    }

    /// `rest` is the copy of this late write that may still land.
    fn take_late(&mut self, config: &Config, index: usize, rest: Option<Copies>) {
        match rest {
            Some(rest) => self.late[index].write.copies = rest,
            None => _ = self.late.remove(index),
        }
        self.count_landing(config);
    }

    pub(super) fn count_landing(&mut self, config: &Config) {
        self.landings += 1;
        if self.landings == config.late {
            self.late.clear();
        }
    }

    fn answer(&mut self, shown: History, is_read: bool) -> Result<(), Violation> {
        if shown.begins_with(self.acknowledged) {
            self.acknowledged = shown;
        } else if is_read || !self.acknowledged.begins_with(shown) {
            return Err(Violation::Stale);
        }
        Ok(())
    }
}

impl PendingWrite {
    pub(super) fn turn(&self) -> u8 {
        self.write.at.turn().unwrap_or(self.generation % TURNS as u8)
    }
}

fn pending(leader: &Leader, write: Write) -> PendingWrite {
    PendingWrite {
        writer: leader.id(),
        generation: leader.number,
        write,
    }
}

/// Collects the successors of one state.
pub(super) struct World<'a> {
    pub(super) config: &'a Config,
    pub(super) state: &'a State,
    out: &'a mut Successors<Config>,
}

impl World<'_> {
    pub(super) fn step(&mut self, step: Step, change: impl FnOnce(&mut State)) {
        let mut next = self.state.clone();
        change(&mut next);
        self.out.push((step, Ok(next)));
    }

    pub(super) fn act(&mut self, index: usize, act: Act, change: impl FnOnce(&mut State, &mut Leader)) {
        let mut leader = self.state.leaders[index].expect("the leader runs");
        self.step(Step(leader.id(), act), |state| {
            change(state, &mut leader);
            state.leaders[index] = Some(leader);
        });
    }

    /// A new leader begins at any moment. Either of the two earlier ones may run on.
    fn elections(&mut self) {
        let config = self.config;
        let [newest, earlier, _] = self.state.leaders;
        if self.state.terms == config.leaders {
            return;
        }
        let keeps_running = |leader: &Leader| match config.predecessor {
            Predecessor::Dead => false,
            Predecessor::Resumed | Predecessor::Unfenced => {
                matches!(
                    leader.stage,
                    Stage::FirstRoot | Stage::Replay | Stage::Serving | Stage::Committing
                )
            }
            Predecessor::UnfencedFromRoots => !matches!(
                leader.stage,
                Stage::Opening | Stage::Marker { .. } | Stage::Roots(_)
            ),
            Predecessor::UnfencedFromStart => true,
        };
        let survivors = [newest.filter(keeps_running), earlier].into_iter().flatten();
        for survivor in survivors.map(Some).chain([None]) {
            self.step(Step(self.state.terms + 1, Act::Elected), |state| {
                let is_resumed = config.predecessor == Predecessor::Resumed;
                let dies = |leader: &Leader| survivor.is_none_or(|survivor| survivor.term != leader.term);
                let fenced = [
                    earlier.filter(|leader| !is_resumed && dies(leader)),
                    newest.filter(|leader| is_resumed || dies(leader)),
                ];
                for leader in fenced.iter().flatten() {
                    state.fence(config, leader);
                }
                state.terms += 1;
                state.leaders = [Some(Leader::new(state.terms)), survivor, None];
            });
        }
    }

    fn reads(&mut self, index: usize, leader: &Leader) {
        let reports = || {
            let is_confirmed = leader.passes_leadership_check(self.config, &self.state.device);
            self.state.lost_writes == 0 && (is_confirmed || !self.config.rules.hold(Rule::DoubtDamage))
        };
        if leader.misses_page(&self.state.device) && reports() {
            self.out.push((
                Step(leader.id(), Act::ReportsPage),
                Err(Violation::FalseCorruption),
            ));
        }
        let is_short_lived = (2..2 + self.config.short_lived).contains(&leader.term);
        if !leader.may_read(self.config) || is_short_lived && leader.stage == Stage::Roots(0) {
            return;
        }
        let mut next = *leader;
        let step = Step(leader.id(), Act::Reads(leader.stage));
        let config = self.config;
        match next.read_and_check(config, &self.state.device) {
            // A leader that stops needs no step, because any leader may do nothing.
            Ok(()) if next.stage == Stage::Stopped => {}
            Ok(()) => self.step(step, |state| state.set_reader(config, index, next)),
            Err(Violation::NoRoot) if self.config.may_lose_root => {}
            Err(_) if reports() => self.out.push((step, Err(Violation::FalseCorruption))),
            Err(_) => {}
        }
    }

    /// A failed leadership check stops the leader. That needs no step, because any leader may do nothing.
    fn checks_leadership(&mut self, index: usize, leader: &Leader) {
        let config = self.config;
        let rules = self.config.rules;
        if !leader.passes_leadership_check(config, &self.state.device) {
            return;
        }
        if leader.checkpoint == Checkpoint::Durable {
            self.act(index, Act::ChecksLeadership(None), |_, leader| {
                leader.settle(config, true);
            });
        }
        if leader.stage != Stage::Serving {
            return;
        }
        let confirms = |back: &u8| rules.look_confirms(leader.durable.into(), (leader.end - back).into());
        let Some(back) = (0..=leader.end).find(confirms) else {
            return;
        };
        let mut next = self.state.clone();
        let shown = leader.history.without_last(back);
        let step = Step(leader.id(), Act::ChecksLeadership(Some(shown.length())));
        self.out
            .push((step, next.answer(shown, back == 0).map(|()| next)));
    }

    fn requests(&mut self, index: usize, leader: &Leader) {
        let config = self.config;
        let state = self.state;
        if leader.may_begin_checkpoint() && state.checkpoints < config.checkpoints {
            for log_from in leader.cuts() {
                self.act(index, Act::BeginsCheckpoint, |state, leader| {
                    state.checkpoints += 1;
                    leader.begin_checkpoint(config, log_from);
                });
            }
        }
        let has_request = state.requests < config.requests && state.terms > config.idle_leaders;
        if leader.stage != Stage::Serving || !has_request || !leader.has_room(config) {
            return;
        }
        // A client sends a request again until it is answered. A kept result needs no record.
        let is_open = leader.history.length() > state.acknowledged.length();
        let again = (is_open && !config.rules.hold(Rule::KeepResult)).then(|| leader.history.last());
        for request in again.into_iter().chain([state.requests + 1]) {
            self.act(index, Act::Executes(request), |state, leader| {
                state.requests += 1;
                leader.carry_out(config, request);
            });
        }
    }

    fn writes(&mut self, index: usize, leader: &Leader) {
        let config = self.config;
        if let Some(write) = leader.root_write(config)
            && self.state.lost_writes < config.lost_writes
        {
            self.act(index, Act::LosesWrite(write.at), |state, leader| {
                state.lost_writes += 1;
                leader.wrote(config, write.block);
            });
        }
        for write in leader.next_writes(config) {
            self.act(index, Act::Writes(write.at, write.copies), |state, leader| {
                state.write_durably(write);
                leader.wrote(config, write.block);
                if let Block::Marker(number, None) = write.block {
                    state.end_old_generations(config, number);
                } else if leader.stage == Stage::HandedOver {
                    state.moved = HandoverState::Done;
                }
            });
        }
        match leader.checkpoint {
            Checkpoint::Pages(..) if config.cache => self.act(index, Act::WritesPages, |state, leader| {
                for write in leader.page_writes(config) {
                    state.write_to_cache(pending(leader, write));
                }
                leader.checkpoint = Checkpoint::Flush;
            }),
            Checkpoint::Pages(..) => self.act(index, Act::WritesPages, |state, leader| {
                for write in leader.page_writes(config) {
                    state.write_durably(write);
                }
                leader.checkpoint = Checkpoint::Root;
            }),
            // A flush covers only the writes of its own host.
            Checkpoint::Flush => self.act(index, Act::Flushes, |state, leader| {
                state.cached.retain(|cached| cached.writer != leader.id());
                leader.checkpoint = Checkpoint::Root;
            }),
            _ => {}
        }
    }

    fn faults(&mut self) {
        let state = self.state;
        for (index, late) in state.late.iter().enumerate() {
            for &copies in self.config.parts(late.write) {
                self.land(index, late, copies);
            }
        }
        let runs = |id| state.leaders.iter().flatten().any(|leader| leader.id() == id);
        for cached in state.cached.iter().filter(|cached| !runs(cached.writer)) {
            let step = Step(cached.writer, Act::LostFromCache(cached.write.at));
            self.step(step, |state| state.write_durably(cached.write));
        }
        if state.damaged < self.config.damage {
            let config = self.config;
            for at in At::all().filter(|at| config.splits(at.kind())) {
                self.damage(at);
            }
        }
    }

    fn damage(&mut self, at: At) {
        for (copies, block) in [Copies::First, Copies::Second]
            .into_iter()
            .zip(self.state.device.copies(at))
        {
            if *block != Block::Invalid {
                self.step(Step(0, Act::Damaged(at, copies)), |state| {
                    state.device.write(Write::new(at, Block::Invalid).only(copies));
                    state.damaged += 1;
                });
            }
        }
    }

    fn land(&mut self, index: usize, late: &PendingWrite, copies: Copies) {
        let config = self.config;
        let write = late.write.only(copies);
        let at = write.at;
        let rest = late.write.copies.without(copies);
        self.step(Step(late.writer, Act::Lands(at, copies)), |state| {
            state.take_late(config, index, rest);
            state.write_durably(write);
            let completes =
                |leader: &&mut Leader| leader.host.is_none() && leader.term == late.writer && rest.is_none();
            if let Some(resumed) = state.leaders[1].as_mut().filter(completes) {
                resumed.wrote(config, write.block);
            }
        });
        if !config.tears(write) {
            return;
        }
        self.step(Step(late.writer, Act::LandsTorn(at, copies)), |state| {
            state.take_late(config, index, None);
            state.tear(if config.tears_equal_bytes {
                Write::new(at, Block::Invalid).only(copies)
            } else {
                write
            });
        });
        if config.caches_durable_writes {
            self.step(Step(late.writer, Act::LandsInCache(at)), |state| {
                state.take_late(config, index, None);
                // The next process of a host has the same id, but did not issue this write.
                let writer = if config.seats.is_some() { 0 } else { late.writer };
                state.write_to_cache(PendingWrite { writer, ..*late });
            });
        }
    }
}
