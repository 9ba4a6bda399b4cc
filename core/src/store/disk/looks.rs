//! Leadership checks. A leader learns of a successor by reading the next epoch's record.
//!
//! It must do so before it acknowledges a request (S5), relies on a checkpoint (S4), or reports
//! corruption (S7). One check runs at a time. This file counts them, and `Disk` issues the reads.

/// The number of the first check that starts after some read. A successor reuses its predecessor's
/// blocks, so an invalid block counts as corrupt only once that check has passed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Doubt(u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Look {
    #[default]
    None,
    Due,
    Issued,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Looks {
    pub(super) present: Look,
    /// How many checks have passed, and how many the newest `RequiredCheck` needs.
    pub(super) passed: u64,
    needed: u64,
}

impl Looks {
    /// Requests a check that starts after now. One that is already in flight does not count.
    pub(super) fn doubt(&mut self) -> Doubt {
        self.needed = self.passed + 1 + u64::from(self.present == Look::Issued);
        Doubt(self.needed)
    }

    pub(super) const fn has_doubts(&self) -> bool {
        self.passed < self.needed
    }

    pub(super) const fn confirms(&self, Doubt(needed): Doubt) -> bool {
        self.passed >= needed
    }

    pub(super) const fn pass(&mut self) {
        (self.present, self.passed) = (Look::None, self.passed + 1);
    }
}
