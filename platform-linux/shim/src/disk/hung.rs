//! Tracks requests that timed out but still hang in the kernel, so that the pool issues no conflicting ones.
//!
//! Core assumes that a timed-out write has ended after W, the maximum write time (assumption A3 in
//! docs/internals/design.md). The kernel may retry it for minutes, and could then overwrite newer data.
//! So a hung write forbids later writes to its blocks. Other blocks stay writable, so the leader can
//! still use the second copy of a bad block.

use std::collections::BTreeMap;
use std::ops::Range;

use ostrakon_core::{BlockNo, DiskRequest, Duration, Instant};

use super::worker::Finished;

const ALL_BLOCKS: Range<u64> = 0..u64::MAX;

/// Timed-out writes that may still reach the disk, by serial number.
///
/// A hung store write forbids all writes, because a later leader reuses the store's blocks. So does any
/// hung write once the leader begins a clean stop. A node that cannot write can neither record that stop
/// nor withdraw its ballot, so its successor fences it, which ends the hung write.
#[derive(Default)]
pub(super) struct HungWrites(BTreeMap<u64, HungWrite>);

struct HungWrite {
    /// The blocks that must not be written meanwhile.
    forbidden: Range<u64>,
    /// The request's timeout.
    limit: Duration,
    /// When the write can no longer reach the disk. `NEVER` until its system call returns.
    settled_at: Instant,
}

impl HungWrites {
    /// Records a request that timed out after it was issued to the kernel.
    pub(super) fn timed_out(&mut self, serial: u64, request: &DiskRequest) {
        if let (&DiskRequest::Write { id, limit, .. }, Some(blocks)) = (request, written_blocks(request)) {
            let hung = HungWrite {
                forbidden: if id.is_of_backend() { ALL_BLOCKS } else { blocks },
                limit,
                settled_at: Instant::NEVER,
            };
            self.0.insert(serial, hung);
        }
    }

    /// Records a late completion. A failed write may still reach the disk, so it keeps forbidding writes
    /// for another timeout period.
    pub(super) fn returned(&mut self, now: Instant, finished: &Finished) {
        if let Some(hung) = self.0.get_mut(&finished.serial) {
            let has_failed = matches!(finished.result, Some(Err(_)));
            hung.settled_at = if has_failed { now + hung.limit } else { now };
        }
        self.0.retain(|_, hung| now < hung.settled_at);
    }

    /// Makes each currently hung write forbid writes to all blocks, until it ends.
    pub(super) fn forbid_all(&mut self) {
        for hung in self.0.values_mut() {
            hung.forbidden = ALL_BLOCKS;
        }
    }

    pub(super) fn forbids(&self, now: Instant, request: &DiskRequest) -> bool {
        let Some(blocks) = written_blocks(request) else {
            return false;
        };
        let mut all = self.0.values().filter(|hung| now < hung.settled_at);
        all.any(|hung| hung.forbidden.start < blocks.end && blocks.start < hung.forbidden.end)
    }
}

/// Limits hung store reads per block, so that one unresponsive block cannot occupy all threads.
const HUNG_READS_PER_BLOCK_MAX: usize = 4;

/// The first block of each store read that has timed out and not returned, by serial number.
#[derive(Default)]
pub(super) struct HungReads(BTreeMap<u64, BlockNo>);

impl HungReads {
    pub(super) fn timed_out(&mut self, serial: u64, request: &DiskRequest) {
        self.0.extend(read_by_store(request).map(|first| (serial, first)));
    }

    pub(super) fn returned(&mut self, finished: &Finished) {
        self.0.remove(&finished.serial);
    }

    pub(super) fn forbids(&self, request: &DiskRequest) -> bool {
        read_by_store(request).is_some_and(|first| {
            self.0.values().filter(|&&hung| hung == first).count() >= HUNG_READS_PER_BLOCK_MAX
        })
    }
}

fn read_by_store(request: &DiskRequest) -> Option<BlockNo> {
    match *request {
        DiskRequest::Read { id, first, .. } if id.is_of_backend() => Some(first),
        _ => None,
    }
}

fn written_blocks(request: &DiskRequest) -> Option<Range<u64>> {
    match *request {
        DiskRequest::Write { first, count, .. } => Some(first.0..first.0.saturating_add(count.into())),
        _ => None,
    }
}
