//! Adapts an async sector driver to the kit's `Disk` trait.
//!
//! The event loop queues one request in `AsyncDisk`, and the `serve` future executes it. A timeout is
//! reported to core on time, but does not cancel the driver call.
//!
//! A *volume check* is a read by which `SwapGuard` confirms that a removable disk still holds the mounted volume.
//! It reads an *anchor*, which is one of a few blocks that every volume has.

use core::convert::Infallible;

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{Config, DiskError, DiskOutcome, DiskRequest, Duration, Elector, Instant, IoId};

use super::{RunState, poll_until};
use crate::rewrite::{Found, Rewrite};
use crate::sectors::{self, DiskOp, FailureTracker, PendingRequest, sector_shift};
use crate::swap_guard::SwapGuard;
use crate::{Clock, Disk, Error};

/// How much of a write's data the future can hold during a late check. Firmware without voting mounts saves the RAM
/// for a block. With 4096-byte sectors and no spare block in its buffer, a write that needs that check fails.
const SAVED_BYTES_MAX: usize = if cfg!(feature = "voter") {
    BLOCK_BYTES
} else {
    SECTOR_BYTES
};

/// An async driver for the shared disk.
///
/// The kit awaits each call to completion, even past `limit`. It cancels a call only when it abandons the
/// disk: if the run fails or is itself dropped.
///
/// Never start a write after `limit`, for example after waiting for a bus. Reads must bypass this
/// controller's caches. Never retry a write whose completion was lost. Return [`DiskError::Medium`] only
/// for a medium error reported by the device. After [`DiskError::Failed`], the kit itself finds out whether
/// a read has hit a bad block.
///
/// On a shared bus, follow the [arbitration rules](Disk#bus-arbitration).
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

    /// The form of [`read`](Self::read) that the kit calls. See [`write_before`](Self::write_before).
    ///
    /// # Errors
    /// Those of `read` and of `time_left`.
    async fn read_before(
        &mut self,
        sector: u64,
        bytes: &mut [u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        self.read(sector, bytes, time_left()?).await
    }

    /// The form of [`write`](Self::write) that the kit calls. `time_left` fails once the deadline has
    /// passed, so a driver without a clock can check it before each command. An override must do all that
    /// `write` does: see [`Driver::write_before`](crate::Driver::write_before).
    ///
    /// # Errors
    /// Those of `write` and of `time_left`.
    async fn write_before(
        &mut self,
        sector: u64,
        bytes: &[u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        self.write(sector, bytes, time_left()?).await
    }

    /// As [`Driver::is_drained_by_fence`](crate::Driver::is_drained_by_fence).
    fn is_drained_by_fence(&self) -> bool {
        false
    }

    /// As [`Driver::has_ordered_writes`](crate::Driver::has_ordered_writes).
    fn has_ordered_writes(&self) -> bool {
        self.is_drained_by_fence()
    }

    /// As [`Driver::begin_hold`](crate::Driver::begin_hold).
    ///
    /// # Errors
    /// If the bus is not free within `limit`.
    async fn begin_hold(&mut self, _limit: Duration) -> Result<bool, DiskError> {
        Ok(false)
    }

    /// As [`Driver::end_hold`](crate::Driver::end_hold).
    fn end_hold(&mut self) {}
}

#[derive(Clone, Copy)]
enum RequestState {
    Idle,
    /// Waits for the request's `not_before`.
    Paused(PendingRequest),
    Queued(PendingRequest),
    /// The driver owns the buffer.
    InFlight(PendingRequest),
    /// The driver still owns the buffer, but core no longer waits: the request timed out, or predates a
    /// restart.
    Abandoned(PendingRequest),
    /// The driver has returned this result, which core has not received yet.
    Completed(PendingRequest, Result<(), DiskError>),
}

impl RequestState {
    fn waiting(request: PendingRequest, now: Instant) -> Self {
        if now < request.not_before {
            Self::Paused(request)
        } else {
            Self::Queued(request)
        }
    }
}

/// A [`Disk`] backed by an [`AsyncDriver`]. It executes one request at a time, and works only inside the
/// kit's async run loops.
pub struct AsyncDisk<'a, D> {
    state: RequestState,
    failures: FailureTracker,
    guard: SwapGuard,
    /// A write that had to be durable has not been flushed, and may still be in the device's cache.
    needs_flush: bool,
    is_drained_by_fence: bool,
    pub(super) transfer_blocks: u32,
    capacity_blocks: u64,
    /// `None` while the driver owns it.
    buffer: Option<&'a mut [u8]>,
    /// `None` during a run, and after a run that was dropped or that ended during a driver call.
    pub(super) driver: Option<D>,
}

