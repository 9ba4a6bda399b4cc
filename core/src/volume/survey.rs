//! Scans a disk without a valid superblock, and classifies it as blank, half formatted, corrupt, foreign
//! or unreadable (V1). `opener` formats only the first two without an operator's request.

use super::{OpenError, Slot};
use crate::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use crate::format::header::{HEADER_BYTES, claimed_kind};
use crate::format::{Kind, SUPER_COPIES};
use crate::platform::checksum::all_zero;
use crate::{BlockNo, DiskError, Geometry};

/// The blocks that are read at each end of the volume: 2 MiB. Partition tables, filesystems and
/// volume managers have their signatures there.
const END_BLOCKS: u64 = 512;

/// Each interrupted format may leave one torn block. An elected leader's ballot is in more blocks than
/// this, so torn blocks cannot hide that the volume was in use.
const TORN_BLOCKS_MAX: u32 = 16;

/// Whether each sector is as on a new disk, or on erased flash.
pub(super) fn is_blank(bytes: &[u8]) -> bool {
    let is_erased = |sector: &[u8]| all_zero(sector) || sector.iter().all(|&byte| byte == u8::MAX);
    !bytes.is_empty() && bytes.chunks(SECTOR_BYTES).all(is_erased)
}

/// Reads both ends of the volume, and then the lock blocks. A formatter writes its lock block first,
/// so a survey that meets any of its writes also finds its lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    next: u64,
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
    pub(super) fn next_read(&self, geometry: &Geometry) -> Option<(BlockNo, u64)> {
        let end = geometry.total_blocks();
        match self.next {
            next if next >= end => Some((Slot::ALL.get(self.locks_read)?.block(), 1)),
            next @ ..END_BLOCKS => Some((BlockNo(next), end.min(END_BLOCKS) - next)),
            next => Some((BlockNo(next), end - next)),
        }
    }

    /// Classifies the next block. `bytes` is empty after a medium error.
    pub(super) fn add_block(&mut self, geometry: &Geometry, bytes: &[u8]) {
        let at = BlockNo(self.next);
        let end = geometry.total_blocks();
        if at.0 >= end {
            self.locks[self.locks_read] = !is_blank(bytes);
            self.locks_read += 1;
            return;
        }
        self.next = match at.0 + 1 {
            END_BLOCKS => end.saturating_sub(END_BLOCKS).max(END_BLOCKS),
            next => next,
        };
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
        self.has_suspect_start |= at < geometry.region && !SUPER_COPIES.contains(&at) && !Slot::owns(at);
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
            && (self.has_own_blocks || self.foreign.is_none() && self.suspect_blocks <= 1);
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
