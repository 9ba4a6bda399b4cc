//! Reclaims the slots of evicted voters.
//!
//! The election assumes a bounded number of voters (assumption A5), so an evicted one normally keeps its
//! *voter slot* until it has stopped writing. The server never fences a host to free a slot: a record
//! holds only what its client reported, and unverified data must not power off a host.
//!
//! An evicted voter keeps its slot until one of these happens:
//!
//! - it sends a farewell, as it does on learning of its eviction;
//! - its host has rebooted, and a voter from the new boot joins and takes the slot, or is already connected
//!   when another client finds the table full. Neither boot ID may be 0;
//! - a voter with the same host and address finds the table full;
//! - any voter finds a table of fewer than 16 records full. A rejected voter would also write to the
//!   region, so rejecting it would not reduce the number of writers. Dead nodes thus block such a table
//!   only until they are evicted;
//! - a new leader fences it as a predecessor;
//! - the leader has seen no message or write from it for two minutes plus W;
//! - the barrier is raised.

use core::net::SocketAddr;

use crate::bounds::EVICTED_SILENT_TIME;
use crate::format::ClientRecord;
use crate::format::ids::{BootId, HostId, Rid};
use crate::platform::event::Event;
use crate::platform::time::Instant;
use crate::server::memory::{MemberState, NONE};
use crate::server::service::Service;
use crate::server::{Memory, Parts, Server};

impl<S: Service> Parts<'_, S> {
    /// Frees an evicted voter's slot for a voter from another boot of the same host, since no process
    /// survives a reboot. The server cannot verify the boot id, so only that voter gets the slot. `addr`
    /// is set if the table is full, and then the same host and address are enough.
    ///
    /// A full table that is smaller than P drops any evicted voter. Only its size, and not
    /// the limit on voters (A5), would refuse the newcomer, which writes to the quorum region whether or not
    /// it is admitted.
    pub(crate) fn replace_evicted_voter(
        &mut self,
        now: Instant,
        host: HostId,
        boot: &BootId,
        addr: &Option<SocketAddr>,
    ) {
        let is_small_and_full = addr.is_some() && self.clients.len() < self.run.publisher.voters_max.into();
        // A host id of 0 identifies no host, so the boot ids then prove nothing.
        let is_gone = |evicted: &ClientRecord| {
            let has_rebooted = host.0 != 0 && evicted.boot.differs_from(boot);
            is_small_and_full
                || (evicted.host == host && (has_rebooted || (addr.is_some() && evicted.addr == *addr)))
        };

        let gone = self.run.voter_slots.iter().copied().find(|&slot| {
            let client = &self.clients[slot as usize];
            client.state == MemberState::EvictedVoter && client.record.as_ref().is_some_and(is_gone)
        });
        if let Some(slot) = gone {
            // The slot is freed at once, without waiting for the commit, so that the newcomer can take it.
            self.run.mark_dirty(slot, self.clients);
            self.depart(now, slot);
        }
    }

    /// Frees records in a full table. A voter that rebooted and rejoined before its eviction has two.
    pub(crate) fn replace_earlier_boots(&mut self, now: Instant) {
        // Each replacement shortens `voter_slots`, so a later index may be out of range.
        for at in 0..self.run.voter_slots.len() {
            let client = self
                .run
                .voter_slots
                .get(at)
                .map(|&slot| &self.clients[slot as usize]);
            let connected = client.filter(|client| client.conn != NONE);
            if let Some(record) = connected.and_then(|client| client.record) {
                self.replace_evicted_voter(now, record.host, &record.boot, &None);
            }
        }
    }

    /// Gives free voter slots to waiting voters. Each is notified when its record is durable.
    pub(crate) fn assign_voter_slots(&mut self) {
        for slot in 0..self.clients.len() {
            if !self.clients[slot].awaits_voter_slot() {
                continue;
            }
            if !self.take_voter_slot(slot as u32, false) {
                return;
            }

            if let Some(record) = &mut self.clients[slot].record {
                record.voter = true;
            }
            self.run.mark_dirty(slot as u32, self.clients);
        }
    }
}

impl<M: Memory, S: Service> Server<M, S> {
    /// Frees the slot of an evicted voter that has neither been connected nor seen to write for
    /// [`EVICTED_SILENT_TIME`] plus `write_time_max`. A process frozen that long drops its pending write:
    /// see [`COLLECT_AGE_MAX`](crate::bounds::COLLECT_AGE_MAX).
    pub(crate) fn release_silent_evicted(
        &mut self,
        now: Instant,
        wrote_since: impl Fn(Rid, Instant) -> bool,
    ) {
        let silent = EVICTED_SILENT_TIME + self.config.write_time_max;
        let Some(since) = now.0.checked_sub(silent.0).map(Instant) else {
            return;
        };
        let Some(parts) = &mut self.serving_parts() else {
            return;
        };
        // Silence proves nothing for a time in which no client could reach this server.
        if parts.run.recovery.absence_counts_from > since {
            return;
        }

        let silent = parts.run.voter_slots.iter().copied().find(|&slot| {
            let client = &parts.clients[slot as usize];
            let rid = client.record.map(|record| record.rid);
            client.state == MemberState::EvictedVoter
                && client.disconnected_at <= since
                && rid.is_some_and(|rid| !wrote_since(rid, since))
        });
        if let Some(slot) = silent {
            parts.begin_removal(slot);
        }
    }

    /// Deletes the record of a predecessor whose fence was confirmed, and frees its voter slot.
    /// Call this while the server is [`State::Serving`](crate::server::State::Serving).
    pub(crate) fn remove_fenced(&mut self, rid: Rid) {
        let Some(parts) = &mut self.serving_parts() else {
            return;
        };
        // If the event queue is full, a later timeout scan evicts it like any absent client.
        if !parts.events.is_full()
            && let Some(slot) = parts.find(rid)
            && parts.clients[slot as usize].conn == NONE
        {
            parts.begin_removal(slot);
            self.emit(Event::ClientEvicted(rid));
        }
    }
}
