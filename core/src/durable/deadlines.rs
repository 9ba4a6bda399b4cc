//! Decides when a leader may reclaim or fence a client. None of this is stored: each leader starts again.
//!
//! The *recovery time* is how long an absent client has to return. During a *hold*, no client is
//! reclaimed merely because it is missing. `Instant::NEVER` in `hold_until` means that there is no hold.

use super::wait::Wait;
use crate::platform::time::{Duration, Instant};
use crate::safety;
use crate::server::stream::Timeouts;

#[derive(Clone, Debug)]
pub(super) struct Deadlines {
    timeouts: Timeouts,
    started_at: Instant,
    /// Until then, a missing client is reclaimed only if this leader has seen why it is gone. A stopping
    /// leader may have deleted its record before its recovery time had passed.
    pub(super) hold_until: Instant,
    /// During this hold, an eviction proves no full absence.
    pub(super) evicts_early: bool,
    /// The client table had no free slot at some time in the absence of the client that was evicted last.
    pub(super) evicts_from_full_table: bool,
    /// Until this time, an eviction ends an absence that began while the table was full.
    full_table_counts_until: Instant,
    /// The wait for the last write of each confirmed client.
    pub(super) drain: Wait,
    /// Such a wait has ended since the table was last searched.
    pub(super) may_have_drained: bool,
    /// The recovery time of each fenced client that has left without a release.
    pub(super) restart: Wait,
    voter_heard_at: Instant,
    quarantined_at: Instant,
    /// The end of the recovery time after the last outage. `NEVER` while no request can be applied.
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
        started_at: Instant(0),
        hold_until: Instant::NEVER,
        evicts_early: false,
        evicts_from_full_table: false,
        full_table_counts_until: Instant(0),
        drain: Wait::for_all(0, Instant::NEVER),
        may_have_drained: false,
        restart: Wait::NONE,
        voter_heard_at: Instant(0),
        quarantined_at: Instant(0),
        fences_from: Instant(0),
    };

    pub(super) fn new(now: Instant, timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            started_at: now,
            hold_until: now + timeouts.recovery_time,
            evicts_early: false,
            evicts_from_full_table: false,
            full_table_counts_until: Instant(0),
            drain: Wait::for_all(0, now + timeouts.write_time_max),
            may_have_drained: false,
            restart: Wait::NONE,
            voter_heard_at: now,
            quarantined_at: now,
            fences_from: Instant::NEVER,
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        self.hold_until != Instant::NEVER
    }

    pub(super) fn hold(&mut self, now: Instant) {
        self.hold_until = now + self.timeouts.recovery_time;
    }

    /// The earliest time at which [`expire`](Self::expire) ends something.
    pub(super) fn next(&self) -> Instant {
        self.hold_until.min(self.drain.until).min(self.restart.until)
    }

    /// Ends what has expired in a table of `count` entries. Returns whether a missing client may be due.
    pub(super) fn expire(&mut self, now: Instant, count: u16) -> bool {
        self.may_have_drained |= self.drain.expire(now, count);
        let has_expired = now >= self.hold_until;
        if has_expired {
            self.hold_until = Instant::NEVER;
            self.evicts_early = false;
        }
        self.restart.expire(now, count) || has_expired
    }

    pub(super) fn note_eviction(&mut self, now: Instant, is_table_full: bool) {
        if is_table_full {
            self.full_table_counts_until = now + self.timeouts.recovery_time;
        }
        self.evicts_from_full_table = now < self.full_table_counts_until;
    }

    pub(super) const fn note_quarantine(&mut self, now: Instant) {
        self.quarantined_at = now;
    }

    /// Each of the `count` loaded entries was confirmed, if at all, before this leader started.
    pub(super) const fn note_load(&mut self, count: u16) {
        self.drain = Wait::for_all(count, self.drain.until);
    }

    pub(super) fn extend_first_drain(&mut self, write_time: Duration) {
        self.drain.until = self.drain.until.max(self.started_at + write_time);
    }

    /// `write_time` is the one that the client has stated.
    pub(super) fn note_confirmation(&mut self, now: Instant, index: u16, write_time: Duration) {
        let time = write_time.max(self.timeouts.write_time_max);
        self.drain.begin(index, now + time);
    }

    pub(super) fn note_unmount(&mut self, now: Instant, index: u16) {
        self.restart.begin(index, now + self.timeouts.recovery_time);
    }

    pub(super) fn note_removal(&mut self, index: u16) {
        self.drain.note_removal(index);
        self.restart.note_removal(index);
    }

    /// A new leader cannot know when its predecessor's outage ended. So the recovery time counts from when
    /// this one can apply a client's report.
    pub(super) fn note_service(&mut self, now: Instant, applies_requests: bool, has_table: bool) {
        if !applies_requests {
            self.fences_from = Instant::NEVER;
        } else if self.fences_from == Instant::NEVER {
            if has_table && self.is_holding() {
                self.hold(now);
            }
            self.fences_from = if safety::delays_client_fences() {
                now + self.timeouts.recovery_time
            } else {
                now
            };
        }
    }

    /// After an outage of the leader's network, its clients get their recovery time to release themselves.
    pub(super) fn note_voter(&mut self, now: Instant) {
        if now.since(self.voter_heard_at) >= self.timeouts.silence_max {
            self.fences_from = self.fences_from.max(now + self.timeouts.recovery_time);
        }
        self.voter_heard_at = now;
    }

    pub(super) fn has_recovery_ended(&self, now: Instant) -> bool {
        now >= self.fences_from
    }

    /// Whether another voter was heard recently, and since the last quarantine. Otherwise this leader,
    /// and not the client, may be the one that has lost its network.
    pub(super) fn hears_voter(&self, now: Instant) -> bool {
        self.voter_heard_at > self.quarantined_at
            && now.since(self.voter_heard_at) < self.timeouts.silence_max
    }
}
