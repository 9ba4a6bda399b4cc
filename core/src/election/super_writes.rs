//! A voter's writes to the super block: the claim (R8) and the clean stop (R9).

use crate::platform::time::Instant;
use crate::superblock::SuperWriter;

/// The present update, and the failed writes. A failed write can outlast its stage and its ballot.
#[derive(Clone, Debug)]
pub(super) struct SuperWrites {
    /// The update that is due or under way. A stage begins it, and the cycle carries it out.
    pub(super) update: Option<SuperWriter>,
    /// The copy to which a write failed. The next update relies on the other copy.
    pub(super) refused_copy: Option<usize>,
    /// The time after which no failed write can land (A3).
    quiet_at: Instant,
    /// When the newest reading of the super block began.
    reading_began: Instant,
}

impl SuperWrites {
    pub(super) const fn new() -> Self {
        Self {
            update: None,
            refused_copy: None,
            quiet_at: Instant(0),
            reading_began: Instant(0),
        }
    }

    pub(super) const fn reading_begins(&mut self, now: Instant) {
        self.reading_began = now;
    }

    /// Drops the update, because a write to `copy` failed. That write may land until `quiet_at`.
    /// If an earlier failed write may still land too, the next update can rely on neither copy.
    pub(super) fn failed(&mut self, now: Instant, copy: usize, quiet_at: Instant) {
        self.update = None;
        self.refused_copy = (now >= self.quiet_at).then_some(copy);
        self.quiet_at = quiet_at;
    }

    /// Whether a failed write may have landed after the newest reading began, or may still land.
    pub(super) fn may_outdate_reading(&self) -> bool {
        self.reading_began < self.quiet_at
    }
}
