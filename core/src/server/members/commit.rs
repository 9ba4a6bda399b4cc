//! Group commit for the server's client table, each of whose blocks has two copies on disk.
//!
//! A *group* holds all pending changes. It writes and flushes the older copy of each block, then the
//! other copy, and only then are the changes acknowledged. So after any crash, one copy of each block is
//! valid and holds every acknowledged record. Later changes wait for the next group. They may reach the
//! disk early, which is harmless because they are unacknowledged.

use core::ops::Range;

use super::table::Layout;
use crate::bounds::BLOCK_BYTES;
use crate::format::encode_table_block;
use crate::format::ids::{BlockNo, Term};
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::time::Duration;
use crate::server::memory::{ClientSlot, OtherCopy};
use crate::server::run::DiskFault;

/// After a fence, the sequence number jumps to the term times this. The numbers on disk do not bound the
/// predecessor's, because its writes may have failed.
const SEQS_PER_TERM: u64 = 1 << 32;

/// Caps the jump, so that sequence numbers cannot run out.
const SEQ_JUMP_TERM_MAX: u64 = 1 << 31;

/// The progress of a group. A pass writes one copy of each of its blocks: pass 0 the older copies, and
/// pass 1 the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Step {
    Idle,
    /// Blocks from `next` on are not written yet in this pass.
    Writing {
        pass: u8,
        next: u32,
    },
    Flushing {
        pass: u8,
    },
}

/// Adjacent logical blocks, of which one request writes the same copy.
#[derive(Clone, Copy)]
struct BlockRun {
    first: u32,
    count: u32,
    copy: usize,
}

/// The request in flight.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Issued {
    id: IoId,
    /// The first block on the device, for error reports.
    at: BlockNo,
    /// The logical blocks that the request covers. A flush covers all.
    blocks: Range<u32>,
}

/// What a disk completion means for the group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum CommitProgress {
    /// There is more to write.
    More,
    /// Every change of the group is durable.
    Done,
    /// The write to one copy failed. Nothing is lost.
    OneCopyFailed(DiskFault),
    /// A change may be missing from both copies.
    Failed(DiskFault),
}

/// Writes changes of the table in groups.
#[derive(Clone, Debug)]
pub(crate) struct Committer {
    layout: Layout,
    /// The highest sequence number in the table. Each pass adds one.
    seq: u64,
    step: Step,
    issued: Option<Issued>,
    /// Blocks wait for the next group.
    waiting: bool,
    /// Blocks before this one are written one at a time, because a write of several failed.
    single_before: u32,
    /// A write of a fenced predecessor may land after the beginning of this group.
    pub(crate) predecessor_writes: bool,
}

impl Committer {
    /// Continues a table whose highest sequence number is `seq`. `repair` says that blocks are
    /// already marked for the first group.
    pub(crate) const fn new(layout: Layout, seq: u64, repair: bool) -> Self {
        Self {
            layout,
            seq,
            step: Step::Idle,
            issued: None,
            waiting: repair,
            single_before: 0,
            predecessor_writes: false,
        }
    }

    /// Makes the first group rewrite every non-empty block, with a higher sequence number than a fenced
    /// predecessor can have used. Its delayed write could otherwise evict a client that was just loaded.
    pub(crate) fn overtake_predecessor(&mut self, term: Term, clients: &mut [ClientSlot]) {
        self.seq = self.seq.max(term.0.min(SEQ_JUMP_TERM_MAX) * SEQS_PER_TERM);
        self.predecessor_writes = true;
        for block in 0..self.layout.blocks() {
            let slots = self.layout.slots(clients, block);
            if slots.iter().any(|client| client.record.is_some()) {
                slots[0].block.in_next_group = true;
                self.waiting = true;
            }
        }
    }

