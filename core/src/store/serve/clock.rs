//! Advances the lease clock for the scheduler. The clock pauses whenever a keep-alive could not be
//! served, so that an outage of the store does not expire the leases of healthy clients.

use super::Engine;
use crate::platform::time::{Duration, Instant, earliest};
use crate::store::data::{Data, StepError};
use crate::store::limits::Format;

/// The clock pauses once a request, response or timer has waited this long. So a stall of the disk, or of
/// the leader itself, costs a lease no more than this.
const WAIT_MAX: Duration = Duration::from_millis(250);

impl Engine<'_> {
    /// Advances to `now`, without counting the part of a stall beyond [`WAIT_MAX`].
    pub(super) fn advance_clock(&mut self, now: Instant) {
        let work = &mut *self.work;
        let scan_at = if work.may_scan {
            work.expiry.next_deadline()
        } else {
            None
        };
        // A timer may have been set for a moment that had passed already.
        let timer = earliest(&[work.tick_at, scan_at]).map(|at| at.max(work.times.now));
        let waits_since = earliest(&[work.job_since, work.unconfirmed_since, timer]);

        let times = &mut work.times;
        if let Some(limit) = waits_since
            .map(|since| since + WAIT_MAX)
            .filter(|&limit| limit < now)
        {
            times.now = times.now.max(limit);
            times.clock_then = times.clock();
            times.since = now;
        }
        times.now = now;
    }

    /// Pins the clock to its last recorded value. Setting it back can only delay an expiry, which is safe,
    /// whereas an early one would release a lock that its holder still relies on.
    pub(super) const fn pause_clock(&mut self) {
        let times = &mut self.work.times;
        times.since = times.now;
        times.clock_then = self.counters.clock;
    }

    /// Whether the store has the mark of an unfinished import, or the page that would hold it is not read yet.
    pub(super) fn may_have_import_mark(&mut self) -> bool {
        if self.work.has_import_mark.is_none() {
            let mut data = Data::new(&mut self.disk, self.counters, self.work.times);
            self.work.has_import_mark = match data.require_finished_import() {
                Ok(()) => Some(false),
                Err(StepError::Failure(_)) => Some(true),
                Err(StepError::Stall(_)) => None,
            };
        }
        self.work.has_import_mark != Some(false)
    }

    /// Reads the clock for a log record or checkpoint. It never falls below this value again.
    pub(super) fn record_clock(&mut self) -> u64 {
        if self.has_clock() {
            self.counters.clock = self.counters.clock.max(self.work.times.clock());
        }
        self.counters.clock
    }

    pub(super) fn has_clock(&self) -> bool {
        self.disk.context.layout.format >= Format::Two
    }
}
