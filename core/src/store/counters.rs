//! Store-wide counters, such as the revision and the applied log index.
//!
//! Applying a write-ahead log record updates them, and each checkpoint saves them with the B+tree.
//! `applied` advances only in a record's last step, so recovery replays a record that a checkpoint holds in
//! part.

use super::limits::{LEASES_PER_REVISION, LOG_RECORDS_MAX};
use crate::bounds::COUNTER_MAX;

/// The counters that describe one state of the B+tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Counters {
    /// The index of the last fully applied log record.
    pub applied: u64,
    /// The revision after that record.
    pub revision: u64,
    /// Clients have compacted the revisions below this one.
    pub compacted: u64,
    /// Garbage collection may have removed the MVCC history up to this revision.
    pub swept: u64,
    /// The approximate size of the history.
    pub history_bytes: u64,
    /// The lease clock at the last record or checkpoint, in microseconds. 0 in format 1.
    pub clock: u64,
    /// Lease ids that the store assigns are above this one. 0 in format 1.
    pub last_lease: u64,
    /// The index of the last record that changed `is_guarded`, or a private value (one outside the key
    /// space). 0 before format 3.
    pub private_version: u64,
    /// Whether the etcd gateway's authentication is on. See `Extension::Guard`.
    pub is_guarded: bool,
}

impl Counters {
    /// An empty store has revision 1, so that 0 can stand for the newest.
    pub(super) const NEW: Self = Self {
        applied: 0,
        revision: 1,
        compacted: 1,
        swept: 0,
        history_bytes: 0,
        clock: 0,
        last_lease: 0,
        private_version: 0,
        is_guarded: false,
    };

    /// Skips past lost log records, so that no revision, index or lease id is reused. `revision` and
    /// `index` are upper bounds for those records.
    #[doc(hidden)]
    pub fn skip_to(&mut self, revision: u64, index: u64) {
        self.revision = self.revision.max(revision);
        self.applied = self.applied.max(index);
        if self.last_lease > 0 || self.clock > 0 {
            let after_advance = self.revision.saturating_mul(LEASES_PER_REVISION);
            self.last_lease = (self.last_lease + LOG_RECORDS_MAX)
                .max(after_advance)
                .min(COUNTER_MAX);
        }
    }

    /// Compacts all history after data loss. Lost rows produce no watch events, so every watch must fail
    /// and re-read its keys, and the etcd gateway must re-read the private values.
    #[doc(hidden)]
    pub const fn give_up_history(&mut self, has_private_values: bool) {
        self.revision += 1;
        self.compacted = self.revision;
        self.swept = self.revision;
        if has_private_values {
            self.applied += 1;
            self.private_version = self.applied;
        }
    }

    /// The oldest revision that a new request may read.
    pub(super) fn oldest(&self) -> u64 {
        self.compacted.max(self.swept)
    }

    /// The oldest revision that a new watch may report.
    pub(super) fn oldest_change(&self) -> u64 {
        self.compacted.max(self.swept + 1)
    }
}
