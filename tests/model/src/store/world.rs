//! The steps between states, and the checks.
//!
//! Two simplifications keep the search small, and hide no violation:
//!
//! - The write of a running leader is one step. When a successor is elected, all writes that the
//!   leader could have under way become *late*. Each may land at any time, be torn, or never land.
//! - A look is one step, together with the request before it and the answer after it. An earlier
//!   request or a later answer would demand less.

use std::fmt;

use ostrakon_core::store::rules::Rule;

use super::device::{At, Block, Device, History};
use super::leader::{Checkpoint, Leader, Stage, Write};
use super::worlds::{Config, Predecessor};

/// What must never happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Violation {
    /// A recovery does not find a request that was answered.
    Lost,
    /// An answer lacks a request that was answered before.
    Stale,
    /// A request was carried out twice.
    Twice,
    /// A recovery applies a record to a state on which it was not decided.
    Mixture,
    /// A recovery is stuck: it finds no root.
    NoRoot,
    /// A recovery is stuck: the map of the newest root is gone.
    NoMap,
    /// A recovery is stuck: the page of the newest root is gone.
    NoPage,
    /// A recovery is stuck: the log ends before a block that is known to be durable.
    LogEndsEarly,
    /// A recovery is stuck: a record is missing between two others.
    Gap,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Act {
    Elected,
    Reads(Stage),
    Writes(At),
    WritesPages,
    Flushes,
    CarriesOut(u8),
    BeginsCheckpoint,
    /// The look confirms this many requests, if it confirms an answer.
    Looks(Option<u8>),
    Lands(At),
    LandsTorn(At),
    LandsInCache(At),
    LostFromCache(At),
}

/// One event, with the term of the leader that causes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step(u8, Act);

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "leader {}: ", self.0)?;
        match self.1 {
            Act::Elected => write!(out, "is elected"),
            Act::Reads(stage) => write!(out, "reads, in stage {stage:?}"),
            Act::Writes(at) => write!(out, "writes {at:?}"),
            Act::WritesPages => write!(out, "writes its page and its map"),
            Act::Flushes => write!(out, "flushes"),
            Act::CarriesOut(request) => write!(out, "carries out request {request}"),
            Act::BeginsCheckpoint => write!(out, "begins a checkpoint"),
            Act::Looks(None) => write!(out, "looks"),
            Act::Looks(Some(requests)) => write!(out, "looks, and answers with {requests} requests"),
            Act::Lands(at) => write!(out, "its late write lands on {at:?}"),
            Act::LandsTorn(at) => write!(out, "its late write tears {at:?}"),
            Act::LandsInCache(at) => write!(out, "its late write of {at:?} reaches only the cache"),
            Act::LostFromCache(at) => write!(out, "the cache loses its write of {at:?}"),
        }
    }
}

/// A late write with its block, or a write in the cache with the block that the medium has.
#[derive(Clone, Copy, Hash, Debug)]
struct Loose {
    term: u8,
    generation: u8,
    write: Write,
}

#[derive(Clone, Hash, Debug)]
pub(super) struct State {
    device: Device,
    /// The newest leader, and one earlier leader that still runs.
    leaders: [Option<Leader>; 2],
    late: Vec<Loose>,
    cached: Vec<Loose>,
    /// The longest history that an answer has shown.
    answered: History,
    /// Counters for the limits of the world.
    terms: u8,
    requests: u8,
    checkpoints: u8,
    landings: u8,
}

pub(super) type Successor = (Step, Result<State, Violation>);

impl State {
    pub(super) fn new() -> Self {
        Self {
            device: Device::new(),
            leaders: [None; 2],
            late: Vec::new(),
            cached: Vec::new(),
            answered: History::default(),
            terms: 0,
            requests: 0,
            checkpoints: 0,
            landings: 0,
        }
    }

    /// A recovery must find all that was answered.
    pub(super) fn check(&self, config: &Config) -> Result<(), Violation> {
        match Leader::recover(config, &self.device)? {
            found if found.has_repeat() => Err(Violation::Twice),
            found if found.begins_with(self.answered) => Ok(()),
            _ => Err(Violation::Lost),
        }
    }

    pub(super) fn successors(&self, config: &Config, out: &mut Vec<Successor>) {
        let mut world = World {
            config,
            state: self,
            out,
        };
        world.elections();
        for (index, leader) in self.leaders.iter().enumerate() {
            let Some(leader) = leader else { continue };
            world.reads(index, leader);
            world.looks(index, leader);
            if index == 0 || config.predecessor != Predecessor::Thawed {
                world.requests(index, leader);
                world.writes(index, leader);
            }
        }
        world.faults();
    }

