//! Handles clients that disconnect, leave or are evicted.
//!
//! A *farewell* is a client's request to leave. The server acknowledges it once the client's record is
//! durably deleted, and delays a voter's while the others need its vote. The last voters leave together,
//! when the server raises the *unmount barrier* in the superblock, which invalidates all records.

use super::farewell::{ClientKind, Decision, MemberCounts, decide};
use super::index;
use crate::bounds::DRAIN_TIME;
use crate::format::wire::RequestId;
use crate::platform::event::Event;
use crate::platform::net::ConnId;
use crate::platform::time::Instant;
use crate::server::Parts;
use crate::server::connections::slots;
use crate::server::memory::{ClientSlot, MemberState, NONE, Role};
use crate::server::publisher::Update;
use crate::server::service::Service;
use crate::server::timers::Timer;

/// Tracks whether pending farewells need to be evaluated.
#[derive(Clone, Debug)]
pub(crate) struct Farewells {
    /// At least one farewell is pending.
    pub(crate) waiting: bool,
    /// Something that the decisions depend on has changed.
    pub(crate) changed: bool,
    /// When the voters were last pinged because one of them wants to leave.
    pub(crate) probed_at: Instant,
}

impl Farewells {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            waiting: false,
            changed: false,
            probed_at: now,
        }
    }

    /// Whether to evaluate the farewells now. The caller sets `waiting` again if any has to wait.
    const fn begin(&mut self) -> bool {
        let due = self.changed && self.waiting;
        self.changed = false;
        self.waiting &= !due;
        due
    }
}

