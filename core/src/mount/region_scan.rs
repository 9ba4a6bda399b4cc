//! Verifies for `fitness` that a standby can read the quorum region, which it otherwise reads only when it
//! must take over. Each idle read of the disk monitor is followed by a batch of region blocks.
//!
//! The monitor times these reads like all others. A block that fails or hangs is repeated in each batch, so
//! the trouble lasts until the block can be read.

use crate::format::ids::BlockNo;
use crate::format::{Geometry, VolumeFormat};
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::time::Duration;

/// A healthy standby covers the region in four idle reads, or 20 s.
const BATCH_BLOCKS: u8 = 16;

#[derive(Clone, Copy, Debug)]
pub(super) struct RegionScan {
    pub(super) is_enabled: bool,
    /// The index of the next block.
    next: u8,
    /// The reads that remain in this batch.
    left: u8,
    /// The medium errors in this pass.
    bad_blocks: u8,
    format: VolumeFormat,
    issued: Option<IoId>,
}

impl RegionScan {
    pub(super) const OFF: Self = Self {
        is_enabled: false,
        next: 0,
        left: 0,
        bad_blocks: 0,
        format: VolumeFormat::Original,
        issued: None,
    };

    pub(super) const fn begin_batch(&mut self) {
        if self.is_enabled {
            self.left = BATCH_BLOCKS;
        }
    }

    pub(super) const fn is_due(&self) -> bool {
        self.left > 0 && self.issued.is_none()
    }

    pub(super) const fn read(&mut self, id: IoId, geometry: &Geometry, limit: Duration) -> DiskRequest {
        self.format = geometry.format;
        self.issued = Some(id);
        self.left = self.left - 1;
        DiskRequest::Read {
            id,
            first: BlockNo(geometry.region.0 + self.next as u64),
            count: 1,
            limit,
        }
    }

    /// Handles any completion. Returns `true` if it has shown too many bad blocks for a takeover.
    pub(super) fn handle_disk(&mut self, id: IoId, outcome: DiskOutcome<'_>) -> bool {
        if self.issued != Some(id) {
            return false;
        }

        self.issued = None;
        match outcome {
            DiskOutcome::Failed(DiskError::Medium) => self.bad_blocks += 1,
            DiskOutcome::Failed(_) => {
                self.left = 0;
                return false;
            }
            DiskOutcome::Read(_) | DiskOutcome::Done => {}
        }

        // An election works around bad blocks, as long as the others suffice for a seal.
        let blocks = self.format.region_blocks();
        let has_too_many = usize::from(self.bad_blocks) > blocks - self.format.seal_blocks();
        self.next = (self.next + 1) % blocks as u8;
        if self.next == 0 {
            self.bad_blocks = 0;
        }
        has_too_many
    }
}
