//! Decides when a checkpoint starts. Durability does not depend on it, because the log has every
//! acknowledged write.
//!
//! A checkpoint costs about seven blocks and a put two, so firmware, which usually runs on flash,
//! lets several puts share one. Other leaders start early, so that no request waits for log space.

use super::execute::Job;
use super::{Engine, Mode};
use crate::platform::time::Duration;

/// The longest that a log record waits for a checkpoint to start, so that an idle store needs no replay.
const LOG_TIME_MAX: Duration = Duration::from_secs(5);

/// Replaces [`LOG_TIME_MAX`] for firmware's short log, and counts from the last record.
const SHORT_LOG_IDLE_TIME: Duration = Duration::from_secs(120);

impl Engine<'_> {
    pub(super) fn checkpoint_if_due(&mut self) -> bool {
        // The checkpoint frees only the log before the current record, which recovery may have to finish.
        let log_from = self.log_from();
        let is_appending = matches!(self.work.job, Job::Log(..));
        let is_due = !matches!(self.work.mode, Mode::Stuck(_))
            && (self.is_log_old(log_from) || self.disk.is_checkpoint_due(log_from, is_appending));
        if is_due {
            self.disk.begin_checkpoint(self.counters, log_from);
        }
        is_due
    }

    /// Restarts the idle timer of a short log. Call this before a record is appended.
    pub(super) fn postpone_checkpoint(&mut self) {
        if self.disk.has_short_log() {
            self.work.checkpoint_at = None;
        }
    }

    fn is_log_old(&mut self, log_from: u64) -> bool {
        let waits = self.work.mode == Mode::Serving && self.disk.can_free_log(log_from);
        let time_max = if self.disk.has_short_log() {
            SHORT_LOG_IDLE_TIME
        } else {
            LOG_TIME_MAX
        };

        let now = self.work.times.now;
        let at = &mut self.work.checkpoint_at;
        *at = waits.then(|| at.unwrap_or(now + time_max));
        at.take_if(|at| now >= *at).is_some()
    }
}
