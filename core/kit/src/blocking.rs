//! A disk from a driver whose calls return when the request has ended.

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES, TRANSFER_BLOCKS_MAX};
use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration, Geometry, Instant, IoId};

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

    /// Reads whole sectors, from `sector` on.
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

/// A block has 2 to the power of this many sectors.
fn sector_shift(driver: &impl Driver) -> u32 {
    match driver.sector_bytes() as usize {
        SECTOR_BYTES => (BLOCK_BYTES / SECTOR_BYTES).ilog2(),
        _ => 0,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Read,
    Write,
    WriteAndFlush,
    Flush,
}

/// A request that waits for [`Disk::complete`], where the kit may block.
#[derive(Clone, Copy)]
struct Pending {
    id: IoId,
    action: Action,
    blocks: u16,
    first: u64,
    deadline: Instant,
}

/// A [`Disk`] from a [`Driver`]. It carries out one request at a time.
pub struct BlockingDisk<'a, D> {
    pending: Option<Pending>,
    /// How long all requests may fail.
    patience: Duration,
    /// The disk is lost if a request fails at this time or later. A success puts it off for ever.
    lost_at: Instant,
    is_lost: bool,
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
        let sector_bytes = driver.sector_bytes();
        if sector_bytes != SECTOR_BYTES as u32 && sector_bytes != BLOCK_BYTES as u32 {
            return Err(Error::SectorBytes(sector_bytes));
        }
        if Geometry::plan(driver.sectors() >> sector_shift(&driver), 0).is_err() {
            return Err(Error::SmallDisk);
        }
        if buffer.len() < BLOCK_BYTES {
            return Err(Error::Buffer);
        }
        Ok(Self {
            pending: None,
            patience: Duration(u64::MAX),
            lost_at: Instant::NEVER,
            is_lost: false,
            owes_flush: false,
            buffer,
            driver,
        })
    }

    /// Carries out a request. Returns the bytes that it has moved.
    fn carry_out(&mut self, clock: &impl Clock, request: &Pending) -> Result<&[u8], DiskError> {
        // A write that began after its limit could land after a successor has taken over.
        let left = || match request.deadline.since(clock.now()) {
            time if time == Duration::ZERO || clock.has_failed() => Err(DiskError::TimedOut),
            time => Ok(time),
        };
        let shift = sector_shift(&self.driver);
        let end = request.first.saturating_add(u64::from(request.blocks));
        let bytes = self.buffer.get_mut(..usize::from(request.blocks) * BLOCK_BYTES);
        let bytes = bytes.filter(|_| end <= self.driver.sectors() >> shift);
        let bytes = bytes.ok_or(DiskError::Failed)?;
        // The other controller can read such a write, so a loss of power must not undo it.
        if self.owes_flush {
            self.owes_flush = self.driver.flush(left()?).is_err();
        }
        let (sector, limit) = (request.first << shift, left()?);
        self.owes_flush |= request.action == Action::WriteAndFlush;
        match request.action {
            Action::Read => self.driver.read(sector, bytes, limit)?,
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
        (self.buffer.len() / BLOCK_BYTES).min(TRANSFER_BLOCKS_MAX as usize) as u32
    }

    fn restart(&mut self, write_time_max: Duration) {
        (self.pending, self.patience) = (None, write_time_max);
        (self.lost_at, self.is_lost) = (Instant::NEVER, false);
    }

    fn buffer(&mut self) -> Option<&mut [u8]> {
        self.pending.is_none().then_some(self.buffer)
    }

    fn submit(&mut self, now: Instant, request: DiskRequest) {
        let (action, first, count, limit) = match request {
            DiskRequest::Read {
                first, count, limit, ..
            } => (Action::Read, first.0, count, limit),
            DiskRequest::Write {
                first,
                count,
                durable,
                limit,
                ..
            } => {
                let action = if durable {
                    Action::WriteAndFlush
                } else {
                    Action::Write
                };
                (action, first.0, count, limit)
            }
            DiskRequest::Flush { limit, .. } => (Action::Flush, 0, 0, limit),
        };
        self.pending = Some(Pending {
            id: request.id(),
            action,
            blocks: u16::try_from(count).unwrap_or(u16::MAX),
            first,
            deadline: now + limit,
        });
    }

    fn complete(&mut self, clock: &impl Clock, mut answer: impl FnMut(IoId, DiskOutcome<'_>)) {
        let Some(request) = &self.pending.take() else {
            return;
        };
        let outcome = match self.carry_out(clock, request) {
            Ok(bytes) if request.action == Action::Read => DiskOutcome::Read(bytes),
            Ok(_) => DiskOutcome::Done,
            Err(error) => DiskOutcome::Failed(error),
        };
        // A disk that reports a bad block is present.
        let has_failed = matches!(outcome, DiskOutcome::Failed(error) if error != DiskError::Medium);
        answer(request.id, outcome);
        let now = if has_failed { clock.now() } else { Instant::NEVER };
        self.is_lost = has_failed && now >= self.lost_at;
        if !has_failed || self.lost_at == Instant::NEVER {
            self.lost_at = now + self.patience;
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.pending.is_some().then_some(Instant(0))
    }

    fn is_lost(&self, _: &impl Clock) -> bool {
        self.is_lost
    }
}
