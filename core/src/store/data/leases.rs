//! Lease renewal and expiry times.
//!
//! From format 2 on, leases run on the *lease clock*, which advances only while a leader serves. Log
//! records and checkpoints store its value, and the next leader continues from the latest. So it never
//! outruns real time, and no lease expires early. In format 1, each new leader restarts all leases.
//!
//! Leases and their keys have no history, so the leader copies each page of such a list when it decides the
//! request. A *long list* takes 32 KiB from the memory for long requests. If that is not free, or the
//! leader is firmware, the client asks for a short one, which fits in a frame.

use super::Data;
use super::rows::Lease;
use crate::platform::time::{Duration, Instant};
use crate::store::limits::Format;
use crate::store::protocol::request::LeaseId;
use crate::store::tree::Stall;

/// Maps between the platform's time and the lease clock.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct LeaseClock {
    pub(in crate::store) now: Instant,
    /// When the lease clock last resumed, and its value at that moment.
    pub(in crate::store) since: Instant,
    pub(in crate::store) clock_then: u64,
}

impl LeaseClock {
    /// The lease clock, in microseconds.
    pub(in crate::store) fn clock(&self) -> u64 {
        self.clock_then.saturating_add(self.now.since(self.since).0)
    }

    /// When the lease clock reaches `clock`, but no earlier than `since`.
    pub(in crate::store) fn instant_of(&self, clock: u64) -> Instant {
        self.since + Duration(clock.saturating_sub(self.clock_then))
    }
}

impl Data<'_, '_> {
    pub(super) fn lease(&mut self, id: LeaseId) -> Result<Option<Lease>, Stall> {
        self.row(&Lease::key(id), Lease::decode)
    }

    /// Returns a function that computes a lease's expiry time.
    pub(super) fn lease_ends(&self) -> impl Fn(&Lease) -> Instant + use<> {
        let format = self.format();
        let term = self.context.generation.term;
        let clock = self.lease_clock;
        move |lease| {
            let time = lease.time_ms.saturating_mul(1000);
            match format {
                Format::One if lease.term == term => Instant(lease.renewed).max(clock.since) + Duration(time),
                // `renewed` is on another leader's clock, which means nothing here. Restart the TTL.
                Format::One => clock.since + Duration(time),
                _ if lease.term == 0 => clock.instant_of(lease.renewed.saturating_add(time)),
                // The row predates the upgrade from format 1, when the clock started at 0.
                _ => clock.instant_of(time),
            }
        }
    }

    /// Renews a lease, if it exists.
    pub(in crate::store) fn keep_alive(&mut self, id: LeaseId, clock: u64) -> Result<(), Stall> {
        self.lease(id)?
            .map_or(Ok(()), |lease| self.renew(id, lease.time_ms, clock))
    }

    /// Writes a lease's row, restarting its TTL. From format 2 on, that counts from the log record's
    /// `clock`, not from now, so that replay writes the same row.
    pub(super) fn renew(&mut self, id: LeaseId, time_ms: u64, clock: u64) -> Result<(), Stall> {
        let (term, renewed) = match self.format() {
            Format::One => (self.context.generation.term, self.lease_clock.now.0),
            _ => (0, clock),
        };
        self.tree
            .put(
                &Lease::key(id),
                &Lease {
                    time_ms,
                    term,
                    renewed,
                }
                .to_bytes(),
            )
            .map(drop)
    }
}
