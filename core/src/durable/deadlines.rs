//! Decides when a leader may reclaim or fence a client. None of this is stored: each leader starts again.

use crate::platform::time::{Duration, Instant};
use crate::server::stream::Timeouts;

#[derive(Clone, Debug)]
pub(super) struct Deadlines {
    timeouts: Timeouts,
    /// Until then, a missing client is reclaimed only if this leader has seen why it is gone. A stopping
    /// leader may have deleted its record before its recovery time had passed.
    pub(super) hold_until: Instant,
    /// During this hold, an eviction proves no full absence.
    pub(super) evicts_early: bool,
    /// When the last write of each confirmed client has landed.
    pub(super) drained_at: Instant,
    voter_heard_at: Instant,
    quarantined_at: Instant,
    fences_from: Instant,
}

impl Deadlines {
    /// Without the leader's timeouts, nothing is held, no fence is due, and no write counts as landed.
    pub(super) const UNKNOWN: Self = Self {
        timeouts: Timeouts {
            recovery_time: Duration::ZERO,
            silence_max: Duration::ZERO,
            write_time_max: Duration(u64::MAX),
        },
        hold_until: Instant::NEVER,
        evicts_early: false,
        drained_at: Instant::NEVER,
        voter_heard_at: Instant(0),
        quarantined_at: Instant(0),
        fences_from: Instant(0),
    };

    pub(super) fn new(now: Instant, timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            hold_until: now + timeouts.recovery_time,
            evicts_early: false,
            drained_at: now + timeouts.write_time_max,
            voter_heard_at: now,
            quarantined_at: now,
            fences_from: now,
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        self.hold_until != Instant::NEVER
    }

    pub(super) fn hold(&mut self, now: Instant) {
        self.hold_until = now + self.timeouts.recovery_time;
    }

    /// Ends a hold that has expired, and returns whether it did.
    pub(super) fn end_hold(&mut self, now: Instant) -> bool {
        let has_expired = now >= self.hold_until;
        if has_expired {
            self.hold_until = Instant::NEVER;
            self.evicts_early = false;
        }
        has_expired
    }

    pub(super) const fn note_quarantine(&mut self, now: Instant) {
        self.quarantined_at = now;
    }

    pub(super) fn note_confirmation(&mut self, now: Instant) {
        self.drained_at = now + self.timeouts.write_time_max;
    }

    /// After an outage of the leader's network, its clients get their recovery time to release themselves.
    pub(super) fn note_voter(&mut self, now: Instant) {
        if now.since(self.voter_heard_at) >= self.timeouts.silence_max {
            self.fences_from = now + self.timeouts.recovery_time;
        }
        self.voter_heard_at = now;
    }

    pub(super) fn may_fence(&self, now: Instant) -> bool {
        self.voter_heard_at > self.quarantined_at
            && now.since(self.voter_heard_at) < self.timeouts.silence_max
            && now >= self.fences_from
    }
}