    fn write_durably(&mut self, (at, block): Write) {
        self.cached.retain(|cached| cached.write.0 != at);
        self.device.write(at, block);
    }

    fn write_to_cache(&mut self, mut loose: Loose) {
        let (at, block) = loose.write;
        let earlier = self.cached.iter().find(|cached| cached.write.0 == at);
        loose.write.1 = earlier.map_or(self.device.read(at), |cached| cached.write.1);
        self.write_durably((at, block));
        self.cached.push(loose);
    }

    /// The design assumes that a generation is quiet when its turn comes again.
    fn end_old_generations(&mut self, config: &Config, marker: u8) {
        let is_old = |generation| generation + config.quiet_after <= marker;
        self.late.retain(|late| !is_old(late.generation));
        self.cached.retain(|cached| !is_old(cached.generation));
        self.leaders[1].take_if(|leader| leader.number != marker && is_old(leader.number));
    }

    /// All writes that this leader may have under way become late.
    fn fence(&mut self, config: &Config, leader: &Leader) {
        if self.landings < config.late {
            let writes = leader.log_writes(config).chain(leader.page_writes(config));
            let writes = writes
                .chain(leader.marker_write())
                .chain(leader.root_write(config));
            self.late.extend(writes.map(|write| loose(leader, write)));
        }
    }

    fn take_late(&mut self, config: &Config, index: usize) {
        self.late.remove(index);
        self.landings += 1;
        if self.landings == config.late {
            self.late.clear();
        }
    }

    fn answer(&mut self, shown: History, is_read: bool) -> Result<(), Violation> {
        if shown.begins_with(self.answered) {
            self.answered = shown;
        } else if is_read || !self.answered.begins_with(shown) {
            return Err(Violation::Stale);
        }
        Ok(())
    }
}

const fn loose(leader: &Leader, write: Write) -> Loose {
    Loose {
        term: leader.term,
        generation: leader.number,
        write,
    }
}

/// Collects the successors of one state.
struct World<'a> {
    config: &'a Config,
    state: &'a State,
    out: &'a mut Vec<Successor>,
}

