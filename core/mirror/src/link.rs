//! The *link*: the single connection between the two hosts.
//!
//! Sends this host's status as a heartbeat, keeps the peer's latest status, and detects timeouts.
//! `Mirror` polls it, and the platform owns the socket.
//!
//! The link times out after 0.8 s. A leader drops a peer that stalls a request for 0.2 s longer. The
//! timeout grows with `silence`, up to half the I/O timeout. Heartbeats stay 0.1 s apart, so the hosts may
//! differ in their setting: the shorter timeout ends the link. Each dropped session doubles the invitation
//! backoff, up to 16 s. A broken link does not, while resyncs make progress.
//!
//! A host closes the link if the wire versions do not overlap, or a message does not decode. It neither
//! uses nor sends election blocks before the peer's status has decoded, so nothing from a refused peer
//! takes effect. It waits 1 s before the next handshake, and reports the cause until a status decodes, or
//! for 5 s after the last refusal.

use core::net::SocketAddr;

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Duration, Instant};

use crate::history::{BranchId, History};
use crate::io::{Io, Output};
use crate::message::{Body, HistoryUpdate, Status, UndoPolicy};
use crate::report::Refusal;
use crate::rules::{Head, PairId};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// After this much silence, a leader asks the witness instead of the peer for the right to run standalone.
const UNRESPONSIVE_TIME: Duration = Duration::from_millis(300);

/// No connection is made or accepted for this long after a refusal, because each handshake costs both hosts.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// A refusal is reported for this long. A peer that still runs is refused again much sooner.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Connection {
    since: Instant,
    received_at: Instant,
    peer: Option<Status>,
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
    /// The pair id and ballot (term and rid) with which this host last asked, on this connection, to run
    /// standalone (C5).
    pub(crate) consent_request: Option<(PairId, (u64, u64))>,
    connect_at: Instant,
    /// The last refusal, unless a status has arrived since.
    refusal: Option<(Refusal, Instant)>,
}

impl Link {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            connection: None,
            lost_at: now,
            addr: None,
            consent_request: None,
            connect_at: now,
            refusal: None,
        }
    }

    /// Whether a connection is open. Its peer may still be refused.
    pub(crate) const fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Whether the peer's status has arrived, which shows that its release is compatible.
    pub(crate) fn is_up(&self) -> bool {
        self.peer().is_some()
    }

    pub(crate) fn note_refusal(&mut self, now: Instant, refusal: Refusal) {
        self.refusal = Some((refusal, now));
        self.connect_at = now + REFUSAL_PAUSE;
    }

    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.refusal.is_some_and(|(_, at)| now.since(at) < REFUSAL_PAUSE)
    }

    pub(crate) fn refusal(&self, now: Instant) -> Option<Refusal> {
        let (refusal, at) = self.refusal?;
        (now.since(at) < REFUSAL_TIME).then_some(refusal)
    }

    pub(crate) fn peer(&self) -> Option<&Status> {
        self.connection.as_ref()?.peer.as_ref()
    }

    pub(crate) fn peer_history(&self) -> Option<&History> {
        self.connection.as_ref()?.peer_history.as_ref()
    }

    /// `None` until the peer's status has arrived.
    pub(crate) fn peer_undo_policy(&self) -> Option<UndoPolicy> {
        self.connection.as_ref()?.peer_undo_policy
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

    /// For how long the connection has been open.
    pub(crate) fn age(&self, now: Instant) -> Option<Duration> {
        Some(now.since(self.connection.as_ref()?.since))
    }

    fn silence(&self, now: Instant) -> Option<Duration> {
        Some(now.since(self.connection.as_ref()?.received_at))
    }

    /// Whether the peer is likely to respond promptly.
    pub(crate) fn is_responsive(&self, now: Instant) -> bool {
        self.is_up()
            && self
                .silence(now)
                .is_some_and(|silence| silence < UNRESPONSIVE_TIME)
    }

    pub(crate) fn is_dead(&self, now: Instant, timeout: Duration) -> bool {
        self.silence(now).is_some_and(|silence| silence >= timeout)
    }

    pub(crate) fn begin(&mut self, now: Instant) {
        self.connection = Some(Connection {
            since: now,
            received_at: now,
            peer: None,
            peer_history: None,
            peer_undo_policy: None,
            last_sent: None,
        });
    }

    pub(crate) fn end(&mut self, now: Instant) {
        // A refused peer reconnects all the time, which must not extend the waits that begin at `lost_at`.
        if self.is_up() {
            self.lost_at = now;
        }
        self.connection = None;
        self.consent_request = None;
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
            connection.peer_undo_policy = Some(*undo_policy);
            connection.peer = Some(*status);
            self.addr = Some(status.addr);
            self.refusal = None;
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
                // The whole history is sent again if its tip or the header has changed. The header counts
                // because a replica that has lost records lowers its ancestors' ends without a new tip.
                let is_known =
                    last_sent.is_some_and(|(status, sent, _)| sent == tip && status.header == own.header);
                if !is_known
                    || last_sent
                        .is_none_or(|(status, _, at)| status != own || now.since(at) >= HEARTBEAT_INTERVAL)
                {
                    let update = match history {
                        None => HistoryUpdate::Absent,
                        Some(history) if is_known => HistoryUpdate::Advanced(history.position),
                        Some(history) => HistoryUpdate::Changed(history.clone()),
                    };
                    *last_sent = Some((own, tip, now));
                    io.send(Body::Status(own, update, io.settings.undo_policy));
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
