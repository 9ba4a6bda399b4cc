//! The shared disk of an appliance, which may hold anything, and the faults of a read driver.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::{Kind, SUPER_COPIES};
use ostrakon_core::{DiskError, Duration, Instant, SuperBlock, VolumeId};

use crate::dice::Dice;

const CACHE_LINE_BYTES: usize = 32;

/// A write that has not landed.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) board: usize,
    pub(super) first: u64,
    pub(super) bytes: Vec<u8>,
}

/// The shared disk.
#[derive(Clone, Default)]
pub struct Medium {
    /// Its content.
    pub bytes: Vec<u8>,
    /// Blocks that give a medium error until they are written.
    pub unreadable: BTreeSet<u64>,
    /// The drivers report those as `Failed`, like any other error.
    pub has_one_error_code: bool,
    /// Each request fails with this error.
    pub outage: Option<DiskError>,
    /// Whether a power cut can undo a write that was not flushed.
    pub has_write_cache: bool,
    /// The writes so far.
    pub writes: u64,
    /// The writer and the durable content of each block that was not flushed.
    unflushed: BTreeMap<u64, (usize, Vec<u8>)>,
    /// The writes of boards that were reset, and when they land.
    pub(super) late: Vec<(Instant, Write)>,
}

impl Medium {
    /// The bytes of one block.
    pub fn block(&mut self, at: u64) -> &mut [u8] {
        &mut self.bytes[at as usize * BLOCK_BYTES..][..BLOCK_BYTES]
    }

    /// The blocks that contain these bytes.
    pub fn blocks_with(&self, part: &[u8]) -> Vec<u64> {
        let has =
            |block: &[u8]| block.contains(&part[0]) && block.windows(part.len()).any(|found| found == part);
        let blocks = (0..).zip(self.bytes.chunks(BLOCK_BYTES));
        blocks.filter(|(_, block)| has(block)).map(|(at, _)| at).collect()
    }

    /// The volume that a valid copy of the superblock names.
    pub(super) fn volume(&mut self) -> Option<VolumeId> {
        SUPER_COPIES.into_iter().find_map(|at| {
            let state = SuperBlock::decode(self.block(at.0), at, None, crc32c::crc32c);
            state.ok().map(|state| state.volume)
        })
    }

    pub(super) fn read(&mut self, board: usize, first: u64, length: usize) -> Result<&[u8], DiskError> {
        let blocks = first..first + (length / BLOCK_BYTES) as u64;
        if self.unreadable.range(blocks.clone()).next().is_some() {
            return Err(if self.has_one_error_code {
                DiskError::Failed
            } else {
                DiskError::Medium
            });
        }
        // What the other board has read is durable (A2).
        self.unflushed
            .retain(|at, (writer, _)| *writer == board || !blocks.contains(at));
        let start = first as usize * BLOCK_BYTES;
        self.bytes.get(start..start + length).ok_or(DiskError::Failed)
    }

    pub(super) fn write(&mut self, write: &Write) {
        self.writes += 1;
        for (at, block) in (write.first..).zip(write.bytes.chunks(BLOCK_BYTES)) {
            if self.has_write_cache && !self.unflushed.contains_key(&at) {
                let durable: Vec<u8> = self.block(at).into();
                self.unflushed.insert(at, (write.board, durable));
            }
            self.block(at).copy_from_slice(block);
            self.unreadable.remove(&at);
        }
    }

    /// Flips a bit in a page of the store, which may be a free one.
    pub(super) fn corrupt_page(&mut self, dice: &mut Dice) {
        let is_page = |block: &[u8]| block[4..8] == *b"OSTR" && block[10] == Kind::StorePage as u8;
        let blocks = (0..).zip(self.bytes.chunks(BLOCK_BYTES));
        let pages: Vec<u64> = blocks
            .filter(|(_, block)| is_page(block))
            .map(|(at, _)| at)
            .collect();
        if let Some(at) = dice.pick(&pages) {
            self.block(at)[dice.below(BLOCK_BYTES as u64) as usize] ^= 1;
        }
    }

    pub(super) fn flush(&mut self) {
        self.unflushed.clear();
    }

    pub(super) fn lose_power(&mut self, dice: &mut Dice) {
        for (at, (_, durable)) in std::mem::take(&mut self.unflushed) {
            if dice.one_in(2) {
                self.block(at).copy_from_slice(&durable);
            }
        }
    }

    /// The writer has died. Its write is lost, torn or late, or leaves a block unreadable.
    pub(super) fn interrupt(&mut self, now: Instant, write: Write, write_time: Duration, dice: &mut Dice) {
        match dice.below(5) {
            0 => {}
            1 => {
                let old = self.bytes[write.first as usize * BLOCK_BYTES..].chunks_mut(SECTOR_BYTES);
                for (old, new) in old.zip(write.bytes.chunks(SECTOR_BYTES)) {
                    if dice.one_in(2) {
                        old.copy_from_slice(new);
                    }
                }
            }
            2 => _ = self.unreadable.insert(write.first),
            _ => self.late.push((now + Duration(dice.below(write_time.0)), write)),
        }
    }

