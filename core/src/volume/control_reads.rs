//! Schedules the reads by which `opener` verifies the disk driver before it formats (V5).
//!
//! Zeros from a broken driver look like a blank disk. So a board that wants the format lock mixes
//! *control reads* of its own lock block, whose content it knows, among all other reads. The order is
//! random, so a fault cannot keep hitting the other reads and sparing the control reads.

use crate::Rid;

/// The longest read of the disk scan. A control read is as long, and ends with the lock block.
pub(super) const SURVEY_READ_BLOCKS_MAX: u64 = 16;

/// A board takes the lock only after this many reads in a row have allowed it.
pub(super) const LOCK_READINGS: u8 = 32;

/// On average, one read in this many is a control read.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum ControlRate {
    /// Among the reads of the superblock and of the other lock block, which protect a live volume.
    Dense = 2,
    /// Among the many reads of a survey.
    Sparse = 8,
}

impl ControlRate {
    /// Whether the request with this number is a control read. The rid makes the order random.
    pub const fn selects(self, rid: Rid, request: u32) -> bool {
        const ODD: u32 = 0x9e37_79b1;
        let mut mixed = (rid.value() as u32).wrapping_add(request).wrapping_mul(ODD);
        mixed = (mixed ^ mixed >> 15).wrapping_mul(ODD);
        mixed = (mixed ^ mixed >> 13).wrapping_mul(ODD);
        (mixed >> 24).is_multiple_of(self as u32)
    }
}
