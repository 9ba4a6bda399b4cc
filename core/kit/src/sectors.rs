//! Request handling shared by `BlockingDisk` and `AsyncDisk`: conversion from 4 KiB blocks to sectors,
//! deadlines, retries, short-read detection, and detection of a permanently failed disk.

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES, TRANSFER_BLOCKS_MAX};
use ostrakon_core::format::expand_blocks;
use ostrakon_core::platform::read_mark::ReadMark;
use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration, Geometry, Instant, IoId};

use crate::diagnosis::Diagnosis;
use crate::retry::{Effect, Retry};
use crate::rewrite::Rewrite;
use crate::{Clock, Error};

/// A read is retried during this fraction of its limit, because all other requests wait behind it.
const RETRY_TIME_DIVISOR: u64 = 16;

/// Caps that time, so that a long W does not delay heartbeats. A write gets this long after its first failure.
const RETRY_TIME_MAX: Duration = Duration::from_millis(250);

/// A disk that misbehaves for less time counts as neither lost nor swapped, whatever the settings.
pub(crate) const GLITCH_TIME_MAX: Duration = Duration::from_secs(2);

const SECTORS_PER_BLOCK: u16 = (BLOCK_BYTES / SECTOR_BYTES) as u16;

/// log2 of the number of sectors per block.
pub(crate) const fn sector_shift(sector_bytes: u32) -> u32 {
    match sector_bytes as usize {
        SECTOR_BYTES => SECTORS_PER_BLOCK.ilog2(),
        _ => 0,
    }
}

/// Validates the sector size, the disk size and the buffer size.
pub(crate) fn check(sector_bytes: u32, sectors: u64, buffer: &[u8]) -> Result<(), Error> {
    if sector_bytes != SECTOR_BYTES as u32 && sector_bytes != BLOCK_BYTES as u32 {
        return Err(Error::SectorBytes(sector_bytes));
    }
    if Geometry::plan(sectors >> sector_shift(sector_bytes), 0).is_err() {
        return Err(Error::SmallDisk);
    }
    if buffer.len() < BLOCK_BYTES {
        return Err(Error::Buffer);
    }
    Ok(())
}