    pub(super) fn land_late_writes(&mut self, now: Instant) {
        while let Some(index) = self.late.iter().position(|late| late.0 <= now) {
            let (_, write) = self.late.remove(index);
            self.write(&write);
        }
    }
}

/// What a broken driver does in a read that reports success.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BadRead {
    /// It leaves the buffer as it is.
    Unfilled,
    /// It fills all but one cache line.
    MissesLine,
    /// It fills only the first sector.
    FirstSectorOnly,
    /// It returns this byte throughout.
    Constant(u8),
    /// It returns the first block, and zeros for the others.
    FirstBlockOnly,
    /// It returns the bytes of the read before.
    PreviousRead,
    /// It returns the bytes of the last write, which its bounce buffer still has.
    LastWrite,
    /// The same for the first cache line only.
    LineOfLastWrite,
    /// It flips one bit. A checksum detects that, so a mount gets such reads too.
    FlipsBit,
}

impl BadRead {
    /// Each kind that can hide a volume.
    pub const ALL: [Self; 9] = [
        Self::Unfilled,
        Self::MissesLine,
        Self::FirstSectorOnly,
        Self::Constant(0),
        Self::Constant(u8::MAX),
        Self::FirstBlockOnly,
        Self::PreviousRead,
        Self::LastWrite,
        Self::LineOfLastWrite,
    ];

    /// Whether the kit can tell from the buffer alone that the read has failed.
    const fn is_incomplete(self) -> bool {
        matches!(self, Self::Unfilled | Self::MissesLine | Self::FirstSectorOnly)
    }
}

/// Which reads of a broken driver are bad.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Frequency {
    /// Each one, with this probability in percent.
    Percent(u64),
    /// All but each n-th.
    AllButEach(u64),
    /// This many from now on.
    Next(u64),
}

/// The read driver of one board.
#[derive(Default)]
pub struct ReadDriver {
    /// `None` if it works.
    pub fault: Option<(BadRead, Frequency)>,
    /// The bad reads so far.
    pub bad_reads: u64,
    reads: u64,
    previous_read: Vec<u8>,
    last_write: Vec<u8>,
}

impl ReadDriver {
    pub(super) fn note_write(&mut self, bytes: &[u8]) {
        if self.fault.is_some() {
            bytes.clone_into(&mut self.last_write);
        }
    }

    /// Passes the `content` of the disk to the `buffer`. A mount relies on complete reads being true
    /// (A1), so only an opener gets false ones.
    pub(super) fn deliver(&mut self, content: &[u8], buffer: &mut [u8], is_opening: bool, dice: &mut Dice) {
        let Some((kind, frequency)) = &mut self.fault else {
            return buffer.copy_from_slice(content);
        };
        self.reads += 1;
        let is_due = match frequency {
            Frequency::Percent(percent) => dice.below(100) < *percent,
            Frequency::AllButEach(period) => !self.reads.is_multiple_of(*period),
            Frequency::Next(left) => std::mem::replace(left, left.saturating_sub(1)) > 0,
        };
        let kind = *kind;
        if is_due && (is_opening || kind.is_incomplete() || kind == BadRead::FlipsBit) {
            self.bad_reads += 1;
            self.deliver_bad(kind, content, buffer, dice);
        } else {
            buffer.copy_from_slice(content);
        }
        content.clone_into(&mut self.previous_read);
    }

    fn deliver_bad(&self, kind: BadRead, content: &[u8], buffer: &mut [u8], dice: &mut Dice) {
        let pad = |buffer: &mut [u8], start: &[u8]| {
            let length = start.len().min(buffer.len());
            buffer[..length].copy_from_slice(&start[..length]);
            buffer[length..].fill(0);
        };
        match kind {
            BadRead::Unfilled => {}
            BadRead::FlipsBit => {
                buffer.copy_from_slice(content);
                buffer[dice.below(content.len() as u64) as usize] ^= 1;
            }
            BadRead::MissesLine => {
                let start = dice.below(content.len() as u64) as usize / CACHE_LINE_BYTES * CACHE_LINE_BYTES;
                buffer[..start].copy_from_slice(&content[..start]);
                buffer[start + CACHE_LINE_BYTES..].copy_from_slice(&content[start + CACHE_LINE_BYTES..]);
            }
            BadRead::FirstSectorOnly => buffer[..SECTOR_BYTES].copy_from_slice(&content[..SECTOR_BYTES]),
            BadRead::Constant(byte) => buffer.fill(byte),
            BadRead::FirstBlockOnly => pad(buffer, &content[..BLOCK_BYTES]),
            BadRead::PreviousRead => pad(buffer, &self.previous_read),
            BadRead::LastWrite => pad(buffer, &self.last_write),
            BadRead::LineOfLastWrite => {
                buffer.copy_from_slice(content);
                pad(&mut buffer[..CACHE_LINE_BYTES], &self.last_write);
            }
        }
    }
}