    /// Whether no group is in progress or pending. After a failed write, a block may still have only one
    /// current copy.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_idle() && !self.waiting
    }

    /// Whether no group is being written.
    pub(crate) fn is_idle(&self) -> bool {
        self.step == Step::Idle
    }

    #[cfg(feature = "voter")]
    pub(crate) const fn is_write_due(&self) -> bool {
        self.waiting || matches!(self.step, Step::Writing { .. })
    }

    /// Adds the change of the client in `slot` to the next group.
    pub(crate) fn mark(&mut self, slot: u32, clients: &mut [ClientSlot]) {
        clients[slot as usize].in_next_group = true;
        self.layout
            .first_slot(clients, Layout::block_of(slot))
            .block
            .in_next_group = true;
        self.waiting = true;
    }

    /// Writes every block again. A late write of a fenced predecessor may have changed any block,
    /// even an empty one.
    pub(crate) fn rewrite_all(&mut self, clients: &mut [ClientSlot]) {
        for block in 0..self.layout.blocks() {
            self.layout.first_slot(clients, block).block.in_next_group = true;
        }
        self.waiting = true;
    }

    pub(crate) const fn is_outstanding(&self) -> bool {
        self.issued.is_some()
    }

    /// The next request. The bytes of a write go into `buffer`, which limits its length.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn poll_disk(
        &mut self,
        id: IoId,
        limit: Duration,
        clients: &mut [ClientSlot],
        buffer: &mut [u8],
    ) -> Option<DiskRequest> {
        if self.issued.is_some() {
            return None;
        }
        if self.step == Step::Idle && !self.begin(clients) {
            return None;
        }

        if let Step::Writing { pass, next } = self.step {
            if let Some(run) = self.next_run(pass, next, buffer.len() / BLOCK_BYTES, clients) {
                return Some(self.write(id, limit, run, clients, buffer));
            }
            // This pass has no block left. Its copies must be durable before the other ones are
            // overwritten.
            self.step = Step::Flushing { pass };
        }

        self.issued = Some(Issued {
            id,
            at: self.layout.at(0, 0),
            blocks: 0..self.layout.blocks(),
        });
        Some(DiskRequest::Flush { id, limit })
    }

    /// Starts a group with the pending changes that are safe to write. `false` if there are none.
    fn begin(&mut self, clients: &mut [ClientSlot]) -> bool {
        debug_assert!(self.is_idle() && self.issued.is_none(), "one group at a time");

        let mut any = false;
        if core::mem::take(&mut self.waiting) {
            for block in 0..self.layout.blocks() {
                let slots = self.layout.slots(clients, block);
                let changes = slots.iter().any(|client| client.in_next_group);
                let marks = &mut slots[0].block;
                if !marks.in_next_group {
                    continue;
                }

                // Postpone the block while late writes may land on both copies, and undo the change. They
                // are two failed writes of this server, or one of them and a fenced predecessor's.
                let is_overwritten = (changes || marks.in_doubt) && marks.may_land_late == [true; 2];
                if is_overwritten || (marks.in_doubt && self.predecessor_writes) {
                    self.waiting = true;
                    continue;
                }

                marks.in_next_group = false;
                marks.in_this_group = true;
                any = true;
                for client in slots {
                    client.in_this_group = core::mem::take(&mut client.in_next_group);
                }
            }
        }

        if any {
            self.seq = self.seq.saturating_add(1);
            self.step = Step::Writing { pass: 0, next: 0 };
        }
        any
    }

    /// The next adjacent blocks to write in this pass.
    fn next_run(
        &self,
        pass: u8,
        next: u32,
        count_max: usize,
        clients: &mut [ClientSlot],
    ) -> Option<BlockRun> {
        // The copy of a block that this pass writes, if any: the older one in pass 0, and then the other.
        let mut copy_of = |block: u32| {
            let marks = self.layout.first_slot(clients, block).block;
            // `second_first` is set if copy 1 is the older one. Pass 1 takes the opposite copy.
            let copy = usize::from(marks.second_first) ^ usize::from(pass == 1);
            (marks.in_this_group && !matches!(marks.after_failure, Some(OtherCopy::Skipped))).then_some(copy)
        };

        let blocks = self.layout.blocks();
        let (first, copy) = (next..blocks).find_map(|block| Some((block, copy_of(block)?)))?;
        let count_max = if first < self.single_before { 1 } else { count_max };
        let run = (first..blocks).take(count_max.max(1));
        let count = run.take_while(|&block| copy_of(block) == Some(copy)).count() as u32;
        Some(BlockRun { first, count, copy })
    }

    /// Encodes the blocks from the slots' current records, and returns the request that writes them.
    fn write(
        &mut self,
        id: IoId,
        limit: Duration,
        BlockRun { first, count, copy }: BlockRun,
        clients: &mut [ClientSlot],
        buffer: &mut [u8],
    ) -> DiskRequest {
        let layout = &self.layout;
        let (blocks, _) = buffer.as_chunks_mut::<BLOCK_BYTES>();
        for (block, bytes) in (first..first + count).zip(blocks) {
            let records = layout.slots(clients, block).iter().map(ClientSlot::durable);
            let at = layout.at(block, copy);
            encode_table_block(self.seq, records, at, layout.volume, layout.checksum, bytes);
        }

        let at = layout.at(first, copy);
        self.issued = Some(Issued {
            id,
            at,
            blocks: first..first + count,
        });
        DiskRequest::Write {
            id,
            first: at,
            count,
            durable: false,
            limit,
        }
    }

    /// Handles a completion. Returns `None` if it belongs to another request.
    pub(crate) fn handle_disk(
        &mut self,
        id: IoId,
        outcome: DiskOutcome<'_>,
        clients: &mut [ClientSlot],
    ) -> Option<CommitProgress> {
        let issued = self.issued.take_if(|issued| issued.id == id)?;
        if let Some(error) = outcome.write_error() {
            return Some(self.handle_write_error(&issued, error, clients));
        }

        self.step = match self.step {
            Step::Writing { pass, .. } => Step::Writing {
                pass,
                next: issued.blocks.end,
            },
            Step::Flushing { pass: 0 } => {
                // Pass 1 may include later changes, so its copies need a sequence number of their own.
                self.seq = self.seq.saturating_add(1);
                Step::Writing { pass: 1, next: 0 }
            }
            Step::Flushing { .. } | Step::Idle => {
                self.end(clients);
                return Some(CommitProgress::Done);
            }
        };
        Some(CommitProgress::More)
    }

    /// Handles a failed write. The block relies on its other copy until the server retries. The write may
    /// still land, so its copy is written first next time.
    ///
    /// While a fenced predecessor's write may also land, one copy is not enough, so the block's changes
    /// wait for a later group. A failed flush fails the group, because it may affect any block.
    fn handle_write_error(
        &mut self,
        issued: &Issued,
        error: DiskError,
        clients: &mut [ClientSlot],
    ) -> CommitProgress {
        let fault = DiskFault {
            first: issued.at,
            write: true,
            error,
        };
        let Step::Writing { pass, .. } = self.step else {
            return CommitProgress::Failed(fault);
        };

        let next = issued.blocks.end;
        // The error does not say which block is bad, so later writes take these blocks one at a time.
        if issued.blocks.len() > 1 {
            self.single_before = next;
        }

        for block in issued.blocks.clone() {
            let slots = self.layout.slots(clients, block);
            let changes = slots.iter().any(|client| client.in_this_group) || slots[0].block.in_doubt;
            // Move the block's changes to the next group too, so that this group does not acknowledge them.
            if self.predecessor_writes {
                for client in &mut *slots {
                    client.in_next_group |= client.in_this_group;
                }
                let marks = &mut slots[0].block;
                marks.in_doubt = true;
                marks.in_next_group = true;
                self.waiting = true;
            }

            let marks = &mut slots[0].block;
            // The copy whose write has failed, chosen as in `next_run`.
            let copy = usize::from(marks.second_first) ^ usize::from(pass);
            // The failed copy now counts as the older one. After a failure in pass 0, it already does.
            marks.second_first ^= pass == 1;
            // A block must not rely on a copy on which a failed write may still land.
            let other_too = marks.after_failure.is_some() || marks.may_land_late[1 - copy];
            marks.may_land_late[copy] = true;

            // Without a change, do not risk a torn write on the only good copy.
            let skips_other = !changes && issued.blocks.len() == 1;
            marks.after_failure = Some(if skips_other {
                OtherCopy::Skipped
            } else {
                OtherCopy::Written
            });
            if other_too && changes && !self.predecessor_writes {
                return CommitProgress::Failed(fault);
            }
        }

        self.step = Step::Writing { pass, next };
        CommitProgress::OneCopyFailed(fault)
    }

    /// Call this once every failed write has either landed or never will.
    pub(crate) fn forget_failed_writes(&self, clients: &mut [ClientSlot]) {
        for block in 0..self.layout.blocks() {
            self.layout.first_slot(clients, block).block.may_land_late = [false; 2];
        }
    }

    /// Ends the group. The order of the copies stays.
    fn end(&mut self, clients: &mut [ClientSlot]) {
        self.step = Step::Idle;
        for block in 0..self.layout.blocks() {
            let marks = &mut self.layout.first_slot(clients, block).block;
            // A block stays in doubt only while it still waits for its rewrite.
            marks.in_doubt &= marks.in_next_group;
            marks.in_this_group = false;
            marks.after_failure = None;
        }
    }
}
