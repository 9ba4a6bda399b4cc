//! Options that only some runs have.

use ostrakon_core::bounds::{PAIR_VOTERS_MAX, ROUND_TRIP_MAX, VOTERS_MAX};
use ostrakon_core::format::Kind;
use ostrakon_core::format::VolumeFormat;

use super::{FaultKind, Options, Span};
use crate::clock::Time;
use crate::dice::Dice;
use crate::host_fault::{HostFault, SLOWER};
use crate::machine::Rules;
use crate::program::ProgramProfile;
use crate::quorum_first::{OtherVoters, QuorumFirst};

/// One run in this many has faults for longer. More of them would show more failovers, but would
/// take more time.
const LONGER_ONE_IN: u64 = 8;

/// The additional time is enough for this many failovers.
const FAILOVERS: u64 = 2;

/// Only worlds of at most this many hosts get more time, because larger ones are slow.
const LONGER_HOSTS_MAX: usize = 6;

/// One run in this many has no such limit.
const ENDLESS_ONE_IN: u64 = 16;

/// One run in this many has a fault that other runs do not have.
const RARE_ONE_IN: u64 = 8;

/// With this many clients, a run takes long.
const MANY_CLIENTS: usize = 5;

/// A quorum can count on a voter whose cycle takes at most this long. See "Slow voters" in
/// `docs/internals/design.md`.
const NEEDED_CYCLE_MAX: Time = 10_000_000;

/// Makes a second seed from the seed of a run.
const EXTRAS: u64 = 0x65_78_74_72_61_73;

impl Options {
    /// Draws the options that only some runs have. They use their own random numbers. So a new
    /// option does not change the runs without it.
    pub fn draw_extras(&mut self, seed: u64) {
        let mut dice = Dice::new(seed ^ EXTRAS);
        let quorum_first = dice.one_in(4);
        let plan = QuorumFirst::draw(&mut dice, self.voters);
        self.quorum_first = quorum_first.then_some(plan);
        if dice.one_in(LONGER_ONE_IN) && self.hosts() <= LONGER_HOSTS_MAX {
            self.longer_ms = FAILOVERS * self.failover_ms();
            self.chaos_ms += self.longer_ms;
        }
        if dice.one_in(ENDLESS_ONE_IN) {
            self.chaos_events = u64::MAX;
        }
        if dice.one_in(RARE_ONE_IN) {
            let weight = dice.scattered(5, 60) as u32;
            // Nodes of 2019 trust any server, and never promised more.
            if self.rules == Rules::Ours {
                self.chaos.weights[FaultKind::Impostor as usize] = weight;
            }
        }
        if dice.one_in(RARE_ONE_IN) {
            self.unmount_time_max_ms = Some(dice.scattered(100, 30_000));
        }
        let handicapped = dice.one_in(2);
        let mut host_fault = HostFault::draw(&mut dice);
        if host_fault == HostFault::SlowDisk && self.silence.has_lease() {
            // The lease is made for the other disks.
            host_fault = HostFault::PortTaken;
        }
        if let (true, Some(plan)) = (handicapped, &mut self.quorum_first) {
            plan.rest = OtherVoters::Handicapped(host_fault);
        }
        if dice.one_in(2) {
            self.program = ProgramProfile::draw(&mut dice);
        }
        if dice.one_in(2) {
            self.fence.late_ppm = dice.scattered(10_000, 1_000_000) as u32;
        }
        for rare in [FaultKind::LoseRegion, FaultKind::RefuseWrites] {
            if dice.one_in(RARE_ONE_IN) {
                self.chaos.weights[rare as usize] = dice.scattered(2, 30) as u32;
            }
        }
        if dice.one_in(RARE_ONE_IN) {
            self.draw_high_latency(&mut dice);
        }
        if dice.one_in(RARE_ONE_IN) {
            self.clients_max = self.hosts() as u32;
        }
        if dice.one_in(RARE_ONE_IN) {
            self.draw_partitions(&mut dice);
        }
        if dice.one_in(RARE_ONE_IN) {
            self.draw_degraded(&mut dice);
        }
        if dice.one_in(2) {
            self.net.unproven_ppm = dice.scattered(10_000, 1_000_000) as u32;
        }
        if dice.one_in(RARE_ONE_IN) {
            self.disk.super_error_ppm = dice.scattered(10_000, 300_000) as u32;
        }
        // `FaultKind::RefuseWrites` hits the doorbells of electors.
        if dice.one_in(RARE_ONE_IN) && self.rules == Rules::Ours {
            self.draw_wear(&[Kind::Doorbell], &mut dice);
        }
        // An evicted voter keeps its slot for a while, so a pair's volume needs one to spare.
        if dice.below(5) < 3 && self.voters < PAIR_VOTERS_MAX && self.rules == Rules::Ours {
            self.format = VolumeFormat::Pair;
        }
    }

