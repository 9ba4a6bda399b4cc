//! A token that proves that the superblock was just read. The reader creates it, and an update consumes
//! it, so the type system keeps the election from updating a stale state.

use core::ops::Deref;

use super::SuperView;

/// The result of a superblock read that has just completed. It cannot be copied, because a leadership's
/// first write (the claim, R8) and its last (the clean stop, R9) each need a fresh one.
#[derive(PartialEq, Eq, Debug)]
pub struct Reading(SuperView);

impl Reading {
    pub(super) const fn new(view: SuperView) -> Self {
        Self(view)
    }

    /// Treats an old read as fresh. Only builds that leave a rule out use this.
    #[cfg(feature = "rules-off")]
    pub(crate) const fn stale(view: SuperView) -> Self {
        Self(view)
    }
}

impl Deref for Reading {
    type Target = SuperView;

    fn deref(&self) -> &SuperView {
        &self.0
    }
}
