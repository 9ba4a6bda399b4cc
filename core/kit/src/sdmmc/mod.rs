//! Adapts an `embedded-sdmmc` block device, such as an SD card, to the blocking [`Driver`] trait, so that
//! it can be the kit's shared disk.
//!
//! By default each command moves one sector. Only then does that crate's `SdCard` wait for a write and
//! check its status. Most blocks end in zero sectors, which it then leaves out as far as
//! `docs/internals/design.md#short-blocks` allows.

mod checked_spi;
mod spi_card;

/// The version of `embedded-sdmmc` whose `BlockDevice` a card must implement.
pub use embedded_sdmmc;
use embedded_sdmmc::{Block, BlockDevice, BlockIdx};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{Shortener, expand_blocks, stated_sectors};
use ostrakon_core::platform::checksum;
use ostrakon_core::{DiskError, Duration};

use crate::{Driver, Error};
pub use spi_card::{SpiCard, SpiSpeed};

/// Sectors per multi-block command: one 4 KiB volume block.
const BLOCK_SECTORS: usize = BLOCK_BYTES / Block::LEN;

/// A sector counts as bad after this many failed reads, each followed by a successful read elsewhere.
const BAD_READS_MIN: usize = 4;

/// A card may stay busy for 500 ms after a write, and a read of `SdCard` waits for only 100 ms.
const READ_BACK_ATTEMPTS: usize = 6;

type Sector = [u8; Block::LEN];
type TimeLeft<'a> = &'a dyn Fn() -> Result<Duration, DiskError>;

/// A [`Driver`] backed by a [`BlockDevice`], for [`BlockingDisk::new`](crate::BlockingDisk::new) or
/// `AsyncDisk::blocking`. For an SD card on SPI, use [`Sdmmc::on_spi`].
///
/// `BlockDevice` has neither flush nor timeouts. The device must therefore have no cache, and
/// `write_time_max` must cover eight sector writes. [`Driver::write_before`] checks the deadline before
/// each command. `write` has no clock, so it fails unless one command suffices, and a wrapper must forward
/// `write_before`. See `docs/firmware/cards.md#sd-cards-on-spi`.
///
/// # Wrappers
///
/// A wrapper must override `read_before` and `write_before`, and forward `blocks_max`. The kit calls these
/// overrides instead of `read` and `write`, so they must also arbitrate the bus and add any offset. Also forward
/// `is_drained_by_fence` and `has_ordered_writes`. Without them, a new leader waits for `write_time_max`, and a failed
/// write stops the leader. Forward `begin_hold` and `end_hold` too, or implement them if the wrapper arbitrates.
///
/// # Short blocks
///
/// Most of a 4 KiB block is often zeros. The driver moves only the sectors that a block uses, unless an older
/// release has formatted the card: see [`Order::ConvertVolume`](crate::Order::ConvertVolume).
pub struct Sdmmc<D> {
    sectors: u32,
    has_multi_block_reads: bool,
    has_multi_block_writes: bool,
    is_drained_by_fence: bool,
    has_ordered_writes: bool,
    /// Whether the device was initialized again since the last call.
    take_restart: fn(&D) -> bool,
    device: D,
    shortener: Shortener,
}

impl<D: BlockDevice> Sdmmc<D> {
    /// Wraps a device that recovers from errors by itself, and queries its size. An `SdCard` does not: use
    /// [`on_spi`](Self::on_spi) instead.
    ///
    /// # Errors
    /// If the device does not respond.
    pub fn new(device: D) -> Result<Self, Error> {
        Ok(Self {
            sectors: device.num_blocks().map_err(|_| Error::NoDisk)?.0,
            has_multi_block_reads: false,
            has_multi_block_writes: false,
            is_drained_by_fence: false,
            has_ordered_writes: false,
            take_restart: |_| false,
            device,
            shortener: Shortener::NEW,
        })
    }

    /// Reads 4 KiB per command, through a buffer on the stack. Use this only if the device ends a failed
    /// transfer. `SdCard` 0.10 does not, so one CRC error costs an initialization, and a card that ignores
    /// that needs a power cycle.
    #[must_use]
    pub const fn with_multi_block_reads(mut self) -> Self {
        self.has_multi_block_reads = true;
        self
    }

