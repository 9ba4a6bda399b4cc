//! Adapts an async sector driver to the kit's `Disk` trait.
//!
//! The event loop queues one request in `AsyncDisk`, and the `serve` future executes it. A timeout is
//! reported to core on time, but does not cancel the driver call.

use core::convert::Infallible;

use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration, Instant, IoId};

use super::{Shared, until};
use crate::sectors::{self, Action, Failures, Pending, sector_shift};
use crate::{Clock, Disk, Error};

/// An async driver for the shared disk.
///
/// The kit awaits each call to completion, even past `limit`. It cancels a call only when it abandons the
/// disk: if the run fails or is itself dropped.
///
/// Never start a write after `limit`, for example after waiting for a bus. Reads must bypass this
/// controller's caches. Never retry a write whose completion was lost. Return [`DiskError::Medium`] only
/// for a medium error reported by the device.
// The futures need not be `Send`, as in `embedded-io-async`.
#[allow(async_fn_in_trait)]
pub trait AsyncDriver {
    /// The size of a sector: 512 or 4096.
    fn sector_bytes(&self) -> u32;

    /// The number of sectors.
    fn sectors(&self) -> u64;

    /// Reads whole sectors, starting at `sector`. The kit pre-fills `bytes` with a pattern to detect
    /// short reads. With a data cache, invalidate the buffer both before and after the DMA.
    ///
    /// # Errors
    /// If any of them cannot be read.
    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError>;

    /// Writes whole sectors, starting at `sector`.
    ///
    /// # Errors
    /// If any of them cannot be written.
    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError>;

    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// If a power failure could still lose a write.
    async fn flush(&mut self, limit: Duration) -> Result<(), DiskError>;
}

#[derive(Clone, Copy)]
enum Step {
    Idle,
    Queued(Pending),
    /// The driver owns the buffer.
    Runs(Pending),
    /// The driver still owns the buffer, but core no longer waits: the request timed out, or predates a
    /// restart.
    Hangs(Pending),
    Ended(Pending, Result<usize, DiskError>),
}

/// A [`Disk`] backed by an [`AsyncDriver`]. It executes one request at a time, and works only inside the
/// kit's async run loops.
pub struct AsyncDisk<'a, D> {
    step: Step,
    failures: Failures,
    /// A write that had to be durable has not been flushed, and may still be in the device's cache.
    owes_flush: bool,
    transfer_blocks: u32,
    buffer: Option<&'a mut [u8]>,
    /// `None` during a run, and after a run that was dropped.
    pub(super) driver: Option<D>,
}

impl<'a, D: AsyncDriver> AsyncDisk<'a, D> {
    /// Creates the disk. Every transfer starts at the beginning of `buffer`, so align it for your DMA.
    /// One 4096-byte block is enough, and 64 blocks give the fastest elections.
    ///
    /// # Errors
    /// If the sector size is not 512 or 4096, the disk is too small for a volume, or the buffer is
    /// smaller than a block.
    pub fn new(driver: D, buffer: &'a mut [u8]) -> Result<Self, Error> {
        sectors::check(driver.sector_bytes(), driver.sectors(), buffer)?;
        Ok(Self {
            step: Step::Idle,
            failures: Failures::new(Duration(u64::MAX)),
            owes_flush: false,
            transfer_blocks: sectors::transfer_blocks(buffer),
            buffer: Some(buffer),
            driver: Some(driver),
        })
    }

    /// Whether the driver is executing a request.
    pub(super) const fn is_busy(&self) -> bool {
        self.buffer.is_none()
    }

    /// Drops a request that has not reached the driver.
    pub(super) const fn cancel(&mut self) {
        if let Step::Queued(_) = self.step {
            self.step = Step::Idle;
        }
    }

    fn begin(&mut self) -> Option<(Pending, &'a mut [u8], bool)> {
        let Step::Queued(request) = self.step else {
            return None;
        };
        self.step = Step::Runs(request);
        Some((request, self.buffer.take()?, self.owes_flush))
    }

    fn end(&mut self, moved: Result<usize, DiskError>, buffer: &'a mut [u8], owes_flush: bool) {
        (self.buffer, self.owes_flush) = (Some(buffer), owes_flush);
        self.step = match self.step {
            Step::Runs(request) => Step::Ended(request, moved),
            _ => Step::Idle,
        };
    }
}