impl<S: Service> Parts<'_, S> {
    /// Closes a connection, and marks its client as disconnected.
    pub(crate) fn close(&mut self, now: Instant, slot: u32) {
        self.detach_client(now, slot);
        self.conns.close(self.slots, slot);
    }

    /// Marks the client of a closing connection as disconnected.
    pub(crate) fn detach_client(&mut self, now: Instant, slot: u32) {
        let conn = &mut self.slots[slot as usize];
        if conn.role != Role::Client {
            return;
        }

        let client = core::mem::replace(&mut conn.client, NONE);
        #[cfg(feature = "store")]
        self.end_stream(client);
        let Some(client) = self.clients.get_mut(client as usize) else {
            return;
        };
        client.conn = NONE;
        client.disconnected_at = now;
    }

    /// Pings all voters because one leaves. An open connection proves nothing: its host may have
    /// lost power.
    pub(crate) fn probe_voters(&mut self, now: Instant) {
        self.run.farewells.probed_at = now;
        for client in &*self.clients {
            if client.conn != NONE && client.is_voter() {
                self.conns.mark(self.slots, client.conn, |due| due.ping = true);
            }
        }
    }

    /// Whether this connection has been active at `since` or later. The local connection always counts.
    pub(crate) fn is_active_since(&self, conn: u32, since: Instant) -> bool {
        let local = || slots::conn_id(conn, self.slots.len()) == ConnId::LOCAL;
        conn != NONE && (self.slots[conn as usize].last_seen >= since || local())
    }

    /// The mounted voters.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &ClientSlot> {
        let indices = self.run.voter_slots.iter();
        indices
            .map(|&index| &self.clients[index as usize])
            .filter(|client| client.is_mounted())
    }

    /// Counts who is mounted and who wants to leave.
    pub(crate) fn member_counts(&self) -> MemberCounts {
        let mut counts = MemberCounts {
            quorum_count: self.run.publisher.quorum_count,
            ..MemberCounts::default()
        };
        for client in self.clients.iter().filter(|client| client.is_mounted()) {
            // `farewell` is the id of the client's request to leave, or 0 if it has made none.
            let leaving = client.farewell != RequestId(0);
            counts.mounted += 1;
            counts.leaving += u32::from(leaving);

            // Only voters that have been active since the last probe count towards a quorum.
            let is_active = self.is_active_since(client.conn, self.run.farewells.probed_at);
            // A voter that was not welcomed yet does not know of its record, and may just leave.
            let votes = is_active && client.is_voter() && client.state == MemberState::Mounted;
            counts.voters_connected += u32::from(votes);
            counts.voters_staying += u32::from(votes && !leaving);
        }
        counts
    }

    /// Starts to release the clients that may leave, if anything relevant has changed.
    pub(crate) fn process_farewells(&mut self) {
        if !self.run.farewells.begin() {
            return;
        }

        let counts = self.member_counts();
        let mut needs_barrier = false;
        let own_slot = self.find(self.config.rid);
        let mut spare_voter = None;

        for slot in 0..self.clients.len() {
            let client = &self.clients[slot];
            let kind = match client.state {
                MemberState::EvictedVoter => ClientKind::Evicted,
                MemberState::Mounted if client.is_voter() => ClientKind::Voter,
                MemberState::Mounted => ClientKind::Plain,
                MemberState::Free | MemberState::Arriving | MemberState::Leaving => continue,
            };
            if client.farewell == RequestId(0) {
                continue;
            }

            match decide(&counts, kind) {
                Decision::Now => self.begin_removal(slot as u32),
                Decision::One => {
                    self.run.farewells.waiting = true;
                    // Prefer the leader's own client, because nothing runs on its host any more.
                    if spare_voter.is_none() || own_slot == Some(slot as u32) {
                        spare_voter = Some(slot as u32);
                    }
                }
                Decision::Barrier => needs_barrier = true,
                Decision::Hold => self.run.farewells.waiting = true,
            }
        }

        // The counts show only that the quorum can spare one voter. The others wait for new counts.
        if let Some(slot) = spare_voter {
            self.begin_removal(slot);
        }

        if needs_barrier {
            // The publisher ignores this request during another update, so be ready to repeat it.
            self.run.farewells.waiting = true;
            self.run.publisher.begin(Update::Barrier);
        }
    }

    /// Begins to delete a client's record. `depart` follows when the deletion is durable.
    pub(crate) fn begin_removal(&mut self, slot: u32) {
        self.clients[slot as usize].state = MemberState::Leaving;
        self.run.recovery.stop_expecting(&mut self.clients[slot as usize]);
        self.run.mark_dirty(slot, self.clients);
    }

    /// Notifies the service, once, that a client is gone. The change must be durable, so that no later
    /// leader counts the client as mounted.
    pub(crate) fn notify_client_gone(&mut self, slot: u32) {
        if self.is_service_delayed() {
            return;
        }

        let client = &mut self.clients[slot as usize];
        if let (true, Some(record)) = (core::mem::take(&mut client.in_service), client.record) {
            self.service.client_gone(record.rid);
            #[cfg(feature = "store")]
            self.leave_backend(slot, record.rid, self.clients[slot as usize].farewell);
        }
    }

    /// Evicts a client that has not reconnected. An evicted voter may still write to the quorum region,
    /// so it keeps its voter slot until it says farewell or is known to have stopped writing (assumption
    /// A5).
    pub(crate) fn evict(&mut self, slot: u32) {
        let Some(record) = &mut self.clients[slot as usize].record else {
            return;
        };

        let rid = record.rid;
        if record.voter {
            record.evicted = true;
            self.clients[slot as usize].state = MemberState::EvictedVoter;
            // Drop a pending farewell, so that the client counts as evicted and not as leaving.
            self.clients[slot as usize].farewell = RequestId(0);
            self.run.recovery.stop_expecting(&mut self.clients[slot as usize]);
            self.run.mark_dirty(slot, self.clients);
        } else {
            self.begin_removal(slot);
        }

        self.run.farewells.changed = true;
        debug_assert!(!self.events.is_full(), "the caller has checked the event queue");
        let _ = self.events.push_back(Event::ClientEvicted(rid));
    }

    /// Closes the other connections of the client that leaves on `conn`. A delayed greeting on one
    /// of them would make a new record.
    pub(crate) fn close_abandoned(&mut self, conn: u32) {
        for slot in 0..self.slots.len() {
            let own = &self.slots[conn as usize];
            let other = &self.slots[slot];
            if other.role == Role::Authenticated && other.crypto.peer() == own.crypto.peer() {
                self.conns.close(self.slots, slot as u32);
            }
        }
    }

    /// Acknowledges the farewell of a client whose record is deleted, and frees its slot.
    pub(crate) fn depart(&mut self, now: Instant, slot: u32) {
        self.notify_client_gone(slot);

        let client = &self.clients[slot as usize];
        let conn = client.conn;
        let farewell = client.farewell;
        let is_deferred = self.is_service_delayed() && client.in_service;
        let deferred = match &client.record {
            Some(record) if is_deferred => Some(record.rid),
            _ => None,
        };

        // The index finds the entry by the record's rid, so this precedes `clear`.
        index::remove(self.clients, slot);
        self.clients[slot as usize].clear();
        // The service has not started yet, so the free slot remembers the departure for it. The backend is
        // not delayed, and is notified now.
        if let Some(rid) = deferred {
            self.clients[slot as usize].defer_departure(rid);
            #[cfg(feature = "store")]
            self.leave_backend(slot, rid, farewell);
        }
        self.run.free_from = self.run.free_from.min(slot as usize);
        self.run.voter_slots.retain(|&voter| voter != slot);

        // The connection outlives the record, so that the client can fetch the response to its farewell.
        if conn == NONE {
            return;
        }
        let departing = &mut self.slots[conn as usize];
        departing.role = Role::Departing;
        departing.client = NONE;
        departing.last_seen = now;
        departing.farewell = farewell;
        if farewell != RequestId(0) {
            self.conns.mark(self.slots, conn, |due| due.farewell = true);
        }
    }

    /// Releases all clients with an older barrier, now that the new one is in the superblock.
    pub(crate) fn barrier_raised(&mut self, now: Instant) {
        self.run.released_all = true;
        // The server stays for this long, so that the released clients can fetch their responses.
        self.run.timers.set(Timer::Drain, now + DRAIN_TIME);
        self.run.farewells.changed = true;

        for slot in 0..self.clients.len() {
            let client = &self.clients[slot];
            if client
                .record
                .is_some_and(|record| record.barrier < self.run.publisher.barrier)
            {
                self.depart(now, slot as u32);
            }
        }
    }

    /// Reports once that all clients of the previous server are back or evicted.
    pub(crate) fn report_recovered(&mut self) {
        if self.run.recovery.reported || self.run.recovery.expects_clients() {
            return;
        }

        let clients = self.member_counts().mounted;
        if self.events.push_back(Event::Recovered { clients }).is_ok() {
            self.run.recovery.reported = true;
        }
    }
}

#[cfg(feature = "store")]
impl<M: crate::server::Memory, S: Service> crate::server::Server<M, S> {
    /// Whether a farewell waits for other clients.
    pub(crate) fn holds_farewell(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.farewells.waiting)
    }

    /// Counts a voter that is about to say farewell as unfit, until its next ping.
    #[cfg(feature = "voter")]
    pub(crate) fn discount_standby(&mut self, rid: crate::format::ids::Rid) {
        let Some(parts) = self.parts() else { return };
        let conn = parts
            .find(rid)
            .map_or(NONE, |client| parts.clients[client as usize].conn);

        if let Some(conn) = parts.slots.get_mut(conn as usize) {
            conn.readiness = crate::format::wire::Readiness::Unfit;
            parts.run.has_lost_standby = true;
        }
    }

    /// Passes each mounted client to `visit`, and whether it is connected and has said farewell.
    pub(crate) fn visit_members(&mut self, mut visit: impl FnMut(&crate::format::ClientRecord, bool)) {
        let Some(parts) = self.parts() else { return };
        for client in parts.clients.iter().filter(|client| client.is_mounted()) {
            if let Some(record) = &client.record {
                visit(record, client.conn != NONE && client.farewell != RequestId(0));
            }
        }
    }
}
