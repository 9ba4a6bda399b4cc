//! The server's periodic timeout scan, which `Server::poll` runs instead of per-client timers.
//!
//! It closes idle connections, and evicts clients that have stayed disconnected for too long.

use crate::bounds::{AUTHENTICATED_TIMEOUT, EVENTS_MAX, GREETING_TIMEOUT, RECONNECT_WAIT_MAX};
use crate::format::wire::RequestId;
use crate::platform::event::Event;
use crate::platform::time::{Duration, Instant};
use crate::server::Parts;
use crate::server::memory::{ClientSlot, MemberState, NONE, Role};
use crate::server::run::Table;
use crate::server::service::Service;
use crate::server::timers::Timer;
use crate::session::ping_times;

/// Event queue entries that are reserved for the server's own events.
pub(crate) const EVENTS_RESERVED: usize = 3;

#[cfg(feature = "store")]
impl<M: crate::server::Memory, S: Service> crate::server::Server<M, S> {
    /// The next connection to close, if its peer has been silent for its whole timeout. Any other may still
    /// have to deliver a refusal or a resignation.
    pub(crate) fn next_timed_out(&mut self, now: Instant) -> Option<crate::platform::net::ConnId> {
        let parts = self.parts()?;
        let (id, conn) = parts.conns.peek_closing(parts.slots)?;
        let timeout = match conn.ping_ms {
            // The peer was never given a ping interval.
            0 => GREETING_TIMEOUT,
            ping_ms => ping_times::idle_timeout(parts.config.silence_max, ping_ms),
        };
        (now.since(conn.last_seen) >= timeout).then_some(id)
    }
}

