//! Storms of failed takeovers. Each winner is reset before its claim, so the election log fills. Some
//! winners freeze before the first write of their entry, and resume when the log is full, so that it
//! overflows (R12). Then the faults stop, and a leader is required.

use std::collections::BTreeSet;

use ostrakon_core::bounds::{LOG_ENTRIES_MAX, Limits, VOTERS_MAX};
use ostrakon_core::format::RegionBlock;
use ostrakon_core::platform::checksum::portable;
use ostrakon_core::{Ballot, BlockNo};

use super::clock::Time;
use super::dice::Dice;
use super::options::{FenceKind, Span};
use super::scenario::voters;
use super::trace::TraceMode;
use super::world::{SimEvent, World};

/// The longest time between two resets.
const ROUND_TIME_MAX: Time = 8_000_000;

/// These runs have so many electors that their log lacks room before it is half full.
const CROWD_ONE_IN: u64 = 16;

/// The state of a storm.
#[derive(Clone, Copy, Debug, Default)]
pub struct Storm {
    /// The next winner freezes before the first write of its entry.
    freezes_winner: bool,
    /// The host of the newest winner, until it is reset.
    winner: Option<usize>,
}

/// The world of this seed. Odd seeds have electors.
pub(super) fn world(seed: u64, trace_mode: TraceMode) -> World {
    let mut dice = Dice::new(seed);
    let quorum = dice.between(1, 2);
    let mut spare = dice.between(quorum, 3);
    if seed % CROWD_ONE_IN == CROWD_ONE_IN - 1 {
        spare = dice.between(12, VOTERS_MAX as u64) - quorum;
    }
    let mut options = voters((quorum + spare) as usize).quorum(quorum as u16).options;
    options.write_time_max_ms = dice.between(2_000, 3_000);
    options.disk.latency = Span(500, dice.scattered(1_000, 4_000));
    options.restart_after = Some(Span(10_000, 100_000));
    if dice.one_in(6) {
        (options.fence.kind, options.fence_time_max_ms) = (FenceKind::PowerOff, 10_000);
    }
    if dice.one_in(4) {
        options.fence.refuse_ppm = 50_000;
    }
    if seed % 2 == 1 {
        options.for_electors();
        (options.silence_max_ms, options.one_buffer) = (600, dice.one_in(2));
    }
    let mut world = World::new(options, dice, trace_mode);
    world.storm = Some(Storm::default());
    world
}

impl World {
    /// Runs the storm of this world, and then requires a leader.
    pub(super) fn run_storm(&mut self) {
        for host in 0..self.hosts.len() {
            self.at(0, SimEvent::Start(host));
        }
        self.chaos = true;
        let limit = if self.uses_electors() {
            Limits::ELECTOR.log_entries
        } else {
            LOG_ENTRIES_MAX
        };
        for _ in 0..2 * limit {
            let running = self.hosts.len() - self.frozen_hosts().len();
            let freezes = running > self.options.quorum_count.into();
            if !freezes && self.ballots_in_region() + running > limit {
                break;
            }
            self.fail_takeover(freezes, ROUND_TIME_MAX);
        }
        for host in self.frozen_hosts() {
            self.resume(host);
            let moment = self.dice.scattered(1_000, 20_000);
            self.run_until(self.now + moment);
            if !self.dice.one_in(4) {
                self.crash(host);
            }
        }
        // These resets interrupt the recovery.
        for _ in 0..self.dice.below(4) {
            let time = self.dice.scattered(200_000, ROUND_TIME_MAX);
            self.fail_takeover(false, time);
        }
        self.heal_all();
        self.expect_convergence();
    }

    fn frozen_hosts(&self) -> Vec<usize> {
        let is_frozen = |&host: &usize| {
            self.hosts[host]
                .process
                .as_ref()
                .is_some_and(|process| process.paused)
        };
        (0..self.hosts.len()).filter(is_frozen).collect()
    }

    /// Resets the next winner, or any host if there is none within `time`. Most resets hit all hosts
    /// that run, so that none stays long enough to purge (R11).
    fn fail_takeover(&mut self, freezes_winner: bool, time: Time) {
        self.storm = Some(Storm {
            freezes_winner,
            winner: None,
        });
        let end = self.now + time;
        self.at(end, SimEvent::Nothing);
        let winner = |world: &Self| world.storm.and_then(|storm| storm.winner);
        while self.now < end && winner(self).is_none() && self.step() {}
        let victim = winner(self).unwrap_or_else(|| self.dice.below(self.hosts.len() as u64) as usize);
        self.storm = Some(Storm::default());
        // A seal takes more than 28 requests.
        let writing = self.options.disk.latency.1 * self.dice.between(2, 12);
        self.run_until(self.now + writing);
        let frozen = self.frozen_hosts();
        let hits_all = !self.dice.one_in(12);
        for host in (0..self.hosts.len()).filter(|host| !frozen.contains(host)) {
            if hits_all || host == victim {
                self.crash(host);
            }
        }
    }

    /// The voter of this host has won.
    pub(super) const fn note_winner(&mut self, host: usize) {
        if let Some(storm) = &mut self.storm {
            storm.winner = Some(host);
        }
    }

    /// Whether the storm freezes a process with this write, because it is the first of its entry.
    pub(super) fn freezes_winner(&mut self, at: BlockNo, bytes: &[u8]) -> bool {
        let Some(storm) = self.storm.as_mut().filter(|storm| storm.freezes_winner) else {
            return false;
        };
        let has_own_entry = match RegionBlock::decode(bytes, at, self.volume, portable) {
            Ok(RegionBlock::Written(head, mut log)) => log.any(|entry| Some(entry.ballot) == head.own),
            _ => false,
        };
        storm.freezes_winner = !has_own_entry;
        has_own_entry
    }

    /// The number of entries that a collect needs room for.
    fn ballots_in_region(&self) -> usize {
        let listed = self.check.region.iter().flat_map(|view| &view.carries);
        let ballots: BTreeSet<Ballot> = listed.copied().collect();
        let stands = |ballot: &&Ballot| !self.check.silent_up_to.covers(**ballot) && !self.is_void(**ballot);
        ballots.iter().filter(stands).count()
    }
}
