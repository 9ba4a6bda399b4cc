//! A point-to-point network for two controllers over one byte stream, such as a UART.
//!
//! The link retransmits lost or corrupt frames, and closes its connections when the peer restarts. Either
//! controller can be the other's client, so it multiplexes two channels. It ignores addresses, because
//! every connection goes to the peer.
//!
//! A *probe* is a frame outside any connection, by which `LinkMonitor` checks that the peer responds.

mod blocking_write;
mod channel;
mod frame;
mod monitor;

/// The version of `embedded-io` whose traits a port must implement.
pub use embedded_io;
use embedded_io::{Read, ReadReady, Write, WriteReady};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::platform::earliest;
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetRequest, NetSink};

use crate::{Error, LinkState, Network};
pub use blocking_write::BlockingWrite;
use channel::{Buffers, Channel, WINDOW_BYTES};
use frame::{EncodedFrame, Frame, PAYLOAD_BYTES_MAX, Role, WIRE_BYTES_MAX};
use monitor::LinkMonitor;

/// Minimum line speed. On a slower line, a handshake comes too close to core's timeouts.
pub const BITS_PER_SECOND_MIN: u32 = 9_600;
/// Includes the start bit and the stop bit.
const BITS_PER_BYTE: u32 = 10;

/// Allowance for the peer to process a frame, on top of the transmission time.
const RESPONSE_TIME: Duration = Duration::from_millis(30);
/// Bytes that may cross the line before an acknowledgement arrives: one window, plus one peer frame.
const ROUND_TRIP_BYTES: usize = (WINDOW_BYTES / PAYLOAD_BYTES_MAX + 1) * WIRE_BYTES_MAX;
/// Initial retry delay for a full or failing port, in byte times.
const RETRY_BYTES: u64 = 4;
/// The retry delay doubles up to this limit, so that the board can sleep.
const RETRY_TIME_MAX: Duration = Duration::from_millis(8);

/// Limits the input per event loop iteration, so that line noise cannot starve disk I/O.
const READS_PER_TURN: usize = 256;
const READ_BYTES: usize = 32;

/// The memory of a link, about 11 KiB.
pub struct LinkMemory {
    buffers: [Buffers; 2],
    message: [u8; MESSAGE_BYTES_MAX],
}

impl LinkMemory {
    /// The initial value for a static.
    pub const EMPTY: Self = Self {
        buffers: [Buffers::EMPTY; 2],
        message: [0; MESSAGE_BYTES_MAX],
    };
}

/// Link statistics. All counters wrap.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Counters {
    /// Intact frames received from the peer.
    pub good_frames: u32,
    /// Frames that were corrupt, truncated or of another protocol version.
    pub damaged_frames: u32,
    /// Retransmissions, caused by frame loss or a full receive buffer at the peer.
    #[doc(alias = "retransmissions")]
    pub repeats: u32,
    /// Port errors, such as overruns.
    pub port_errors: u32,
    /// This controller's own frames that the line looped back.
    pub echoed_frames: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flush {
    /// The port needs no `flush`.
    Disabled,
    Done,
    /// The port holds unflushed bytes.
    Due,
}

/// A [`Network`] over a byte stream to the other controller. A received byte must wake
/// [`Board::sleep`](crate::Board::sleep).
///
/// The link reads and writes only when the port is ready. After writing it calls the port's `flush`,
/// which blocks the event loop until it returns. Wrap a port without `WriteReady` in [`BlockingWrite`].
pub struct Link<'a, P> {
    port: P,
    /// The client and server channels, indexed by `Role`.
    channels: [Channel<'a>; 2],
    message: &'a mut [u8],
    is_listening: bool,
    /// The latest outgoing connection number. It starts at random, so that it differs after a restart.
    conn_number: u32,
    /// Bytes received since the last zero delimiter. `None` while discarding an oversized frame.
    incoming: Option<EncodedFrame>,
    /// The part of the current frame that the port has not accepted yet.
    outgoing: EncodedFrame,
    /// When to read again, if the last read hit its limit or failed.
    read_at: Option<Instant>,
    /// Round-robin state: whether the server channel was the last one polled for a frame.
    server_polled_last: bool,
    flush: Flush,
    /// The current backoff for a full or failing port.
    retry: Duration,
    byte_time: Duration,
    monitor: LinkMonitor,
    counters: Counters,
}