impl<S: Service> Parts<'_, S> {
    /// Emits an event that peers can cause. Drops it rather than use the reserved entries.
    pub(crate) fn try_emit(&mut self, event: Event) {
        if self.events.len() + EVENTS_RESERVED < EVENTS_MAX {
            let _ = self.events.push_back(event);
        }
    }

    fn scan_interval(&self) -> Duration {
        Duration(self.config.silence_max.0 / 4)
    }

    /// When the wait for the clients of the previous server ends.
    pub(crate) fn recovery_end(&self) -> Instant {
        self.run.recovery.absence_counts_from + self.reconnect_timeout()
    }

    /// How long a client may stay disconnected. It grows with the size of the cluster.
    fn reconnect_timeout(&self) -> Duration {
        ping_times::return_time(self.config.recovery_time, self.run.client_counts.recent_peak)
    }

    /// Counts the mounted clients. Several timeouts grow with their number.
    pub(crate) fn update_client_counts(&mut self, now: Instant) {
        let mounted = self.member_counts().mounted;
        let interval = self.scan_interval();
        self.run.client_counts.update(now, mounted, interval);
    }

    /// Chooses the ping interval to send on this connection, and remembers it.
    pub(crate) fn next_ping(&mut self, slot: u32) -> u16 {
        let is_voter = match self.slots[slot as usize].client {
            NONE => false,
            client => self.clients[client as usize].is_voter(),
        };
        let ping_ms = ping_times::ping_ms(self.config.silence_max, self.run.client_counts.current, is_voter);
        self.slots[slot as usize].ping_ms = ping_ms;
        ping_ms
    }

    /// Sets the time of the next scan. It is brought forward to the end of the client recovery, so that the
    /// missing clients are evicted on time.
    pub(crate) fn schedule_scan(&mut self, now: Instant) {
        let mut next = now + self.scan_interval();
        let end = self.recovery_end();
        if self.run.recovery.expects_clients() && end > now {
            next = next.min(end);
        }
        self.run.timers.set(Timer::TimeoutScan, next);
    }

    /// Closes connections that have not authenticated in time.
    pub(crate) fn close_unauthenticated(&mut self, now: Instant) {
        while let Some((since, slot)) = self.conns.oldest_unauthenticated(self.slots) {
            if now.since(since) < GREETING_TIMEOUT {
                return;
            }
            self.close(now, slot);
        }
    }

    /// Runs the timeout scan. Whatever changes the client table needs `may_act`.
    pub(crate) fn scan_if_due(&mut self, now: Instant, may_act: bool) {
        let due_at = self.run.timers.due_at(Timer::TimeoutScan);
        if now < due_at {
            return;
        }

        // Clients could not reconnect while this host was suspended, not allowed to act, or flooded with
        // connections. So restart their recovery time.
        let overslept = now.since(due_at) > self.config.silence_max;
        if self.conns.take_congested() || overslept || !may_act {
            self.run.recovery.absence_counts_from = now;
        }

        self.update_client_counts(now);
        self.schedule_scan(now);

        // Every peer looks silent after such a stall, so this scan judges none.
        if overslept {
            return;
        }

        // After a shorter local stall, give the peers' messages one more interval to arrive.
        // `was_late` keeps two scans in a row from being skipped, so dead peers still time out.
        let is_late = now.since(due_at) > self.scan_interval() && !self.run.recovery.was_late;
        self.run.recovery.was_late = is_late;
        if !is_late {
            self.close_timed_out(now);
        }

        if may_act {
            self.assign_voter_slots();
            self.renew_table_if_due(now);
        }
        if may_act && !self.evict_absent(now) {
            // The event queue is full. Scan again immediately to evict the rest.
            self.run.timers.set(Timer::TimeoutScan, now);
        }
    }

    /// Rewrites the whole table, once a failed write or a predecessor's write can no longer land on it.
    fn renew_table_if_due(&mut self, now: Instant) {
        if self.run.timers.expire(Timer::TableRenewal, now)
            && let Table::Ready(committer) = &mut self.run.table
        {
            committer.rewrite_all(self.clients);
        }
    }

    fn is_arriving(&self, client: u32) -> bool {
        let client = self.clients.get(client as usize);
        client.is_some_and(|client| client.state == MemberState::Arriving)
    }

    /// Closes the authenticated connections that have been silent for too long.
    fn close_timed_out(&mut self, now: Instant) {
        for slot in 0..self.slots.len() {
            let conn = &self.slots[slot];
            let timeout = match conn.role {
                // The client is waiting for the server to commit its record.
                Role::Client if self.is_arriving(conn.client) => continue,
                Role::Client => ping_times::idle_timeout(self.config.silence_max, conn.ping_ms),
                // The peer is waiting for the server's key exchange.
                Role::Authenticated if conn.due.reply => continue,
                Role::Authenticated if conn.refusal.is_none() => AUTHENTICATED_TIMEOUT,
                Role::Authenticated | Role::Departing => GREETING_TIMEOUT,
                Role::Free | Role::Unauthenticated | Role::Closing => continue,
            };
            if now.since(conn.last_seen) >= timeout {
                self.close(now, slot as u32);
            }
        }
    }

    /// Whether all connected clients want to leave, and wait only for absent ones.
    fn all_connected_are_leaving(&self) -> bool {
        let here = |client: &&ClientSlot| client.is_mounted() && client.conn != NONE;
        let mut here = self.clients.iter().filter(here);
        self.run.farewells.waiting && here.all(|client| client.farewell != RequestId(0))
    }

    /// How long a client that lost its connection to this server may take to reconnect. While all others
    /// wait to leave, it gets only the time to notice the loss and retry.
    fn absence_max(&self) -> Duration {
        let usual = self.reconnect_timeout();
        if !self.all_connected_are_leaving() {
            return usual;
        }

        let ping_ms = ping_times::ping_ms(self.config.silence_max, self.run.client_counts.recent_peak, false);
        usual.min(Duration::from_millis(ping_ms.into()) + RECONNECT_WAIT_MAX)
    }

    /// Evicts clients that were disconnected too long. Returns `false` if the event queue filled up first.
    fn evict_absent(&mut self, now: Instant) -> bool {
        let reconnect_timeout = self.reconnect_timeout();
        let absence_max = self.absence_max();

        for slot in 0..self.clients.len() {
            let client = &self.clients[slot];
            if client.state != MemberState::Mounted || client.conn != NONE {
                continue;
            }

            let since = client.disconnected_at.max(self.run.recovery.absence_counts_from);
            // The shorter limit applies only to a client that was connected since absence began to count.
            // Any other may not have had the chance to reconnect.
            let lost_here = client.disconnected_at >= self.run.recovery.absence_counts_from;
            let timeout = if lost_here { absence_max } else { reconnect_timeout };
            if now.since(since) < timeout {
                continue;
            }
            // Every eviction is reported, so it waits until its event fits.
            if self.events.len() + EVENTS_RESERVED >= EVENTS_MAX {
                return false;
            }

            #[cfg(feature = "store")]
            {
                use crate::server::stream::Membership;

                let is_table_full = self.free_slot().is_none();
                self.notify_backend(if now.since(since) < reconnect_timeout {
                    Membership::EvictingEarly(now)
                } else {
                    Membership::Evicting { now, is_table_full }
                });
            }
            self.evict(slot as u32);
        }
        true
    }
}
