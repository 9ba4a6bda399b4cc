//! The scheduler's hooks for maintenance and online growth: pausing requests, finishing logged records,
//! and resuming. It also adapts the live B+tree to the row repair's `Rows` trait.

use super::calls::Queue;
use super::execute::Job;
use super::{Closing, Engine, Mode};
use crate::format::ids::Rid;
use crate::platform::time::Instant;
use crate::server::stream::IsMounted;
use crate::store::data::row_repair::{RowVisitor, Rows};
use crate::store::protocol::request::LeaseId;
use crate::store::tree::{Flow, RowKey, Scanned, Stall, Tree, set_key};

impl Engine<'_> {
    /// Clears cached corruption, and restarts a request that is still being decided. A logged one is kept.
    pub(super) fn pause(&mut self, now: Instant) {
        self.advance_clock(now);
        if self.work.mode == Mode::Serving {
            self.record_clock();
        }

        // A repair may remove rows that the decision has already read. Nothing is logged yet, so it can
        // start over. A logged record cannot, because recovery would apply it as it is.
        if let (Job::Decide(_), Some(call)) = (&self.work.job, self.calls.state.first(Queue::Due)) {
            self.calls.slot(call).response.reset(None);
            self.work.job = Job::None;
            self.work.job_since = None;
            self.work.bypass_at = None;
        }

        // If the stuck store has a retry pending, make it due at once.
        if let Some(stuck) = &mut self.work.stuck {
            stuck.retry_at = stuck.retry_at.map(|_| now);
        }
        self.retry_if_due();
        self.disk.tree.cache.forget_corrupt();
        self.disk.reads.scrub.stop();
    }

    /// Replaces `poll` while paused, and returns the next deadline. No client can renew a lease, so the
    /// lease clock stops.
    pub(in crate::store) fn stay_paused(&mut self, now: Instant) -> Option<Instant> {
        self.work.times.now = now;
        self.pause_clock();
        self.disk.wake(now);
        self.disk.reads.scrub.stop();
        self.disk.reads.next_deadline(self.disk.recovery)
    }

    /// One step of applying logged records. Returns whether all are applied.
    pub(super) fn apply_records(&mut self) -> Result<bool, Stall> {
        if self.work.mode == Mode::Serving && matches!(self.work.job, Job::None) {
            return Ok(true);
        }
        if self.execute() || self.follow_recovery() {
            Ok(false)
        } else {
            Err(Stall::Wait)
        }
    }

    /// One step of packing, if the tree exceeds its capacity. Returns whether more may be gained.
    pub(super) fn pack_if_overfull(&mut self) -> Result<bool, Stall> {
        let context = self.disk.context;
        self.work
            .packer
            .force(&mut self.disk.tree, context.layout.tree_capacity(), context.rules)
    }

    /// Wakes watches, waiters and expiry scans, once the repaired tree's checkpoint has settled.
    pub(super) fn resume_after_repair(&mut self) {
        // Settling took a durable checkpoint record and a leadership check, which is all that a response
        // waits for (S5).
        self.work.confirmed = self.counters.revision;
        self.work.dispatched = self.counters.revision;
        self.calls.move_all(Queue::CaughtUp, Queue::Ready);
        self.wake_waiters(None);
        // The repair may have dropped the page with the mark.
        self.work.has_import_mark = None;
        self.work.expiry.request_mount_scan();
        self.work.expiry.scan_leases_by(self.work.times.now);
    }

    pub(in crate::store) fn is_serving(&self) -> bool {
        self.work.mode == Mode::Serving && self.work.closing == Closing::No
    }

    /// The revision, or the block at which the store is stuck. `None` during the recovery.
    pub(in crate::store) fn recovery_result(&self) -> Option<Result<u64, crate::BlockNo>> {
        match self.work.mode {
            Mode::Recovering => None,
            Mode::Serving => Some(Ok(self.counters.revision)),
            Mode::Stuck(block) => Some(Err(block)),
        }
    }
}

/// One bit for each table that may have lost rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LostTables(u8);

impl LostTables {
    pub(super) const NONE: Self = Self(0);
    pub(super) const ALL: Self = Self(u8::MAX);

    fn bit_of(row: &[u8]) -> u8 {
        // A row key's first byte is its table. The empty key is below all tables, and 7 stands for any
        // higher byte.
        1 << row.first().map_or(0, |&table| table.min(7))
    }

    /// Adds the tables of a range of rows.
    pub(super) fn add(&mut self, from: &[u8], below: Option<&[u8]>) {
        let first = Self::bit_of(from);
        let last = Self::bit_of(below.unwrap_or(&[u8::MAX]));
        // Subtracting one bit from a higher one sets all bits from the lower up to, but not, the higher.
        self.0 |= last | last.wrapping_sub(first);
    }
}

/// The leader's tree, as the row repair sees it.
pub(super) struct LiveRows<'a, 'b> {
    pub(super) tree: &'a mut Tree<'b>,
    pub(super) lost: LostTables,
    pub(super) is_mounted: IsMounted<'a>,
}

impl Rows for LiveRows<'_, '_> {
    type Error = Stall;

    fn first_from(&mut self, from: &[u8], visit: RowVisitor<'_>) -> Result<(), Stall> {
        let mut cursor = RowKey::new();
        set_key(&mut cursor, &[from]);
        let mut stop = |key: &[u8], value: &[u8]| {
            visit(key, value);
            Some(Flow::Stop)
        };
        while self.tree.scan(&mut cursor, &mut stop)? == Scanned::More {}
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Stall> {
        match value {
            Some(value) => self.tree.put(key, value).map(drop),
            None => self.tree.remove(key).map(drop),
        }
    }

    fn may_be_lost(&self, first: &[u8], _: &[u8]) -> bool {
        self.lost.0 & LostTables::bit_of(first) != 0
    }

    /// A mount's lease id overwrites the top bit of its mount id, so check which candidate is mounted.
    fn holder(&self, lease: LeaseId) -> u64 {
        let lower = Rid::new(lease.0 & u64::MAX >> 1).filter(|&rid| (self.is_mounted)(rid));
        lower.map_or(lease.0, |rid| rid.value())
    }
}
