//! Tracks core's in-flight requests for `VirtioDisk`: enforces timeouts, classifies read errors, and
//! detects a permanently failed disk. The `Device` trait separates this logic from the virtio driver.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration, Instant, IoId};

use super::REQUESTS_MAX;

/// virtio reports the same error for a bad block and a detached disk. A failed read counts as a medium
/// error only within this time of a successful read. That is far below the default `write_time_max`, so a
/// detached disk does not cause core to treat a block as empty.
const MEDIUM_ERROR_WINDOW: Duration = Duration::from_millis(100);

/// A read or a write that lies within the device and within a buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Transfer {
    pub(super) is_read: bool,
    pub(super) first: u64,
    pub(super) bytes: usize,
}

/// A device with one buffer per *slot*, which holds one request at a time. Its writes are durable on
/// completion.
pub(super) trait Device {
    fn blocks(&self) -> u64;
    fn slots(&self) -> usize;
    fn transfer_blocks(&self) -> u32;
    /// The buffer of a slot that is not in flight.
    fn buffer(&mut self, slot: usize) -> &mut [u8];
    /// Returns whether the device accepted the request.
    fn begin(&mut self, slot: usize, transfer: Transfer) -> bool;
    /// The next slot whose request has completed, and whether it succeeded.
    fn next_completed(&mut self) -> Option<(usize, bool)>;
}

#[derive(Clone, Copy)]
enum Slot {
    Free,
    /// Finished without I/O, and not yet reported: a flush, or a rejected request.
    Completed(IoId, Result<(), DiskError>),
    /// The device owns the buffer, and the instant is the deadline. The ID is `None` once a timeout or
    /// restart has abandoned the request.
    InFlight(Option<IoId>, Transfer, Instant),
}

impl Slot {
    /// When its result or its timeout must be reported, or when its abandoned request counts as hung.
    fn deadline(&self, grace_period: Duration) -> Option<Instant> {
        match *self {
            Self::Free => None,
            Self::Completed(..) => Some(Instant(0)),
            Self::InFlight(Some(_), _, deadline) => Some(deadline),
            Self::InFlight(None, _, deadline) => Some(deadline + grace_period),
        }
    }
}

pub(super) struct Requests<D> {
    slots: [Slot; REQUESTS_MAX],
    /// How long a request may hang past its deadline, or all requests may fail, before the disk is lost.
    grace_period: Duration,
    /// The first and the last failure since the last success.
    failing: Option<(Instant, Instant)>,
    last_good_read: Option<Instant>,
    pub(super) device: D,
}

impl<D: Device> Requests<D> {
    pub(super) const fn new(device: D) -> Self {
        Self {
            slots: [Slot::Free; REQUESTS_MAX],
            grace_period: Duration(u64::MAX),
            failing: None,
            last_good_read: None,
            device,
        }
    }

    pub(super) fn blocks(&self) -> u64 {
        self.device.blocks()
    }

    pub(super) fn transfer_blocks(&self) -> u32 {
        self.device.transfer_blocks()
    }

    pub(super) fn restart(&mut self, write_time_max: Duration) {
        self.grace_period = write_time_max;
        self.failing = None;
        for slot in &mut self.slots {
            match slot {
                // The device still owns this buffer, so the slot stays taken. Only its result is discarded.
                Slot::InFlight(id, ..) => *id = None,
                Slot::Free | Slot::Completed(..) => *slot = Slot::Free,
            }
        }
    }

    /// The slot for the next request. `None` while an abandoned write is in flight: the record of a clean
    /// stop must not overtake that write, because no successor fences after a clean stop.
    fn free_slot(&self) -> Option<usize> {
        let slots = &self.slots[..self.device.slots()];
        let is_abandoned_write =
            |slot: &Slot| matches!(slot, Slot::InFlight(None, transfer, _) if !transfer.is_read);
        if slots.iter().any(is_abandoned_write) {
            return None;
        }
        slots.iter().position(|slot| matches!(slot, Slot::Free))
    }

