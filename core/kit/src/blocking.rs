//! A disk from a driver whose calls return when the request has ended.

use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration, Instant, IoId};

use crate::sectors::{self, Action, Failures, Pending, sector_shift};
use crate::{Clock, Disk, Error};

/// A blocking driver of the shared disk.
///
/// Each call must return within `limit`, and the device must be done with the bytes by then. No
/// cache of this controller may answer a read. Do not repeat a write whose answer was lost. Return
/// [`DiskError::Medium`] only if the device reports a bad medium.
pub trait Driver {
    /// The size of a sector: 512 or 4096.
    fn sector_bytes(&self) -> u32;

    /// The number of sectors.
    fn sectors(&self) -> u64;

    /// The most blocks of 4096 bytes in one call, at least 1. Set this if a longer call could not
    /// keep its `limit`.
    fn blocks_max(&self) -> u32 {
        u32::MAX
    }

    /// Reads whole sectors, from `sector` on. The kit has just written to `bytes`, to detect a part that
    /// stays unfilled. So with a data cache, invalidate the buffer before the DMA as well as after it.
    ///
    /// # Errors
    /// If any of them cannot be read.
    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError>;

    /// Writes whole sectors, from `sector` on.
    ///
    /// # Errors
    /// If any of them cannot be written.
    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError>;

    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// If a write may be lost with the power.
    fn flush(&mut self, limit: Duration) -> Result<(), DiskError>;
}

/// A [`Disk`] from a [`Driver`]. It carries out one request at a time.
pub struct BlockingDisk<'a, D> {
    /// The request waits for [`Disk::complete`], where the kit may block.
    pending: Option<Pending>,
    failures: Failures,
    /// A durable write may still be in the device's cache.
    owes_flush: bool,
    buffer: &'a mut [u8],
    driver: D,
}

impl<'a, D: Driver> BlockingDisk<'a, D> {
    /// The driver gets only slices that begin at the start of `buffer`, so align that as your DMA
    /// needs it. One block of 4096 bytes is enough, and 64 blocks make the fastest elections.
    ///
    /// # Errors
    /// If the sectors have another size, the disk is too small for any volume, or the buffer is
    /// smaller than a block.
    pub fn new(driver: D, buffer: &'a mut [u8]) -> Result<Self, Error> {
        sectors::check(driver.sector_bytes(), driver.sectors(), buffer)?;
        Ok(Self {
            pending: None,
            failures: Failures::new(Duration(u64::MAX)),
            owes_flush: false,
            buffer,
            driver,
        })
    }

    /// Carries out a request. Returns the bytes that it has moved.
    fn carry_out(&mut self, clock: &impl Clock, request: &Pending) -> Result<&[u8], DiskError> {
        let left = || request.left(clock);
        let shift = sector_shift(self.driver.sector_bytes());
        let bytes = request.part(self.buffer, self.driver.sectors() >> shift)?;
        // The other controller can read such a write, so a loss of power must not undo it.
        if self.owes_flush {
            self.owes_flush = self.driver.flush(left()?).is_err();
        }
        let (sector, limit) = (request.first << shift, left()?);
        self.owes_flush |= request.action == Action::WriteAndFlush;
        match request.action {
            Action::Read => {
                self.driver.read(sector, bytes, limit)?;
                request.check_filled(bytes)?;
            }
            Action::Write | Action::WriteAndFlush => self.driver.write(sector, bytes, limit)?,
            Action::Flush => {}
        }
        if matches!(request.action, Action::WriteAndFlush | Action::Flush) {
            self.driver.flush(left()?)?;
            self.owes_flush = false;
        }
        left()?;
        Ok(bytes)
    }
}

impl<D: Driver> Disk for BlockingDisk<'_, D> {
    fn transfer_blocks(&self) -> u32 {
        sectors::transfer_blocks(self.buffer).min(self.driver.blocks_max())
    }

    fn capacity_blocks(&self) -> Option<u64> {
        Some(self.driver.sectors() >> sector_shift(self.driver.sector_bytes()))
    }

    fn restart(&mut self, write_time_max: Duration) {
        (self.pending, self.failures) = (None, Failures::new(write_time_max));
    }

    fn buffer(&mut self) -> Option<&mut [u8]> {
        self.pending.is_none().then_some(self.buffer)
    }

    fn submit(&mut self, now: Instant, request: DiskRequest) {
        self.pending = Some(Pending::new(now, request));
    }

    fn complete(&mut self, clock: &impl Clock, mut answer: impl FnMut(IoId, DiskOutcome<'_>)) {
        let Some(request) = &self.pending.take() else {
            return;
        };
        let moved = self.carry_out(clock, request);
        let error = moved.err();
        answer(request.id, request.outcome(moved));
        self.failures.note(clock, error);
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.pending.is_some().then_some(Instant(0))
    }

    fn is_lost(&self, _: &impl Clock) -> bool {
        self.failures.is_lost
    }
}