pub(crate) fn transfer_blocks(buffer: &[u8]) -> u32 {
    (buffer.len() / BLOCK_BYTES).min(TRANSFER_BLOCKS_MAX as usize) as u32
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskOp {
    Read,
    Write,
    WriteAndFlush,
    Flush,
}

/// A disk request that has been submitted and has not completed.
#[derive(Clone, Copy)]
pub(crate) struct PendingRequest {
    pub(crate) id: IoId,
    pub(crate) action: DiskOp,
    /// The length, in units of [`SECTOR_BYTES`] on every disk.
    sectors: u16,
    pub(crate) first_block: u64,
    pub(crate) deadline: Instant,
    retries_until: Instant,
    retry: Retry,
    diagnosis: Diagnosis,
    pub(crate) rewrite: Rewrite,
    /// When the next attempt may begin.
    pub(crate) not_before: Instant,
    /// The swap guard has made this request, so core gets no completion.
    pub(crate) is_early_volume_check: bool,
}

impl PendingRequest {
    pub(crate) fn new(now: Instant, request: DiskRequest) -> Self {
        let (action, first_block, count, limit) = match request {
            DiskRequest::Read {
                first: first_block,
                count,
                limit,
                ..
            } => (DiskOp::Read, first_block.0, count, limit),
            DiskRequest::Write {
                first: first_block,
                count,
                durable,
                limit,
                ..
            } => {
                let action = if durable {
                    DiskOp::WriteAndFlush
                } else {
                    DiskOp::Write
                };
                (action, first_block.0, count, limit)
            }
            DiskRequest::Flush { limit, .. } => (DiskOp::Flush, 0, 0, limit),
        };

        Self {
            id: request.id(),
            action,
            sectors: count
                .saturating_mul(SECTORS_PER_BLOCK.into())
                .min(u16::MAX.into()) as u16,
            first_block,
            deadline: now + limit,
            retries_until: now + Duration(limit.0 / RETRY_TIME_DIVISOR).min(RETRY_TIME_MAX),
            not_before: Instant(0),
            retry: Retry::NEW,
            diagnosis: Diagnosis::NEW,
            rewrite: Rewrite::NEW,
            is_early_volume_check: false,
        }
    }

    /// A read of one block, for the swap guard.
    pub(crate) fn read_of(first: ostrakon_core::BlockNo, deadline: Instant) -> Self {
        let id = IoId(0);
        let count: u32 = 1;
        // Starting at `deadline` with a limit of zero gives that deadline.
        let limit = Duration::ZERO;
        Self::new(
            deadline,
            DiskRequest::Read {
                id,
                first,
                count,
                limit,
            },
        )
    }

    /// Makes a check read only the first sector of its block.
    pub(crate) const fn shorten_to(&mut self, sector_bytes: u32) {
        self.sectors = (sector_bytes / SECTOR_BYTES as u32) as u16;
    }

    pub(crate) const fn is_write(&self) -> bool {
        matches!(self.action, DiskOp::Write | DiskOp::WriteAndFlush)
    }

    /// The length of the transfer.
    pub(crate) const fn bytes(&self) -> usize {
        self.sectors as usize * SECTOR_BYTES
    }

    /// The transfer of the current attempt: the request itself, or a *control read*. That reads another
    /// block, to tell a bad block from a failing disk.
    pub(crate) fn attempt(mut self) -> Self {
        if let Some(control) = self.diagnosis.control() {
            self.first_block = control.0;
            self.sectors = SECTORS_PER_BLOCK;
        }
        self
    }

    /// Handles the end of an attempt. Returns whether another one follows, and otherwise reports the request.
    ///
    /// A bad block fails like a bad bus, and must not hold up other requests. So a read pauses between attempts
    /// only if the previous request has failed too.
    pub(crate) fn end_attempt(
        &mut self,
        now: Instant,
        failures: &mut FailureTracker,
        mut error: Option<DiskError>,
        buffer: &[u8],
        on_complete: impl FnOnce(IoId, DiskOutcome<'_>),
    ) -> bool {
        if self.is_early_volume_check {
            return false;
        }

        if let Some(pause) = error.and_then(|error| self.pause_before_rewrite(now, error)) {
            self.not_before = now + pause;
            return true;
        }

        // A failed read is retried or diagnosed. The result of a control read goes to the diagnosis, and not to core.
        let is_undecided = match error {
            Some(DiskError::Failed) => self.action == DiskOp::Read,
            // The driver may still own the buffer.
            Some(DiskError::TimedOut) => false,
            _ => self.diagnosis.control().is_some(),
        };

        if is_undecided {
            let time_left = self.retries_until.since(now);
            if !self.diagnosis.has_begun()
                && let Ok(pause) = self
                    .retry
                    .pause_after(DiskError::Failed, Effect::Harmless, time_left)
                && (pause == Duration::ZERO || failures.suspects_bus)
            {
                self.not_before = now + pause;
                return true;
            }

            let Some(verdict) = self.diagnosis.advance(error.is_some()) else {
                // W may cover only one transfer, so each attempt gets its own. A late read is harmless.
                self.deadline = now + failures.write_time_max;
                return true;
            };
            error = Some(verdict);
        }

        failures.suspects_bus = error == Some(DiskError::Failed) && !failures.has_volume_checks;
        let bytes = buffer.get(..self.bytes()).unwrap_or_default();
        on_complete(self.id, self.outcome(error.map_or(Ok(bytes), Err)));
        false
    }

    /// The pause before the next attempt, if this is a write that may have one.
    fn pause_before_rewrite(&mut self, now: Instant, error: DiskError) -> Option<Duration> {
        if core::mem::replace(&mut self.rewrite.effect, Effect::Unknown) == Effect::Unknown {
            return None;
        }

        // The first attempt may have waited for the bus, or initialized a card.
        if self.retry.failures() == 0 {
            self.retries_until = now + RETRY_TIME_MAX;
        }
        let pause = self
            .retry
            .pause_after(error, Effect::Harmless, self.deadline.since(now));
        let is_slow = now >= self.retries_until;
        pause
            .ok()
            .filter(|_| self.rewrite.has_attempts_left(self.retry.failures(), is_slow))
    }

    /// Time remaining for the next driver call, or `TimedOut`. A write issued after its deadline could
    /// reach the disk after a successor has taken over.
    pub(crate) fn time_left(&self, clock: &impl Clock) -> Result<Duration, DiskError> {
        match self.deadline.since(clock.now()) {
            time if time == Duration::ZERO || clock.has_failed() => Err(DiskError::TimedOut),
            time => Ok(time),
        }
    }

    /// Returns the first sector on a disk of this geometry, and the slice of `buffer` to transfer. Fails if the request
    /// exceeds the disk or the buffer.
    pub(crate) fn locate<'b>(
        &self,
        buffer: &'b mut [u8],
        sector_bytes: u32,
        disk_sectors: u64,
    ) -> Result<(u64, &'b mut [u8]), DiskError> {
        let shift = sector_shift(sector_bytes);
        let end = self
            .first_block
            .saturating_add(self.sectors.div_ceil(SECTORS_PER_BLOCK).into());
        if end > disk_sectors >> shift {
            return Err(DiskError::Failed);
        }
        let bytes = buffer.get_mut(..self.bytes()).ok_or(DiskError::Failed)?;
        Ok((self.first_block << shift, bytes))
    }

    /// Precedes a read: fills its buffer with the pattern that `finish_read` searches for.
    pub(crate) fn mark_unfilled(&self, bytes: &mut [u8]) {
        self.mark().apply(bytes);
    }

    /// Follows a read: fails if any of the fill pattern is still in the buffer, and expands short blocks.
    pub(crate) fn finish_read(&self, bytes: &mut [u8]) -> Result<(), DiskError> {
        if self.mark().remains_in(bytes) {
            return Err(DiskError::Failed);
        }
        expand_blocks(bytes);
        Ok(())
    }

    /// The fill pattern. It varies by request, so that disk contents are unlikely to match it.
    const fn mark(&self) -> ReadMark {
        ReadMark::new(self.deadline.0 ^ (self.id.0 as u64) << 32)
    }

    pub(crate) fn outcome<'b>(&self, transferred: Result<&'b [u8], DiskError>) -> DiskOutcome<'b> {
        match transferred {
            Ok(bytes) if self.action == DiskOp::Read => DiskOutcome::Read(bytes),
            Ok(_) => DiskOutcome::Done,
            Err(error) => DiskOutcome::Failed(error),
        }
    }
}

