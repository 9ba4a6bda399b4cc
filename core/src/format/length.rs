//! Stated lengths, which spare a card the zero sectors at the end of a block.
//!
//! A *short* block states in its header how many sectors it uses. Whatever the disk holds after them has no meaning.
//! Core encodes and verifies only whole blocks: a driver shortens them, and every reader calls [`expand_blocks`].

use super::header::{self, Kind, SECTORS_AT, SHORT_VERSION};
use super::ids::VolumeId;
use super::{SUPER_COPIES, SuperBlock, VolumeFormat};
use crate::base::checksum::{Checksum, all_zero};
use crate::bounds::{BLOCK_BYTES, SECTOR_BYTES};

const BLOCK_SECTORS: usize = BLOCK_BYTES / SECTOR_BYTES;

/// The number of leading sectors that a reader needs of the block that begins with these bytes.
pub fn stated_sectors(block: &[u8]) -> usize {
    match header::claim(block) {
        Some(claim) if (1..BLOCK_SECTORS).contains(&claim.sectors.into()) => claim.sectors.into(),
        _ => BLOCK_SECTORS,
    }
}

/// Whether `bytes` still need [`expand_blocks`].
pub(crate) fn has_short_block(bytes: &[u8]) -> bool {
    bytes
        .chunks(BLOCK_BYTES)
        .any(|block| stated_sectors(block) < BLOCK_SECTORS)
}

/// Turns each short block in `bytes` into the whole block that it stands for. Other bytes stay as they are.
///
/// The kit's disks and the Linux shim call this after each read. A port with its own disk code must do so too, if
/// it shares a card with the kit's `Sdmmc`. The checksum covers the whole block, so it detects a wrong length.
pub fn expand_blocks(bytes: &mut [u8]) {
    for block in bytes.chunks_mut(BLOCK_BYTES) {
        let sectors = stated_sectors(block);
        if sectors < BLOCK_SECTORS {
            block[SECTORS_AT] = 0;
            if let Some(tail) = block.get_mut(sectors * SECTOR_BYTES..) {
                tail.fill(0);
            }
        }
    }
}

/// Decides which blocks a driver may shorten, from the superblocks that pass through it.
///
/// An older release would take a short vote for a corrupt one. It can use the volume for as long as one superblock
/// copy has its version, so both must have the new one first.
#[derive(Clone, Copy, Debug)]
pub struct Shortener {
    volume: VolumeId,
    /// The copies of that volume's superblock that allow short blocks.
    allows: [bool; 2],
}

impl Shortener {
    /// Has seen no superblock.
    pub const NEW: Self = Self {
        volume: VolumeId([0; _]),
        allows: [false; _],
    };

    fn is_allowed(&self, volume: VolumeId) -> bool {
        self.allows == [true; 2] && self.volume == volume
    }

    /// Takes note of a whole block that was read or written successfully.
    pub fn observe(&mut self, block: &[u8], checksum: Checksum) {
        let Some(claim) = header::claim(block).filter(|claim| !self.is_allowed(claim.volume)) else {
            return;
        };
        let Some(copy) = SUPER_COPIES.iter().position(|&at| at == claim.at) else {
            return;
        };
        if claim.version != SHORT_VERSION {
            self.allows[copy] = false;
            return;
        }
        let Ok(state) = &SuperBlock::decode(block, claim.at, None, checksum) else {
            return;
        };

        // No conversion leads to a pair's format, so there the other copy has never had an older version.
        self.allows[1 - copy] &= self.volume == state.volume;
        self.allows[1 - copy] |= state.geometry.format == VolumeFormat::Pair;
        self.allows[copy] = true;
        self.volume = state.volume;
    }

    /// The first sector of the short form of `block`, and its number of sectors. `None` if the block must be written
    /// whole, like an erasure, which has no header.
    pub fn shorten(&self, block: &[u8]) -> Option<([u8; SECTOR_BYTES], usize)> {
        let claim = header::claim(block).filter(|_| block.len() == BLOCK_BYTES)?;
        // A format writes the superblock last, so its earlier blocks carry the version themselves.
        let is_formatting = claim.version == SHORT_VERSION && claim.kind != Kind::Super as u16;
        if !is_formatting && !self.is_allowed(claim.volume) {
            return None;
        }

        let sectors = block.as_chunks::<SECTOR_BYTES>().0;
        let used = sectors.iter().rposition(|sector| !all_zero(sector))? + 1;
        let mut first = sectors[0];
        first[SECTORS_AT] = used as u8;
        (used < BLOCK_SECTORS).then_some((first, used))
    }
}
