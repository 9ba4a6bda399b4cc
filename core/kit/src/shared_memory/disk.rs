//! Presents the chip to the kit as a `Disk`.

use core::pin::pin;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{
    Config, DiskError, DiskOutcome, DiskRequest, Duration, Elector, Fault, Instant, IoId, VoterConfig,
};

use super::blocks::BlockRequest;
use super::bus::{Bus, Chip, run_blocking};
use super::format::TRANSFER_TIME_MAX;
use super::layout::{LOG_ENTRIES_MAX, Layout};
use super::scrub::Scrub;
use super::swap::SwapDetector;
use super::{Area, Error, FENCE_PARAM_BYTES_MAX, SharedMemory, TRANSFER_BYTES_MAX};
use crate::sectors::{DiskOp, FailureTracker, PendingRequest};
use crate::{Clock, Disk};

/// The size of a [`MemoryDisk`]'s buffer: one transfer and one unpacked block.
pub const BUFFER_BYTES: usize = TRANSFER_BYTES_MAX + BLOCK_BYTES;

/// The chip is lost after failing for this long, or for W if that is longer. A W that suits a FRAM is much
/// shorter than the restart that follows.
const LOSS_TIME_MIN: Duration = Duration::from_secs(4);

/// Write protection is reported at most this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// How far the pending request is.
#[derive(Clone, Copy)]
enum Progress {
    Submitted,
    /// The next attempt is due at this time.
    Paused(Instant),
    Done(Result<(), DiskError>),
}

/// A [`Disk`] for two electors, in an [`Area`] of a shared memory chip.
pub struct MemoryDisk<'a, M> {
    pub(super) pending: Option<BlockRequest>,
    progress: Progress,
    failures: FailureTracker,
    pub(super) swap: SwapDetector,
    pub(super) scrub: Scrub,
    has_reported_swap: bool,
    has_reported_layout: bool,
    /// The chip has refused a write since the last `take_fault`.
    pub(super) has_refused: bool,
    /// The elector's last read has failed, and not for a corrupt frame.
    pub(super) has_failed_read: bool,
    pub(super) reports_refusal_from: Instant,
    reported_status: u8,
    pub(super) write_time_max: Duration,
    /// The sequence number of the settings that this board last loaded or saved.
    pub(super) known_sequence: u64,
    /// Both copies of the settings are known to be zero from here on. Only a leader that has saved knows less than
    /// the maximum.
    pub(super) used_bytes: u16,
    pub(super) block: &'a mut [u8],
    pub(super) chip: Chip<'a, M>,
}

impl<'a, M: SharedMemory> MemoryDisk<'a, M> {
    /// Opens the area, and formats it first if it is blank: all 0x00, or all 0xff. This is safe while the
    /// peer does the same, and after a power failure at any byte. A format reads the whole chip three times.
    ///
    /// A chip keeps the range and the layout that it was formatted with, if that range lies within `area`.
    ///
    /// Every transfer starts at the beginning of `buffer`, so align it for your DMA.
    ///
    /// # Errors
    /// If the area holds foreign data, if the chip was formatted beyond `area` or by a newer release, or
    /// if it does not work. Trying again is safe: pass a [`Borrowed`](super::Borrowed) driver to keep it.
    pub fn open_or_format(memory: M, area: Area, buffer: &'a mut [u8; BUFFER_BYTES]) -> Result<Self, Error> {
        let mut disk = Self::unopened(memory, area, buffer);
        run_blocking(pin!(disk.chip.open_or_format()))?;
        Ok(disk)
    }
}

impl<'a, M: Bus> MemoryDisk<'a, M> {
    pub(super) fn unopened(bus: M, area: Area, buffer: &'a mut [u8; BUFFER_BYTES]) -> Self {
        let Some((buffer, block)) = buffer.split_first_chunk_mut() else {
            unreachable!()
        };
        Self {
            pending: None,
            progress: Progress::Submitted,
            failures: FailureTracker::new(LOSS_TIME_MIN),
            swap: SwapDetector::NEW,
            scrub: Scrub::NEW,
            has_reported_swap: false,
            has_reported_layout: false,
            has_refused: false,
            has_failed_read: false,
            reports_refusal_from: Instant(0),
            reported_status: 0,
            write_time_max: TRANSFER_TIME_MAX,
            known_sequence: 0,
            used_bytes: u16::MAX,
            block,
            chip: Chip::new(bus, area, buffer),
        }
    }

    /// Executes the submitted request, until it ends or must pause. A late success is a timeout.
    pub(super) fn execute(&mut self, clock: &impl Clock) -> impl Future<Output = ()> {
        async move {
            let Some(pending) = &mut self.pending else { return };
            if matches!(self.progress, Progress::Submitted) {
                self.progress = Progress::Paused(Instant(0));
            }

            while matches!(self.progress, Progress::Paused(until) if until <= clock.now()) {
                // If this future is dropped, the request fails and is not repeated.
                self.progress = Progress::Done(Err(DiskError::Failed));
                let result = self
                    .chip
                    .attempt(clock, pending, &mut self.swap, self.block)
                    .await;
                self.swap.may_be_blank |= result.is_err_and(|error| error != DiskError::Medium);
                let time_left = pending.operation.time_left(clock);
                let Err(error) = time_left.and(result) else {
                    self.progress = Progress::Done(Ok(()));
                    return;
                };

                // Some protected chips fail each write instead of ignoring it. A restart would not help.
                let cause = if pending.operation.is_refused() {
                    DiskError::Medium
                } else {
                    error
                };
                self.failures.record(clock, Some(cause));

                // If write protection was reported recently, do not retry. Retrying each write for the whole
                // write timeout would only make a candidate look dead.
                let now = clock.now();
                let error = if now < self.reports_refusal_from {
                    cause
                } else {
                    error
                };
                self.progress = match time_left
                    .and_then(|left| pending.operation.pause_after(error, pending.effect, left))
                {
                    Ok(pause) => Progress::Paused(now + pause),
                    Err(_) => Progress::Done(Err(cause)),
                };
            }
        }
    }
}

