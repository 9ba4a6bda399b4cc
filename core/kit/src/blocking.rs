//! Adapts a blocking sector driver to the kit's `Disk` trait.
//!
//! Core must not block, so `submit` only records a request. `complete` executes it between two iterations
//! of the event loop.
//!
//! A *volume check* is a read by which `SwapGuard` confirms that a removable disk still holds the mounted volume.
//! It reads an *anchor*, which is one of a few blocks that every volume has.

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{Config, DiskError, DiskOutcome, DiskRequest, Duration, Elector, Instant, IoId};

use crate::rewrite::Found;
use crate::sectors::{self, DiskOp, FailureTracker, PendingRequest, sector_shift};
use crate::swap_guard::SwapGuard;
use crate::{Clock, Disk, Error};

/// A blocking driver for the shared disk.
///
/// Each call must return within `limit`, and the device must have released the buffer by then. Reads must
/// bypass this controller's caches. Never retry a write whose completion was lost, because the peer may
/// have written the block since. Return [`DiskError::Medium`] only for a medium error reported by the
/// device. After [`DiskError::Failed`], the kit itself finds out whether a read has hit a bad block.
///
/// On a shared bus, follow the [arbitration rules](Disk#bus-arbitration).
pub trait Driver {
    /// The size of a sector: 512 or 4096.
    fn sector_bytes(&self) -> u32;

    /// The number of sectors.
    fn sectors(&self) -> u64;

    /// Maximum number of 4096-byte blocks per call, at least 1. Override this if a larger transfer could
    /// exceed its `limit`.
    fn blocks_max(&self) -> u32 {
        u32::MAX
    }

    /// Reads whole sectors, starting at `sector`. The kit pre-fills `bytes` with a pattern to detect
    /// short reads. With a data cache, invalidate the buffer both before and after the DMA.
    ///
    /// # Errors
    /// If any of them cannot be read.
    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError>;

    /// Writes whole sectors, starting at `sector`.
    ///
    /// # Errors
    /// If any of them cannot be written.
    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError>;

    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// If a power failure could still lose a write.
    fn flush(&mut self, limit: Duration) -> Result<(), DiskError>;

