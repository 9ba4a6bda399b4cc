//! One endpoint of a reliable, bidirectional connection over the serial link. `Link` owns two: one as
//! client and one as server.
//!
//! The protocol is go-back-N. The receiver accepts bytes only in order and acknowledges them
//! cumulatively. After a timeout, the sender retransmits everything that is unacknowledged.

use heapless::Vec;
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::platform::earliest;
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetSink};

use super::frame::{EncodedFrame, Frame, FrameKind, PAYLOAD_BYTES_MAX, Role};

/// The send window: the maximum number of unacknowledged bytes in flight.
pub(super) const WINDOW_BYTES: usize = 4 * PAYLOAD_BYTES_MAX;
/// Holds a maximum-size message, plus the rest of the frame that completes it.
const INCOMING_BYTES: usize = MESSAGE_BYTES_MAX + PAYLOAD_BYTES_MAX;
/// The store's flow control requires a 4 KiB output buffer per connection.
const OUTGOING_BYTES: usize = 4 * MESSAGE_BYTES_MAX;

/// Keep-alive interval of an idle connection. A peer that has restarted responds with a reset.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// A closed connection drops its output if the peer has acknowledged nothing for this long.
const LINGER: Duration = Duration::from_secs(3);
/// Retry interval for an incoming connection that core cannot accept yet.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Buffers {
    /// The input that core has not consumed.
    incoming: Vec<u8, INCOMING_BYTES>,
    /// The output that the peer has not acknowledged.
    outgoing: Vec<u8, OUTGOING_BYTES>,
}

impl Buffers {
    pub(super) const EMPTY: Self = Self {
        incoming: Vec::new(),
        outgoing: Vec::new(),
    };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Idle,
    /// The client waits for the server's first frame.
    Connecting(ConnId),
    /// The server waits for core to accept the connection.
    AwaitingAccept,
    Open(ConnId),
    /// Core has closed the connection, and the remaining output is draining.
    Closing,
}

pub(super) struct Channel<'a> {
    role: Role,
    state: State,
    /// The number of this connection, or of the last one.
    number: u32,
    /// A connection and its number, deferred until the closing one has drained.
    next: Option<(ConnId, u32)>,
    /// Stream offset of the first byte in `outgoing`.
    acknowledged: u16,
    /// Bytes of `outgoing` in flight. A retransmission resets this to 0.
    sent: usize,
    /// Stream offset of the next expected input byte.
    received: u16,
    /// A frame must be sent even without payload, as an acknowledgement or for the handshake.
    frame_pending: bool,
    /// The connection number for which a reset must be sent.
    pending_reset: Option<u32>,
    /// The number in the last reset that was sent.
    last_reset: u32,
    sent_at: Instant,
    /// When the peer last acknowledged something, or the output began.
    progress_at: Instant,
    /// When the retransmission timer expires.
    retransmit_at: Option<Instant>,
    ack_timeout: Duration,
    pub(super) retransmissions: u32,
    buffers: &'a mut Buffers,
}

impl<'a> Channel<'a> {
    pub(super) const fn new(role: Role, ack_timeout: Duration, buffers: &'a mut Buffers) -> Self {
        Self {
            role,
            state: State::Idle,
            number: 0,
            next: None,
            acknowledged: 0,
            sent: 0,
            received: 0,
            frame_pending: false,
            pending_reset: None,
            last_reset: 0,
            sent_at: Instant(0),
            progress_at: Instant(0),
            retransmit_at: None,
            ack_timeout,
            retransmissions: 0,
            buffers,
        }
    }

    /// Whether `conn` is open or connecting on this channel.
    pub(super) fn carries(&self, conn: ConnId) -> bool {
        self.state == State::Open(conn) || self.state == State::Connecting(conn)
    }

    /// Whether this endpoint sends frames with this number, for echo detection. The peer's endpoint of
    /// the same role does not, because each client counts from a random start.
    pub(super) const fn uses_number(&self, number: u32) -> bool {
        number == self.number || number == self.last_reset
    }

    /// Whether this is data on the current connection, which shows that the peer receives our frames.
    pub(super) fn is_peer_response(&self, frame: &Frame<'_>) -> bool {
        frame.kind == FrameKind::Data && frame.number == self.number && self.state != State::Idle
    }

    /// Whether more than one maximum-size message is queued or unacknowledged.
    pub(super) fn is_backed_up(&self) -> bool {
        self.buffers.outgoing.len() > MESSAGE_BYTES_MAX
    }