impl World<'_> {
    fn step(&mut self, step: Step, change: impl FnOnce(&mut State)) {
        let mut next = self.state.clone();
        change(&mut next);
        self.out.push((step, Ok(next)));
    }

    fn act(&mut self, index: usize, act: Act, change: impl FnOnce(&mut State, &mut Leader)) {
        let mut leader = self.state.leaders[index].expect("the leader runs");
        self.step(Step(leader.term, act), |state| {
            change(state, &mut leader);
            state.leaders[index] = Some(leader);
        });
    }

    /// A new leader begins at any moment. Either of the two earlier ones may run on.
    fn elections(&mut self) {
        let (config, [newest, earlier]) = (self.config, self.state.leaders);
        if self.state.terms == config.leaders {
            return;
        }
        let runs_on = |leader: &Leader| match config.predecessor {
            Predecessor::Dead => false,
            Predecessor::Thawed | Predecessor::Unfenced => {
                matches!(leader.stage, Stage::FirstRoot | Stage::Replay | Stage::Serving)
            }
            Predecessor::UnfencedFromRoots => {
                !matches!(leader.stage, Stage::Opening | Stage::Marker | Stage::Roots)
            }
            Predecessor::UnfencedFromStart => true,
        };
        let survivors = [newest.filter(runs_on), earlier].into_iter().flatten();
        for survivor in survivors.map(Some).chain([None]) {
            self.step(Step(self.state.terms + 1, Act::Elected), |state| {
                let is_thawed = config.predecessor == Predecessor::Thawed;
                let dies = |leader: &Leader| survivor.is_none_or(|survivor| survivor.term != leader.term);
                let fenced = [
                    earlier.filter(|leader| !is_thawed && dies(leader)),
                    newest.filter(|leader| is_thawed || dies(leader)),
                ];
                for leader in fenced.iter().flatten() {
                    state.fence(config, leader);
                }
                state.terms += 1;
                state.leaders = [Some(Leader::new(state.terms)), survivor];
            });
        }
    }

    fn reads(&mut self, index: usize, leader: &Leader) {
        let is_fleeting = (2..2 + self.config.fleeting).contains(&leader.term);
        if !leader.may_read(self.config) || is_fleeting && leader.stage == Stage::Roots {
            return;
        }
        let (mut next, step) = (*leader, Step(leader.term, Act::Reads(leader.stage)));
        match next.read(self.config, &self.state.device) {
            Ok(()) => self.step(step, |state| state.leaders[index] = Some(next)),
            // A leader that is stuck writes nothing more, as if it had died.
            Err(Violation::LogEndsEarly) if self.config.may_get_stuck => {}
            Err(violation) if index == 0 => self.out.push((step, Err(violation))),
            Err(_) => {}
        }
    }

    /// A look that fails ends the leader. That needs no step, because any leader may do nothing.
    fn looks(&mut self, index: usize, leader: &Leader) {
        let (config, rules) = (self.config, self.config.rules);
        let marker = self.state.device.marker(leader.number + 1);
        if !rules.look_succeeds(leader.number.into(), marker.map(u64::from)) {
            return;
        }
        if leader.checkpoint == Checkpoint::Durable {
            self.act(index, Act::Looks(None), |_, leader| leader.settle(config, true));
        }
        let confirms = |back: &u8| rules.look_confirms(leader.durable.into(), (leader.end - back).into());
        let Some(back) = (0..=leader.end)
            .find(confirms)
            .filter(|_| leader.stage == Stage::Serving)
        else {
            return;
        };
        let (mut next, shown) = (self.state.clone(), leader.history.without_last(back));
        let step = Step(leader.term, Act::Looks(Some(shown.length())));
        self.out
            .push((step, next.answer(shown, back == 0).map(|()| next)));
    }

    fn requests(&mut self, index: usize, leader: &Leader) {
        let (config, state) = (self.config, self.state);
        for log_from in leader.cuts().filter(|_| state.checkpoints < config.checkpoints) {
            self.act(index, Act::BeginsCheckpoint, |state, leader| {
                state.checkpoints += 1;
                leader.begin_checkpoint(config, log_from);
            });
        }
        if leader.stage != Stage::Serving || state.requests == config.requests || !leader.has_room(config) {
            return;
        }
        // A client sends a request again until it is answered. A kept result needs no record.
        let is_open = leader.history.length() > state.answered.length();
        let again = (is_open && !config.rules.hold(Rule::KeepResult)).then(|| leader.history.last());
        for request in again.into_iter().chain([state.requests + 1]) {
            self.act(index, Act::CarriesOut(request), |state, leader| {
                state.requests += 1;
                leader.carry_out(config, request);
            });
        }
    }

    fn writes(&mut self, index: usize, leader: &Leader) {
        let config = self.config;
        let log = leader.log_writes(config).next();
        for (at, block) in [leader.marker_write(), log, leader.root_write(config)]
            .into_iter()
            .flatten()
        {
            self.act(index, Act::Writes(at), |state, leader| {
                state.write_durably((at, block));
                leader.wrote(config, block);
                if let Block::Marker(number) = block {
                    state.end_old_generations(config, number);
                }
            });
        }
        match leader.checkpoint {
            Checkpoint::Pages(..) if config.cache => self.act(index, Act::WritesPages, |state, leader| {
                for write in leader.page_writes(config) {
                    state.write_to_cache(loose(leader, write));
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
                state.cached.retain(|cached| cached.term != leader.term);
                leader.checkpoint = Checkpoint::Root;
            }),
            _ => {}
        }
    }

    fn faults(&mut self) {
        let state = self.state;
        for (index, late) in state.late.iter().enumerate() {
            self.land(index, late);
        }
        let runs = |term| state.leaders.iter().flatten().any(|leader| leader.term == term);
        for cached in state.cached.iter().filter(|cached| !runs(cached.term)) {
            let step = Step(cached.term, Act::LostFromCache(cached.write.0));
            self.step(step, |state| state.write_durably(cached.write));
        }
    }

    fn land(&mut self, index: usize, late: &Loose) {
        let (config, (at, block)) = (self.config, late.write);
        self.step(Step(late.term, Act::Lands(at)), |state| {
            state.take_late(config, index);
            state.write_durably(late.write);
            if let Some(thawed) = state.leaders[1]
                .as_mut()
                .filter(|leader| leader.term == late.term)
            {
                thawed.wrote(config, block);
            }
        });
        // A torn block has old and new sectors. So it is whole if both are the same.
        if config.tears_equal_bytes || self.state.device.read(at) != block {
            self.step(Step(late.term, Act::LandsTorn(at)), |state| {
                state.take_late(config, index);
                state.write_durably((at, Block::Invalid));
            });
        }
        if config.caches_durable_writes {
            self.step(Step(late.term, Act::LandsInCache(at)), |state| {
                state.take_late(config, index);
                state.write_to_cache(*late);
            });
        }
    }
}
