//! The sequence of writes that formats a volume. It takes no lock and does not check that the disk is
//! blank: `volume::Opener` adds both.

use super::ids::BlockNo;
use super::{Doorbell, SUPER_COPIES, SuperBlock, encode_empty, encode_table_block, header};
use crate::base::checksum::Checksum;

/// The raw writes that format a volume. Prefer [`Opener`](crate::volume::Opener), which also locks the
/// disk and checks that it is blank.
///
/// [`lay_out`](Self::lay_out) makes all writes. A platform that cannot wait for a write takes them
/// one by one from [`write`](Self::write). The copies of the superblock are erased first and
/// written last, so an interrupted format leaves no half-made volume. The caller must check that
/// the device holds nothing of value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct NewVolume {
    /// The first superblock of the volume.
    pub state: SuperBlock,
}

const SUPERS: u64 = SUPER_COPIES.len() as u64;

impl NewVolume {
    /// Formats the volume: calls `write` for each block, which must be durable before `write` returns.
    /// `block` is a scratch buffer.
    ///
    /// # Errors
    /// The first error of `write`. The device then holds the old volume, no volume, or the new one.
    ///
    /// # Panics
    /// If `block` is not one whole block long.
    #[doc(alias = "format")]
    pub fn lay_out<E, F>(&self, checksum: Checksum, block: &mut [u8], mut write: F) -> Result<(), E>
    where
        F: FnMut(BlockNo, &[u8]) -> Result<(), E>,
    {
        let mut step = 0;
        while let Some(at) = self.write(step, checksum, block) {
            write(at, block)?;
            step += 1;
        }
        Ok(())
    }

    /// Puts the block of this step into `block`, and returns its number; `None` after the last
    /// step. Each write must be durable before the next step.
    ///
    /// # Panics
    /// If `block` is not one whole block long.
    pub fn write(&self, step: u64, checksum: Checksum, block: &mut [u8]) -> Option<BlockNo> {
        let volume = self.state.volume;
        let geometry = &self.state.geometry;
        let region = geometry.format.region_blocks() as u64;
        let table = u64::from(geometry.clients_blocks);

        // Each subtraction makes `step` an index into the next phase.
        let mut step = step;
        if step < SUPERS {
            header::begin(block);
            return Some(SUPER_COPIES[step as usize]);
        }

        step -= SUPERS;
        if step < region {
            let at = BlockNo(geometry.region.0 + step);
            encode_empty(at, volume, checksum, block);
            // Voters poll these blocks, so a driver should shorten them although there is no superblock yet.
            header::set_version(block, geometry.format, checksum);
            return Some(at);
        }

        step -= region;
        if step < geometry.doorbells() {
            let at = BlockNo(geometry.doorbell.0 + step);
            Doorbell::SILENT.encode(at, volume, checksum, block);
            header::set_version(block, geometry.format, checksum);
            return Some(at);
        }

        step -= geometry.doorbells();
        if step < 2 * table {
            let at = BlockNo(geometry.clients.0 + step);
            // The first copies get sequence number 1 and the second copies 2, so that one is always newer.
            encode_table_block(1 + step / table, core::iter::empty(), at, volume, checksum, block);
            return Some(at);
        }

        step -= 2 * table;
        let at = *SUPER_COPIES.get(usize::try_from(step).ok()?)?;
        self.state.encode(at, checksum, block);
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::collections::BTreeMap;
    use std::vec;

    use super::*;
    use crate::base::checksum::portable;
    use crate::bounds::{BLOCK_BYTES, REGION_BLOCKS};
    use crate::format::ids::{VolumeId, VolumeKey};
    use crate::format::{BlockError, Geometry, RegionBlock, TableBlock};

    fn volume() -> NewVolume {
        let geometry = Geometry::plan(256, 70).unwrap();
        let state = SuperBlock::of_new_volume(VolumeId([9; 16]), VolumeKey([1; 32]), 1, geometry);
        NewVolume { state }
    }

    #[test]
    fn format_writes_every_block_validly() {
        let (new, mut device) = (volume(), BTreeMap::new());
        let mut block = vec![0xee; BLOCK_BYTES];
        for step in 0.. {
            let Some(at) = new.write(step, portable, &mut block) else {
                break;
            };
            device.insert(at, block.clone());
        }
        let geometry = new.state.geometry;
        let expected = 2 + REGION_BLOCKS + 1 + 2 * geometry.clients_blocks as usize;
        assert_eq!(device.len(), expected);
        for (at, bytes) in &device {
            let id = new.state.volume;
            match at.0 {
                16 | 32 => assert_eq!(SuperBlock::decode(bytes, *at, Some(id), portable), Ok(new.state)),
                at_region if at_region < geometry.doorbell.0 => {
                    let block = RegionBlock::decode(bytes, *at, id, portable).unwrap();
                    assert!(matches!(block, RegionBlock::Empty));
                }
                bell if bell == geometry.doorbell.0 => {
                    let bell = Doorbell::decode(bytes, *at, id, portable).unwrap();
                    assert_eq!(bell.rid, None);
                }
                _ => {
                    TableBlock::decode(bytes, *at, id, portable).unwrap();
                }
            }
        }
    }

    #[test]
    fn interrupted_format_leaves_no_valid_superblock() {
        let new = volume();
        let steps = (0..).take_while(|&step| new.write(step, portable, &mut [0; BLOCK_BYTES]).is_some());
        let last = steps.last().unwrap();
        let mut supers: BTreeMap<_, _> = BTreeMap::new();
        for step in 0..last - 1 {
            let mut block = [0xee; BLOCK_BYTES];
            let at = new.write(step, portable, &mut block).unwrap();
            if SUPER_COPIES.contains(&at) {
                supers.insert(at, block);
            }
        }
        assert_eq!(supers.len(), 2);
        for (at, block) in supers {
            let error = SuperBlock::decode(&block, at, None, portable).unwrap_err();
            assert!(matches!(error, BlockError::Magic { found: 0 }), "{error}");
        }
    }
}