impl<'a, D: AsyncDriver> AsyncDisk<'a, D> {
    /// Creates the disk. Every transfer starts at the beginning of `buffer`, so align it for your DMA.
    /// One 4096-byte block is enough, and 64 blocks give the fastest elections.
    /// With 4096-byte sectors, give an elector at least two, to check a delayed write for a swapped disk.
    ///
    /// # Errors
    /// If the sector size is not 512 or 4096, the disk is too small for a volume, or the buffer is
    /// smaller than a block.
    pub fn new(driver: D, buffer: &'a mut [u8]) -> Result<Self, Error> {
        sectors::check(driver.sector_bytes(), driver.sectors(), buffer)?;
        Ok(Self {
            state: RequestState::Idle,
            failures: FailureTracker::new(Duration(u64::MAX)),
            guard: SwapGuard::new(Duration(u64::MAX)),
            needs_flush: false,
            is_drained_by_fence: driver.is_drained_by_fence(),
            transfer_blocks: sectors::transfer_blocks(buffer),
            capacity_blocks: driver.sectors() >> sector_shift(driver.sector_bytes()),
            buffer: Some(buffer),
            driver: Some(driver),
        })
    }

    /// Whether the driver is executing a request.
    pub(super) const fn is_busy(&self) -> bool {
        self.buffer.is_none()
    }

    fn hangs(&self, clock: &impl Clock) -> bool {
        matches!(self.state, RequestState::Abandoned(request) if clock.now() >= request.deadline + self.failures.grace_period())
    }

    /// Whether a check has just confirmed the volume for a write.
    pub(super) const fn is_write_cleared(&self) -> bool {
        if let RequestState::Completed(..) = self.state {
            return self.guard.is_write_cleared;
        }
        false
    }

    /// Drops a request that has not reached the driver.
    pub(super) const fn cancel(&mut self) {
        if let RequestState::Paused(_) | RequestState::Queued(_) = self.state {
            self.state = RequestState::Idle;
        }
    }

    /// Hands the queued request to `serve`, with the buffer and `needs_flush`. `end` takes those back.
    fn begin(&mut self) -> Option<(PendingRequest, &'a mut [u8], bool)> {
        let RequestState::Queued(request) = self.state else {
            return None;
        };
        self.state = RequestState::InFlight(request);
        Some((request.attempt(), self.buffer.take()?, self.needs_flush))
    }

    fn end(
        &mut self,
        transferred: Result<(), DiskError>,
        rewrite: Rewrite,
        buffer: &'a mut [u8],
        needs_flush: bool,
    ) {
        if transferred.is_err() {
            self.guard.record_failure();
        }
        self.buffer = Some(buffer);
        self.needs_flush = needs_flush;
        self.state = match self.state {
            RequestState::InFlight(mut request) => {
                request.rewrite = rewrite;
                RequestState::Completed(request, transferred)
            }
            // The request was abandoned, so nobody waits for its result.
            _ => RequestState::Idle,
        };
    }
}

