//! Updates the superblock's two copies, the older one first, so that a torn write leaves one intact (R8).
//! After a write error it can use a single copy. It also detects when late writes have undone an update.
//! Only the leader's election and server use it, through `SuperStore`.

use super::reader::compare;
use super::{Copies, SuperView};
use crate::format::{PackedEntry, SUPER_COPIES, SuperBlock};
use crate::platform::checksum::Checksum;
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::time::Duration;
use crate::safety::{self, Rule};

/// Which write of an update is due or in flight.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Step {
    Due(usize),
    Issued(usize, IoId),
}

/// Writes one update at a time. An update goes first to the copy that does not hold the newest
/// valid state. When that write has completed, it goes to the other copy.
///
/// A failed write may still land until W (`write_time_max`) has passed. Until then, the caller may only
/// reread the superblock, and begin an update that uses only the other copy (`leave_out`).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SuperWriter {
    /// The state that was read, or that of the latest update from the moment it starts.
    state: SuperBlock,
    /// The index of the copy that is written first. While `state.alone` is set, this copy has failed, and
    /// only the other one is written.
    first: usize,
    /// A write to the first copy failed. Updates go only to the other copy, and set
    /// [`SuperBlock::alone`].
    first_failed: bool,
    second_due: bool,
    /// No update has been in progress since the last read began.
    idle_since_read: bool,
    /// A read has found that late writes have replaced `state` by older states.
    undone: bool,
    update: Option<Step>,
}

/// A write that failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Refused {
    /// The copy that it was for.
    pub copy: usize,
    /// Why it failed.
    pub error: DiskError,
}

impl SuperWriter {
    /// A writer that starts from the state in `view`.
    pub fn new(view: &SuperView) -> Self {
        Self {
            state: view.state,
            first: view.first_to_write(),
            first_failed: false,
            second_due: false,
            idle_since_read: false,
            undone: false,
            update: None,
        }
    }

    /// Continues after an earlier writer's last update, which may have failed or been undone. Its
    /// sequence number is never reused, because that write may still land.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn continue_after(&mut self, last: &SuperBlock) {
        self.state.seq = self.state.seq.max(last.seq);
        if self.state.server == last.server {
            self.state.unmount_barrier = self.state.unmount_barrier.max(last.unmount_barrier);
        }
    }

    /// Leaves out a copy to which a write failed, until the next leader tries both again.
    pub(crate) fn leave_out(&mut self, copy: usize) {
        self.first = copy;
        // This is always true, except in a test that disables the rule.
        self.first_failed = safety::holds(Rule::OneCopyIsEnough);
    }

    /// The state that was read, or that of the newest update, even if this update has not
    /// completed.
    pub(crate) const fn current(&self) -> &SuperBlock {
        &self.state
    }

    /// Records that a read begins. It shows the last update only if no update overlaps it.
    pub(super) const fn reading_begins(&mut self) {
        self.idle_since_read = self.update.is_none();
    }

    /// Compares the newest state on the device with the last update.
    pub(super) fn compare(&mut self, read: &SuperView) {
        // A read that overlapped an update may be older for that reason alone, and proves nothing.
        self.undone = self.idle_since_read && compare(&read.state, &self.state).is_lt();
        if self.undone && !self.state.alone {
            // Delayed writes have changed which copy is the older one, and that must be written first.
            self.first = read.first_to_write();
        }
    }

    /// Whether the last update is gone from the device, and has to be written again.
    pub(crate) const fn is_undone(&self) -> bool {
        self.undone
    }

    /// Whether a write was issued and has not completed.
    pub(crate) const fn is_writing(&self) -> bool {
        matches!(self.update, Some(Step::Issued(..)))
    }

    /// Begins an update: applies `change` to the current state, and raises the sequence number.
    ///
    /// # Panics
    /// If an update is in progress: two at once would let the second overtake the first.
    pub fn start(&mut self, change: impl FnOnce(&mut SuperBlock)) {
        let seq = self.state.seq + 1;
        change(&mut self.state);
        self.begin(seq);
    }

    /// The part of [`start`](Self::start) that is not generic.
    fn begin(&mut self, seq: u64) {
        assert!(self.update.is_none(), "one superblock update at a time");
        self.state.seq = seq;
        self.idle_since_read = false;
        self.undone = false;

        self.state.alone |= self.first_failed;
        self.second_due = !self.state.alone;
        self.update = Some(Step::Due(if self.state.alone {
            1 - self.first
        } else {
            self.first
        }));
    }

    /// The view that a read would give after this update.
    pub const fn view(&self) -> SuperView {
        let copies = if self.state.alone {
            Copies::Newer(1 - self.first)
        } else {
            Copies::Equal
        };
        SuperView {
            state: self.state,
            copies,
        }
    }

    /// Encodes the next write into `block` and returns its request. `leader` is the log entry of
    /// the server.
    pub fn poll_disk(
        &mut self,
        id: IoId,
        limit: Duration,
        checksum: Checksum,
        leader: Option<&PackedEntry>,
        block: &mut [u8],
    ) -> Option<DiskRequest> {
        let Some(Step::Due(copy)) = self.update else {
            return None;
        };

        self.state.encode_led(
            leader,
            SUPER_COPIES[copy],
            checksum,
            &mut block[..crate::bounds::BLOCK_BYTES],
        );
        self.update = Some(Step::Issued(copy, id));
        Some(DiskRequest::Write {
            id,
            first: SUPER_COPIES[copy],
            count: 1,
            durable: true,
            limit,
        })
    }

    /// Whether the next write is due. The caller checks its lease just before it issues the write.
    pub(crate) const fn is_due(&self) -> bool {
        matches!(self.update, Some(Step::Due(_)))
    }

    /// Handles a completion. Returns `Some` when the update has completed or failed.
    pub fn handle_disk(&mut self, id: IoId, outcome: DiskOutcome<'_>) -> Option<Result<(), Refused>> {
        let Some(Step::Issued(copy, issued)) = self.update else {
            return None;
        };
        if issued != id {
            return None;
        }

        self.update = None;
        if let Some(error) = outcome.write_error() {
            return Some(Err(Refused { copy, error }));
        }

        if core::mem::take(&mut self.second_due) {
            debug_assert!(!self.state.alone, "R8: no second write follows the flag alone");
            self.update = Some(Step::Due(1 - copy));
            return None;
        }
        Some(Ok(()))
    }
}
