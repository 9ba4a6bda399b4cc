//! Scans a disk without a valid superblock, and classifies it as blank, half formatted, corrupt, foreign
//! or unreadable (V1). `opener` formats only the first two without an operator's request.

use super::{OpenError, Slot, VolumePlan};
use crate::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use crate::format::header::{HEADER_BYTES, claimed_kind};
use crate::format::{Kind, SUPER_COPIES, VolumeFormat};
use crate::platform::checksum::all_zero;
use crate::{BlockNo, DiskError};

/// The blocks that are read at each end of the volume: 2 MiB. Partition tables, filesystems and
/// volume managers have their signatures there.
const END_BLOCKS: u64 = 512;

/// Evenly spaced blocks that are read between the ends, to find a volume whose start was erased.
const SPACED_SAMPLES: u64 = 48;
/// So are this many of the store's first pages, which even a small tree uses.
const PAGE_SAMPLES: u64 = 4;

/// Each interrupted format may leave one torn block. An elected leader's ballot is in more blocks than
/// this in every format, so torn blocks cannot hide that the volume was in use.
const TORN_BLOCKS_MAX: u32 = VolumeFormat::Pair.seal_blocks() as u32 - 1;

/// Whether each sector is as on a new disk, or on erased flash.
pub(super) fn is_blank(bytes: &[u8]) -> bool {
    let is_erased = |sector: &[u8]| all_zero(sector) || sector.iter().all(|&byte| byte == u8::MAX);
    !bytes.is_empty() && bytes.chunks(SECTOR_BYTES).all(is_erased)
}

/// Reads both ends of the volume, samples between them, and then the lock blocks. A formatter writes its lock
/// block first, so a survey that meets any of its writes also finds its lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    /// The blocks of the ends and the samples that were read.
    blocks_read: u64,
    locks_read: usize,
    /// The lock blocks that are not blank.
    pub(super) locks: [bool; 2],
    /// A block other than the lock blocks has an ostrakon header.
    has_own_blocks: bool,
    /// Such a block was written by a voter or a store, not by a format.
    was_used: bool,
    foreign: Option<BlockNo>,
    unreadable: Option<BlockNo>,
    /// Foreign and unreadable blocks.
    suspect_blocks: u32,
    /// One of them lies before the quorum region, in a block that no format writes.
    has_suspect_start: bool,
}

impl Survey {
    /// The first block and the greatest length of the next read. `None` at the end.
    pub(super) fn next_read(&self, plan: &VolumePlan) -> Option<(BlockNo, u64)> {
        match self.next_content(plan) {
            Some((first, count)) => Some((BlockNo(first), count)),
            None => Some((Slot::ALL.get(self.locks_read)?.block(), 1)),
        }
    }

    /// Like `next_read`, without the lock blocks.
    fn next_content(&self, plan: &VolumePlan) -> Option<(u64, u64)> {
        let end = plan.geometry().total_blocks();
        let between = end.saturating_sub(2 * END_BLOCKS);
        let read = self.blocks_read;
        if read < end.min(END_BLOCKS) {
            return Some((read, end.min(END_BLOCKS) - read));
        }
        let Some(sample) = (read + between).checked_sub(end) else {
            return Some((read + between, end - between - read));
        };

        let spaced = SPACED_SAMPLES.min(between);
        let at = match sample.checked_sub(spaced) {
            None => END_BLOCKS + sample * between / spaced,
            Some(page @ ..PAGE_SAMPLES) => plan.first_page()?.0 + page,
            Some(_) => return None,
        };
        // The scan of an end has already counted any other block.
        (END_BLOCKS..END_BLOCKS + between)
            .contains(&at)
            .then_some((at, 1))
    }

    /// Classifies the next block. `bytes` is empty after a medium error.
    pub(super) fn add_block(&mut self, plan: &VolumePlan, bytes: &[u8]) {
        let Some((at, _)) = self.next_content(plan) else {
            self.locks[self.locks_read] = !is_blank(bytes);
            self.locks_read += 1;
            return;
        };

        let at = BlockNo(at);
        self.blocks_read += 1;
        if is_blank(bytes) {
            return;
        }

        match <&[u8; BLOCK_BYTES]>::try_from(bytes).map(claimed_kind) {
            // A power cut may leave a lock block unreadable, but not with foreign bytes.
            Ok(Some(_)) | Err(_) if Slot::owns(at) => return,
            Ok(Some(kind)) => return self.add_own_block(kind, bytes),
            Ok(None) => self.foreign = self.foreign.or(Some(at)),
            Err(_) => self.unreadable = self.unreadable.or(Some(at)),
        }

        self.suspect_blocks += 1;
        self.has_suspect_start |=
            at < plan.geometry().region && !SUPER_COPIES.contains(&at) && !Slot::owns(at);
    }

    /// Checks an ostrakon block for signs of use. Except for the `NUMBERED` kinds, its first field is a
    /// writer, an epoch or a checkpoint number, which a format leaves zero. The checksum is ignored,
    /// because a corrupt block shows use as well.
    fn add_own_block(&mut self, kind: u16, bytes: &[u8]) {
        const NUMBERED: [u16; 3] = [Kind::Super as u16, Kind::Clients as u16, Kind::StoreLabel as u16];
        self.has_own_blocks = true;
        self.was_used |= !NUMBERED.contains(&kind) && !all_zero(&bytes[HEADER_BYTES..][..size_of::<u64>()]);
    }

    /// The state of the disk, if it still has no valid superblock after the survey.
    pub(super) fn verdict(&self) -> OpenError {
        let is_only_torn = self.suspect_blocks <= TORN_BLOCKS_MAX
            && !self.has_suspect_start
            && (self.has_own_blocks || (self.foreign.is_none() && self.suspect_blocks <= 1));
        if self.locks.contains(&true) && !self.was_used && is_only_torn {
            return OpenError::Unfinished;
        }

        if let Some(at) = self.unreadable {
            OpenError::Unreadable(at, DiskError::Medium)
        } else if self.has_own_blocks {
            OpenError::Corrupt
        } else {
            self.foreign.map_or(OpenError::Blank, OpenError::Foreign)
        }
    }
}
