//! Leadership checks. A leader learns of a successor by reading the epoch record of the next
//! [generation](crate::store#generations), or all epoch records in a store without a fence.
//!
//! A successor writes its epoch record before it reads any data. So a check that finds none proves that
//! every successor will see what was durable when the check *started*, and that none had overwritten a
//! block by then. A leader needs that proof before it acknowledges a request (S5), reuses the space that a
//! checkpoint frees (S4), or reports corruption (S7).
//!
//! One check runs at a time. This file counts them, and `Disk` issues the reads.

/// The number of the first check that starts after some read. A successor reuses its predecessor's
/// blocks, so an invalid block counts as corrupt only once that check has passed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RequiredCheck(u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum CheckState {
    #[default]
    None,
    Due,
    Issued,
}

#[derive(Clone, Debug, Default)]
pub(super) struct LeadershipChecks {
    pub(super) current: CheckState,
    /// How many checks have passed, and how many the newest `RequiredCheck` needs.
    pub(super) passed: u64,
    needed: u64,
}

impl LeadershipChecks {
    /// Requests a check that starts after now. One that is already in flight does not count, because it may
    /// have read the epoch record just before a successor wrote it.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn require(&mut self) -> RequiredCheck {
        self.needed = self.passed + 1 + u64::from(self.current == CheckState::Issued);
        RequiredCheck(self.needed)
    }

    pub(super) const fn is_required(&self) -> bool {
        self.passed < self.needed
    }

    pub(super) const fn confirms(&self, RequiredCheck(needed): RequiredCheck) -> bool {
        self.passed >= needed
    }

    pub(super) const fn pass(&mut self) {
        debug_assert!(
            matches!(self.current, CheckState::Issued),
            "only an issued leadership check can pass"
        );
        self.current = CheckState::None;
        self.passed = self.passed + 1;
    }
}
