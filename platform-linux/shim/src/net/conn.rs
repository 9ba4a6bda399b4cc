//! Buffering and backpressure for one of `Net`'s non-blocking connections.
//!
//! It keeps the input that core has not consumed, and the output that the socket has not accepted.
//! Besides short control messages such as pings, a connection may carry a *stream*: core's bulk transfer
//! of frames, as for the store. A stream is throttled so that it does not crowd them out.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;

use mio::net::TcpStream;
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::{Closed, ConnId};

use super::local;
use crate::sys::kernel;

/// The read size, and the limit on unconsumed input. Core consumes whole messages, so one would suffice,
/// but more saves system calls.
pub(super) const INPUT_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// The same for a connection with a stream, whose peer sends many frames in a row.
pub(super) const STREAM_INPUT_BYTES_MAX: usize = 256 * MESSAGE_BYTES_MAX;

/// The limit on buffered output. Input pauses above [`MESSAGE_BYTES_MAX`] of output, so responses cannot
/// pile up. If other messages reach this limit, the peer is considered dead.
const OUTPUT_BYTES_MAX: usize = 256 * MESSAGE_BYTES_MAX;

/// Stream frames are accepted while less output than this is queued. Control messages wait behind them.
const STREAM_BYTES_MAX: usize = 32 * MESSAGE_BYTES_MAX;

/// The same for a Unix socket, which is never slow. Each write wakes the peer, so larger ones are cheaper.
const LOCAL_STREAM_BYTES_MAX: usize = OUTPUT_BYTES_MAX / 2;

/// The limit on a stream's unsent bytes in the kernel, because pings and their replies queue behind them.
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// How much input is drained before closing. Closing a socket with unread input resets the connection,
/// and the peer could lose the last response.
const DISCARD_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Conn {
    pub(super) stream: TcpStream,
    /// Whether the TCP handshake is in progress.
    pub(super) connecting: bool,
    /// Whether the socket is registered for writability.
    pub(super) is_polled_for_space: bool,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Whether the socket may have more to read. Readiness is edge-triggered, so it must be remembered.
    readable: bool,
    /// Whether the poll has reported a close or an error. No further event follows, so read until EOF.
    peer_closed: bool,
    /// Whether output was sent since input was last offered. Core may now consume input that it
    /// refused before.
    should_retry_input: bool,
    /// Set if a write failed. Input is still read before closing, because it may contain the response.
    write_failed: bool,
    /// Whether the reporter process holds a duplicate of this socket.
    pub(super) shared_with_reporter: bool,
    /// Whether input pauses while output is backed up. The client end always reads, because otherwise the
    /// two ends of a stream could deadlock.
    applies_backpressure: bool,
    /// Whether the last flush left unsent output.
    is_full: bool,
    /// Whether a stream frame was refused, so that core must be polled again once there is space.
    is_stream_blocked: bool,
    /// The limit on queued stream frames, once there is a stream.
    stream_bytes_max: Option<usize>,
}

/// The result of `Conn::poll_input`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InputState {
    /// Nothing to do until the socket is ready again.
    Idle,
    /// There may be more to read.
    More,
    /// The connection is closed.
    Closed,
}

impl Conn {
    pub(super) fn new(id: ConnId, stream: TcpStream, connecting: bool) -> Self {
        // Nagle's algorithm would delay small messages. A failure here costs only latency.
        let _ = stream.set_nodelay(true);
        Self {
            stream,
            connecting,
            is_polled_for_space: connecting,
            input: Vec::new(),
            output: Vec::new(),
            readable: true,
            peer_closed: false,
            should_retry_input: false,
            write_failed: false,
            shared_with_reporter: false,
            applies_backpressure: id != ConnId::CLIENT,
            is_full: false,
            is_stream_blocked: false,
            stream_bytes_max: None,
        }
    }

    pub(super) fn set_readable(&mut self, peer_closed: bool) {
        self.readable = true;
        self.peer_closed |= peer_closed;
    }

    pub(super) const fn awaits_space(&self) -> bool {
        self.connecting || self.is_full
    }

    const fn input_bytes_max(&self) -> usize {
        if self.stream_bytes_max.is_some() {
            STREAM_INPUT_BYTES_MAX
        } else {
            INPUT_BYTES_MAX
        }
    }

    /// Whether progress is possible without another readiness event.
    pub(super) fn has_work(&self) -> bool {
        let unread = self.readable && self.input.len() < self.input_bytes_max();
        let unconsumed = self.should_retry_input && !self.input.is_empty();
        !self.connecting && (self.write_failed || (!self.is_backed_up() && (unread || unconsumed)))
    }

    /// Whether core has left input unconsumed: an incomplete message, or one that it cannot accept yet.
    pub(super) fn is_stalled(&self) -> bool {
        !self.input.is_empty()
    }

    /// Whether input is paused, because more than one message of output is queued. `Mount::handle_bytes`
    /// must not be called then.
    fn is_backed_up(&self) -> bool {
        self.applies_backpressure && self.output.len() > MESSAGE_BYTES_MAX
    }

