//! Forbids further writes while a write hangs in the kernel.
//!
//! Core takes a write that has timed out for over after W (A3). The kernel may try it for minutes.
//! A mount that cannot write can neither stop cleanly nor give up its ballot. So its successor
//! fences it, which ends the hung write.
//!
//! A hung write of the store forbids writes at once, because a later generation uses the same blocks.
//! Any other hung write forbids them only from the clean stop on. Before that, the leader must reach
//! the other copy of a bad block.

use std::collections::BTreeMap;

use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::time::{Duration, Instant};

use super::worker::Finished;

#[derive(Default)]
pub(super) struct HungWrites {
    forbidding: Writes,
    tolerated: Writes,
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
                true => &mut self.forbidding,
                false => &mut self.tolerated,
            };
            writes.limits.insert(serial, limit);
        }
    }

    /// A request has returned after its time limit.
    pub(super) fn returned(&mut self, now: Instant, finished: &Finished) {
        for writes in [&mut self.forbidding, &mut self.tolerated] {
            if let (Some(limit), Some(Err(_))) = (writes.limits.remove(&finished.serial), finished.result) {
                writes.quiet_at = writes.quiet_at.max(now + limit);
            }
        }
    }

    /// Lets all writes that hang now forbid further writes, until they have ended.
    pub(super) fn tolerate_none(&mut self) {
        self.forbidding.limits.append(&mut self.tolerated.limits);
        self.forbidding.quiet_at = self.forbidding.quiet_at.max(self.tolerated.quiet_at);
    }

    pub(super) fn forbids(&self, now: Instant, request: &DiskRequest) -> bool {
        let Writes { limits, quiet_at } = &self.forbidding;
        matches!(request, DiskRequest::Write { .. }) && (!limits.is_empty() || now < *quiet_at)
    }
}
