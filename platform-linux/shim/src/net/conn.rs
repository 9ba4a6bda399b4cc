//! One connection, with its input that core has not consumed and its output that the peer has not
//! read.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;

use mio::net::TcpStream;
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::platform::net::{Closed, ConnId};

use crate::sys::kernel;

/// Size of one read, and the most unconsumed input of a connection. Core consumes whole messages,
/// so one message is enough. More saves system calls.
pub(super) const INPUT_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// The same for a connection with a stream, whose peer sends many frames in a row.
pub(super) const STREAM_INPUT_BYTES_MAX: usize = 64 * MESSAGE_BYTES_MAX;

/// The most output for a peer that does not read. Input pauses while more than
/// [`MESSAGE_BYTES_MAX`] of output waits, so answers cannot pile up. If other messages reach this
/// limit, the peer counts as dead.
const OUTPUT_BYTES_MAX: usize = 64 * MESSAGE_BYTES_MAX;

/// A stream gets room while less output than this is queued. The rest is for short messages.
const STREAM_BYTES_MAX: usize = OUTPUT_BYTES_MAX / 2;

/// The most unsent output of a stream in the kernel. A ping or its answer waits behind it.
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// The most input that is discarded when a connection is closed. Closing a socket with unread input
/// resets the connection, and the peer could lose the last answer.
const DISCARD_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Conn {
    pub(super) stream: TcpStream,
    /// Whether the TCP handshake still runs.
    pub(super) connecting: bool,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Whether the socket may have more to read. The system reports readiness only once.
    readable: bool,
    /// Whether the peer has ended the connection. No further readiness follows, so the input is
    /// read to its end.
    ending: bool,
    /// Whether output was sent since input was last offered. Core may now consume input that it
    /// refused before.
    relieved: bool,
    /// Set if writing failed. The input is still read first, because it may contain the answer.
    broken: bool,
    /// Whether the reporter has this connection too.
    pub(super) reported: bool,
    /// Whether input pauses while output waits. A client always reads. Otherwise both ends of a
    /// stream could wait for each other.
    pauses: bool,
    /// Whether the last flush has left output behind.
    is_full: bool,
    /// Whether a stream was refused room, and has had no turn since.
    wants_room: bool,
    has_stream: bool,
}

/// Result of looking at a connection's input.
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
        // Without this, a small message could wait for an acknowledgement. If it fails, the
        // connection works, but slower.
        let _ = stream.set_nodelay(true);
        Self {
            stream,
            connecting,
            input: Vec::new(),
            output: Vec::new(),
            readable: true,
            ending: false,
            relieved: false,
            broken: false,
            reported: false,
            pauses: id != ConnId::CLIENT,
            is_full: false,
            wants_room: false,
            has_stream: false,
        }
    }

    pub(super) fn set_readable(&mut self, ending: bool) {
        self.readable = true;
        self.ending |= ending;
    }

    const fn input_bytes_max(&self) -> usize {
        if self.has_stream {
            STREAM_INPUT_BYTES_MAX
        } else {
            INPUT_BYTES_MAX
        }
    }

    /// Whether there is something to do before the socket is ready again.
    pub(super) fn has_work(&self) -> bool {
        let unread = self.readable && self.input.len() < self.input_bytes_max();
        let unconsumed = self.relieved && !self.input.is_empty();
        !self.connecting && (self.broken || !self.is_backed_up() && (unread || unconsumed))
    }

    /// Whether core has left input unconsumed: an incomplete message, or one that it has no room
    /// for.
    pub(super) fn is_stalled(&self) -> bool {
        !self.input.is_empty()
    }

    /// Whether more output than one message waits. `Mount::handle_bytes` must not get input then.
    fn is_backed_up(&self) -> bool {
        self.pauses && self.output.len() > MESSAGE_BYTES_MAX
    }

    /// Whether a frame of a stream may be queued now.
    pub(super) fn has_room(&mut self) -> bool {
        if !std::mem::replace(&mut self.has_stream, true) {
            // If this fails, pings wait longer on a slow network.
            let _ = kernel::limit_unsent(&self.stream, UNSENT_BYTES_MAX);
        }
        self.wants_room = self.is_full || self.output.len() >= STREAM_BYTES_MAX;
        !self.wants_room
    }

    /// Whether a stream that was refused has room after a flush. Says so only once.
    pub(super) fn take_room(&mut self) -> bool {
        !self.is_full && std::mem::take(&mut self.wants_room)
    }

    /// Offers the kept input, then reads once and offers that. `scratch` has
    /// [`STREAM_INPUT_BYTES_MAX`] bytes.
    pub(super) fn look(
        &mut self,
        scratch: &mut [u8],
        mut offer: impl FnMut(&mut [u8]) -> usize,
    ) -> InputState {
        if !self.is_backed_up() && !self.input.is_empty() {
            self.relieved = false;
            let mut kept = std::mem::take(&mut self.input);
            self.offer_all(&mut kept, &mut offer);
        }
        let may_read = !self.is_backed_up() && self.readable && self.input.len() < self.input_bytes_max();
        if may_read && self.read_once(scratch, &mut offer) == Err(Closed) {
            return InputState::Closed;
        }
        match self.broken {
            true => InputState::Closed,
            false if self.has_work() => InputState::More,
            false => InputState::Idle,
        }
    }

    fn read_once(
        &mut self,
        scratch: &mut [u8],
        offer: &mut impl FnMut(&mut [u8]) -> usize,
    ) -> Result<(), Closed> {
        let (kept, most) = (self.input.len(), self.input_bytes_max());
        scratch[..kept].copy_from_slice(&self.input);
        match self.stream.read(&mut scratch[kept..most]) {
            Ok(0) => Err(Closed),
            Ok(count) => {
                // A read that did not fill its buffer has taken everything. The system will report
                // later input, so a second read is not needed.
                self.readable = self.ending || kept + count == most;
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

    /// Queues a message for the next [`flush`](Self::flush). `false` if too much output waits
    /// already.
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
                Ok(0) => self.broken = true,
                Ok(count) => sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => self.broken = true,
            }
            if self.broken {
                sent = self.output.len();
                self.readable = true;
            }
        }
        self.relieved |= sent > 0;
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
        if self.connecting || self.broken {
            return;
        }
        let _ = self.stream.shutdown(Shutdown::Write);
        for _ in 0..DISCARD_BYTES_MAX / INPUT_BYTES_MAX {
            match self.stream.read(&mut scratch[..INPUT_BYTES_MAX]) {
                Ok(count) if count > 0 => {}
                _ => break,
            }
        }
    }
}
