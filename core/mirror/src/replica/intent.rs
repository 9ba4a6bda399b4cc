//! The in-memory state of the write-intent bitmap (C11). `Replica` does its I/O.
//!
//! A *sync point* is a position in the write stream that each replica records after a flush. If both know
//! the same point, they differ only in regions that one of them has marked since then. A *root* is one of
//! the store's checkpoint records.

use core::ops::Range;

use crate::blocks::{Bitmap, BitmapId};
use crate::message::{Changes, SyncPoint, Ticket};
use crate::regions::{Region, Regions};
use crate::rules::Standing;

/// A sync point that waits for its flush.
#[derive(Debug)]
struct OpenPoint {
    ticket: Ticket,
    point: SyncPoint,
    marks: Regions,
}

#[derive(Debug, Default)]
pub(crate) struct IntentBitmap {
    /// `None` until the label was read.
    pub(super) id: Option<BitmapId>,
    /// The content of the next bitmap write.
    wanted: Bitmap,
    is_dirty: bool,
    /// The marks that are on disk whether or not the in-flight write lands.
    durable: Regions,
    /// The marks in the in-flight write, and the sync point that waits for it.
    writing: Option<(Regions, Option<Ticket>)>,
    /// The marks since the newer point.
    recent: Regions,
    open_point: Option<OpenPoint>,
    /// The sync point that waits for the next write.
    committed: Option<Ticket>,
    is_paired: bool,
    /// No root was written since the replica was last paired.
    are_roots_shared: bool,
    last_root_written: Option<u64>,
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
            recent: bitmap.marks.clone(),
            wanted: bitmap,
            ..Self::default()
        }
    }

    pub(crate) fn changes(&self) -> Changes {
        Changes {
            points: self.wanted.points,
            since: [self.wanted.marks.clone(), self.recent.clone()],
            was_in_sync: self.wanted.shared_root.is_some(),
        }
    }

    pub(crate) fn mark_count(&self) -> usize {
        self.wanted.marks.len()
    }

    pub(crate) const fn shared_root(&self) -> Option<u64> {
        self.wanted.shared_root
    }

    pub(super) fn mark(&mut self, regions: Range<Region>) {
        for region in regions {
            self.is_dirty |= self.wanted.marks.insert(region);
            self.recent.insert(region);
            if let Some(open) = &mut self.open_point {
                open.marks.insert(region);
            }
        }
    }

    pub(super) fn are_durable(&self, mut regions: Range<Region>) -> bool {
        regions.all(|region| self.durable.contains(&region))
    }

    /// `marks` are the regions in which the replicas may differ at this point.
    pub(super) fn open_point(&mut self, ticket: Ticket, point: SyncPoint, marks: Regions) {
        self.open_point = Some(OpenPoint { ticket, point, marks });
    }

    /// Records a sync point after its flush. Drops only the marks from before the last point that both
    /// replicas know, because the peer may never record the new one.
    pub(super) fn commit_point(&mut self, ticket: Ticket) {
        let Some(OpenPoint { point, marks, .. }) = self.open_point.take_if(|open| open.ticket == ticket)
        else {
            return;
        };
        let wanted: &mut Bitmap = &mut self.wanted;
        let kept = point.previous.filter(|_| wanted.points.contains(&point.previous));
        if kept.is_none() {
            wanted.marks.clear();
            wanted.shared_root.take_if(|_| !self.is_paired);
        } else if kept == wanted.points[1] {
            wanted.marks = core::mem::take(&mut self.recent);
        }
        wanted.marks.extend(&marks);
        wanted.points = [kept, Some(point.id)];
        (self.recent, self.committed, self.is_dirty) = (marks, Some(ticket), true);
    }

    /// The bitmap, if a write is due.
    pub(super) fn begin_write(&mut self) -> Option<(BitmapId, &Bitmap)> {
        let id: BitmapId = self.id.filter(|_| self.is_dirty)?;
        self.durable.retain(|region| self.wanted.marks.contains(region));
        self.writing = Some((self.wanted.marks.clone(), self.committed.take()));
        self.is_dirty = false;
        Some((id, &self.wanted))
    }

    /// Returns the sync point that is durable now.
    pub(super) fn end_write(&mut self) -> Option<Ticket> {
        let (marks, point) = self.writing.take()?;
        self.durable = marks;
        point
    }

    pub(super) fn set_replica_state(&mut self, standing: Standing) {
        let is_paired: bool = standing == Standing::Paired;
        self.is_dirty |= core::mem::replace(&mut self.is_paired, is_paired) != is_paired;
        self.are_roots_shared = is_paired || self.are_roots_shared && standing == Standing::Alone;
        if is_paired {
            self.wanted.shared_root = self.last_root_written.or(self.wanted.shared_root).or(Some(0));
        }
    }

    pub(super) fn root_written(&mut self, seq: u64) {
        (self.last_root_written, self.are_roots_shared) = (Some(seq), self.is_paired);
        if self.is_paired {
            self.wanted.shared_root = Some(seq);
        }
    }

    /// A checkpoint does not rewrite the bitmap, so after a restart the store's recovery supplies the root.
    pub(super) fn root_read(&mut self, seq: u64) {
        if self.are_roots_shared && self.wanted.shared_root < Some(seq) {
            (self.wanted.shared_root, self.is_dirty) = (Some(seq), true);
        }
    }
}
