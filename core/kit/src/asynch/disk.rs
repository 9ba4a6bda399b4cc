//! A disk from a driver whose calls are awaited.

use core::convert::Infallible;

use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration, Instant, IoId};

use super::{Shared, until};
use crate::sectors::{self, Action, Failures, Pending, sector_shift};
use crate::{Clock, Disk, Error};

/// An async driver of the shared disk.
///
/// The kit awaits each call to its end, also after `limit`. It drops a call only together with the
/// disk: if the run ends with an error, or is dropped itself. Begin no write after `limit`, for
/// example after a wait for a bus. No cache of this controller may answer a read. Do not repeat a
/// write whose answer was lost. Return [`DiskError::Medium`] only if the device reports a bad medium.
// The futures need not be `Send`, as in `embedded-io-async`.
#[allow(async_fn_in_trait)]
pub trait AsyncDriver {
    /// The size of a sector: 512 or 4096.
    fn sector_bytes(&self) -> u32;

    /// The number of sectors.
    fn sectors(&self) -> u64;

    /// Reads whole sectors, from `sector` on. The kit has just written to `bytes`, to detect a part that
    /// stays unfilled. So with a data cache, invalidate the buffer before the DMA as well as after it.
    ///
    /// # Errors
    /// If any of them cannot be read.
    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError>;

    /// Writes whole sectors, from `sector` on.
    ///
    /// # Errors
    /// If any of them cannot be written.
    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError>;

    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// If a write may be lost with the power.
    async fn flush(&mut self, limit: Duration) -> Result<(), DiskError>;
}

#[derive(Clone, Copy)]
enum Step {
    Idle,
    Queued(Pending),
    /// The driver has the buffer.
    Runs(Pending),
    /// Core was told that the request has timed out, and the driver still has the buffer.
    Hangs(Pending),
    Ended(Pending, Result<usize, DiskError>),
}

/// A [`Disk`] from an [`AsyncDriver`]. It carries out one request at a time, and only within the
/// kit's async runs.
pub struct AsyncDisk<'a, D> {
    step: Step,
    failures: Failures,
    /// A durable write may still be in the device's cache.
    owes_flush: bool,
    transfer_blocks: u32,
    buffer: Option<&'a mut [u8]>,
    /// `None` during a run, and after a run that was dropped.
    pub(super) driver: Option<D>,
}

impl<'a, D: AsyncDriver> AsyncDisk<'a, D> {
    /// The driver gets only slices that begin at the start of `buffer`, so align that as your DMA
    /// needs it. One block of 4096 bytes is enough, and 64 blocks make the fastest elections.
    ///
    /// # Errors
    /// If the sectors have another size, the disk is too small for any volume, or the buffer is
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

    /// Whether the driver has a request.
    pub(super) const fn is_busy(&self) -> bool {
        self.buffer.is_none()
    }

    /// Drops a request that has not begun.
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
            // The request gets no answer any more, but the disk is lost if it never ends.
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

/// Carries out the requests of the disk, for ever.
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

/// Returns how many bytes the request has moved.
async fn carry_out(
    driver: &mut impl AsyncDriver,
    request: &Pending,
    buffer: &mut [u8],
    owes_flush: &mut bool,
    left: impl Fn() -> Result<Duration, DiskError>,
) -> Result<usize, DiskError> {
    let shift = sector_shift(driver.sector_bytes());
    let bytes = request.part(buffer, driver.sectors() >> shift)?;
    // The other controller can read such a write, so a loss of power must not undo it.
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