    /// The form of [`read`](Self::read) that the kit calls. See [`write_before`](Self::write_before).
    ///
    /// # Errors
    /// Those of `read` and of `time_left`.
    fn read_before(
        &mut self,
        sector: u64,
        bytes: &mut [u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError>
    where
        Self: Sized,
    {
        self.read(sector, bytes, time_left()?)
    }

    /// The form of [`write`](Self::write) that the kit calls. `time_left` fails once the deadline has
    /// passed, so a driver without a clock can check it before each command. It may also fail after a long wait, unless
    /// [`begin_hold`](Self::begin_hold) has returned `true`. The kit then checks the volume's ID, and calls again.
    ///
    /// A wrapper around such a driver must override this and `read_before`, or the deadline is checked only
    /// once, and `Sdmmc` refuses the write. The override replaces `write`, so it must do all that `write` does, such as arbitration:
    ///
    /// ```
    /// # use ostrakon_kit::{DiskError, Duration};
    /// # struct Partition<D> { card: D, start: u64 }
    /// # impl<D: ostrakon_kit::Driver> Partition<D> {
    /// # fn acquire_bus(&mut self, _: Duration) -> Result<(), DiskError> { Ok(()) }
    /// # fn release_bus(&mut self) {}
    /// fn write_before(
    ///     &mut self,
    ///     sector: u64,
    ///     bytes: &[u8],
    ///     time_left: impl Fn() -> Result<Duration, DiskError>,
    /// ) -> Result<(), DiskError> {
    ///     self.acquire_bus(time_left()?)?;
    ///     let result = self.card.write_before(self.start + sector, bytes, time_left);
    ///     self.release_bus();
    ///     result
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of `write` and of `time_left`.
    fn write_before(
        &mut self,
        sector: u64,
        bytes: &[u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError>
    where
        Self: Sized,
    {
        self.write(sector, bytes, time_left()?)
    }

    /// Whether a fence's `Done` counts as `Drained`. That holds if the disk is the only shared storage, and no call
    /// can succeed before the earlier writes of all boards have ended.
    ///
    /// A wrapper should forward this call, unless it sends some blocks to another medium.
    fn is_drained_by_fence(&self) -> bool {
        false
    }

    /// Whether the device has no write cache, and a read succeeds only after all earlier writes have ended. The kit
    /// then repeats a failed write, because that cannot land later. A wrapper should forward this call.
    fn has_ordered_writes(&self) -> bool {
        self.is_drained_by_fence()
    }

    /// Takes a shared bus, and keeps it until [`end_hold`](Self::end_hold), for at most one read of a block and one
    /// write. The kit checks the volume's ID in between, so that the write cannot reach a swapped card.
    ///
    /// Returns `true` if these calls will not wait for a bus. A wrapper should forward both methods, or implement
    /// them if it arbitrates.
    ///
    /// # Errors
    /// If the bus is not free within `limit`.
    fn begin_hold(&mut self, _limit: Duration) -> Result<bool, DiskError> {
        Ok(false)
    }

    /// Releases the bus, after each successful [`begin_hold`](Self::begin_hold).
    fn end_hold(&mut self) {}
}

/// A [`Disk`] backed by a blocking [`Driver`]. It executes one request at a time.
///
/// # Bus errors
///
/// This disk and `AsyncDisk` handle a driver's errors as follows. W is `Config::write_time_max`.
///
/// | fault | result |
/// |---|---|
/// | A read fails | It gets up to eight attempts, in the first sixteenth of W and at most 250 ms. If it still fails, a store node checks the volume's ID |
/// | It keeps failing, while a superblock stays readable | The block counts as bad, as after `DiskError::Medium`. Elections work around it |
/// | The next read fails too | An elector or a plain voter retries it every 5 ms for that time. With the default W, its leader outlasts 500 ms of read errors |
/// | The check of the volume's ID fails, or reads return wrong bytes | The next request waits for up to two thirds of `silence_max`, and at most 2 s. Its W starts afterwards |
/// | A write fails, and the driver [has ordered writes](Driver::has_ordered_writes) | The kit checks the volume's ID, and repeats it within its deadline. It gets up to eight attempts in 250 ms, and two if they are slower |
/// | Any other write, or a flush, fails | The leader steps down. The kit never repeats it, because it may still land |
/// | The check just before a write fails | It is repeated for 250 ms, and at least three times. Then the write fails |
/// | A request takes longer than W | It fails. A store node also passes `WriteTime` to `Board::warn`, at most once a minute |
/// | All requests fail for W | The node ends with `DiskLost`. A store node allows at least 2 s. A leader that knows its [peer](crate::Board::peer) keeps working instead, also after a failed write |
///
/// # Swapped disks
///
/// Before a write, the disk checks the volume's ID. If the main loop delays the write after that check, it
/// checks again, and moves one sector of the write's data to the stack to make room for the read. With
/// 4096-byte sectors, that takes 4 KiB of stack if the kit has the feature `voter`. Without that feature, an
/// elector needs a buffer of two blocks. Otherwise a write fails if it is delayed by more than 10 to 20 ms.
pub struct BlockingDisk<'a, D> {
    /// The submitted request. It is deferred to [`Disk::complete`], where the kit may block.
    pending: Option<PendingRequest>,
    failures: FailureTracker,
    guard: SwapGuard,
    /// A write that had to be durable has not been flushed, and may still be in the device's cache.
    needs_flush: bool,
    buffer: &'a mut [u8],
    driver: D,
}

impl<'a, D: Driver> BlockingDisk<'a, D> {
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
            pending: None,
            failures: FailureTracker::new(Duration(u64::MAX)),
            guard: SwapGuard::new(Duration(u64::MAX)),
            needs_flush: false,
            buffer,
            driver,
        })
    }