impl<D: AsyncDriver> Disk for AsyncDisk<'_, D> {
    fn transfer_blocks(&self) -> u32 {
        self.transfer_blocks
    }

    fn capacity_blocks(&self) -> Option<u64> {
        Some(self.capacity_blocks)
    }

    fn log_entries_max(&self, _: &Config) -> Result<Option<u8>, Error> {
        Ok(None)
    }

    fn restart(&mut self, write_time_max: Duration) {
        self.guard = SwapGuard::new(write_time_max);
        self.failures = FailureTracker::new(write_time_max);
        self.state = match self.state {
            // Discard its completion, but keep tracking it: if it never completes, the disk is lost.
            RequestState::InFlight(request) | RequestState::Abandoned(request) => {
                RequestState::Abandoned(request)
            }
            _ => RequestState::Idle,
        };
    }

    fn bind_volume(&mut self, volume: ostrakon_core::VolumeId) {
        self.guard.bind(volume);
    }

    fn set_read_retry_time(&mut self, time_max: Duration) {
        self.guard.set_retry_time(time_max, &mut self.failures);
    }

    fn is_drained_by_fence(&self) -> bool {
        self.is_drained_by_fence
    }

    fn check_medium(&mut self, now: Instant) {
        if let RequestState::Idle = self.state
            && let Some(volume_check) = self.guard.early_volume_check(now)
        {
            self.state = RequestState::waiting(volume_check, now);
        }
    }

    fn buffer(&mut self) -> Option<&mut [u8]> {
        match self.state {
            RequestState::Idle => self.buffer.as_deref_mut(),
            _ => None,
        }
    }

    fn submit(&mut self, now: Instant, request: DiskRequest) {
        self.state = RequestState::Queued(PendingRequest::new(now, request));
    }

    fn complete(&mut self, clock: &impl Clock, on_complete: impl FnMut(IoId, DiskOutcome<'_>)) {
        // A timeout is reported on time. A driver call cannot be cancelled, so that request is abandoned.
        let (mut request, transferred, state) = match self.state {
            RequestState::Paused(request) => return self.state = RequestState::waiting(request, clock.now()),
            RequestState::Completed(request, transferred) => (request, transferred, RequestState::Idle),
            RequestState::Queued(request) if request.time_left(clock).is_err() => {
                (request, Err(DiskError::TimedOut), RequestState::Idle)
            }
            RequestState::InFlight(request) if request.time_left(clock).is_err() => (
                request,
                Err(DiskError::TimedOut),
                RequestState::Abandoned(request),
            ),
            RequestState::Abandoned(_) => return self.failures.is_lost |= self.hangs(clock),
            _ => return,
        };
        self.state = state;

        let buffer = self.buffer.as_deref().unwrap_or_default();
        let now = clock.now();
        self.failures.record(clock, transferred.err());
        if request.end_attempt(now, &mut self.failures, transferred.err(), buffer, on_complete) {
            // The request is not over: it gets another attempt.
            self.state = RequestState::waiting(request, now);
        }

        if let RequestState::Idle = self.state
            && let Some(volume_check) = self.guard.data_volume_check(now)
        {
            self.state = RequestState::waiting(volume_check, now);
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        match self.state {
            RequestState::Idle => None,
            RequestState::Paused(request) => Some(request.not_before),
            RequestState::Queued(request) | RequestState::InFlight(request) => Some(request.deadline),
            // A leader that keeps working waits for the driver, however long that takes.
            RequestState::Abandoned(_) if self.failures.is_lost => None,
            RequestState::Abandoned(request) => Some(request.deadline + self.failures.grace_period()),
            RequestState::Completed(..) => Some(Instant(0)),
        }
    }

    fn take_warning(&mut self) -> Option<Error> {
        self.guard.take_warning()
    }

    fn scrub_between_turns(&mut self, _: &impl Clock, _: &mut Elector) {}

    fn may_return(&self) -> bool {
        !self.guard.is_swapped
    }

    fn is_lost(&self, clock: &impl Clock) -> bool {
        if self.guard.is_swapped {
            return true;
        }
        self.failures.is_lost || self.hangs(clock)
    }
}

/// Executes queued disk requests. Never returns.
pub(super) async fn serve<C: Clock, D: AsyncDriver, B, N>(
    shared: &RunState<'_, '_, C, D, B, N>,
    driver: &mut D,
) -> Infallible {
    loop {
        let (mut request, buffer, needs_flush) = poll_until(|| shared.with(|kit| kit.disk.begin())).await;

        let mut attempt = Attempt {
            shared,
            driver,
            buffer,
            needs_flush,
        };
        let transferred = attempt.execute(&mut request).await;
        let needs_flush = attempt.needs_flush;
        shared.with(|kit| kit.disk.end(transferred, request.rewrite, buffer, needs_flush));
        shared.has_input.set(true);
    }
}

/// One attempt at a request, with the same steps as in `BlockingDisk`.
struct Attempt<'r, 'k, 'b, C, D, B, N> {
    shared: &'r RunState<'k, 'b, C, D, B, N>,
    driver: &'r mut D,
    buffer: &'r mut [u8],
    needs_flush: bool,
}

