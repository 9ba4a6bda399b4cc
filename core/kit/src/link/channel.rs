//! One end of one connection: two streams of bytes that survive lost frames.
//!
//! The receiver takes bytes only in order, and says how far it has come. If that position stands
//! still, the sender sends everything after it again.

use heapless::Vec;
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::platform::net::NetSink;
use ostrakon_core::platform::time::earliest;
use ostrakon_core::{Closed, ConnId, Duration, Instant};

use super::frame::{Frame, Kind, PAYLOAD_BYTES_MAX, Role, Wire};

/// The most bytes that are sent and not acknowledged.
pub(super) const WINDOW_BYTES: usize = 4 * PAYLOAD_BYTES_MAX;
/// Room for a whole message, and for the frame that completes it.
const INCOMING_BYTES: usize = MESSAGE_BYTES_MAX + PAYLOAD_BYTES_MAX;
/// As `docs/firmware/porting.md#the-store` asks.
const OUTGOING_BYTES: usize = 4 * MESSAGE_BYTES_MAX;

/// A quiet connection sends a frame this often. A peer that has restarted answers with a reset.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A closed connection drops its output if the peer has acknowledged nothing for this long.
const LINGER: Duration = Duration::from_secs(3);
/// How often core is asked again about a connection that it cannot accept yet.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(5);

/// The buffers of a channel.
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
    /// The server waits until core accepts.
    Arrived,
    Open(ConnId),
    /// Core has closed the connection, and its output is still sent.
    Closing,
}

pub(super) struct Channel<'a> {
    role: Role,
    state: State,
    /// The number of this connection, or of the last one.
    number: u32,
    /// The connection that begins when the closed one has ended, and its number.
    next: Option<(ConnId, u32)>,
    /// The position of the first byte of the output.
    acknowledged: u16,
    /// How many bytes of the output were sent in this try.
    sent: usize,
    /// The position of the next byte of the input.
    received: u16,
    /// The peer waits for a frame.
    owes_frame: bool,
    /// The peer must hear that this connection is gone.
    owes_reset: Option<u32>,
    /// The number in the last reset that was sent.
    last_reset: u32,
    sent_at: Instant,
    /// When the peer last acknowledged something, or the output began.
    progress_at: Instant,
    /// When the bytes under way count as lost.
    repeat_at: Option<Instant>,
    /// How long an acknowledgement may take.
    patience: Duration,
    pub(super) repeats: u32,
    buffers: &'a mut Buffers,
}

impl<'a> Channel<'a> {
    pub(super) const fn new(role: Role, patience: Duration, buffers: &'a mut Buffers) -> Self {
        Self {
            role,
            state: State::Idle,
            number: 0,
            next: None,
            acknowledged: 0,
            sent: 0,
            received: 0,
            owes_frame: false,
            owes_reset: None,
            last_reset: 0,
            sent_at: Instant(0),
            progress_at: Instant(0),
            repeat_at: None,
            patience,
            repeats: 0,
            buffers,
        }
    }

    pub(super) fn bears(&self, conn: ConnId) -> bool {
        self.state == State::Open(conn) || self.state == State::Connecting(conn)
    }

    /// Whether this end sends frames with this number. The peer's end of the same role never does,
    /// because each client counts from a random start.
    pub(super) const fn sends(&self, number: u32) -> bool {
        number == self.number || number == self.last_reset
    }

    /// Whether the frame belongs to a connection of this channel, and so shows that the peer hears.
    pub(super) fn is_answered_by(&self, frame: &Frame<'_>) -> bool {
        frame.kind == Kind::Data && frame.number == self.number && self.state != State::Idle
    }

    pub(super) fn is_backed_up(&self) -> bool {
        self.buffers.outgoing.len() > MESSAGE_BYTES_MAX
    }

    fn begin(&mut self, state: State, number: u32) {
        (self.state, self.number, self.owes_frame) = (state, number, true);
        (self.acknowledged, self.sent, self.received, self.repeat_at) = (0, 0, 0, None);
        self.buffers.incoming.clear();
        self.buffers.outgoing.clear();
    }

    /// Begins a connection. The peer takes that as the end of the last one, so the output of a
    /// closed connection goes first.
    pub(super) fn connect(&mut self, conn: ConnId, number: u32) {
        self.next = (self.state == State::Closing).then_some((conn, number));
        if self.next.is_none() {
            self.begin(State::Connecting(conn), number);
        }
    }

    /// Ends this connection, if the channel has it, when its output has arrived.
    pub(super) fn close(&mut self, conn: ConnId) {
        self.next.take_if(|(next, _)| *next == conn);
        if self.state == State::Open(conn) {
            self.state = State::Closing;
        } else if self.state == State::Connecting(conn) {
            self.abort();
        }
    }

    /// Drops everything of the last mount.
    pub(super) fn restart(&mut self) {
        self.next = None;
        self.abort();
    }

    /// Ends the connection at once. Core is not told.
    fn abort(&mut self) {
        if core::mem::replace(&mut self.state, State::Idle) != State::Idle {
            self.owes_reset = Some(self.number);
        }
    }

    /// Turns away a connection that core has not accepted yet.
    pub(super) fn turn_away(&mut self) {
        if self.state == State::Arrived {
            self.abort();
        }
    }

    pub(super) fn queue(&mut self, message: &[u8]) -> Result<(), Closed> {
        let queued = self.buffers.outgoing.extend_from_slice(message);
        queued.map_err(|_| Closed).inspect_err(|_| self.abort())
    }