    fn begin(&mut self, state: State, number: u32) {
        self.state = state;
        self.number = number;
        self.frame_pending = true;
        self.acknowledged = 0;
        self.sent = 0;
        self.received = 0;
        self.retransmit_at = None;
        self.buffers.incoming.clear();
        self.buffers.outgoing.clear();
    }

    /// Opens a connection. The peer drops the previous one when it sees the new one, so a closing
    /// connection must drain first.
    pub(super) fn connect(&mut self, conn: ConnId, number: u32) {
        self.next = (self.state == State::Closing).then_some((conn, number));
        if self.next.is_none() {
            self.begin(State::Connecting(conn), number);
        }
    }

    /// Closes `conn` if it belongs to this channel. An open connection drains its output first.
    pub(super) fn close(&mut self, conn: ConnId) {
        self.next.take_if(|(next, _)| *next == conn);
        if self.state == State::Open(conn) {
            self.state = State::Closing;
        } else if self.state == State::Connecting(conn) {
            self.abort();
        }
    }

    /// Drops all connections, because the node is restarting.
    pub(super) fn restart(&mut self) {
        self.next = None;
        self.abort();
    }

    /// Resets the connection immediately, without notifying core.
    fn abort(&mut self) {
        if core::mem::replace(&mut self.state, State::Idle) != State::Idle {
            self.pending_reset = Some(self.number);
        }
    }

    /// Rejects a connection that core has not accepted yet.
    pub(super) fn reject_pending(&mut self) {
        if self.state == State::AwaitingAccept {
            self.abort();
        }
    }

    /// Queues a message. Resets the connection if the send buffer cannot hold it.
    pub(super) fn queue(&mut self, message: &[u8]) -> Result<(), Closed> {
        let queued = self.buffers.outgoing.extend_from_slice(message);
        queued.map_err(|_| Closed).inspect_err(|_| self.abort())
    }

    /// Handles a frame from the peer.
    pub(super) fn handle_frame(
        &mut self,
        now: Instant,
        frame: &Frame<'_>,
        is_listening: bool,
        sink: &mut impl NetSink,
    ) {
        let is_known = frame.number == self.number && self.state != State::Idle;
        match frame.kind {
            FrameKind::Reset if is_known => self.handle_peer_close(now, sink),
            FrameKind::Reset => {}
            FrameKind::Data if is_known => self.handle_data(now, frame, sink),
            // A duplicate open: our response was lost, so send another.
            FrameKind::Open if is_known => self.frame_pending = true,
            // The order matters: an open that gets here is a new connection, or one that was already dropped.
            FrameKind::Open if self.role == Role::Server && frame.number != self.number => {
                // A client has only one connection, so it has abandoned the previous one.
                self.handle_peer_close(now, sink);
                self.begin(State::AwaitingAccept, frame.number);
                if !is_listening {
                    self.abort();
                }
            }
            // The frame belongs to no current connection, so tell its sender to drop that one.
            FrameKind::Open | FrameKind::Data => self.pending_reset = Some(frame.number),
        }
    }

    /// The peer has dropped the connection. Delivers the remaining input, and then reports the close.
    fn handle_peer_close(&mut self, now: Instant, sink: &mut impl NetSink) {
        if let State::Open(conn) | State::Connecting(conn) = self.state {
            self.buffers.outgoing.clear();
            self.deliver(now, sink);
            sink.closed(now, conn);
        }
        self.state = State::Idle;
    }

    fn handle_data(&mut self, now: Instant, frame: &Frame<'_>, sink: &mut impl NetSink) {
        if let State::Connecting(conn) = self.state {
            self.state = State::Open(conn);
            self.retransmit_at = None;
            sink.connected(now, conn);
        }

        let Buffers { incoming, outgoing } = &mut *self.buffers;
        // Stream offsets wrap at 16 bits. An old acknowledgement gives a large difference, and is ignored.
        let newly_acked = usize::from(frame.received.wrapping_sub(self.acknowledged));
        if (1..=outgoing.len().min(WINDOW_BYTES)).contains(&newly_acked) {
            outgoing.drain(..newly_acked);
            self.acknowledged = frame.received;
            self.sent = self.sent.saturating_sub(newly_acked);
            self.progress_at = now;
            self.retransmit_at = (self.sent > 0).then(|| now + self.ack_timeout);
        }

        // Skip the bytes of a retransmission that we already have. For a frame after a gap, the
        // subtraction wraps to a large value, so the entire payload is skipped.
        let known = usize::from(self.received.wrapping_sub(frame.position));
        let new = frame.payload.get(known..).unwrap_or_default();
        // Core does not read after a close, so acknowledge and discard rather than stall the peer.
        if self.state == State::Closing || incoming.extend_from_slice(new).is_ok() {
            self.received = self.received.wrapping_add(new.len() as u16);
        }
        self.frame_pending |= !frame.payload.is_empty();

        self.deliver(now, sink);
    }

