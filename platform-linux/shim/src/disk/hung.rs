//! Forbids further requests while one hangs in the kernel.
//!
//! Core takes a write that has timed out for over after W (A3). The kernel may try it for minutes.
//! So no newer write of the same block begins, because the old one could replace it. The leader can
//! still reach the other copy of a bad block.
//!
//! A hung write of the store forbids all writes, because a later generation uses the same blocks.
//! From the clean stop on, every hung write does so. A mount that cannot write can neither stop
//! cleanly nor give up its ballot. So its successor fences it, which ends the hung write.
//!
//! Hung reads are limited too, so that one block that never answers cannot take all threads.

use std::collections::BTreeMap;
use std::ops::Range;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::time::{Duration, Instant};

use super::worker::Finished;

const ALL_BLOCKS: Range<u64> = 0..u64::MAX;

/// The writes that may still land, by their serial numbers.
#[derive(Default)]
pub(super) struct HungWrites(BTreeMap<u64, Hung>);

struct Hung {
    forbidden: Range<u64>,
    limit: Duration,
    /// A write that has returned with an error may land until this time.
    quiet_at: Instant,
}

impl HungWrites {
    /// A request was begun, and has timed out.
    pub(super) fn timed_out(&mut self, serial: u64, request: &DiskRequest) {
        if let (&DiskRequest::Write { id, limit, .. }, Some(blocks)) = (request, written(request)) {
            let hung = Hung {
                forbidden: if id.is_of_backend() { ALL_BLOCKS } else { blocks },
                limit,
                quiet_at: Instant::NEVER,
            };
            self.0.insert(serial, hung);
        }
    }

    /// A request has returned after its time limit.
    pub(super) fn returned(&mut self, now: Instant, finished: &Finished) {
        if let Some(hung) = self.0.get_mut(&finished.serial) {
            let has_failed = matches!(finished.result, Some(Err(_)));
            hung.quiet_at = if has_failed { now + hung.limit } else { now };
        }
        self.0.retain(|_, hung| now < hung.quiet_at);
    }

    /// Lets each write that hangs now forbid all writes, until it has ended.
    pub(super) fn forbid_all(&mut self) {
        self.0.values_mut().for_each(|hung| hung.forbidden = ALL_BLOCKS);
    }

    pub(super) fn forbids(&self, now: Instant, request: &DiskRequest) -> bool {
        let Some(blocks) = written(request) else {
            return false;
        };
        let mut all = self.0.values().filter(|hung| now < hung.quiet_at);
        all.any(|hung| hung.forbidden.start < blocks.end && blocks.start < hung.forbidden.end)
    }
}

/// The most reads of one block of the store that hang at once.
const READS_OF_BLOCK_MAX: usize = 4;

/// The first blocks of the store's reads that have timed out and not returned, by serial numbers.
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
        read_by_store(request)
            .is_some_and(|first| self.0.values().filter(|&&hung| hung == first).count() >= READS_OF_BLOCK_MAX)
    }
}

fn read_by_store(request: &DiskRequest) -> Option<BlockNo> {
    match *request {
        DiskRequest::Read { id, first, .. } if id.is_of_backend() => Some(first),
        _ => None,
    }
}

fn written(request: &DiskRequest) -> Option<Range<u64>> {
    match *request {
        DiskRequest::Write { first, count, .. } => Some(first.0..first.0.saturating_add(count.into())),
        _ => None,
    }
}