    /// Writes 4 KiB per command, which can reduce wear. Each write is read back, because `SdCard` neither
    /// waits for it nor checks it. The limits of [multi-block reads](Self::with_multi_block_reads) apply.
    /// Either takes 4 KiB more stack.
    #[must_use]
    pub const fn with_multi_block_writes(mut self) -> Self {
        self.has_multi_block_writes = true;
        self
    }

    /// Fails a request during which the card was initialized again, even if a retry has succeeded. It may be
    /// another card, and only an error makes the kit check that.
    fn finish(&mut self, bytes: &[u8], result: Result<(), DiskError>) -> Result<(), DiskError> {
        if (self.take_restart)(&self.device) {
            return Err(DiskError::Failed);
        }
        result?;

        if bytes.len() == BLOCK_BYTES {
            self.shortener.observe(bytes, checksum::compact);
        }
        Ok(())
    }

    /// Checks that a request covers whole sectors within the device, and returns its first sector.
    fn check_range(&self, sector: u64, bytes: &[u8]) -> Result<u32, DiskError> {
        let end = sector.saturating_add((bytes.len() / Block::LEN) as u64);
        let fits = bytes.len().is_multiple_of(Block::LEN) && end <= self.sectors.into();
        fits.then_some(sector as u32).ok_or(DiskError::Failed)
    }

    fn read_command(
        &mut self,
        first: u32,
        blocks: &mut [Block],
        time_left: TimeLeft<'_>,
    ) -> Result<(), DiskError> {
        time_left()?;
        if self.device.read(blocks, BlockIdx(first)).is_err() {
            return Err(DiskError::Failed);
        }
        Ok(())
    }

    /// Device errors do not distinguish a bad medium from a removed card or a noisy bus. So a medium error
    /// is reported only if the read keeps failing while another volume block stays readable.
    fn read_or_diagnose(
        &mut self,
        first: u32,
        blocks: &mut [Block],
        time_left: TimeLeft<'_>,
    ) -> Result<(), DiskError> {
        // The first sector of another volume block, whose reads show that the card works.
        let control = if (first as usize) < BLOCK_SECTORS {
            self.sectors.saturating_sub(2 * BLOCK_SECTORS as u32)
        } else {
            0
        };

        for _ in 0..BAD_READS_MIN {
            if self.read_command(first, blocks, time_left).is_ok() {
                return Ok(());
            }
            // Keep the length, because cards use different commands for different lengths.
            for at in (control..control + BLOCK_SECTORS as u32).step_by(blocks.len()) {
                self.read_command(at, blocks, time_left)?;
            }
        }
        Err(DiskError::Medium)
    }

    /// Reads `N` sectors per command. Not inlined, so that only multi-block commands take 4 KiB of stack.
    #[inline(never)]
    fn read_sectors<const N: usize>(
        &mut self,
        mut first: u32,
        sectors: &mut [Sector],
        time_left: TimeLeft<'_>,
    ) -> Result<(), DiskError> {
        let mut scratch = [const { Block { contents: [0; _] } }; N];
        for part in sectors.chunks_mut(N) {
            // The kit has filled the buffer with a pattern to detect short reads. Copy it to the scratch
            // blocks, so that it survives if the device fills nothing.
            for (to, from) in scratch.iter_mut().zip(&*part) {
                to.contents = *from;
            }
            self.read_or_diagnose(first, &mut scratch[..part.len()], time_left)?;
            for (to, from) in part.iter_mut().zip(&scratch) {
                *to = from.contents;
            }
            first += part.len() as u32;
        }
        Ok(())
    }

