//! Forbids every write while a write of the store hangs in the kernel.
//!
//! Core takes a write that has timed out for over after W (A3). The kernel may try it for minutes,
//! and a later generation of the store uses the same blocks. A mount that cannot write can neither
//! stop cleanly nor give up its ballot. So its successor fences it, which ends the hung write.
//!
//! A hung write of the election or the server forbids nothing. Those blocks have two copies or many,
//! and the leader must reach the other copy of a bad block.

use std::collections::BTreeMap;

use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::time::{Duration, Instant};

use super::worker::Finished;

#[derive(Default)]
pub(super) struct HungWrites {
    /// The time limits of the writes that hang, by their serial numbers.
    limits: BTreeMap<u64, Duration>,
    /// A hung write has returned with an error, and may land until this time.
    quiet_at: Instant,
}

impl HungWrites {
    /// A request was begun, and has timed out.
    pub(super) fn timed_out(&mut self, serial: u64, request: &DiskRequest) {
        if let DiskRequest::Write { id, limit, .. } = *request
            && id.is_of_backend()
        {
            self.limits.insert(serial, limit);
        }
    }

    /// A request has returned after its time limit.
    pub(super) fn returned(&mut self, now: Instant, finished: &Finished) {
        if let (Some(limit), Some(Err(_))) = (self.limits.remove(&finished.serial), finished.result) {
            self.quiet_at = self.quiet_at.max(now + limit);
        }
    }

    pub(super) fn forbids(&self, now: Instant, request: &DiskRequest) -> bool {
        matches!(request, DiskRequest::Write { .. }) && (!self.limits.is_empty() || now < self.quiet_at)
    }
}
