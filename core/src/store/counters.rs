//! The numbers that requests change, and that a checkpoint saves with the tree.

/// The numbers that belong to the state of the tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Counters {
    /// The index of the last record that is wholly in the tree.
    pub applied: u64,
    /// The revision after that record.
    pub revision: u64,
    /// Clients have given up the revisions below this one.
    pub compacted: u64,
    /// The history up to this revision may be gone.
    pub swept: u64,
    /// About the bytes that the history takes.
    pub history_bytes: u64,
    /// The store's clock at the last record or checkpoint, in microseconds. 0 in format 1.
    pub clock: u64,
    /// The ids that the store chooses for leases are above this one. 0 in format 1.
    pub last_lease: u64,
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