    /// Takes a frame of the other end.
    pub(super) fn take(&mut self, now: Instant, frame: &Frame<'_>, listens: bool, sink: &mut impl NetSink) {
        let is_known = frame.number == self.number && self.state != State::Idle;
        match frame.kind {
            Kind::Reset if is_known => self.end(now, sink),
            Kind::Reset => {}
            Kind::Data if is_known => self.take_data(now, frame, sink),
            // The answer to the first request was lost.
            Kind::Open if is_known => self.owes_frame = true,
            Kind::Open if self.role == Role::Server && frame.number != self.number => {
                // A client has one connection, so it has given the last one up.
                self.end(now, sink);
                self.begin(State::Arrived, frame.number);
                if !listens {
                    self.abort();
                }
            }
            Kind::Open | Kind::Data => self.owes_reset = Some(frame.number),
        }
    }

    /// The peer has dropped the connection.
    fn end(&mut self, now: Instant, sink: &mut impl NetSink) {
        if let State::Open(conn) | State::Connecting(conn) = self.state {
            self.buffers.outgoing.clear();
            self.offer(now, sink);
            sink.closed(now, conn);
        }
        self.state = State::Idle;
    }

    fn take_data(&mut self, now: Instant, frame: &Frame<'_>, sink: &mut impl NetSink) {
        if let State::Connecting(conn) = self.state {
            (self.state, self.repeat_at) = (State::Open(conn), None);
            sink.connected(now, conn);
        }
        let Buffers { incoming, outgoing } = &mut *self.buffers;
        let arrived = usize::from(frame.received.wrapping_sub(self.acknowledged));
        if (1..=outgoing.len().min(WINDOW_BYTES)).contains(&arrived) {
            outgoing.drain(..arrived);
            (self.acknowledged, self.sent) = (frame.received, self.sent.saturating_sub(arrived));
            self.progress_at = now;
            self.repeat_at = (self.sent > 0).then(|| now + self.patience);
        }
        // A repeated frame may begin with known bytes. A frame after a gap seems far too old.
        let known = usize::from(self.received.wrapping_sub(frame.position));
        let new = frame.payload.get(known..).unwrap_or_default();
        // Core reads no more after a close, and the peer must not wait for that.
        if self.state == State::Closing || incoming.extend_from_slice(new).is_ok() {
            self.received = self.received.wrapping_add(new.len() as u16);
        }
        self.owes_frame |= !frame.payload.is_empty();
        self.offer(now, sink);
    }

    /// Offers core a connection that has arrived, and the input that it has not consumed.
    pub(super) fn offer(&mut self, now: Instant, sink: &mut impl NetSink) {
        if self.state == State::Arrived && sink.may_accept(now) {
            match sink.accept(now) {
                Some(conn) => self.state = State::Open(conn),
                None => self.abort(),
            }
        }
        let State::Open(conn) = self.state else { return };
        // A server gets no input while its output is backed up. A client always does, because both
        // ends would otherwise wait for each other.
        while !self.buffers.incoming.is_empty() && (conn == ConnId::CLIENT || !self.is_backed_up()) {
            let incoming = &mut self.buffers.incoming;
            match sink.bytes(now, conn, incoming).min(incoming.len()) {
                0 => break,
                consumed => drop(incoming.drain(..consumed)),
            }
        }
    }

    /// The next frame to send.
    pub(super) fn next_frame(&mut self, now: Instant) -> Option<Wire> {
        let is_sent = self.buffers.outgoing.is_empty();
        if self.repeat_at.is_none() {
            self.progress_at = now;
        }
        if self.state == State::Closing && (is_sent || now >= self.progress_at + LINGER) {
            self.abort();
        }
        if let Some((conn, number)) = self.next.take_if(|_| self.state == State::Idle) {
            self.begin(State::Connecting(conn), number);
        }
        if let Some(number) = self.owes_reset.take() {
            self.last_reset = number;
            return Some(
                Frame {
                    number,
                    ..self.frame(Kind::Reset, &[])
                }
                .encode(),
            );
        }
        let kind = match self.state {
            State::Idle | State::Arrived => return None,
            State::Connecting(_) => Kind::Open,
            State::Open(_) | State::Closing => Kind::Data,
        };
        if self.repeat_at.is_some_and(|at| now >= at) {
            (self.sent, self.owes_frame, self.repeat_at) = (0, true, Some(now + self.patience));
            self.repeats = self.repeats.wrapping_add(1);
        }
        let end = match kind {
            Kind::Data => (self.sent + PAYLOAD_BYTES_MAX).min(WINDOW_BYTES),
            Kind::Open | Kind::Reset => 0,
        };
        let payload = &self.buffers.outgoing[self.sent..end.min(self.buffers.outgoing.len())];
        if payload.is_empty() && !self.owes_frame && now < self.sent_at + PROBE_INTERVAL {
            return None;
        }
        let wire = self.frame(kind, payload).encode();
        if kind == Kind::Open || !payload.is_empty() {
            self.repeat_at = Some(now + self.patience);
        }
        (self.sent, self.owes_frame, self.sent_at) = (self.sent + payload.len(), false, now);
        Some(wire)
    }

    const fn frame<'p>(&self, kind: Kind, payload: &'p [u8]) -> Frame<'p> {
        Frame {
            kind,
            from: self.role,
            number: self.number,
            position: self.acknowledged.wrapping_add(self.sent as u16),
            received: self.received,
            payload,
        }
    }

    /// When there is work again, after [`next_frame`](Self::next_frame) has returned `None`.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.state {
            State::Idle => None,
            State::Arrived => Some(now + ACCEPT_INTERVAL),
            _ => earliest(&[self.repeat_at, Some(self.sent_at + PROBE_INTERVAL)]),
        }
    }
}
