//! Forbids further writes while a write hangs in the kernel.
//!
//! Core takes a write that has timed out for over after W (A3). The kernel may try it for minutes.
//! So no newer write of the same block begins, because the old one could replace it. The leader can
//! still reach the other copy of a bad block.
//!
//! A hung write of the store forbids all writes, because a later generation uses the same blocks.
//! From the clean stop on, every hung write does so. A mount that cannot write can neither stop
//! cleanly nor give up its ballot. So its successor fences it, which ends the hung write.

use std::collections::BTreeMap;
use std::ops::Range;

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

fn written(request: &DiskRequest) -> Option<Range<u64>> {
    match *request {
        DiskRequest::Write { first, count, .. } => Some(first.0..first.0.saturating_add(count.into())),
        _ => None,
    }
}