    /// Makes one attempt at a request. The deadline is checked before each driver call and at the end, so a late
    /// success is reported as a timeout.
    fn execute(
        &mut self,
        clock: &impl Clock,
        request: &mut PendingRequest,
        buffer: &mut [u8],
    ) -> Result<(), DiskError> {
        // Retry an outstanding flush first. The peer can already read the unflushed write, so a power
        // failure must not undo it.
        if self.needs_flush {
            self.needs_flush = self.driver.flush(request.time_left(clock)?).is_err();
        }

        if request.action == DiskOp::Read {
            return self.read(clock, request, buffer).map(drop);
        }
        if request.is_write() {
            let is_held = self.driver.begin_hold(request.time_left(clock)?)?;
            let result = self.check_and_write(clock, request, buffer, is_held);
            self.driver.end_hold();
            result?;
        }
        if request.action != DiskOp::Write {
            self.driver.flush(request.time_left(clock)?)?;
            self.needs_flush = false;
        }
        request.time_left(clock)?;

        if let Some(volume_check) = self
            .guard
            .read_back(|| clock.now(), request, self.driver.sector_bytes())
        {
            let found = self.volume_check(clock, &volume_check, buffer, request.bytes());
            self.guard
                .record_read_back(clock.now(), found.map(|(found, _)| found));
        }
        Ok(())
    }

    /// The first sector of a request, and its part of `buffer`.
    fn locate<'b>(
        &self,
        request: &PendingRequest,
        buffer: &'b mut [u8],
    ) -> Result<(u64, &'b mut [u8]), DiskError> {
        request.locate(buffer, self.driver.sector_bytes(), self.driver.sectors())
    }

    /// Returns whether the data confirms the volume.
    fn read(
        &mut self,
        clock: &impl Clock,
        request: &PendingRequest,
        buffer: &mut [u8],
    ) -> Result<bool, DiskError> {
        let (sector, bytes) = self.locate(request, buffer)?;
        let time_left = || request.time_left(clock);
        request.mark_unfilled(bytes);
        let result = self
            .driver
            .read_before(sector, bytes, time_left)
            .and_then(|()| request.finish_read(bytes))
            .and_then(|()| time_left());

        let is_confirmed = self
            .guard
            .record_read(|| clock.now(), request, result.map(|_| &*bytes));
        result.map(|_| is_confirmed)
    }

    /// Writes, if the disk still holds the bound volume.
    fn check_and_write(
        &mut self,
        clock: &impl Clock,
        request: &mut PendingRequest,
        buffer: &mut [u8],
        is_held: bool,
    ) -> Result<(), DiskError> {
        let stop = request.rewrite.stop_to_check(request.first_block, buffer);
        if let Some(volume_check) =
            self.guard
                .volume_check_before(|| clock.now(), request, stop, self.driver.sector_bytes())
        {
            let found = match self.volume_check(clock, &volume_check, buffer, request.bytes()) {
                Ok((found, true)) => Some(found),
                _ => None,
            };
            request.time_left(clock)?;
            if !request.rewrite.after_volume_check(found, stop.is_some())? {
                return Ok(());
            }
        }

        let (sector, bytes) = self.locate(request, buffer)?;
        let is_bound = self.guard.is_bound();
        let wait_limit = request.rewrite.wait_limit(is_bound && !is_held);
        self.needs_flush |= request.action == DiskOp::WriteAndFlush;
        let result = self
            .driver
            .write_before(sector, bytes, || wait_limit.check(request.time_left(clock)?));
        match result {
            Ok(()) => self.guard.record_write(|| clock.now()),
            Err(_) => request
                .rewrite
                .note_failure(&wait_limit, is_bound && self.driver.has_ordered_writes()),
        }
        result
    }

    /// Reads while `buffer` begins with a write's data of this length. Returns what it has found, and whether that
    /// confirms the volume.
    fn volume_check(
        &mut self,
        clock: &impl Clock,
        volume_check: &PendingRequest,
        buffer: &mut [u8],
        length: usize,
    ) -> Result<(Found, bool), DiskError> {
        // The check overwrites the start of the data, so save that on the stack or in the buffer's unused part.
        let (data, spare) = buffer.split_at_mut_checked(length).ok_or(DiskError::Failed)?;
        if volume_check.bytes() == SECTOR_BYTES {
            self.volume_check_with_stack::<SECTOR_BYTES>(clock, volume_check, data)
        } else if cfg!(feature = "voter") {
            self.volume_check_with_stack::<BLOCK_BYTES>(clock, volume_check, data)
        } else {
            // An elector's stack has no space for a block, and a plain client never writes.
            let saved = spare.get_mut(..BLOCK_BYTES).ok_or(DiskError::Failed)?;
            self.volume_check_and_restore(clock, volume_check, data, saved)
        }
    }

    // Not inlined, so that the saved bytes are on the stack only during a check of this size.
    #[inline(never)]
    fn volume_check_with_stack<const BYTES: usize>(
        &mut self,
        clock: &impl Clock,
        volume_check: &PendingRequest,
        data: &mut [u8],
    ) -> Result<(Found, bool), DiskError> {
        self.volume_check_and_restore(clock, volume_check, data, &mut [0; BYTES])
    }

    fn volume_check_and_restore(
        &mut self,
        clock: &impl Clock,
        volume_check: &PendingRequest,
        data: &mut [u8],
        saved: &mut [u8],
    ) -> Result<(Found, bool), DiskError> {
        let bytes = data.get_mut(..saved.len()).ok_or(DiskError::Failed)?;
        saved.copy_from_slice(bytes);
        let is_confirmed = self.read(clock, volume_check, bytes);
        let found = Found::compare(saved, bytes);
        bytes.copy_from_slice(saved);
        Ok((found, is_confirmed?))
    }
}