    /// Lets a block of one of these kinds wear out.
    pub(crate) fn draw_wear(&mut self, kinds: &[Kind], dice: &mut Dice) {
        let writes = dice.scattered(1, 15) as u32 - 1;
        self.disk.wears_out = dice.pick(kinds).map(|kind| (kind, writes));
    }

    /// Draws round trips up to the longest that the design supports. Some of these runs have up to
    /// the largest number of voters.
    fn draw_high_latency(&mut self, dice: &mut Dice) {
        let most = dice.scattered(ROUND_TRIP_MAX.0 / 20, ROUND_TRIP_MAX.0 / 2);
        self.net.delay = Span(most / 2, most);
        if dice.one_in(8) && self.clients < MANY_CLIENTS {
            self.voters = dice.between(7, VOTERS_MAX as u64) as usize;
            self.quorum_count = self.voters as u16 / 2 + 1;
            self.clients_max += VOTERS_MAX as u32;
        }
    }

    /// Draws links that stay cut. Each voter still reaches a quorum, if enough of them live.
    fn draw_partitions(&mut self, dice: &mut Dice) {
        // A leader that nobody ever reached yields once a minute.
        if self.quorum_count < 2 || self.unreachable.is_some() {
            return;
        }
        let links = dice.scattered(1, 2 * self.hosts() as u64);
        for _ in 0..links {
            let [voter, other] = [self.voters, self.hosts()].map(|hosts| dice.below(hosts as u64) as usize);
            let known = self.is_partitioned(voter, other);
            self.partitioned.push((voter, other));
            let lonely = other >= self.voters && self.voters_out_of_reach(other) == self.voters;
            if voter == other || known || lonely || self.voters_needed() > self.voters {
                self.partitioned.pop();
            }
        }
        if !self.partitioned.is_empty() {
            self.quorum_first = None;
        }
    }

    /// Whether these hosts stay cut off from each other.
    pub fn is_partitioned(&self, one: usize, other: usize) -> bool {
        self.partitioned.contains(&(one, other)) || self.partitioned.contains(&(other, one))
    }

    fn voters_out_of_reach(&self, host: usize) -> usize {
        (0..self.voters)
            .filter(|&voter| self.is_partitioned(voter, host))
            .count()
    }

    /// Number of voters that must live and want to stay, so that any of them can lead a quorum.
    pub fn voters_needed(&self) -> usize {
        let cut = (0..self.voters)
            .map(|voter| self.voters_out_of_reach(voter))
            .max();
        let quorum = usize::from(self.quorum_count) + cut.unwrap_or(0);
        let quorum = match self.degraded {
            None => quorum,
            Some((_, HostFault::ReadOnly)) => quorum + 1,
            Some((_, HostFault::SlowDisk)) if self.slowest_cycle() > NEEDED_CYCLE_MAX => quorum + 1,
            // This voter votes, but another one must be there to lead.
            Some(_) => quorum.max(2),
        };
        match self.unreachable {
            None => quorum,
            // The other voters must be enough without the unreachable one.
            Some(_) => self.voters.max(quorum),
        }
    }

    /// Whether a disk that is a hundred times slower still answers in time, and lasts no longer than a lease.
    fn tolerates_slow_disk(&self) -> bool {
        self.disk.latency.1 * SLOWER <= self.write_time_max_ms * 250 && !self.silence.has_lease()
    }

    /// Draws a voter with a persistent fault. The quorum may need its vote, if it can vote.
    fn draw_degraded(&mut self, dice: &mut Dice) {
        let host = dice.below(self.voters as u64) as usize;
        let what = HostFault::draw(dice);
        let hopeless = what == HostFault::SlowDisk && !self.tolerates_slow_disk();
        self.degraded = Some((host, what));
        if hopeless || self.unreachable.is_some() || self.voters_needed() > self.voters {
            self.degraded = None;
        } else {
            self.quorum_first = None;
        }
    }
}