impl<'a, P: Read + ReadReady + Write + WriteReady> Link<'a, P> {
    /// Creates a link on a configured port. The line speed determines the retransmission timeout.
    ///
    /// The event loop waits for the port's `flush` after writing. If that can hang while the cable is
    /// unplugged, as with flow control, use [`without_flush`](Self::without_flush).
    ///
    /// # Errors
    /// If the line is slower than [`BITS_PER_SECOND_MIN`].
    pub fn new(port: P, bits_per_second: u32, memory: &'a mut LinkMemory) -> Result<Self, Error> {
        if bits_per_second < BITS_PER_SECOND_MIN {
            return Err(Error::LineSpeed(bits_per_second));
        }

        let byte_time = Duration((BITS_PER_BYTE * 1_000_000).div_ceil(bits_per_second).into());
        let ack_timeout = RESPONSE_TIME + byte_time.times(ROUND_TRIP_BYTES as u64);
        let [client, server] = &mut memory.buffers;
        Ok(Self {
            port,
            channels: [
                Channel::new(Role::Client, ack_timeout, client),
                Channel::new(Role::Server, ack_timeout, server),
            ],
            message: &mut memory.message,
            is_listening: false,
            conn_number: 0,
            incoming: Some(EncodedFrame::new()),
            outgoing: EncodedFrame::new(),
            read_at: None,
            server_polled_last: false,
            flush: Flush::Done,
            retry: Duration::ZERO,
            byte_time,
            monitor: LinkMonitor::NEW,
            counters: Counters::default(),
        })
    }

    /// Disables calls to `flush`. Use this if the port transmits without it and its `flush` can block for
    /// long, for example because of flow control.
    #[must_use]
    pub const fn without_flush(mut self) -> Self {
        self.flush = Flush::Disabled;
        self
    }

    /// The port.
    pub const fn port(&mut self) -> &mut P {
        &mut self.port
    }

    /// The link statistics. Many corrupt frames and no good ones indicate a baud rate mismatch.
    pub const fn counters(&self) -> Counters {
        let [client, server] = &self.channels;
        Counters {
            repeats: client.retransmissions.wrapping_add(server.retransmissions),
            ..self.counters
        }
    }

    fn find(&mut self, conn: ConnId) -> Option<&mut Channel<'a>> {
        self.channels.iter_mut().find(|channel| channel.carries(conn))
    }

    /// Accumulates a frame. At the zero delimiter, decodes it, updates the link state, and passes it to
    /// the channel with the opposite role.
    fn handle_byte(&mut self, now: Instant, byte: u8, sink: &mut impl NetSink) {
        if byte != 0 {
            // If the frame overflows its buffer, `incoming` becomes `None` until the next delimiter.
            self.incoming.take_if(|wire| wire.push(byte).is_err());
            return;
        }

        let mut wire = self.incoming.replace(EncodedFrame::new());
        if wire.as_ref().is_some_and(|wire| wire.is_empty()) {
            return;
        }
        let Some(frame) = wire.as_mut().and_then(|wire| Frame::decode(wire)) else {
            return increment(&mut self.counters.damaged_frames);
        };

        let to = match frame.from {
            Role::Client => Role::Server,
            Role::Server => Role::Client,
        };
        // A frame with this board's own role and number has come back over a looped line.
        let is_probe = self.monitor.matches_probe(&frame);
        if (is_probe && frame.from == Role::Client)
            || self.channels[frame.from as usize].uses_number(frame.number)
        {
            increment(&mut self.counters.echoed_frames);
            self.monitor.record_echo(now);
        } else {
            increment(&mut self.counters.good_frames);
            if is_probe || self.channels[to as usize].is_peer_response(&frame) {
                self.monitor.record_response(now);
            }
        }

        // Deliver apparent echoes too: a peer that drew the same seed is indistinguishable from one.
        if !is_probe {
            self.channels[to as usize].handle_frame(now, &frame, self.is_listening, sink);
        }
    }

    /// Reads a bounded amount without blocking. Returns when to read again if no interrupt occurs.
    fn read(&mut self, now: Instant, sink: &mut impl NetSink) -> Option<Instant> {
        let mut bytes = [0; READ_BYTES];
        for _ in 0..READS_PER_TURN {
            let ready = self.port.read_ready();
            match ready.and_then(|ready| if ready { self.port.read(&mut bytes) } else { Ok(0) }) {
                Ok(0) => return None,
                Ok(length) => {
                    self.retry = Duration::ZERO;
                    for &byte in bytes.iter().take(length) {
                        self.handle_byte(now, byte, sink);
                    }
                }
                Err(_) => {
                    increment(&mut self.counters.port_errors);
                    return Some(self.retry_at(now));
                }
            }
        }
        Some(now)
    }

    /// Writes without blocking. Returns whether the port accepted any bytes.
    fn write(&mut self) -> bool {
        let ready = self.port.write_ready();
        let written = ready.and_then(|ready| {
            if ready {
                self.port.write(&self.outgoing)
            } else {
                Ok(0)
            }
        });
        let length = written.unwrap_or_else(|_| {
            increment(&mut self.counters.port_errors);
            0
        });

        self.outgoing.drain(..length.min(self.outgoing.len()));
        if length > 0 {
            if self.flush == Flush::Done {
                self.flush = Flush::Due;
            }
            self.retry = Duration::ZERO;
        }
        length > 0
    }

    /// Writes frames while the port accepts them. Returns whether all were written.
    fn write_frames(&mut self, now: Instant) -> bool {
        // The loop terminates, because each channel has at most one window to send.
        loop {
            if self.outgoing.is_empty() {
                let Some(wire) = self.next_frame(now) else {
                    return true;
                };
                self.outgoing = wire;
            }
            if !self.write() {
                return false;
            }
        }
    }

    /// Increases the backoff, and returns when to try the port again.
    fn retry_at(&mut self, now: Instant) -> Instant {
        let doubled = self.retry.times(2).min(RETRY_TIME_MAX);
        self.retry = doubled.max(self.byte_time.times(RETRY_BYTES));
        now + self.retry
    }

    /// The next frame to send. The channels alternate, and a probe goes only if neither has a frame.
    fn next_frame(&mut self, now: Instant) -> Option<EncodedFrame> {
        let frame = (0..self.channels.len()).find_map(|_| {
            self.server_polled_last = !self.server_polled_last;
            self.channels[usize::from(self.server_polled_last)].next_frame(now)
        });
        frame.or_else(|| self.monitor.next_frame())
    }
}

