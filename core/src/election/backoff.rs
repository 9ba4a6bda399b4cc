//! The two backoffs that keep leadership from flapping.
//!
//! A leader *yields* when it stops voluntarily, so that a better connected voter can lead.

use crate::bounds::{DOUBLINGS_MAX, HOLDOFF_MAX, HOLDOFF_MIN, UNREACHABLE_TIME, YIELD_MEMORY_TIME};
use crate::format::ids::Rid;
use crate::platform::time::{Duration, Instant};

/// Flap damping for a leader that yielded or was deposed: for a while, it deposes no leader that has at
/// least as many voters as it had.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Yielded {
    /// The voters that reached this node when it last led, including itself. `None` once expired.
    voters: Option<u16>,
    /// How many times the retention period of `voters` has doubled.
    doublings: u8,
    /// The pre-candidate to which this leader yielded because no remote client had reached it.
    pub(super) to: Option<Rid>,
    /// When this node yielded.
    at: Instant,
    /// This node has yielded for lack of a quorum since the last stable period.
    pub(super) for_quorum: bool,
    /// Nobody rang for a minute while this node led. So the last change of leader has helped.
    pub(super) has_helped: bool,
}

/// The time during which a voter that won but could not serve only votes, and is no candidate.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Holdoff {
    /// Consecutive holdoffs. Each lasts twice as long, up to `HOLDOFF_MAX`.
    in_a_row: u8,
    /// Its cause is a failed fence, which the next leader will have made needless.
    is_for_fence: bool,
    /// When the holdoff ends. [`Instant::NEVER`] if it is permanent.
    until: Instant,
    /// When the turns of the other voters end.
    turns_until: Instant,
    /// When this voter last became a candidate.
    candidate_at: Instant,
}

impl Yielded {
    pub(super) const NEVER: Self = Self {
        voters: None,
        doublings: 0,
        to: None,
        at: Instant(0),
        for_quorum: false,
        has_helped: false,
    };

    /// Records a yield with this many voters. `doublings_seen` is the highest count that another voter publishes.
    pub(super) fn record(&mut self, now: Instant, voters: u16, doublings_seen: u8) {
        self.for_quorum &= !self.is_stable(now);
        self.doublings = if self.has_helped {
            0
        } else {
            self.next_doublings(now).max(doublings_seen)
        };
        self.voters = Some(voters);
        self.at = now;
        self.has_helped = false;
    }

    /// Whether no other voter reached this node when it last led.
    pub(super) const fn was_alone(&self) -> bool {
        matches!(self.voters, Some(1))
    }

    /// How many of these `votes` this node expects to keep as leader.
    pub(super) fn expected_voters(&self, votes: u16) -> u16 {
        self.voters.unwrap_or(u16::MAX).min(votes)
    }

    /// Whether this node led alone, and yielded so recently that others may not have noticed.
    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        self.was_alone() && now.since(self.at) < UNREACHABLE_TIME
    }

    /// Forgets `voters`, because this node has a connection to another host.
    pub(super) const fn reached_others(&mut self) {
        self.voters = None;
    }

    /// Resets the retention period, because earlier yields say nothing about the changed network. A yield
    /// within the last minute still counts.
    pub(super) fn network_changed(&mut self, now: Instant) {
        if now.since(self.at) >= YIELD_MEMORY_TIME {
            self.at = Instant(0);
            self.doublings = 0;
            self.for_quorum = false;
        }
    }

    /// Whether this leader may yield again for lack of a quorum. It does so rarely, because there
    /// may be no better leader.
    pub(super) fn may_yield_for_quorum(&self, now: Instant) -> bool {
        self.has_helped || !self.for_quorum || now.since(self.at) >= self.retention()
    }

    /// Whether this node has not yielded for a long time, or never, or has led undisturbed since.
    pub(super) fn is_stable(&self, now: Instant) -> bool {
        // An `at` of zero means that this node never yielded, or that `network_changed` has reset it.
        self.has_helped || now.since(self.at) >= self.retention().times(4) || self.at == Instant(0)
    }

    /// The value of `doublings` if this node yields now. It grows if the node yields soon after `voters`
    /// expired. Otherwise leadership would keep rotating while the network is down.
    pub(super) fn next_doublings(&self, now: Instant) -> u8 {
        if self.is_stable(now) {
            return 0;
        }
        DOUBLINGS_MAX.min(self.doublings + u8::from(now.since(self.at) >= self.retention()))
    }

    /// Forgets `voters` after the retention period, because the network may have recovered.
    pub(super) fn expire(&mut self, now: Instant) {
        if self.voters.is_some() && now.since(self.at) >= self.retention() {
            self.voters = None;
            self.to = None;
        }
    }

    fn retention(&self) -> Duration {
        YIELD_MEMORY_TIME.times(1 << self.doublings)
    }
}

