//! Forbids further writes while a write hangs in the kernel.
//!
//! Core takes a write that has timed out for over after W (A3). The kernel may try it for minutes.
//! A mount that cannot write can neither stop cleanly nor give up its ballot. So its successor
//! fences it, which ends the hung write.
//!
//! A hung write of the store forbids writes at once, because a later generation uses the same blocks.
//! Any other hung write forbids them only during the clean stop. Before that, the leader must reach
//! the other copy of a bad block.

use std::collections::BTreeMap;

use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::time::{Duration, Instant};

use super::worker::Finished;

#[derive(Default)]
pub(super) struct HungWrites {
    of_store: Writes,
    others: Writes,
    pub(super) is_stopping: bool,
}

#[derive(Default)]
struct Writes {
    /// The time limits of the writes that hang, by their serial numbers.
    limits: BTreeMap<u64, Duration>,
    /// A hung write has returned with an error, and may land until this time.
    quiet_at: Instant,
}

impl HungWrites {
    /// A request was begun, and has timed out.
    pub(super) fn timed_out(&mut self, serial: u64, request: &DiskRequest) {
        if let DiskRequest::Write { id, limit, .. } = *request {
            let writes = match id.is_of_backend() {
                true => &mut self.of_store,
                false => &mut self.others,
            };
            writes.limits.insert(serial, limit);
        }
    }

    /// A request has returned after its time limit.
    pub(super) fn returned(&mut self, now: Instant, finished: &Finished) {
        for writes in [&mut self.of_store, &mut self.others] {
            if let (Some(limit), Some(Err(_))) = (writes.limits.remove(&finished.serial), finished.result) {
                writes.quiet_at = writes.quiet_at.max(now + limit);
            }
        }
    }

    pub(super) fn forbids(&self, now: Instant, request: &DiskRequest) -> bool {
        matches!(request, DiskRequest::Write { .. })
            && (self.of_store.may_land(now) || self.is_stopping && self.others.may_land(now))
    }
}

impl Writes {
    fn may_land(&self, now: Instant) -> bool {
        !self.limits.is_empty() || now < self.quiet_at
    }
}
