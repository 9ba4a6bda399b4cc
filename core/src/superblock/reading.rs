//! A reading of the super block that has just ended.

use core::ops::Deref;

use super::{SuperView, SuperWriter};
use crate::format::SuperBlock;

/// The result of a reading that has just ended. The claim (R8) and the clean stop (R9) each need a
/// fresh reading. So a reading cannot be copied, and an update consumes it.
#[derive(PartialEq, Eq, Debug)]
pub struct Reading(SuperView);

impl Reading {
    pub(super) const fn new(view: SuperView) -> Self {
        Self(view)
    }

    /// Treats an old reading as fresh. Only builds that leave a rule out use this.
    pub(crate) const fn stale(view: SuperView) -> Self {
        Self(view)
    }

    /// Begins an update of what was read. A copy that refused a write is left out.
    pub fn update(self, refused: Option<usize>, change: impl FnOnce(&mut SuperBlock)) -> SuperWriter {
        let writer = SuperWriter::new(&self.0);
        let mut writer = match refused {
            Some(copy) => writer.without(copy),
            None => writer,
        };
        writer.start(change);
        writer
    }
}

impl Deref for Reading {
    type Target = SuperView;

    fn deref(&self) -> &SuperView {
        &self.0
    }
}
