//! A reading of the super block that has just ended.

use core::ops::Deref;

use super::SuperView;

/// The result of a reading that has just ended. The claim (R8) and the clean stop (R9) each need a
/// fresh reading. So a reading cannot be copied, and an update consumes it.
#[derive(PartialEq, Eq, Debug)]
pub struct Reading(SuperView);

impl Reading {
    pub(super) const fn new(view: SuperView) -> Self {
        Self(view)
    }

    /// Treats an old reading as fresh. Only builds that leave a rule out use this.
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