const fn increment(counter: &mut u32) {
    *counter = counter.wrapping_add(1);
}

impl<P: Read + ReadReady + Write + WriteReady> Network for Link<'_, P> {
    fn restart(&mut self, seed: u64) {
        self.is_listening = false;
        self.conn_number = seed as u32;
        self.monitor.restart(self.conn_number);
        for channel in &mut self.channels {
            channel.restart();
        }
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(_) => self.is_listening = true,
            NetRequest::Unlisten => {
                self.is_listening = false;
                self.channels[Role::Server as usize].reject_pending();
            }
            NetRequest::Connect(conn, _) => {
                // Skip 0, which an unused server channel would mistake for its previous connection.
                self.conn_number = self.conn_number.wrapping_add(1).max(1);
                self.channels[Role::Client as usize].connect(conn, self.conn_number);
            }
            NetRequest::Close(conn) => {
                for channel in &mut self.channels {
                    channel.close(conn);
                }
            }
        }
        Ok(())
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let channel = self.channels.iter_mut().find(|channel| channel.carries(conn));
        let message = self.message.get(..length).ok_or(Closed)?;
        channel.map_or(Ok(()), |channel| channel.queue(message))
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.find(conn).is_some_and(|channel| !channel.is_backed_up())
    }

    fn flush(&mut self, now: Instant) -> Option<Instant> {
        let more = self.read_at;
        let is_written = self.write_frames(now);
        // Flush even after a partial frame, because a full port may drain only in `flush`.
        if self.flush == Flush::Due {
            match self.port.flush() {
                Ok(()) => self.flush = Flush::Done,
                Err(_) => increment(&mut self.counters.port_errors),
            }
        }
        if !is_written || self.flush == Flush::Due {
            return more.or_else(|| Some(self.retry_at(now)));
        }

        let [client, server] = &self.channels;
        let probe = Some(self.monitor.probe_at);
        earliest(&[more, probe, client.next_deadline(now), server.next_deadline(now)])
    }

    fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        self.read_at = self.read(now, sink);
        for channel in &mut self.channels {
            channel.deliver(now, sink);
        }
        self.monitor.poll(now);
    }

    fn is_point_to_point(&self) -> bool {
        true
    }

    fn link_state(&self) -> Option<LinkState> {
        self.monitor.state
    }
}
