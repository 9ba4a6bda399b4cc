//! Tracks failed superblock writes of a leader's claim (R8) or clean stop (R9). Such a write may still
//! land later, so those stages ask here whether they can trust what they have read.

use crate::platform::time::Instant;

/// The failed writes to the superblock. A failed write can outlast its stage and its ballot.
#[derive(Clone, Debug)]
pub(super) struct FailedWrites {
    /// The copy to which a write failed. The next update relies on the other copy.
    pub(super) failed_copy: Option<usize>,
    /// The time after which no failed write can land (A3).
    quiet_at: Instant,
    /// When the newest read of the superblock began.
    reading_began: Instant,
}

impl FailedWrites {
    pub(super) const fn new() -> Self {
        Self {
            failed_copy: None,
            quiet_at: Instant(0),
            reading_began: Instant(0),
        }
    }

    pub(super) const fn reading_begins(&mut self, now: Instant) {
        self.reading_began = now;
    }

    /// Records that a write to `copy` failed. That write may land until `quiet_at`.
    /// If an earlier failed write may still land too, the next update can rely on neither copy.
    pub(super) fn failed(&mut self, now: Instant, copy: usize, quiet_at: Instant) {
        self.failed_copy = (now >= self.quiet_at).then_some(copy);
        self.quiet_at = quiet_at;
    }

    /// Whether a failed write may have landed after the newest read began, or may still land.
    pub(super) fn may_outdate_reading(&self) -> bool {
        self.reading_began < self.quiet_at
    }
}
