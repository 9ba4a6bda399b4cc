//! Holds back every write while an earlier one hangs in the kernel.
//!
//! Core takes a write that has timed out for over after W (A3). The kernel may try it for minutes.
//! A mount that cannot write can neither stop cleanly nor give up its ballot. So its successor
//! fences it, and the fence ends the hung write.

use std::collections::BTreeMap;

use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::time::{Duration, Instant};

use super::worker::{Finished, Job};

#[derive(Default)]
pub(super) struct HungWrites {
    /// The time limits of the writes that hang, by their serial numbers.
    limits: BTreeMap<u64, Duration>,
    /// A hung write has returned with an error, and may land until this time.
    quiet_at: Instant,
    held: Vec<Job>,
}

impl HungWrites {
    /// A request was begun, and has timed out.
    pub(super) fn timed_out(&mut self, serial: u64, request: &DiskRequest) {
        if let DiskRequest::Write { limit, .. } = *request {
            self.limits.insert(serial, limit);
        }
    }

    /// A request has returned after its time limit.
    pub(super) fn returned(&mut self, now: Instant, finished: &Finished) {
        if let (Some(limit), Some(Err(_))) = (self.limits.remove(&finished.serial), finished.result) {
            self.quiet_at = self.quiet_at.max(now + limit);
        }
    }

    fn is_quiet(&self, now: Instant) -> bool {
        self.limits.is_empty() && now >= self.quiet_at
    }

    /// Gives the job back if it may begin.
    pub(super) fn admit(&mut self, now: Instant, job: Job) -> Option<Job> {
        if self.is_quiet(now) || !matches!(job.request, DiskRequest::Write { .. }) {
            return Some(job);
        }
        self.held.push(job);
        None
    }

    /// A write that was held back, and may begin now.
    pub(super) fn release(&mut self, now: Instant) -> Option<Job> {
        (!self.held.is_empty() && self.is_quiet(now)).then(|| self.held.remove(0))
    }

    /// Takes back a write that is held back.
    pub(super) fn withdraw(&mut self, serial: u64) -> Option<Job> {
        self.held.extract_if(.., |job| job.serial == serial).next()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (!self.held.is_empty() && self.limits.is_empty()).then_some(self.quiet_at)
    }
}