    /// Like `read_sectors`, for a write.
    #[inline(never)]
    fn write_sectors<const N: usize>(
        &mut self,
        mut first: u32,
        sectors: &[Sector],
        time_left: TimeLeft<'_>,
    ) -> Result<(), DiskError> {
        let mut scratch = [const { Block { contents: [0; _] } }; N];
        for part in sectors.chunks(N) {
            let blocks = &mut scratch[..part.len()];
            for (to, from) in blocks.iter_mut().zip(part) {
                to.contents = *from;
            }

            time_left()?;
            self.device
                .write(blocks, BlockIdx(first))
                .map_err(|_| DiskError::Failed)?;
            if N > 1 {
                self.read_back(first, part, &mut blocks[..1], time_left)?;
            }
            first += part.len() as u32;
        }
        Ok(())
    }

    /// Reads one sector per command, and leaves out those that a short block does not use.
    fn read_short(
        &mut self,
        first: u32,
        sectors: &mut [Sector],
        time_left: TimeLeft<'_>,
    ) -> Result<(), DiskError> {
        if sectors.len() != BLOCK_SECTORS {
            return self.read_sectors::<1>(first, sectors, time_left);
        }

        self.read_sectors::<1>(first, &mut sectors[..1], time_left)?;
        let used = stated_sectors(&sectors[0]);
        self.read_sectors::<1>(first + 1, &mut sectors[1..used], time_left)
    }

    /// Writes one sector per command, and leaves out the zeros at the end of a block if the volume allows that.
    fn write_short(
        &mut self,
        first: u32,
        sectors: &[Sector],
        time_left: TimeLeft<'_>,
    ) -> Result<(), DiskError> {
        let Some((head, used)) = &self.shortener.shorten(sectors.as_flattened()) else {
            return self.write_sectors::<1>(first, sectors, time_left);
        };

        self.write_sectors::<1>(first, core::slice::from_ref(head), time_left)?;
        self.write_sectors::<1>(first + 1, &sectors[1..*used], time_left)
    }

    /// Waits until the card has programmed these sectors, and checks their contents.
    fn read_back(
        &mut self,
        first: u32,
        written: &[Sector],
        block: &mut [Block],
        time_left: TimeLeft<'_>,
    ) -> Result<(), DiskError> {
        for (sector, at) in written.iter().zip(first..) {
            // A read that fills nothing must not confirm the write.
            block[0].contents = sector.map(|byte| !byte);
            let is_read = (0..READ_BACK_ATTEMPTS).any(|_| self.read_command(at, block, time_left).is_ok());
            if !is_read || block[0].contents != *sector {
                return time_left().and(Err(DiskError::Failed));
            }
        }
        Ok(())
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

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.read_before(sector, bytes, || Ok(limit))
    }

    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        // Without a clock, a second command could start after the deadline, when the peer already leads.
        let command_bytes = if self.has_multi_block_writes {
            BLOCK_BYTES
        } else {
            Block::LEN
        };
        if bytes.len() > command_bytes {
            return Err(DiskError::Failed);
        }

        self.write_before(sector, bytes, || Ok(limit))
    }

    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }

    fn read_before(
        &mut self,
        sector: u64,
        bytes: &mut [u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        let first = self.check_range(sector, bytes)?;
        let result = if self.has_multi_block_reads {
            self.read_sectors::<BLOCK_SECTORS>(first, bytes.as_chunks_mut().0, &time_left)
        } else {
            self.read_short(first, bytes.as_chunks_mut().0, &time_left)
        };
        if result.is_ok() {
            expand_blocks(bytes);
        }
        self.finish(bytes, result)
    }

    fn write_before(
        &mut self,
        sector: u64,
        bytes: &[u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        let first = self.check_range(sector, bytes)?;
        let result = if self.has_multi_block_writes {
            self.write_sectors::<BLOCK_SECTORS>(first, bytes.as_chunks().0, &time_left)
        } else {
            self.write_short(first, bytes.as_chunks().0, &time_left)
        };
        self.finish(bytes, result)
    }

    fn is_drained_by_fence(&self) -> bool {
        self.is_drained_by_fence
    }

    fn has_ordered_writes(&self) -> bool {
        self.has_ordered_writes
    }

    fn begin_hold(&mut self, _: Duration) -> Result<bool, DiskError> {
        Ok(true)
    }
}