impl<D: AsyncDriver> Disk for AsyncDisk<'_, D> {
    fn transfer_blocks(&self) -> u32 {
        self.transfer_blocks
    }

    fn capacity_blocks(&self) -> Option<u64> {
        let driver = self.driver.as_ref()?;
        Some(driver.sectors() >> sector_shift(driver.sector_bytes()))
    }

    fn restart(&mut self, write_time_max: Duration) {
        self.failures = Failures::new(write_time_max);
        self.step = match self.step {
            // Discard its completion, but keep tracking it: if it never completes, the disk is lost.
            Step::Runs(request) | Step::Hangs(request) => Step::Hangs(request),
            _ => Step::Idle,
        };
    }

    fn buffer(&mut self) -> Option<&mut [u8]> {
        self.buffer
            .as_deref_mut()
            .filter(|_| matches!(self.step, Step::Idle))
    }

    fn submit(&mut self, now: Instant, request: DiskRequest) {
        self.step = Step::Queued(Pending::new(now, request));
    }

    fn complete(&mut self, clock: &impl Clock, mut answer: impl FnMut(IoId, DiskOutcome<'_>)) {
        let (request, moved, step) = match self.step {
            Step::Ended(request, moved) => (request, moved, Step::Idle),
            Step::Queued(request) if request.left(clock).is_err() => {
                (request, Err(DiskError::TimedOut), Step::Idle)
            }
            Step::Runs(request) if request.left(clock).is_err() => {
                (request, Err(DiskError::TimedOut), Step::Hangs(request))
            }
            _ => return,
        };
        self.step = step;
        let buffer = self.buffer.as_deref().unwrap_or_default();
        answer(request.id, request.outcome(moved.map(|length| &buffer[..length])));
        self.failures.note(clock, moved.err());
    }

    fn next_deadline(&self) -> Option<Instant> {
        match self.step {
            Step::Idle => None,
            Step::Queued(request) | Step::Runs(request) => Some(request.deadline),
            Step::Hangs(request) => Some(request.deadline + self.failures.patience),
            Step::Ended(..) => Some(Instant(0)),
        }
    }

    fn is_lost(&self, clock: &impl Clock) -> bool {
        let hangs = matches!(self.step, Step::Hangs(request) if clock.now() >= request.deadline + self.failures.patience);
        self.failures.is_lost || hangs
    }
}

/// Executes queued disk requests. Never returns.
pub(super) async fn serve<C: Clock, D: AsyncDriver, B, N>(
    shared: &Shared<'_, '_, C, D, B, N>,
    driver: &mut D,
) -> Infallible {
    loop {
        let (request, buffer, mut owes_flush) = until(|| shared.with(|kit| kit.disk.begin())).await;
        let left = || shared.with(|kit| request.left(&kit.clock));
        let moved = carry_out(driver, &request, buffer, &mut owes_flush, left).await;
        shared.with(|kit| kit.disk.end(moved, buffer, owes_flush));
        shared.has_news.set(true);
    }
}

/// Executes one request and returns the number of bytes transferred. A late success is a timeout.
async fn carry_out(
    driver: &mut impl AsyncDriver,
    request: &Pending,
    buffer: &mut [u8],
    owes_flush: &mut bool,
    left: impl Fn() -> Result<Duration, DiskError>,
) -> Result<usize, DiskError> {
    let shift = sector_shift(driver.sector_bytes());
    let bytes = request.part(buffer, driver.sectors() >> shift)?;
    // Retry an outstanding flush first. The peer can already read the unflushed write, so a power failure
    // must not undo it.
    if *owes_flush {
        *owes_flush = driver.flush(left()?).await.is_err();
    }
    let (sector, limit) = (request.first << shift, left()?);
    *owes_flush |= request.action == Action::WriteAndFlush;
    match request.action {
        Action::Read => {
            driver.read(sector, bytes, limit).await?;
            request.check_filled(bytes)?;
        }
        Action::Write | Action::WriteAndFlush => driver.write(sector, bytes, limit).await?,
        Action::Flush => {}
    }
    if matches!(request.action, Action::WriteAndFlush | Action::Flush) {
        driver.flush(left()?).await?;
        *owes_flush = false;
    }
    left()?;
    Ok(bytes.len())
}
