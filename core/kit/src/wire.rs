//! What the kit and a board with a heartbeat wire tell each other in each turn. `pins/heartbeat.rs` has the protocol.

use ostrakon_core::{DiskOutcome, DiskRequest, Instant, PeerSignal};

use crate::{Board, Clock, Disk, Error, Kit};

/// A board's part in the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WireRole {
    Idle,
    /// The standby of an elector, for which a pulse replaces a heartbeat on the disk.
    AsksOften,
    /// The standby of a voter, which only tests the wire.
    #[cfg_attr(not(feature = "client"), allow(dead_code))]
    AsksRarely,
    Answers,
}

/// The kit's state, for [`Board::poll_heartbeat_wire`].
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "embedded-hal"), allow(dead_code))]
pub struct WireTurn {
    pub(crate) now: Instant,
    pub(crate) role: WireRole,
    pub(crate) is_disk_working: bool,
    /// The peer's latest sign of life on the disk or the link. It may be a dead peer's last.
    pub(crate) peer_seen_at: Instant,
    /// The peer is known to have run at this time.
    pub(crate) peer_alive_at: Instant,
}

/// The result of [`Board::poll_heartbeat_wire`].
#[derive(Clone, Copy, Debug)]
pub struct WireStatus {
    pub(crate) signal: PeerSignal,
    /// The longest sleep before the next turn.
    pub(crate) poll_ms: u8,
    pub(crate) must_warn: bool,
}

/// Whether the disk requests succeed.
#[derive(Clone, Copy)]
pub(crate) struct DiskHealth {
    /// The last request has succeeded, and no other was submitted since.
    pub(crate) has_succeeded: bool,
    /// No write has succeeded since one failed.
    pub(crate) has_failed_write: bool,
    is_writing: bool,
}

impl DiskHealth {
    pub(crate) const NEW: Self = Self {
        has_succeeded: false,
        has_failed_write: false,
        is_writing: false,
    };

    pub(crate) const fn note_request(&mut self, request: &DiskRequest) {
        self.has_succeeded = false;
        self.is_writing = !matches!(request, DiskRequest::Read { .. });
    }

    pub(crate) const fn note_outcome(&mut self, outcome: &DiskOutcome<'_>) {
        self.has_succeeded = !matches!(outcome, DiskOutcome::Failed(_));
        if self.is_writing {
            self.has_failed_write = !self.has_succeeded;
        }
    }
}

impl<C: Clock, D: Disk, B: Board, N> Kit<C, D, B, N> {
    /// Serves the board's heartbeat wire, and returns its signal. Without a wire, returns the board's own signal.
    pub(crate) fn poll_peer_signal(&mut self, role: WireRole, is_disk_working: bool) -> Option<PeerSignal> {
        let [peer_alive_at, .., peer_seen_at] = self.signs_of_life;
        let turn = WireTurn {
            now: self.clock.now(),
            role,
            is_disk_working,
            peer_seen_at,
            peer_alive_at,
        };
        let Some(status) = self.board.poll_heartbeat_wire(turn) else {
            return self.board.peer_signal();
        };

        self.wire_poll_ms = status.poll_ms;
        if status.must_warn {
            self.board.warn(Error::HeartbeatWire);
        }
        Some(status.signal)
    }
}
