//! The *link*: the single connection between the two hosts.
//!
//! Sends this host's status as a heartbeat, keeps the peer's latest status, and detects timeouts.
//! `Mirror` polls it, and the platform owns the socket.

use core::net::SocketAddr;

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Duration, Instant};

use crate::history::{BranchId, History};
use crate::io::{Io, Output};
use crate::message::{Body, HistoryUpdate, Status, UndoPolicy};
use crate::rules::{Head, PairId, Rule};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// After this much silence, a leader asks the witness instead of the peer for the right to run standalone.
const UNRESPONSIVE_TIME: Duration = Duration::from_millis(300);

#[derive(Debug)]
struct Connection {
    received_at: Instant,
    peer: Option<Status>,
    /// Whether the peer's release keeps a history, and that of its replica.
    supports_history: bool,
    peer_history: Option<History>,
    peer_undo_policy: Option<UndoPolicy>,
    /// The last status sent, with the tip of its history, and when.
    last_sent: Option<(Status, Option<BranchId>, Instant)>,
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

    pub(crate) fn peer_history(&self) -> Option<&History> {
        self.connection.as_ref()?.peer_history.as_ref()
    }

    /// `None` if the peer's release knows of none.
    pub(crate) fn peer_undo_policy(&self) -> Option<UndoPolicy> {
        self.connection.as_ref()?.peer_undo_policy
    }

    pub(crate) fn peer_supports_history(&self) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.supports_history)
    }

    /// Whether the peer will know this header and history when it gets the next message. It checks an
    /// invitation against them before it lets a resync overwrite its replica (C10).
    pub(crate) fn has_announced(&self, header: Head, history: Option<&History>) -> bool {
        (self
            .connection
            .as_ref()
            .and_then(|connection| connection.last_sent))
        .is_some_and(|(status, tip, _)| {
            (status.header, tip) == (Some(header), history.map(|history| history.tip))
        })
    }

    fn silence(&self, now: Instant) -> Option<Duration> {
        Some(now.since(self.connection.as_ref()?.received_at))
    }

    /// Whether the peer is likely to respond promptly.
    pub(crate) fn is_responsive(&self, now: Instant) -> bool {
        self.silence(now)
            .is_some_and(|silence| silence < UNRESPONSIVE_TIME)
    }

    pub(crate) fn is_dead(&self, now: Instant, timeout: Duration) -> bool {
        self.silence(now).is_some_and(|silence| silence >= timeout)
    }

    pub(crate) fn begin(&mut self, now: Instant) {
        self.connection = Some(Connection {
            received_at: now,
            peer: None,
            supports_history: false,
            peer_history: None,
            peer_undo_policy: None,
            last_sent: None,
        });
    }

    pub(crate) fn end(&mut self, now: Instant) {
        if self.connection.take().is_some() {
            self.lost_at = now;
            self.consent_request = None;
        }
    }

    pub(crate) fn note_activity(&mut self, now: Instant) {
        if let Some(connection) = &mut self.connection {
            connection.received_at = now;
        }
    }

    pub(crate) fn note_message(&mut self, now: Instant, body: &Body) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        connection.received_at = now;
        if let Body::Status(status, update, undo_policy) = body {
            connection.peer_undo_policy = *undo_policy;
            connection.peer = Some(*status);
            self.addr = Some(status.addr);
            connection.supports_history = !matches!(update, HistoryUpdate::Unsupported);
            match (update, &mut connection.peer_history) {
                (HistoryUpdate::Advanced(position), Some(known)) => known.position = *position,
                (HistoryUpdate::Changed(history), known) => *known = Some(history.clone()),
                (_, known) => *known = None,
            }
        }
    }

    /// Sends the local status if it has changed or a heartbeat is due. While disconnected, seat 2 reconnects.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        io: &mut Io,
        own: Status,
        history: Option<&History>,
        to: Option<SocketAddr>,
    ) {
        match (&mut self.connection, to) {
            (Some(Connection { last_sent, .. }), _) => {
                let tip = history.map(|history| history.tip);
                let is_same_tip = last_sent.is_some_and(|(_, sent, _)| sent == tip);
                if !is_same_tip
                    || last_sent
                        .is_none_or(|(status, _, at)| status != own || now.since(at) >= HEARTBEAT_INTERVAL)
                {
                    let update = if !io.rules().hold(Rule::Ancestry) {
                        HistoryUpdate::Unsupported
                    } else {
                        match history {
                            None => HistoryUpdate::Absent,
                            Some(history) if is_same_tip => HistoryUpdate::Advanced(history.position),
                            Some(history) => HistoryUpdate::Changed(history.clone()),
                        }
                    };
                    *last_sent = Some((own, tip, now));
                    let undo_policy = io
                        .rules()
                        .hold(Rule::VerifySource)
                        .then_some(io.settings.undo_policy);
                    io.send(Body::Status(own, update, undo_policy));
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
