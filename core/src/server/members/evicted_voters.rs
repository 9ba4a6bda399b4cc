//! Evicted voters. Each keeps its place until it is known to write no more.
//!
//! Nobody is fenced for a place: a record says what its client claimed, and a claim must not switch off a host.

use crate::bounds::EVICTED_SILENT_TIME;
use crate::format::ids::Rid;
use crate::format::wire::Greeting;
use crate::platform::event::Event;
use crate::platform::time::Instant;
use crate::server::memory::{NONE, Standing};
use crate::server::service::Service;
use crate::server::{Memory, Parts, Server};

impl<S: Service> Parts<'_, S> {
    /// The record and the place of an evicted voter go to a voter that comes from a later boot of the same host: no process outlives
    /// its boot. The boot is a claim, so that it frees no place for anybody else.
    pub(crate) fn replace_earlier_boot(&mut self, now: Instant, newcomer: &Greeting) {
        let gone = self.run.places.iter().copied().find(|&slot| {
            let client = &self.clients[slot as usize];
            client.standing == Standing::EvictedVoter
                && client.record.is_some_and(|evicted| {
                    evicted.host.0 != 0 && evicted.host == newcomer.host && evicted.boot != newcomer.boot
                })
        });
        if let Some(slot) = gone.filter(|_| newcomer.voter) {
            self.run.mark(slot, self.clients);
            self.depart(now, slot);
        }
    }

    /// Gives places that have become free to voters that were turned down before. They are told when it is durable.
    pub(crate) fn offer_places(&mut self) {
        for slot in 0..self.clients.len() {
            if !self.clients[slot].was_turned_down() {
                continue;
            }
            if !self.take_place(slot as u32, false) {
                return;
            }
            if let Some(record) = &mut self.clients[slot].record {
                record.voter = true;
            }
            self.run.mark(slot as u32, self.clients);
        }
    }
}

impl<M: Memory, S: Service> Server<M, S> {
    /// Frees the place of an evicted voter that was neither heard nor seen to write for [`EVICTED_SILENT_TIME`] and W. A process that
    /// was frozen for so long does not write when it thaws: see [`COLLECT_AGE_MAX`](crate::bounds::COLLECT_AGE_MAX).
    pub fn release_silent_evicted(&mut self, now: Instant, wrote_since: impl Fn(Rid, Instant) -> bool) {
        let silent = EVICTED_SILENT_TIME + self.config.write_time_max;
        let Some(since) = now.0.checked_sub(silent.0).map(Instant) else {
            return;
        };
        let Some(mut parts) = self
            .serving_parts()
            .filter(|parts| parts.run.recovery.absence_counts_from <= since)
        else {
            return;
        };
        let silent = parts.run.places.iter().copied().find(|&slot| {
            let client = &parts.clients[slot as usize];
            let rid = client.record.map(|record| record.rid);
            client.standing == Standing::EvictedVoter
                && client.away_since <= since
                && rid.is_some_and(|rid| !wrote_since(rid, since))
        });
        if let Some(slot) = silent {
            parts.let_go(slot);
        }
    }

    /// The fence of a predecessor was confirmed before this server started: its record goes at once, and its voter's
    /// place with it. Call it while the server is [`State::Serving`](crate::server::State::Serving).
    pub fn remove_fenced(&mut self, rid: Rid) {
        let Some(mut parts) = self.serving_parts() else {
            return;
        };
        // Without room to tell of it, the record goes with the other absent ones when their time is over.
        if !parts.events.is_full()
            && let Some(slot) = parts.find(rid)
            && parts.clients[slot as usize].conn == NONE
        {
            parts.let_go(slot);
            self.tell(Event::ClientEvicted(rid));
        }
    }
}