    pub(super) fn buffer(&mut self) -> Option<&mut [u8]> {
        self.free_slot().map(|slot| self.device.buffer(slot))
    }

    pub(super) fn submit(&mut self, now: Instant, request: DiskRequest) {
        let Some(slot) = self.free_slot() else {
            return log::warn!("disk: dropped a request without a buffer");
        };

        let id = request.id();
        self.slots[slot] = match request {
            // Each completed write is already durable, so a flush has nothing to do.
            DiskRequest::Flush { .. } => Slot::Completed(id, Ok(())),
            DiskRequest::Read {
                first, count, limit, ..
            }
            | DiskRequest::Write {
                first, count, limit, ..
            } => {
                let fits = (1..=self.transfer_blocks()).contains(&count)
                    && first.0.saturating_add(u64::from(count)) <= self.blocks();
                let transfer = Transfer {
                    is_read: matches!(request, DiskRequest::Read { .. }),
                    first: first.0,
                    bytes: (count as usize).saturating_mul(BLOCK_BYTES),
                };
                if fits && self.device.begin(slot, transfer) {
                    Slot::InFlight(Some(id), transfer, now + limit)
                } else {
                    Slot::Completed(id, Err(DiskError::Failed))
                }
            }
        };
    }

    /// Reports all completions, and then all timeouts.
    pub(super) fn complete(&mut self, now: Instant, mut on_complete: impl FnMut(IoId, DiskOutcome<'_>)) {
        while let Some((slot, succeeded)) = self.device.next_completed() {
            // A failure extends the current run of failures, and a success ends it.
            let since = self.failing.map_or(now, |(since, _)| since);
            self.failing = (!succeeded).then_some((since, now));
            if let Slot::InFlight(Some(id), transfer, _) =
                core::mem::replace(&mut self.slots[slot], Slot::Free)
            {
                on_complete(id, self.outcome(now, slot, transfer, succeeded));
            }
        }

        for slot in &mut self.slots {
            match *slot {
                Slot::Completed(id, result) => {
                    *slot = Slot::Free;
                    on_complete(
                        id,
                        result.map_or_else(DiskOutcome::Failed, |()| DiskOutcome::Done),
                    );
                }
                Slot::InFlight(Some(id), transfer, deadline) if now >= deadline => {
                    log::warn!("disk: timeout at block {}", transfer.first);
                    *slot = Slot::InFlight(None, transfer, deadline);
                    on_complete(id, DiskOutcome::Failed(DiskError::TimedOut));
                }
                Slot::Free | Slot::InFlight(..) => {}
            }
        }
    }

    fn outcome(&mut self, now: Instant, slot: usize, transfer: Transfer, succeeded: bool) -> DiskOutcome<'_> {
        let is_present = self
            .last_good_read
            .is_some_and(|at| now.since(at) < MEDIUM_ERROR_WINDOW);
        match (succeeded, transfer.is_read) {
            (true, true) => {
                self.last_good_read = Some(now);
                let bytes = &mut self.device.buffer(slot)[..transfer.bytes];
                ostrakon_core::format::expand_blocks(bytes);
                DiskOutcome::Read(bytes)
            }
            (true, false) => DiskOutcome::Done,
            (false, true) if is_present => DiskOutcome::Failed(DiskError::Medium),
            (false, _) => DiskOutcome::Failed(DiskError::Failed),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.slots
            .iter()
            .filter_map(|slot| slot.deadline(self.grace_period))
            .min()
    }

    pub(super) fn is_lost(&self, now: Instant) -> bool {
        let is_hung =
            |slot: &Slot| matches!(*slot, Slot::InFlight(None, _, due) if now >= due + self.grace_period);
        let only_fails = |(since, last): (Instant, Instant)| last.since(since) >= self.grace_period;
        self.slots.iter().any(is_hung) || self.failing.is_some_and(only_fails)
    }
}