impl<C: Clock, D: AsyncDriver, B, N> Attempt<'_, '_, '_, C, D, B, N> {
    fn time_left(&self, request: &PendingRequest) -> Result<Duration, DiskError> {
        self.shared.with(|kit| request.time_left(&kit.clock))
    }

    /// A late success is a timeout.
    async fn execute(&mut self, request: &mut PendingRequest) -> Result<(), DiskError> {
        // Retry an outstanding flush first. The peer can already read the unflushed write, so a power failure
        // must not undo it.
        if self.needs_flush {
            self.needs_flush = self.driver.flush(self.time_left(request)?).await.is_err();
        }

        if request.action == DiskOp::Read {
            return read(self.shared, self.driver, request, self.buffer)
                .await
                .map(drop);
        }
        if request.is_write() {
            let is_held = self.driver.begin_hold(self.time_left(request)?).await?;
            let result = self.check_and_write(request, is_held).await;
            self.driver.end_hold();
            result?;
        }
        if request.action != DiskOp::Write {
            self.driver.flush(self.time_left(request)?).await?;
            self.needs_flush = false;
        }
        self.time_left(request)?;

        let shared = self.shared;
        let sector_bytes = self.driver.sector_bytes();
        if let Some(volume_check) = shared.with(|kit| {
            kit.disk
                .guard
                .read_back(|| kit.clock.now(), request, sector_bytes)
        }) {
            let found = self
                .volume_check(&volume_check, request.bytes())
                .await
                .map(|(found, _)| found);
            shared.with(|kit| kit.disk.guard.record_read_back(kit.clock.now(), found));
        }
        Ok(())
    }

    /// Writes, if the disk still holds the bound volume.
    async fn check_and_write(
        &mut self,
        request: &mut PendingRequest,
        is_held: bool,
    ) -> Result<(), DiskError> {
        let shared = self.shared;
        let sector_bytes = self.driver.sector_bytes();
        let stop = request.rewrite.stop_to_check(request.first_block, self.buffer);
        if let Some(volume_check) = shared.with(|kit| {
            kit.disk
                .guard
                .volume_check_before(|| kit.clock.now(), request, stop, sector_bytes)
        }) {
            let found = match self.volume_check(&volume_check, request.bytes()).await {
                Ok((found, true)) => Some(found),
                _ => None,
            };
            self.time_left(request)?;
            if !request.rewrite.after_volume_check(found, stop.is_some())? {
                return Ok(());
            }
        }

        let (sector, bytes) = request.locate(self.buffer, sector_bytes, self.driver.sectors())?;
        let is_bound = shared.with(|kit| kit.disk.guard.is_bound());
        let wait_limit = request.rewrite.wait_limit(is_bound && !is_held);
        let time_left = || wait_limit.check(shared.with(|kit| request.time_left(&kit.clock))?);
        self.needs_flush |= request.action == DiskOp::WriteAndFlush;
        let result = self.driver.write_before(sector, bytes, time_left).await;
        match result {
            Ok(()) => shared.with(|kit| kit.disk.guard.record_write(|| kit.clock.now())),
            Err(_) => request
                .rewrite
                .note_failure(&wait_limit, is_bound && self.driver.has_ordered_writes()),
        }
        result
    }

    /// Reads while the buffer begins with a write's data of this length. Returns what it has found, and whether that
    /// confirms the volume.
    async fn volume_check(
        &mut self,
        volume_check: &PendingRequest,
        length: usize,
    ) -> Result<(Found, bool), DiskError> {
        // The check overwrites the start of the data. Save it in the unused part of the buffer if it fits there, and
        // otherwise in this future.
        let (data, spare) = self
            .buffer
            .split_at_mut_checked(length)
            .ok_or(DiskError::Failed)?;
        let mut own = [0; SAVED_BYTES_MAX];
        let saved = spare
            .get_mut(..volume_check.bytes())
            .or(own.get_mut(..volume_check.bytes()));
        let (Some(bytes), Some(saved)) = (data.get_mut(..volume_check.bytes()), saved) else {
            return Err(DiskError::Failed);
        };

        saved.copy_from_slice(bytes);
        let is_confirmed = read(self.shared, self.driver, volume_check, bytes).await;
        let found = Found::compare(saved, bytes);
        bytes.copy_from_slice(saved);
        Ok((found, is_confirmed?))
    }
}

/// Returns whether the data confirms the volume.
async fn read<C: Clock, D: AsyncDriver, B, N>(
    shared: &RunState<'_, '_, C, D, B, N>,
    driver: &mut D,
    request: &PendingRequest,
    buffer: &mut [u8],
) -> Result<bool, DiskError> {
    let (sector, bytes) = request.locate(buffer, driver.sector_bytes(), driver.sectors())?;
    let time_left = || shared.with(|kit| request.time_left(&kit.clock));
    request.mark_unfilled(bytes);
    let result = driver
        .read_before(sector, bytes, &time_left)
        .await
        .and_then(|()| request.finish_read(bytes))
        .and_then(|()| time_left());

    let found = result.map(|_| &*bytes);
    let is_confirmed = shared.with(|kit| kit.disk.guard.record_read(|| kit.clock.now(), request, found));
    result.map(|_| is_confirmed)
}
