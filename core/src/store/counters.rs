//! The numbers that requests change, and that a checkpoint saves with the tree.

/// The numbers that belong to the state of the tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Counters {
    /// The index of the last record that is wholly in the tree.
    pub(super) applied: u64,
    /// The revision after that record.
    pub(super) revision: u64,
    /// Clients have given up the revisions below this one.
    pub(super) compacted: u64,
    /// The history up to this revision may be gone.
    pub(super) swept: u64,
    pub(super) history_bytes: u64,
}

impl Counters {
    /// An empty store has revision 1, so that 0 can stand for the newest.
    pub(super) const NEW: Self = Self {
        applied: 0,
        revision: 1,
        compacted: 1,
        swept: 0,
        history_bytes: 0,
    };

    /// The oldest revision that a new request may read.
    pub(super) fn oldest(&self) -> u64 {
        self.compacted.max(self.swept)
    }

    /// The oldest revision that a new watch may report.
    pub(super) fn oldest_change(&self) -> u64 {
        self.compacted.max(self.swept + 1)
    }
}
