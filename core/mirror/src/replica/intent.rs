//! The in-memory state of the write-intent bitmap, which lets a resync skip unchanged regions (C11).
//! `Replica` does its I/O, and marks a region durably before it writes there.
//!
//! A *sync point* is a position in the write stream that each replica records after a flush. If both know
//! the same point, they differ only in regions that one of them has marked since then. A needless mark only
//! costs a comparison, but a missing one leaves the replicas different.

use core::ops::Range;

use crate::blocks::{Bitmap, BitmapId};
use crate::message::{BitmapSummary, SyncPoint, Ticket};
use crate::regions::{Region, Regions};
use crate::rules::Standing;

/// A sync point that waits for its flush.
#[derive(Debug)]
struct PendingSyncPoint {
    ticket: Ticket,
    point: SyncPoint,
    marks: Regions,
}

#[derive(Debug, Default)]
pub(crate) struct IntentBitmap {
    /// `None` until the label was read.
    pub(super) id: Option<BitmapId>,
    /// The content of the next bitmap write.
    next: Bitmap,
    is_dirty: bool,
    /// The marks that are on disk whether or not the in-flight write lands.
    durable: Regions,
    /// The marks in the in-flight write, and the sync point that waits for it.
    writing: Option<(Regions, Option<Ticket>)>,
    /// The marks since the newer point.
    recent: Regions,
    pending_point: Option<PendingSyncPoint>,
    /// The sync point whose flush has completed, and which the next bitmap write makes durable.
    committed: Option<Ticket>,
    is_paired: bool,
    /// No checkpoint record was written since the replica was last paired.
    are_checkpoints_shared: bool,
    last_checkpoint_written: Option<u64>,
}

impl IntentBitmap {
    /// Without a sync point, the next resync compares everything.
    pub(super) fn empty(id: BitmapId) -> Self {
        Self::load(id, Bitmap::default())
    }

    pub(super) fn load(id: BitmapId, bitmap: Bitmap) -> Self {
        Self {
            id: Some(id),
            durable: bitmap.marks.clone(),
            // The disk has one set of marks for both points, so any of them may be recent.
            recent: bitmap.marks.clone(),
            next: bitmap,
            ..Self::default()
        }
    }

    pub(crate) fn summary(&self) -> BitmapSummary {
        BitmapSummary {
            points: self.next.points,
            since: [self.next.marks.clone(), self.recent.clone()],
            was_in_sync: self.next.shared_checkpoint.is_some(),
        }
    }

    pub(crate) fn mark_count(&self) -> usize {
        self.next.marks.len()
    }

    pub(crate) const fn shared_checkpoint(&self) -> Option<u64> {
        self.next.shared_checkpoint
    }

    pub(super) fn mark(&mut self, regions: Range<Region>) {
        for region in regions {
            self.is_dirty |= self.next.marks.insert(region);
            self.recent.insert(region);
            // This write comes after the pending point, so its mark must survive that point.
            if let Some(pending) = &mut self.pending_point {
                pending.marks.insert(region);
            }
        }
    }

    pub(super) fn are_durable(&self, mut regions: Range<Region>) -> bool {
        regions.all(|region| self.durable.contains(&region))
    }

    /// `marks` are the regions in which the replicas may differ at this point.
    pub(super) fn begin_point(&mut self, ticket: Ticket, point: SyncPoint, marks: Regions) {
        self.pending_point = Some(PendingSyncPoint { ticket, point, marks });
    }

    /// Records a sync point after its flush. Drops only the marks from before the last point that both
    /// replicas know, because the peer may never record the new one.
    pub(super) fn commit_point(&mut self, ticket: Ticket) {
        let Some(PendingSyncPoint { point, marks, .. }) =
            self.pending_point.take_if(|pending| pending.ticket == ticket)
        else {
            return;
        };

        let next = &mut self.next;
        let kept = if next.points.contains(&point.previous) {
            point.previous
        } else {
            None
        };
        // Without a previous point, no resync can use the old marks. If it is the newer of the two, only
        // the marks since then are needed. If it is the older one, all stay.
        if kept.is_none() {
            next.marks.clear();
            if !self.is_paired {
                next.shared_checkpoint = None;
            }
        } else if kept == next.points[1] {
            next.marks = core::mem::take(&mut self.recent);
        }

        next.marks.extend(&marks);
        next.points = [kept, Some(point.id)];
        self.recent = marks;
        self.committed = Some(ticket);
        self.is_dirty = true;
    }

    /// The bitmap, if a write is due.
    pub(super) fn begin_write(&mut self) -> Option<(BitmapId, &Bitmap)> {
        if !self.is_dirty {
            return None;
        }
        let id = self.id?;

        // A mark that this write clears stops counting now, because the write may land at any moment. Data
        // that relied on the mark would be unmarked after a crash.
        self.durable.retain(|region| self.next.marks.contains(region));
        self.writing = Some((self.next.marks.clone(), self.committed.take()));
        self.is_dirty = false;
        Some((id, &self.next))
    }

    /// Returns the sync point that is durable now.
    pub(super) fn end_write(&mut self) -> Option<Ticket> {
        let (marks, point) = self.writing.take()?;
        self.durable = marks;
        point
    }

    pub(super) fn set_replica_state(&mut self, replica_state: Standing) {
        let is_paired = replica_state == Standing::Paired;
        self.is_dirty |= core::mem::replace(&mut self.is_paired, is_paired) != is_paired;
        // Going standalone keeps them shared until the next checkpoint record is written.
        self.are_checkpoints_shared =
            is_paired || (self.are_checkpoints_shared && replica_state == Standing::Alone);
        if is_paired {
            // Any value, even 0, also records that the replicas were in sync: see `summary`.
            self.next.shared_checkpoint = self
                .last_checkpoint_written
                .or(self.next.shared_checkpoint)
                .or(Some(0));
        }
    }

    pub(super) fn checkpoint_written(&mut self, seq: u64) {
        self.last_checkpoint_written = Some(seq);
        self.are_checkpoints_shared = self.is_paired;
        if self.is_paired {
            self.next.shared_checkpoint = Some(seq);
        }
    }

    /// A checkpoint does not rewrite the bitmap, so after a restart the store's recovery supplies the
    /// number of the last shared one.
    pub(super) fn checkpoint_read(&mut self, seq: u64) {
        if self.are_checkpoints_shared && self.next.shared_checkpoint < Some(seq) {
            self.next.shared_checkpoint = Some(seq);
            self.is_dirty = true;
        }
    }
}
