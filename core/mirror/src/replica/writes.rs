//! Writes to the store's blocks on the local replica, for the leader or follower role.
//!
//! A write is queued until its region is durably marked in the write-intent bitmap (C11). On a resync
//! target, it also waits until the undo file has the old blocks (C12).

use alloc::vec::Vec;
use core::ops::Range;

use ostrakon_core::{BlockNo, Instant};

use super::undo::UndoStep;
use super::{IoPurpose, Replica, Transfers, newest_checkpoint_in};
use crate::blocks::{BITMAP, blocks_in};
use crate::io::{Device, Io};
use crate::message::{SyncPoint, Ticket};
use crate::regions::Regions;
use crate::rules::Rule;

#[derive(Debug)]
pub(super) struct QueuedWrite {
    ticket: Ticket,
    pub(super) blocks: Range<u64>,
    bytes: Vec<u8>,
    durable: bool,
    /// Whether the undo file has the old blocks, if it needs them.
    pub(super) is_saved: bool,
}

impl Transfers {
    pub(super) fn has_writes_in_flight(&self) -> bool {
        self.purposes()
            .any(|purpose| matches!(purpose, IoPurpose::Write(..) | IoPurpose::Undo(UndoStep::Save(_))))
    }
}

impl Replica {
    /// Queues a write. A later [`poll`](Self::poll) issues it.
    pub(crate) fn write(
        &mut self,
        now: Instant,
        io: &mut Io,
        ticket: Ticket,
        first: u64,
        bytes: Vec<u8>,
        durable: bool,
    ) {
        let blocks = first..first + u64::from(blocks_in(&bytes));
        self.damage.corrupt.retain(|block| !blocks.contains(block));
        self.damage.mismatched.retain(|block| !blocks.contains(block));
        self.intent.mark(io.regions.covering(&blocks));

        self.note_generations(io, first, &bytes);
        self.observe_write(io, first, &bytes);
        if let Some(seq) = newest_checkpoint_in(io, first, &bytes) {
            self.newest.checkpoint = self.newest.checkpoint.max(seq);
            self.intent.checkpoint_written(seq);
        }

        let key = io.ticket();
        let is_saved = self.begin_saving(now, io, key, &blocks);
        self.transfers.queue.insert(
            key,
            QueuedWrite {
                ticket,
                blocks,
                bytes,
                durable,
                is_saved,
            },
        );
    }

    pub(crate) fn flush(&mut self, now: Instant, io: &mut Io, ticket: Ticket) {
        self.transfers
            .track(now, io.flush(Device::Copy), IoPurpose::Write(ticket, 0..0));
    }

    /// Flushes, and then records a sync point: a position in the write stream from which a resync can
    /// start. The regions in `marks`, which a resync has yet to compare, stay marked. So do unfinished
    /// writes, which the flush may miss.
    pub(crate) fn set_sync_point(
        &mut self,
        now: Instant,
        io: &mut Io,
        ticket: Ticket,
        point: SyncPoint,
        mut marks: Regions,
    ) {
        if io.rules().hold(Rule::KeepOpenWrites) {
            let issued = self.transfers.purposes().filter_map(|purpose| match purpose {
                IoPurpose::Write(_, blocks) => Some(blocks),
                _ => None,
            });

            let unfinished = issued.chain(self.transfers.queue.values().map(|write| &write.blocks));
            marks.extend(unfinished.flat_map(|blocks| io.regions.covering(blocks)));
        }

        // The point is recorded only after the flush. Otherwise a power failure could lose cached writes
        // from before it, which a resync from this point would not compare (C11).
        self.intent.begin_point(ticket, point, marks);
        if io.rules().hold(Rule::FlushSyncPoint) {
            self.transfers
                .track(now, io.flush(Device::Copy), IoPurpose::SyncPointFlush(ticket));
        } else {
            self.intent.commit_point(ticket);
        }
    }

    /// Drops the unissued writes of a role that has ended.
    pub(crate) fn cancel_queued_writes(&mut self) {
        self.transfers.queue.clear();
    }

    pub(super) fn poll_writes(&mut self, now: Instant, io: &mut Io) {
        let is_writing_bitmap = self
            .transfers
            .purposes()
            .any(|purpose| matches!(purpose, IoPurpose::Bitmap));
        // One bitmap write at a time: of two, the older could land last, and erase marks.
        if !is_writing_bitmap && let Some((id, bitmap)) = self.intent.begin_write() {
            let block = io.settings.codec.bitmap(id, bitmap).to_vec();
            self.transfers.track(
                now,
                io.write(Device::Copy, BITMAP, block, true),
                IoPurpose::Bitmap,
            );
        }

        for (key, write) in core::mem::take(&mut self.transfers.queue) {
            // C11: the mark is durable before the data is written. A crash between them costs one needless
            // comparison. In the opposite order, the replicas could differ in a region that no resync
            // compares.
            let is_marked = self.intent.are_durable(io.regions.covering(&write.blocks));
            if io
                .rules()
                .may_write(is_marked, write.is_saved || self.undo_id().is_none())
            {
                let id = io.write(
                    Device::Copy,
                    BlockNo(write.blocks.start),
                    write.bytes,
                    write.durable,
                );
                self.transfers
                    .track(now, id, IoPurpose::Write(write.ticket, write.blocks));
            } else {
                self.transfers.queue.insert(key, write);
            }
        }
    }
}
