//! Tells a bad block from a dead disk or a noisy bus, for a driver that has only one error code. Core works
//! around a bad block, but waits for a failed disk to return.
//!
//! After its last retry, a failed read alternates with *control reads* of a superblock copy. The block is bad
//! if it keeps failing while those succeed.
//!
//! Noise can cause a wrong verdict. `docs/internals/maintenance.md#bad-blocks` says why that is safe.

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{BlockNo, DiskError};

/// The attempts from the lowest bit on: 1 for a control read, and 0 for the failed read. The order is
/// irregular, so that a driver which fails periodically cannot match it. Most are control reads, because
/// a bad block may fail slowly.
const ATTEMPTS: u16 = 0b1111_0111_1000_1101;

#[derive(Clone, Copy)]
pub(crate) struct Diagnosis {
    /// What remains of [`ATTEMPTS`], with the current attempt in the lowest bit. 0 before the diagnosis.
    attempts: u16,
    /// A control read has failed, perhaps because that copy is the bad block.
    uses_second_copy: bool,
}

impl Diagnosis {
    pub(crate) const NEW: Self = Self {
        attempts: 0,
        uses_second_copy: false,
    };

    pub(crate) const fn has_begun(self) -> bool {
        self.attempts != 0
    }

    /// The block to read, if the current attempt is a control read.
    pub(crate) fn control(self) -> Option<BlockNo> {
        (self.attempts & 1 == 1).then_some(SUPER_COPIES[usize::from(self.uses_second_copy)])
    }

    /// Takes the end of a control read, or a failure of the read itself. Returns the verdict, or `None` if
    /// another attempt is due.
    pub(crate) const fn advance(&mut self, has_failed: bool) -> Option<DiskError> {
        if has_failed && self.attempts & 1 == 1 {
            if self.uses_second_copy {
                return Some(DiskError::Failed);
            }
            self.attempts = 0;
            self.uses_second_copy = true;
        }

        self.attempts = match self.attempts {
            0 => ATTEMPTS,
            1 => return Some(DiskError::Medium),
            attempts => attempts >> 1,
        };
        None
    }
}