impl<M: Bus> Disk for MemoryDisk<'_, M> {
    fn transfer_blocks(&self) -> u32 {
        1
    }

    fn log_entries_max(&self, config: &Config) -> Result<Option<u8>, crate::Error> {
        let voter: &VoterConfig = config.voter.as_ref().ok_or(crate::Error::NoVoter)?;
        // The pattern matches if the last nonzero byte lies beyond what a frame can store.
        if let Some(last @ FENCE_PARAM_BYTES_MAX..) = voter.fence_param.0.iter().rposition(|&byte| byte != 0)
        {
            return Err(crate::Error::FenceParamLength(last as u32 + 1));
        }

        // Only fencing frees a full log, and frames have no space for the other fields.
        let is_supported = voter.can_fence
            && voter.lease.is_none()
            && (config.host.0, config.boot.0) == (0, [0; _])
            && voter.server_addr == ([0; 4], 0).into();
        is_supported
            .then_some(Some(LOG_ENTRIES_MAX))
            .ok_or(crate::Error::SharedMemoryConfig)
    }

    fn restart(&mut self, write_time_max: Duration) {
        if self.swap.is_swapped {
            // The settings that this board knows came from another chip.
            self.known_sequence = 0;
        }

        self.pending = None;
        self.swap = SwapDetector::NEW;
        self.has_reported_swap = false;
        self.failures = FailureTracker::new(write_time_max.max(LOSS_TIME_MIN));
        self.write_time_max = write_time_max;
    }

    // All chips have the same volume ID, so `SwapDetector` checks the leader's claim instead.
    fn bind_volume(&mut self, _: ostrakon_core::VolumeId) {}

    fn check_medium(&mut self, _: Instant) {}

    fn buffer(&mut self) -> Option<&mut [u8]> {
        self.pending.is_none().then_some(self.block)
    }

    fn submit(&mut self, now: Instant, request: DiskRequest) {
        self.pending = Some(BlockRequest::new(PendingRequest::new(now, request)));
        self.progress = Progress::Submitted;
    }

    fn complete(&mut self, clock: &impl Clock, mut on_complete: impl FnMut(IoId, DiskOutcome<'_>)) {
        if M::IS_BLOCKING {
            run_blocking(pin!(self.execute(clock)));
        }

        let Some(BlockRequest {
            request, operation, ..
        }) = &self.pending
        else {
            return;
        };
        let result = if self.swap.is_swapped {
            // Core must not act on another chip's content.
            Err(DiskError::Failed)
        } else {
            match self.progress {
                Progress::Done(result) => result,
                Progress::Paused(_) if operation.time_left(clock).is_ok() => return,
                // A blocking call cannot execute the request of an async driver.
                Progress::Paused(_) | Progress::Submitted => Err(DiskError::Failed),
            }
        };

        if request.action == DiskOp::Read {
            self.has_failed_read = result.is_err_and(|error| error != DiskError::Medium);
        } else {
            self.has_refused |= result == Err(DiskError::Medium);
        }
        on_complete(request.id, request.outcome(result.map(|()| &*self.block)));
        self.failures.record(clock, result.err());
        self.pending = None;
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.pending.as_ref().map(|_| match self.progress {
            Progress::Paused(until) => until,
            Progress::Submitted | Progress::Done(_) => Instant(0),
        })
    }

    fn may_return(&self) -> bool {
        !self.swap.is_swapped
    }

    fn is_lost(&self, _: &impl Clock) -> bool {
        self.failures.is_lost || self.swap.is_swapped
    }

    fn take_fault(&mut self, clock: &impl Clock) -> Option<Fault> {
        if self.swap.is_swapped && !core::mem::replace(&mut self.has_reported_swap, true) {
            return Some(Fault::DiskSwapped);
        }

        let status = self.chip.bus.status_bits();
        if core::mem::replace(&mut self.reported_status, status) != status
            && self.chip.area.is_protected_by(status)
        {
            return Some(Fault::BlockProtection { status });
        }

        if core::mem::take(&mut self.has_refused) && clock.now() >= self.reports_refusal_from {
            self.reports_refusal_from = clock.now() + REPORT_INTERVAL;
            return Some(Fault::WriteProtected);
        }
        None
    }

    fn take_warning(&mut self) -> Option<crate::Error> {
        let is_first_call = !core::mem::replace(&mut self.has_reported_layout, true);
        (is_first_call && self.chip.area.layout == Layout::One).then_some(crate::Error::OldLayout)
    }

    #[inline(never)]
    fn scrub_between_turns(&mut self, clock: &impl Clock, elector: &mut Elector) {
        self.follow_leadership(clock.now(), elector);
        if M::IS_BLOCKING {
            run_blocking(pin!(self.scrub(clock, elector)));
        }
    }
}