/// Declares the disk lost when requests keep failing for too long without a success.
pub(crate) struct FailureTracker {
    write_time_max: Duration,
    /// A failure at or after this time means that the disk is lost. A success resets it to `NEVER`.
    lost_at: Instant,
    pub(crate) is_lost: bool,
    /// The next read waits out an error burst.
    suspects_bus: bool,
    /// The swap guard waits out bursts instead, by reading other blocks.
    pub(crate) has_volume_checks: bool,
}

impl FailureTracker {
    pub(crate) const fn new(write_time_max: Duration) -> Self {
        Self {
            write_time_max,
            lost_at: Instant::NEVER,
            is_lost: false,
            suspects_bus: false,
            has_volume_checks: false,
        }
    }

    /// How long continuous failure is tolerated.
    pub(crate) fn grace_period(&self) -> Duration {
        if self.has_volume_checks {
            return self.write_time_max.max(GLITCH_TIME_MAX);
        }
        self.write_time_max
    }

    pub(crate) fn record(&mut self, clock: &impl Clock, error: Option<DiskError>) {
        // A medium error shows that the disk is still attached, so it counts as a success here.
        let has_failed = error.is_some_and(|error| error != DiskError::Medium);
        // After a success, `NEVER` plus the grace period is still `NEVER`, which disarms `lost_at`. Only
        // the first failure in a row arms it.
        let now = if has_failed { clock.now() } else { Instant::NEVER };

        self.is_lost = has_failed && now >= self.lost_at;
        if !has_failed || self.lost_at == Instant::NEVER {
            self.lost_at = now + self.grace_period();
        }
    }
}