impl<D: Driver> Disk for BlockingDisk<'_, D> {
    fn transfer_blocks(&self) -> u32 {
        sectors::transfer_blocks(self.buffer).min(self.driver.blocks_max())
    }

    fn capacity_blocks(&self) -> Option<u64> {
        Some(self.driver.sectors() >> sector_shift(self.driver.sector_bytes()))
    }

    fn log_entries_max(&self, _: &Config) -> Result<Option<u8>, Error> {
        Ok(None)
    }

    fn restart(&mut self, write_time_max: Duration) {
        self.guard = SwapGuard::new(write_time_max);
        self.pending = None;
        self.failures = FailureTracker::new(write_time_max);
    }

    fn bind_volume(&mut self, volume: ostrakon_core::VolumeId) {
        self.guard.bind(volume);
    }

    fn set_read_retry_time(&mut self, time_max: Duration) {
        self.guard.set_retry_time(time_max, &mut self.failures);
    }

    fn is_drained_by_fence(&self) -> bool {
        self.driver.is_drained_by_fence()
    }

    fn check_medium(&mut self, now: Instant) {
        self.pending = self.pending.or_else(|| self.guard.early_volume_check(now));
    }

    fn buffer(&mut self) -> Option<&mut [u8]> {
        self.pending.is_none().then_some(self.buffer)
    }

    fn submit(&mut self, now: Instant, request: DiskRequest) {
        self.pending = Some(PendingRequest::new(now, request));
    }

    fn complete(&mut self, clock: &impl Clock, on_complete: impl FnMut(IoId, DiskOutcome<'_>)) {
        let now = clock.now();
        let mut attempt = match &self.pending {
            Some(request) if request.not_before <= now => request.attempt(),
            _ => return,
        };

        let buffer = core::mem::take(&mut self.buffer);
        let error = self.execute(clock, &mut attempt, buffer).err();
        self.buffer = buffer;
        if error.is_some() {
            self.guard.record_failure();
        }

        let now = clock.now();
        self.failures.record(&|| now, error);
        let Some(request) = &mut self.pending else { return };
        request.rewrite = attempt.rewrite;
        // `end_attempt` returns `true` if the request stays pending for another attempt.
        if !request.end_attempt(now, &mut self.failures, error, self.buffer, on_complete) {
            self.pending = self.guard.data_volume_check(now);
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.pending.as_ref().map(|request| request.not_before)
    }

    fn take_warning(&mut self) -> Option<Error> {
        self.guard.take_warning()
    }

    fn scrub_between_turns(&mut self, _: &impl Clock, _: &mut Elector) {}

    fn may_return(&self) -> bool {
        !self.guard.is_swapped
    }

    fn is_lost(&self, _: &impl Clock) -> bool {
        if self.guard.is_swapped {
            return true;
        }
        self.failures.is_lost
    }
}
