//! The *link*: the single connection between the two hosts.
//!
//! Sends this host's status as a heartbeat, keeps the peer's latest status, and detects timeouts.
//! `Mirror` polls it, and the platform owns the socket.

use core::net::SocketAddr;

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Duration, Instant};

use crate::io::{Io, Output};
use crate::message::{Body, Status};
use crate::rules::PairId;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// The link is dead if nothing arrives for this long.
const SILENCE_MAX: Duration = Duration::from_millis(800);

/// After this much silence, a leader asks the witness instead of the peer for the right to run standalone.
const UNRESPONSIVE_TIME: Duration = Duration::from_millis(300);

#[derive(Debug)]
struct Connection {
    received_at: Instant,
    peer: Option<Status>,
    /// The last status sent, and when.
    last_sent: Option<(Status, Instant)>,
}

#[derive(Debug)]
pub(crate) struct Link {
    connection: Option<Connection>,
    pub(crate) lost_at: Instant,
    /// The peer's address in its last status.
    pub(crate) addr: Option<SocketAddr>,
    /// The pair id and ballot with which this host last asked, on this connection, to run standalone (C5).
    pub(crate) consent_request: Option<(PairId, (u64, u64))>,
    connect_at: Instant,
}

impl Link {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            connection: None,
            lost_at: now,
            addr: None,
            consent_request: None,
            connect_at: now,
        }
    }

    pub(crate) const fn is_up(&self) -> bool {
        self.connection.is_some()
    }

    pub(crate) fn peer(&self) -> Option<&Status> {
        self.connection.as_ref()?.peer.as_ref()
    }

    fn silence(&self, now: Instant) -> Option<Duration> {
        Some(now.since(self.connection.as_ref()?.received_at))
    }

    /// Whether the peer is likely to respond promptly.
    pub(crate) fn is_responsive(&self, now: Instant) -> bool {
        self.silence(now)
            .is_some_and(|silence| silence < UNRESPONSIVE_TIME)
    }

    pub(crate) fn is_dead(&self, now: Instant) -> bool {
        self.silence(now).is_some_and(|silence| silence >= SILENCE_MAX)
    }

    pub(crate) const fn begin(&mut self, now: Instant) {
        self.connection = Some(Connection {
            received_at: now,
            peer: None,
            last_sent: None,
        });
    }

    pub(crate) fn end(&mut self, now: Instant) {
        if self.connection.take().is_some() {
            (self.lost_at, self.consent_request) = (now, None);
        }
    }

    pub(crate) fn note_activity(&mut self, now: Instant) {
        self.connection
            .iter_mut()
            .for_each(|connection| connection.received_at = now);
    }

    pub(crate) fn note_message(&mut self, now: Instant, body: &Body) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        connection.received_at = now;
        if let Body::Status(status) = body {
            (connection.peer, self.addr) = (Some(*status), Some(status.addr));
        }
    }

    /// Sends the local status if it has changed or a heartbeat is due. While disconnected, seat 2 reconnects.
    pub(crate) fn poll(&mut self, now: Instant, io: &mut Io, own: Status, to: Option<SocketAddr>) {
        match (&mut self.connection, to) {
            (Some(Connection { last_sent, .. }), _) => {
                if last_sent.is_none_or(|(status, at)| status != own || now.since(at) >= HEARTBEAT_INTERVAL) {
                    *last_sent = Some((own, now));
                    io.send(Body::Status(own));
                }
            }
            (None, Some(to)) if io.settings.seat == SeatNumber::Two && now >= self.connect_at => {
                self.connect_at = now + CONNECT_INTERVAL;
                io.outputs.push_back(Output::Connect(to));
            }
            (None, _) => {}
        }
    }
}
