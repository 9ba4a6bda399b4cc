//! Adapts an `embedded-sdmmc` block device, such as an SD card, to the blocking [`Driver`] trait, so that
//! it can be the kit's shared disk.

/// The version of `embedded-sdmmc` whose `BlockDevice` a card must implement.
pub use embedded_sdmmc;
use embedded_sdmmc::{Block, BlockDevice, BlockIdx};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskError, Duration};

use crate::{Driver, Error};

/// Sectors per card command: one 4 KiB volume block.
const COMMAND_SECTORS: usize = BLOCK_BYTES / Block::LEN;

/// A [`Driver`] backed by a [`BlockDevice`], for [`BlockingDisk::new`](crate::BlockingDisk::new). It
/// contains a 4 KiB bounce buffer.
///
/// `BlockDevice` has neither flush nor timeouts. The device must therefore have no cache, and must
/// transfer 4 KiB within `write_time_max`. The kit issues one such block at a time, and checks the
/// deadline before each.
pub struct Sdmmc<D> {
    sectors: u32,
    device: D,
    scratch: [Block; COMMAND_SECTORS],
}

impl<D: BlockDevice> Sdmmc<D> {
    /// Wraps the device and queries its size.
    ///
    /// # Errors
    /// If the device does not respond.
    pub fn new(device: D) -> Result<Self, Error> {
        Ok(Self {
            sectors: device.num_blocks().map_err(|_| Error::NoDisk)?.0,
            device,
            scratch: Default::default(),
        })
    }

    /// Checks that a request covers whole sectors within the device, and returns its first sector.
    fn check_range(&self, sector: u64, bytes: &[u8]) -> Result<u32, DiskError> {
        let end = sector.saturating_add((bytes.len() / Block::LEN) as u64);
        let fits = bytes.len().is_multiple_of(Block::LEN) && end <= self.sectors.into();
        fits.then_some(sector as u32).ok_or(DiskError::Failed)
    }

    /// Reads into `scratch`. Device errors do not distinguish a bad medium from a removed card. So a
    /// medium error is reported only if the read fails twice, and a read elsewhere succeeds in between.
    fn read_scratch(&mut self, first: u32, count: usize) -> Result<(), DiskError> {
        let mut read = |first, count| self.device.read(&mut self.scratch[..count], BlockIdx(first));
        if read(first, count).is_ok() {
            return Ok(());
        }
        // Probe with the same length, because cards use different commands for different lengths.
        let other = if (first as usize) < count {
            self.sectors.saturating_sub(count as u32)
        } else {
            0
        };
        read(other, count).map_err(|_| DiskError::Failed)?;
        read(first, count).map_err(|_| DiskError::Medium)
    }
}

impl<D: BlockDevice> Driver for Sdmmc<D> {
    fn sector_bytes(&self) -> u32 {
        Block::LEN_U32
    }

    fn sectors(&self) -> u64 {
        self.sectors.into()
    }

    fn blocks_max(&self) -> u32 {
        1
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        let mut first = self.check_range(sector, bytes)?;
        for part in bytes.as_chunks_mut().0.chunks_mut(COMMAND_SECTORS) {
            self.read_scratch(first, part.len())?;
            part.iter_mut()
                .zip(&self.scratch)
                .for_each(|(to, from)| *to = from.contents);
            first += part.len() as u32;
        }
        Ok(())
    }

    fn write(&mut self, sector: u64, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        let mut first = self.check_range(sector, bytes)?;
        for part in bytes.as_chunks().0.chunks(COMMAND_SECTORS) {
            let scratch = &mut self.scratch[..part.len()];
            scratch
                .iter_mut()
                .zip(part)
                .for_each(|(to, from)| to.contents = *from);
            self.device
                .write(scratch, BlockIdx(first))
                .map_err(|_| DiskError::Failed)?;
            first += part.len() as u32;
        }
        Ok(())
    }

    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}
