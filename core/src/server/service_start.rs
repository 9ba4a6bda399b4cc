//! Delays the start of a service until no write of a former leader can land.
//!
//! Membership continues meanwhile. Requests wait in their sessions, and a departed client's slot stays
//! reserved until the service has been notified.

use super::Parts;
use super::memory::{ClientSlot, MemberState, NONE};
use super::run::Run;
use super::service::Service;
use super::timers::Timer;
use crate::format::ids::Rid;
use crate::format::wire::RequestId;
use crate::platform::time::Instant;

impl Run {
    /// Whether the service still waits for its start. It asks the service first, so that the compiler
    /// drops the delay for one that never needs it.
    #[inline(always)]
    pub(super) fn delays(&self, service: &impl Service) -> bool {
        !service.tolerates_late_writes() && self.timers.is_set(Timer::ServiceStart)
    }
}

impl ClientSlot {
    /// Keeps a departed client's ID in this free slot. It reuses `farewell`, because the C header fixes
    /// the size of a slot.
    pub(super) const fn defer_departure(&mut self, client: Rid) {
        self.farewell = RequestId(client.value());
    }

    /// The departed client of which the service has yet to be notified.
    pub(super) fn deferred_departure(&self) -> Option<Rid> {
        match self.state {
            MemberState::Free => Rid::new(self.farewell.0),
            _ => None,
        }
    }
}

impl<S: Service> Parts<'_, S> {
    #[inline(always)]
    pub(super) fn is_service_delayed(&self) -> bool {
        self.run.delays(self.service)
    }

    /// Starts a delayed service when it is due, and delivers what it has missed.
    pub(super) fn start_delayed_service(&mut self, now: Instant) {
        if !self.is_service_delayed() || !self.run.timers.expire(Timer::ServiceStart, now) {
            return;
        }

        self.service.started(self.run.ballot);
        // `free_slot` has skipped the slots with a deferred departure, which become usable below.
        self.run.free_from = 0;
        for slot in 0..self.clients.len() {
            let client = &mut self.clients[slot];
            let is_durable = !client.in_this_group && !client.in_next_group;
            if let Some(rid) = client.deferred_departure() {
                client.farewell = RequestId(0);
                self.service.client_gone(rid);
            } else if client.state == MemberState::EvictedVoter && is_durable {
                // An eviction that is not durable yet is reported when its commit completes.
                self.notify_client_gone(slot as u32);
            }
        }

        self.resume_requests();
    }

    /// Schedules the requests that arrived before they could be executed.
    pub(super) fn resume_requests(&mut self) {
        for client in &*self.clients {
            if client.window.has_waiting() && client.conn != NONE {
                self.conns
                    .mark(self.slots, client.conn, |due| due.responses = true);
            }
        }
    }
}
