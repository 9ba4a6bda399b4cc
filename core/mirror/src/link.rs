//! The one connection between the two hosts, and what is known of the other host.

use core::net::SocketAddr;

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Duration, Instant};

use crate::io::{Io, Output};
use crate::message::{Body, Status};
use crate::rules::PairId;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// A peer that is silent for this long has lost the link.
const SILENCE_MAX: Duration = Duration::from_millis(800);

/// After this silence, a leader claims and does not wait for a consent.
const UNRESPONSIVE_TIME: Duration = Duration::from_millis(300);

#[derive(Debug)]
struct Connection {
    heard: Instant,
    peer: Option<Status>,
    /// The last own status, and when it was sent.
    told: Option<(Status, Instant)>,
}

#[derive(Debug)]
pub(crate) struct Link {
    connection: Option<Connection>,
    pub(crate) lost_at: Instant,
    /// The peer's address in its last status.
    pub(crate) addr: Option<SocketAddr>,
    /// The pair and the ballot of the last question for a consent on this connection.
    pub(crate) asked: Option<(PairId, (u64, u64))>,
    connect_at: Instant,
}

impl Link {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            connection: None,
            lost_at: now,
            addr: None,
            asked: None,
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
        Some(now.since(self.connection.as_ref()?.heard))
    }

    /// Whether the peer is likely to answer at once.
    pub(crate) fn is_responsive(&self, now: Instant) -> bool {
        self.silence(now)
            .is_some_and(|silence| silence < UNRESPONSIVE_TIME)
    }

    pub(crate) fn is_dead(&self, now: Instant) -> bool {
        self.silence(now).is_some_and(|silence| silence >= SILENCE_MAX)
    }

    pub(crate) const fn begin(&mut self, now: Instant) {
        self.connection = Some(Connection {
            heard: now,
            peer: None,
            told: None,
        });
    }

    pub(crate) fn end(&mut self, now: Instant) {
        if self.connection.take().is_some() {
            (self.lost_at, self.asked) = (now, None);
        }
    }

    pub(crate) fn note_activity(&mut self, now: Instant) {
        self.connection
            .iter_mut()
            .for_each(|connection| connection.heard = now);
    }

    pub(crate) fn hear(&mut self, now: Instant, body: &Body) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        connection.heard = now;
        if let Body::Status(status) = body {
            (connection.peer, self.addr) = (Some(*status), Some(status.addr));
        }
    }

    /// Sends the own status if it is new or due. Without a connection, seat 2 asks for one.
    pub(crate) fn poll(&mut self, now: Instant, io: &mut Io, own: Status, to: Option<SocketAddr>) {
        match (&mut self.connection, to) {
            (Some(Connection { told, .. }), _) => {
                if told.is_none_or(|(status, at)| status != own || now.since(at) >= HEARTBEAT_INTERVAL) {
                    *told = Some((own, now));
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
