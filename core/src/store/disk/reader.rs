//! Reads block ranges with retries, one request at a time, for recovery, leadership checks and verification.
//!
//! It narrows a failed read down to single blocks, and tells a bad block from an unresponsive device.
//!
//! Callers halt the store or discard data over a bad block, so a passing outage must not look like one.
//! After each failed attempt on a block, the reader therefore waits until the device has responded to the
//! read of a *control* block. Only then does it try again.
//!
//! The caller keeps the position. It repeats `read` for the blocks that it still needs, and passes each
//! completion to `blocks`. If it finds a block invalid, `rereads` says whether to try that block again.

use super::Tag;
use super::layout::LAST_LABEL;
use crate::bounds::{BLOCK_BYTES, RETRY_PAUSE};
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Action, Transfer};

/// The pause before a bad block is tried again. It doubles, because each try can stall the disk.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// A block counts as corrupt or unreadable only when consecutive bad reads have used up this budget (S7).
/// A disk may report a bad block only after the platform's timeout, or with any error code.
pub(super) const RETRY_BUDGET: u8 = 16;

/// What a bad read takes from [`RETRY_BUDGET`]. The longer it may stall the disk, the fewer attempts it
/// gets: 3 after timeouts, 8 after medium errors, and 16 after other errors or wrong bytes.
pub(super) const fn retry_cost(outcome: DiskOutcome<'_>) -> u8 {
    match outcome {
        DiskOutcome::Failed(DiskError::TimedOut) => 6,
        DiskOutcome::Failed(DiskError::Medium) => 2,
        _ => 1,
    }
}

/// Control blocks, read between attempts to test the device. No 64 KiB of corruption can hit both.
const CONTROLS: [u64; 2] = [0, LAST_LABEL];

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BlockReader {
    /// The first block and length of the read in flight.
    issued: Option<(u64, u64)>,
    /// This many more blocks are read one by one, to find which of them made a longer read fail.
    singles: u64,
    /// No read is issued before this time.
    pub(super) retry_at: Option<Instant>,
    /// The last pause after a bad block.
    pub(super) pause: Option<Duration>,
    /// The cost of the failed attempts on the current block.
    tries: u8,
    /// The attempts that have returned invalid bytes for the current block.
    rereads: u8,
    /// A control block is read next, instead of the caller's blocks.
    needs_control: bool,
    /// The index into [`CONTROLS`]. A control that fails is swapped for the other.
    control: bool,
    /// Discard the result of the read in flight.
    is_ignored: bool,
    /// A block was unreadable.
    pub(super) has_failed: bool,
}

impl BlockReader {
    /// Reads up to `count` blocks, unless a read is in flight or a backoff is pending.
    pub(super) fn read(&mut self, now: Instant, first: u64, count: u64) -> Option<Transfer> {
        self.wake(now);
        if self.issued.is_some() || self.retry_at.is_some() || count == 0 {
            return None;
        }

        let (first, count) = if self.needs_control {
            (CONTROLS[usize::from(self.control)], 1)
        } else {
            (first, if self.singles > 0 { 1 } else { count })
        };
        self.issued = Some((first, count));
        Some(Tag::Recovery.transfer(Action::Read, first, count))
    }

    /// Discards the result of the read in flight, if there is one.
    pub(super) const fn ignore_read(&mut self) {
        self.is_ignored = self.issued.is_some();
    }

    /// Begins the pause after a bad block.
    pub(super) fn back_off(&mut self, now: Instant) {
        let pause = self.pause.map_or(PAUSE_MIN, |last| last.times(2).min(PAUSE_MAX));
        self.pause = Some(pause);
        self.retry_at = Some(now + pause);
    }

    /// Ends the pause, if it has expired.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn wake(&mut self, now: Instant) {
        self.retry_at.take_if(|at| now >= *at);
    }

    /// Whether to discard this block and the rest of its read, and read it again: the transfer may have
    /// corrupted it. An unreadable block has had its retries.
    pub(super) const fn rereads(&mut self, bytes: &[u8], is_invalid: bool) -> bool {
        // The count wraps to 0 when the budget is used up, and the caller then keeps the invalid block.
        self.rereads = if is_invalid && !bytes.is_empty() {
            (self.rereads + 1) % RETRY_BUDGET
        } else {
            0
        };
        // Make sure that the next read takes this block alone.
        self.singles |= (self.rereads > 0) as u64;
        self.rereads > 0
    }

    /// Handles a completion, and yields its numbered blocks: none if a retry is needed. An unreadable
    /// block is empty.
    pub(super) fn blocks<'a>(
        &mut self,
        now: Instant,
        outcome: DiskOutcome<'a>,
    ) -> impl Iterator<Item = (u64, &'a [u8])> + use<'a> {
        let (first, count) = self.issued.take().unwrap_or_default();
        let is_control = self.needs_control;
        let is_bad = outcome == DiskOutcome::Failed(DiskError::Medium);
        // What the current block will have cost, if this read has failed too.
        let spent = self.tries + retry_cost(outcome);

        // From here on, `count` is the number of blocks to yield.
        let (bytes, count) = if core::mem::take(&mut self.is_ignored) {
            (&[][..], 0)
        } else if is_control && (is_bad || matches!(outcome, DiskOutcome::Read(_))) {
            // Even a medium error shows that the device responds.
            self.needs_control = false;
            (&[][..], 0)
        } else {
            match outcome {
                DiskOutcome::Read(bytes) if bytes.len() == count as usize * BLOCK_BYTES => (bytes, count),
                // The device has responded between all attempts, so the fault is in this block.
                _ if count == 1 && !is_control && spent >= RETRY_BUDGET => {
                    self.has_failed = true;
                    (&[][..], 1)
                }
                _ => {
                    // A failed read does not say which of its blocks is bad.
                    self.singles = self.singles.max(count);
                    // A medium error is the device's answer, and needs no pause. Other errors may be an
                    // outage.
                    self.retry_at = (!is_bad).then_some(now + RETRY_PAUSE);
                    // Only attempts on a single block count against it, so only they need a control read.
                    self.needs_control = count == 1;
                    // If this read was a control, try the other control next: this one may be a bad block.
                    self.control = self.control != is_control;
                    // A failed control shows an outage, so the earlier attempts no longer count.
                    self.tries = if count == 1 && !is_control { spent } else { 0 };
                    (&[][..], 0)
                }
            }
        };

        if count > 0 {
            self.tries = 0;
        }
        self.singles = self.singles.saturating_sub(count);
        // An unreadable block has no bytes, so the appended empty slice stands for it.
        (first..first + count).zip(bytes.chunks(BLOCK_BYTES).chain([&[][..]]))
    }
}
