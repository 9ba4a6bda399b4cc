//! How fast a voter cycles: as fast as it can while a failover waits for it, and otherwise slowly, to spare the disk.

use super::rules::votes::{CYCLES_MAX, Peer};
use super::stages::VoterStage;
use super::stages::follow::ElectionTimer;
use super::stages::prevote::PreVote;
use super::voter::Voter;
use crate::bounds::{
    ACTIVITY_WINDOW, CYCLE_PAUSE, FENCE_RETRY_PAUSE, HELPERS_MAX, LONE_VOTER_PAUSE_MAX, MUCH_SLOWER,
    REGION_BLOCKS, RETRY_PAUSE, STANDBY_PAUSE,
};
use crate::format::ids::Ballot;
use crate::platform::time::{Duration, Instant};

/// A lone voter pauses for the time that it has waited so far, divided by this.
const LONE_PAUSE_DIVISOR: u64 = 64;

impl Voter {
    /// The pause between two cycles.
    pub(super) fn pause(&mut self, now: Instant, stage: &VoterStage) -> Duration {
        let short = CYCLE_PAUSE + CYCLE_PAUSE.drawn(self.random());

        if let (None, Some(cycle)) = (stage.ballot(), self.slow_sealer(now)) {
            // Writes help the ballot to spread. After that they only disturb the seal.
            let has_spread =
                self.seen.seal.carriers().count() >= self.seen.seal_blocks() + self.seen.voters_max();
            return cycle
                .min(if has_spread { CYCLES_MAX } else { ACTIVITY_WINDOW })
                .max(short);
        }

        match stage {
            VoterStage::Follow(timer) => self.follower_pause(now, *timer, short),
            VoterStage::PreVote(ask) => self.pre_vote_pause(now, ask, short),
            // Votes are due, so read them at once, unless so many voters would overload the disk.
            VoterStage::Candidate(_) if self.has_few_peers(now) => Duration::ZERO,
            VoterStage::Seal(ballot) => self.seal_pause(now, *ballot, short),
            VoterStage::Silence(silence) if silence.is_over(self) => Duration::ZERO,
            VoterStage::Silence(_) | VoterStage::Withdraw(_) => self.fence_pause(now, short),
            // Otherwise the claim has to wait until a failed superblock write can no longer land.
            VoterStage::Claim(_) if !self.failed_writes.may_outdate_reading() => Duration::ZERO,
            VoterStage::Stop(_) => RETRY_PAUSE,
            _ => short,
        }
    }

    fn follower_pause(&self, now: Instant, timer: ElectionTimer, short: Duration) -> Duration {
        if self.helps_to_seal(now) || self.awaits_hand_over(now, timer) {
            return Duration::ZERO;
        }

        // A lone follower may wait for a long time. A departing voter hurries to void its ballot.
        if self.inputs.membership.wanted && !self.has_active_peer(now) {
            lone_pause(now.since(timer.since), short)
        } else {
            short
        }
    }

    fn pre_vote_pause(&self, now: Instant, ask: &PreVote, short: Duration) -> Duration {
        if ask.expects_votes(now, self) && self.has_few_peers(now) {
            return Duration::ZERO;
        }

        let pause = if ask.is_standing_by(now, self) {
            STANDBY_PAUSE
        } else if !ask.is_alone(now, self) {
            short
        } else if ask.awaits_only_the_leader(now, self) {
            LONE_VOTER_PAUSE_MAX
        } else {
            lone_pause(now.since(ask.since), short)
        };
        // No pause may delay the moment at which the leader counts as dead.
        pause.min(ask.until_dead(now, self))
    }

    /// A candidate pauses only if its seal is complete, and it must wait until the leader's death is confirmed.
    fn seal_pause(&self, now: Instant, ballot: Ballot, short: Duration) -> Duration {
        let seal = &self.seen.seal;
        let is_held =
            self.inputs.leader.holds_back && Ballot::same(&seal.target(), &Some(ballot)) && seal.is_sealed();
        if !is_held {
            Duration::ZERO
        } else if self.has_active_peer(now) {
            short
        } else {
            ACTIVITY_WINDOW
        }
    }

    /// A blocked fence may last until an operator comes, so the voter then writes only once per attempt.
    fn fence_pause(&self, now: Instant, short: Duration) -> Duration {
        if self.is_blocked_alone(now) {
            FENCE_RETRY_PAUSE
        } else {
            short
        }
    }

    /// Whether this voter helps to seal another's ballot. Many helpers would overload the disk.
    fn helps_to_seal(&self, now: Instant) -> bool {
        let rival = self.seen.rival();
        rival.is_some_and(|rival| !self.seen.is_sealed_elsewhere(rival)) && self.has_few_peers(now)
    }

    /// Whether the next cycle skips the superblock, which is read after the seal anyway (R6). One
    /// cycle in 64 still reads it, and so does the cycle after a failure. Only there does a
    /// candidate learn that `silent_up_to` covers its ballot, so that its seal cannot succeed.
    pub(super) fn skips_superblock(&self, now: Instant, stage: &VoterStage) -> bool {
        let seals = match stage {
            VoterStage::Candidate(_) | VoterStage::Seal(_) => true,
            VoterStage::Follow(_) => self.helps_to_seal(now),
            VoterStage::PreVote(ask) => ask.expects_votes(now, self),
            _ => false,
        };
        let due = self.published.write_nr.0.is_multiple_of(REGION_BLOCKS as u64);
        // The entry that overflows the log may be that of the superblock.
        seals && !due && self.seen.seal.has_completed() && !self.seen.overflow.is_partial
    }

    /// The cycle time of a much slower voter that is sealing its ballot. A seal needs blocks that
    /// stay the same between two collects, so frequent writes would prevent it.
    fn slow_sealer(&self, now: Instant) -> Option<Duration> {
        let lately = now.back(ACTIVITY_WINDOW);
        let seals = |peer: &&Peer| peer.takes_part(lately) && peer.taking_over().is_some() && !peer.sealed();
        let cycles = self.seen.peers.iter().filter(seals).map(Peer::cycle);
        let slowest = cycles.fold(Duration::ZERO, Duration::max);
        (slowest > self.latency.cycle().times(MUCH_SLOWER)).then_some(slowest)
    }

    /// Whether the active voters are too few to overload the disk.
    fn has_few_peers(&self, now: Instant) -> bool {
        self.seen.peers.count_active(self.recently(now)) <= HELPERS_MAX
    }
}

fn lone_pause(waited: Duration, short: Duration) -> Duration {
    Duration(waited.0 / LONE_PAUSE_DIVISOR).clamp(short, LONE_VOTER_PAUSE_MAX)
}