impl Holdoff {
    pub(super) const NONE: Self = Self {
        in_a_row: 0,
        is_for_fence: false,
        until: Instant(0),
        turns_until: Instant(0),
        candidate_at: Instant(0),
    };

    /// Whether this voter may ask for votes.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        now >= self.until
    }

    /// Whether other voters have priority. This one still runs its pre-vote, so that a leader sees it.
    pub(super) fn is_turn_of_others(&self, now: Instant) -> bool {
        now < self.turns_until
    }

    /// Whether a temporary holdoff is in effect.
    pub(super) fn is_pausing(&self, now: Instant) -> bool {
        now < self.until.max(self.turns_until) && self.until != Instant::NEVER
    }

    /// Whether the present candidacy follows a recent one that could not serve.
    pub(super) fn is_retrying(&self) -> bool {
        self.in_a_row > 0 && self.candidate_at.since(self.until) < HOLDOFF_MAX
    }

    pub(super) const fn note_candidacy(&mut self, now: Instant) {
        self.is_for_fence = false;
        self.candidate_at = now;
    }

    /// Each of the others gets a turn of this length.
    pub(super) fn let_others_try(&mut self, now: Instant, others: usize, turn: Duration) {
        self.turns_until = now + turn.times(others as u64);
    }

    /// Begins a pause after this voter failed to serve. The pause doubles with each failure in a
    /// row, because the cause is likely to remain.
    pub(super) fn begin(&mut self, now: Instant) {
        if self.until == Instant::NEVER {
            return;
        }

        let long_ago = now.since(self.until) >= HOLDOFF_MAX;
        self.in_a_row = if long_ago {
            1
        } else {
            self.in_a_row.saturating_add(1)
        };
        let pause = HOLDOFF_MIN.times(1 << (self.in_a_row - 1).min(6));
        self.until = now + pause.min(HOLDOFF_MAX);
    }

    /// Like [`begin`](Self::begin), after a failed fence. Returns how long the candidacy took.
    pub(super) fn begin_after_fence(&mut self, now: Instant) -> Duration {
        self.begin(now);
        self.is_for_fence = true;
        now.since(self.candidate_at)
    }

    /// Ends a holdoff whose cause was a failed fence. The backoff stays, because this host's fence may be at fault.
    pub(super) const fn end_if_for_fence(&mut self, now: Instant) {
        if self.is_for_fence {
            self.is_for_fence = false;
            self.until = now;
            self.turns_until = now;
        }
    }

    /// Ends the holdoff unless it is permanent, and resets the backoff.
    pub(super) fn end(&mut self) {
        if self.until != Instant::NEVER {
            self.in_a_row = 0;
            self.until = Instant(0);
            self.turns_until = Instant(0);
        }
    }

    pub(super) const fn make_permanent(&mut self) {
        self.is_for_fence = false;
        self.until = Instant::NEVER;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_resignation_leaves_a_permanent_holdoff_permanent() {
        let mut holdoff = Holdoff::NONE;
        holdoff.make_permanent();
        holdoff.begin(Instant(1));
        assert!(!holdoff.is_over(Instant(1) + HOLDOFF_MAX.times(2)));
    }
}