    /// Whether a stream frame may be queued now. The first call switches to the limits for streams.
    pub(super) fn can_queue_frame(&mut self) -> bool {
        let bytes_max = *self
            .stream_bytes_max
            .get_or_insert_with(|| prepare_for_stream(&self.stream));
        self.is_stream_blocked = self.is_full || self.output.len() >= bytes_max;
        !self.is_stream_blocked
    }

    /// Returns `true` once when a flush has unblocked the stream.
    pub(super) fn take_unblocked(&mut self) -> bool {
        !self.is_full && std::mem::take(&mut self.is_stream_blocked)
    }

    /// Offers the buffered input to core, then reads once and offers that. `offer` returns the bytes
    /// consumed. `scratch` must have [`STREAM_INPUT_BYTES_MAX`] bytes.
    pub(super) fn poll_input(
        &mut self,
        scratch: &mut [u8],
        mut offer: impl FnMut(&mut [u8]) -> usize,
    ) -> InputState {
        if !self.is_backed_up() && !self.input.is_empty() {
            self.should_retry_input = false;
            let mut kept = std::mem::take(&mut self.input);
            self.offer_all(&mut kept, &mut offer);
        }

        let may_read = !self.is_backed_up() && self.readable && self.input.len() < self.input_bytes_max();
        if may_read && self.read_once(scratch, &mut offer) == Err(Closed) {
            return InputState::Closed;
        }

        if self.write_failed {
            InputState::Closed
        } else if self.has_work() {
            InputState::More
        } else {
            InputState::Idle
        }
    }

    fn read_once(
        &mut self,
        scratch: &mut [u8],
        offer: &mut impl FnMut(&mut [u8]) -> usize,
    ) -> Result<(), Closed> {
        let kept = self.input.len();
        let limit = self.input_bytes_max();
        // Put the unconsumed input before the new bytes, so that core sees a split message in one piece.
        scratch[..kept].copy_from_slice(&self.input);

        match self.stream.read(&mut scratch[kept..limit]) {
            Ok(0) => Err(Closed),
            Ok(count) => {
                // A short read has drained the socket. New input raises a new event, so there is no need
                // to read until `WouldBlock`.
                self.readable = self.peer_closed || kept + count == limit;
                self.offer_all(&mut scratch[..kept + count], offer);
                Ok(())
            }
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock => {
                    self.readable = false;
                    Ok(())
                }
                ErrorKind::Interrupted => Ok(()),
                _ => Err(Closed),
            },
        }
    }

    fn offer_all(&mut self, bytes: &mut [u8], offer: &mut impl FnMut(&mut [u8]) -> usize) {
        let mut rest = bytes;
        while !rest.is_empty() {
            let consumed = offer(rest);
            assert!(consumed <= rest.len(), "nobody consumes more than was offered");
            if consumed == 0 {
                break;
            }
            rest = &mut rest[consumed..];
        }

        // An empty `Vec` needs no memory, which matters for idle connections.
        self.input = rest.to_vec();
    }

    /// Queues a message for the next [`flush`](Self::flush). Returns `false` if the buffer is full.
    pub(super) fn queue(&mut self, message: &[u8]) -> bool {
        let fits = self.output.len() + message.len() <= OUTPUT_BYTES_MAX;
        if fits {
            self.output.extend_from_slice(message);
        }
        fits
    }

    /// Sends as much as the socket accepts.
    pub(super) fn flush(&mut self) {
        if self.connecting {
            return;
        }

        let mut sent = 0;
        while sent < self.output.len() {
            match self.stream.write(&self.output[sent..]) {
                Ok(0) => self.write_failed = true,
                Ok(count) => sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => self.write_failed = true,
            }
            // Discard the output, but read once more: the peer may have responded before it closed.
            if self.write_failed {
                sent = self.output.len();
                self.readable = true;
            }
        }

        self.should_retry_input |= sent > 0;
        self.is_full = sent < self.output.len();
        if sent == self.output.len() {
            self.output = Vec::new();
        } else {
            self.output.drain(..sent);
        }
    }

    /// Tries once more to send the output, and then shuts the connection down.
    pub(super) fn finish(&mut self, scratch: &mut [u8]) {
        self.flush();
        if self.connecting || self.write_failed {
            return;
        }

        let _ = self.stream.shutdown(Shutdown::Write);
        // Discard unread input, which would make the close reset the connection.
        for _ in 0..DISCARD_BYTES_MAX / INPUT_BYTES_MAX {
            match self.stream.read(&mut scratch[..INPUT_BYTES_MAX]) {
                Ok(count) if count > 0 => {}
                _ => break,
            }
        }
    }
}

/// Returns the limit on queued stream frames.
fn prepare_for_stream(socket: &TcpStream) -> usize {
    if local::is_local(socket) {
        return LOCAL_STREAM_BYTES_MAX;
    }

    // If this fails, pings wait longer on a slow network.
    let _ = kernel::limit_unsent(socket, UNSENT_BYTES_MAX);
    STREAM_BYTES_MAX
}
