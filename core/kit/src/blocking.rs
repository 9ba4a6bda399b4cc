//! Adapts a blocking sector driver to the kit's `Disk` trait.
//!
//! Core must not block, so `submit` only records a request. `complete` executes it between two iterations
//! of the event loop.
//!
//! A *probe* is a read by which `SwapGuard` confirms that a removable disk still holds the mounted volume.
//! It reads an *anchor*, which is one of a few blocks that every volume has.

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{Config, DiskError, DiskOutcome, DiskRequest, Duration, Elector, Instant, IoId};

use crate::sectors::{self, DiskOp, FailureTracker, PendingRequest, sector_shift};
use crate::swap_guard::{PROBES_MAX, SwapGuard};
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
    /// passed, so a driver without a clock can check it before each command.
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

    /// Receives the time while this board leads and no earlier leader's write can still land. `None` says that it
    /// does not lead, or that a request has failed.
    ///
    /// A wrapper should forward this call. Otherwise `Sdmmc` writes every sector, also those that it has already zeroed.
    fn note_leadership(&mut self, _now: Option<Instant>) {}

    /// Whether a fence's `Done` counts as `Drained`. That holds if the disk is the only shared storage, and no call
    /// can succeed before the earlier writes of all boards have ended.
    ///
    /// A wrapper should forward this call, unless it sends some blocks to another medium.
    fn is_drained_by_fence(&self) -> bool {
        false
    }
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
/// | A write or flush fails | The leader steps down. The kit never repeats it, because it may still land |
/// | A request takes longer than W | It fails. A store node also passes `WriteTime` to `Board::warn`, at most once a minute |
/// | All requests fail for W | The node ends with `DiskLost`. A store node allows at least 2 s |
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

    /// Executes a request and returns its length in bytes. The deadline is checked before each driver
    /// call and at the end, so a late success is reported as a timeout.
    fn execute(&mut self, clock: &impl Clock, request: &PendingRequest) -> Result<usize, DiskError> {
        let time_left = || request.time_left(clock);
        let shift = sector_shift(self.driver.sector_bytes());
        let bytes = request.prepare_buffer(self.buffer, self.driver.sectors() >> shift)?;

        // Retry an outstanding flush first. The peer can already read the unflushed write, so a power
        // failure must not undo it.
        if self.needs_flush {
            self.needs_flush = self.driver.flush(time_left()?).is_err();
        }

        let sector = request.first_block << shift;
        self.needs_flush |= request.action == DiskOp::WriteAndFlush;
        match request.action {
            DiskOp::Read => {
                request.mark_unfilled(bytes);
                self.driver.read_before(sector, bytes, time_left)?;
                request.check_filled(bytes)?;
            }
            DiskOp::Write | DiskOp::WriteAndFlush => self.driver.write_before(sector, bytes, time_left)?,
            DiskOp::Flush => {}
        }

        if matches!(request.action, DiskOp::WriteAndFlush | DiskOp::Flush) {
            self.driver.flush(time_left()?)?;
            self.needs_flush = false;
        }

        time_left()?;
        Ok(bytes.len())
    }
}

impl<D: Driver> BlockingDisk<'_, D> {
    /// Like `execute`, and shows the result to the swap guard.
    fn execute_guarded(&mut self, clock: &impl Clock, request: &PendingRequest) -> Result<usize, DiskError> {
        let length = self.execute(clock, request);
        if length.is_err() {
            self.driver.note_leadership(None);
        }

        let result = length.map(|length| &self.buffer[..length]);
        self.guard.record(|| clock.now(), request, result);
        length
    }

    /// Fails a write unless the disk still holds the bound volume.
    fn confirm_volume(&mut self, clock: &impl Clock, request: &PendingRequest) -> Result<(), DiskError> {
        let mut probes = 0;
        while let Some(probe) = self
            .guard
            .probe_before(|| clock.now(), request, self.driver.sector_bytes())
        {
            if probes == PROBES_MAX {
                return Err(DiskError::Failed);
            }
            probes += 1;
            // Stop at the deadline. The probe would fail without reading, and the guard would then move on
            // from an anchor that may be intact.
            probe.time_left(clock)?;

            // The probe overwrites the start of the write's data, so save that on the stack or in the
            // buffer's unused part. The guard records the result, which decides whether the loop ends.
            if probe.bytes() == SECTOR_BYTES {
                self.probe_with_stack::<SECTOR_BYTES>(clock, &probe);
            } else if cfg!(feature = "voter") {
                self.probe_with_stack::<BLOCK_BYTES>(clock, &probe);
            } else if self.buffer.len() >= request.bytes() + BLOCK_BYTES {
                let spare = request.bytes();
                self.buffer.copy_within(..BLOCK_BYTES, spare);
                let _ = self.execute_guarded(clock, &probe);
                self.buffer.copy_within(spare..spare + BLOCK_BYTES, 0);
            } else {
                // An elector's stack has no space for a block, and a plain client never writes.
                return Err(DiskError::Failed);
            }
        }
        Ok(())
    }

    // Not inlined, so that the saved bytes are on the stack only during a probe of this size.
    #[inline(never)]
    fn probe_with_stack<const BYTES: usize>(&mut self, clock: &impl Clock, probe: &PendingRequest) {
        let mut saved = [0; BYTES];
        saved.copy_from_slice(&self.buffer[..BYTES]);
        let _ = self.execute_guarded(clock, probe);
        self.buffer[..BYTES].copy_from_slice(&saved);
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
        self.driver.note_leadership(None);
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

    fn note_leadership(&mut self, now: Option<Instant>) {
        self.driver.note_leadership(now);
    }

    fn is_drained_by_fence(&self) -> bool {
        self.driver.is_drained_by_fence()
    }

    fn check_medium(&mut self, now: Instant) {
        self.pending = self.pending.or_else(|| self.guard.early_probe(now));
    }

    fn buffer(&mut self) -> Option<&mut [u8]> {
        self.pending.is_none().then_some(self.buffer)
    }

    fn submit(&mut self, now: Instant, request: DiskRequest) {
        self.pending = Some(PendingRequest::new(now, request));
    }

    fn complete(&mut self, clock: &impl Clock, on_complete: impl FnMut(IoId, DiskOutcome<'_>)) {
        let now = clock.now();
        let request = match &self.pending {
            Some(request) if request.not_before <= now => request.attempt(),
            _ => return,
        };

        let length = self
            .confirm_volume(clock, &request)
            .inspect_err(|_| self.driver.note_leadership(None))
            .and_then(|()| self.execute_guarded(clock, &request));

        let error = length.err();
        let now = clock.now();
        self.failures.record(&|| now, error);
        // `end_attempt` returns `true` if the request stays pending for another attempt.
        if let Some(request) = &mut self.pending
            && !request.end_attempt(now, &mut self.failures, error, self.buffer, on_complete)
        {
            self.pending = None;
            self.pending = self.guard.data_probe(now);
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.pending.as_ref().map(|request| request.not_before)
    }

    fn scrub_between_turns(&mut self, _: &impl Clock, _: &mut Elector) {}

    fn is_lost(&self, _: &impl Clock) -> bool {
        if self.guard.is_swapped {
            return true;
        }
        self.failures.is_lost
    }
}