    /// Delivers a pending connection and any unconsumed input to core.
    pub(super) fn deliver(&mut self, now: Instant, sink: &mut impl NetSink) {
        if self.state == State::AwaitingAccept && sink.may_accept(now) {
            match sink.accept(now) {
                Some(conn) => self.state = State::Open(conn),
                None => self.abort(),
            }
        }

        let State::Open(conn) = self.state else { return };
        // Backpressure: a server gets no input while its output is backed up. A client always does, or
        // the two ends could deadlock.
        while !self.buffers.incoming.is_empty() && (conn == ConnId::CLIENT || !self.is_backed_up()) {
            let incoming = &mut self.buffers.incoming;
            match sink.bytes(now, conn, incoming).min(incoming.len()) {
                0 => break,
                consumed => drop(incoming.drain(..consumed)),
            }
        }
    }

    /// Applies the timers and returns the next frame, if one is due. A pending reset goes first.
    pub(super) fn next_frame(&mut self, now: Instant) -> Option<EncodedFrame> {
        // A closing connection ends once its output is acknowledged or has stalled. A deferred one then
        // begins.
        let is_drained = self.buffers.outgoing.is_empty();
        // No timer means that nothing is in flight, so this time does not count as a stall.
        if self.retransmit_at.is_none() {
            self.progress_at = now;
        }
        if self.state == State::Closing && (is_drained || now >= self.progress_at + LINGER) {
            self.abort();
        }
        if self.state == State::Idle
            && let Some((conn, number)) = self.next.take()
        {
            self.begin(State::Connecting(conn), number);
        }

        if let Some(number) = self.pending_reset.take() {
            self.last_reset = number;
            return Some(
                Frame {
                    number,
                    ..self.frame(FrameKind::Reset, &[])
                }
                .encode(),
            );
        }

        let kind = match self.state {
            State::Idle | State::AwaitingAccept => return None,
            State::Connecting(_) => FrameKind::Open,
            State::Open(_) | State::Closing => FrameKind::Data,
        };
        // After a timeout, go back to the first unacknowledged byte.
        if self.retransmit_at.is_some_and(|at| now >= at) {
            self.sent = 0;
            self.frame_pending = true;
            self.retransmit_at = Some(now + self.ack_timeout);
            self.retransmissions = self.retransmissions.wrapping_add(1);
        }

        debug_assert!(
            self.sent <= WINDOW_BYTES.min(self.buffers.outgoing.len()),
            "bytes in flight fit the send window"
        );
        let end = match kind {
            FrameKind::Data => (self.sent + PAYLOAD_BYTES_MAX).min(WINDOW_BYTES),
            FrameKind::Open | FrameKind::Reset => 0,
        };
        let payload = &self.buffers.outgoing[self.sent..end.min(self.buffers.outgoing.len())];
        if payload.is_empty() && !self.frame_pending && now < self.sent_at + KEEPALIVE_INTERVAL {
            return None;
        }

        let wire = self.frame(kind, payload).encode();
        if kind == FrameKind::Open || !payload.is_empty() {
            self.retransmit_at = Some(now + self.ack_timeout);
        }
        self.sent += payload.len();
        self.frame_pending = false;
        self.sent_at = now;
        Some(wire)
    }

    const fn frame<'p>(&self, kind: FrameKind, payload: &'p [u8]) -> Frame<'p> {
        Frame {
            kind,
            from: self.role,
            number: self.number,
            position: self.acknowledged.wrapping_add(self.sent as u16),
            received: self.received,
            payload,
        }
    }

    /// The next timer. Valid after [`next_frame`](Self::next_frame) has returned `None`.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.state {
            State::Idle => None,
            State::AwaitingAccept => Some(now + ACCEPT_INTERVAL),
            _ => earliest(&[self.retransmit_at, Some(self.sent_at + KEEPALIVE_INTERVAL)]),
        }
    }
}
