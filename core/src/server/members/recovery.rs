//! Client recovery: after a failover, the server waits for the clients in its table to reconnect.
//!
//! The time that they get grows with their number. `timeouts.rs` evicts those that miss it.
//!
//! # Thousands of clients
//!
//! In a failover, all clients reconnect at once.
//!
//! - A client whose greeting is pending keeps its connection. It periodically reads the superblock, and
//!   switches if that names another server. After eight reads it reconnects.
//! - The server alternates between connected and arriving clients, so a ping response does not wait behind
//!   a thousand handshakes.
//! - The server does not time out a client that is waiting for its response.
//! - At the server's connection limit, the platform queues new connections (`may_accept`). Linux serves
//!   them round-robin by source address. IPv6 addresses that share their first 48 bits count as one source.
//! - The server does not evict clients that could not connect. It restarts their `recovery_time` after
//!   connections were queued, its lease expired, or its host was suspended.
//! - Records are written by group commit. With many clients, the server waits longer for absent ones.

use crate::platform::time::{Duration, Instant};
use crate::server::memory::{ClientSlot, Contact};

/// The wait for the clients of the previous server.
#[derive(Clone, Debug)]
pub(crate) struct Recovery {
    /// The number of slots that are marked as [`Contact::Expected`].
    expected: u32,
    /// The end of the recovery has been reported to the platform.
    pub(crate) reported: bool,
    /// A block of the table was unreadable, so a client without a record may have had one.
    pub(crate) records_lost: bool,
    /// Clients could not return before this time, so earlier absence does not count.
    pub(crate) absence_counts_from: Instant,
    /// The last timeout scan ran late, and therefore closed no connection.
    pub(crate) was_late: bool,
}

impl Recovery {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            expected: 0,
            reported: false,
            records_lost: false,
            absence_counts_from: now,
            was_late: false,
        }
    }

    /// Counts a slot that was loaded from the table.
    pub(crate) fn count(&mut self, client: &ClientSlot) {
        self.expected += u32::from(client.contact == Contact::Expected);
    }

    /// Ends the wait for a client that has returned, or that is removed.
    pub(crate) fn stop_expecting(&mut self, client: &mut ClientSlot) {
        if client.contact == Contact::Expected {
            client.contact = Contact::Silent;
            self.expected -= 1;
        }
    }

    pub(crate) const fn expects_clients(&self) -> bool {
        self.expected > 0
    }
}

/// How many clients are mounted.
#[derive(Clone, Debug)]
pub(crate) struct ClientCounts {
    pub(crate) current: u32,
    /// Decays slowly, because clients may still use the longer ping interval of a larger cluster.
    pub(crate) recent_peak: u32,
    /// When `recent_peak` last decayed.
    decayed_at: Instant,
}

impl ClientCounts {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            current: 0,
            recent_peak: 0,
            decayed_at: now,
        }
    }

    /// Records a new count. `recent_peak` decays once per `interval`, and not once per call, because a
    /// mass eviction runs many timeout scans at the same instant.
    pub(crate) fn update(&mut self, now: Instant, mounted: u32, interval: Duration) {
        let falls = now.since(self.decayed_at) >= interval;
        if falls {
            self.decayed_at = now;
        }
        // Each decay takes off a 64th, and at least one, so that a small peak decays too.
        let fall = if falls { self.recent_peak / 64 + 1 } else { 0 };
        self.current = mounted;
        self.recent_peak = mounted.max(self.recent_peak.saturating_sub(fall));
    }
}
