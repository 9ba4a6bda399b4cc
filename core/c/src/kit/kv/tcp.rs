//! Implements the kit's `Network` on non-blocking C socket callbacks, for `ostrakon_kv_start_tcp`. It
//! adds per-connection buffering, backpressure and a lingering close. A *turn* is one event loop
//! iteration.

use core::ffi::c_void;
use core::mem::offset_of;

use ::ostrakon_kit::Network;
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetRequest, NetSink};

use crate::convert::{check_pointer, read_callbacks};
use crate::kit::error::KitOutcome;
use crate::{ostrakon_address, ostrakon_kv_error};

/// Memory per connection. See `OSTRAKON_KV_TCP`.
pub const OSTRAKON_TCP_CONNECTION_BYTES: usize = 5184;

/// One outgoing connection, one from the peer, and a stale one from the peer's previous boot.
const CONNECTIONS_MIN: usize = 3;

/// Holds a maximum-size message and a store frame, with space left for short messages.
const OUTGOING_BYTES: usize = 4 * MESSAGE_BYTES_MAX;
/// Limits the reads per connection and turn, so that a flood cannot starve disk I/O.
const READS_PER_TURN: usize = 8;
/// Poll interval for a socket that is connecting or has unsent output.
const RETRY: Duration = Duration::from_millis(5);
/// How long a closed connection may take to pass its last output to the stack.
const LINGER: Duration = Duration::from_secs(3);

/// Socket callbacks for your TCP stack, such as lwIP. The kit copies this structure, and does all
/// buffering and flow control. All callbacks are required, and none may block or call into the kit.
///
/// A socket is any non-negative number. Disable Nagle's algorithm on each. Incoming data and connections
/// must wake the board's `sleep`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_tcp {
    /// Passed to every callback; may be null.
    pub context: *mut c_void,
    /// Returns a socket that listens on `address`, or -1. Enable address reuse (SO_REUSEADDR) if the stack
    /// has it. After -1 the node warns with CANNOT_LISTEN, and tries again, also as a standby.
    pub listen: unsafe extern "C" fn(context: *mut c_void, address: *const ostrakon_address) -> i32,
    /// Accepts a pending connection and returns its socket, or -1 if there is none.
    pub accept: unsafe extern "C" fn(context: *mut c_void, listener: i32) -> i32,
    /// Begins to connect. Returns the socket, or -1.
    pub connect: unsafe extern "C" fn(context: *mut c_void, address: *const ostrakon_address) -> i32,
    /// Polls a socket from `connect`. Returns 1 if connected, 0 while in progress, or -1 on failure.
    pub is_connected: unsafe extern "C" fn(context: *mut c_void, socket: i32) -> i32,
    /// Reads up to `length` bytes. Returns the count, 0 if none are available, or -1 if the connection
    /// has closed.
    pub read: unsafe extern "C" fn(context: *mut c_void, socket: i32, bytes: *mut u8, length: usize) -> i32,
    /// Sends or queues at most `length` bytes. Returns as `read` does.
    pub write:
        unsafe extern "C" fn(context: *mut c_void, socket: i32, bytes: *const u8, length: usize) -> i32,
    /// Closes a socket. Queued data must still be sent. Called once per socket, unless that is aborted.
    pub close: unsafe extern "C" fn(context: *mut c_void, socket: i32),
    /// Resets a connection: discards all queued data, and frees the socket at once. The node calls it instead
    /// of `close` when it gives up a connection, for example because the peer has stopped responding.
    pub abort: unsafe extern "C" fn(context: *mut c_void, socket: i32),
    /// Returns nonzero while the interface has a carrier and its address. Polled in each turn. A leader
    /// without them hands over to a controller that has them.
    pub has_carrier: unsafe extern "C" fn(context: *mut c_void) -> i32,
}

/// Offsets of the callbacks that must not be null.
const REQUIRED: [usize; 9] = [
    offset_of!(ostrakon_tcp, listen),
    offset_of!(ostrakon_tcp, accept),
    offset_of!(ostrakon_tcp, connect),
    offset_of!(ostrakon_tcp, is_connected),
    offset_of!(ostrakon_tcp, read),
    offset_of!(ostrakon_tcp, write),
    offset_of!(ostrakon_tcp, close),
    offset_of!(ostrakon_tcp, abort),
    offset_of!(ostrakon_tcp, has_carrier),
];

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum ConnState {
    Free = 0,
    Connecting(ConnId),
    Open(ConnId),
    /// Closed by core, and draining its output until this deadline, which the next `flush` sets.
    Lingering(Option<Instant>),
}

/// All-zero memory is a valid, free connection.
struct Connection {
    state: ConnState,
    socket: i32,
    has_failed: bool,
    incoming_bytes: usize,
    outgoing_bytes: usize,
    incoming: [u8; MESSAGE_BYTES_MAX],
    outgoing: [u8; OUTGOING_BYTES],
}

const _: () = assert!(size_of::<Connection>() <= OSTRAKON_TCP_CONNECTION_BYTES);

impl Connection {
    /// Whether more than one maximum-size message is queued for sending.
    const fn is_backed_up(&self) -> bool {
        self.outgoing_bytes > MESSAGE_BYTES_MAX
    }

    /// Closes the socket, if there is one. If output is left, the stream is truncated anyway, so this aborts.
    fn close(&mut self, tcp: &ostrakon_tcp) {
        self.end(
            tcp,
            if self.outgoing_bytes > 0 {
                tcp.abort
            } else {
                tcp.close
            },
        );
    }

    /// Frees the socket with `free`, which is the callback `close` or `abort`.
    fn end(&mut self, tcp: &ostrakon_tcp, free: unsafe extern "C" fn(*mut c_void, i32)) {
        if core::mem::replace(&mut self.state, ConnState::Free) != ConnState::Free {
            // SAFETY: see `Sockets`.
            unsafe { free(tcp.context, self.socket) };
        }
        self.incoming_bytes = 0;
        self.outgoing_bytes = 0;
        self.has_failed = false;
    }

    /// Converts a callback's result to a byte count. A negative value or one above `length` fails the
    /// connection.
    fn byte_count(&mut self, result: i32, length: usize) -> usize {
        let count = usize::try_from(result).ok().filter(|&count| count <= length);
        self.has_failed |= count.is_none();
        count.unwrap_or(0)
    }

    fn write(&mut self, tcp: &ostrakon_tcp) {
        let length = self.outgoing_bytes;
        if length > 0 && !self.has_failed {
            // SAFETY: see `Sockets`.
            let result = unsafe { (tcp.write)(tcp.context, self.socket, self.outgoing.as_ptr(), length) };
            let count = self.byte_count(result, length);
            self.outgoing.copy_within(count..length, 0);
            self.outgoing_bytes -= count;
        }
    }

    /// Reads once and delivers the buffered input. Returns whether any bytes were read or consumed.
    fn read(&mut self, tcp: &ostrakon_tcp, now: Instant, conn: ConnId, sink: &mut impl NetSink) -> bool {
        // Backpressure applies only to the server side, or the two ends could deadlock.
        if conn != ConnId::CLIENT && self.is_backed_up() {
            return false;
        }

        let free_space = &mut self.incoming[self.incoming_bytes..];
        let length = free_space.len();
        let mut count = 0;
        if length > 0 {
            // SAFETY: see `Sockets`.
            let result = unsafe { (tcp.read)(tcp.context, self.socket, free_space.as_mut_ptr(), length) };
            count = self.byte_count(result, length);
        }

        let offered = self.incoming_bytes + count;
        let consumed = if offered > 0 {
            sink.bytes(now, conn, &mut self.incoming[..offered])
        } else {
            0
        };
        self.incoming.copy_within(consumed..offered, 0);
        self.incoming_bytes = offered - consumed;
        count + consumed > 0
    }
}

/// The network on an `ostrakon_tcp`. Calling the callbacks is sound because the C caller guarantees that
/// structure's contract.
pub(in crate::kit) struct Sockets {
    tcp: ostrakon_tcp,
    /// When the carrier was lost. `None` while there is one.
    down_since: Option<Instant>,
    listener: Option<i32>,
    /// When to poll again for input that the last turn may have left unread.
    due: Instant,
    message: &'static mut [u8],
    /// Index 0 is reserved for the connection to the leader, so that incoming ones cannot crowd it out.
    connections: &'static mut [Connection],
}

impl Sockets {
    /// # Safety
    /// `tcp` is null or valid, except that its callbacks may be null. `memory` is aligned, and valid for
    /// `bytes` bytes forever.
    pub(super) unsafe fn new(
        tcp: *const ostrakon_tcp,
        memory: *mut c_void,
        bytes: usize,
    ) -> KitOutcome<Self> {
        check_pointer(tcp)?;
        // SAFETY: the caller guarantees the pointer.
        let tcp = unsafe { read_callbacks(tcp, &REQUIRED) }.map_err(|_| ostrakon_kv_error::TcpFunction)?;

        let first = memory.cast::<Connection>();
        let count = bytes.saturating_sub(MESSAGE_BYTES_MAX) / OSTRAKON_TCP_CONNECTION_BYTES;
        if count < CONNECTIONS_MIN {
            return Err(ostrakon_kv_error::Memory.into());
        }

        // SAFETY: the memory is aligned and holds both parts, for which zeros are valid.
        unsafe {
            memory.cast::<u8>().write_bytes(0, bytes);
            Ok(Self {
                tcp,
                down_since: None,
                listener: None,
                due: Instant::NEVER,
                message: core::slice::from_raw_parts_mut(first.add(count).cast(), MESSAGE_BYTES_MAX),
                connections: core::slice::from_raw_parts_mut(first, count),
            })
        }
    }

    fn unlisten(&mut self) {
        if let Some(listener) = self.listener.take() {
            // SAFETY: see `Sockets`.
            unsafe { (self.tcp.close)(self.tcp.context, listener) };
        }
    }

    /// Accepts connections while slots are free. The rest wait in the stack's backlog.
    fn accept(&mut self, now: Instant, sink: &mut impl NetSink) {
        let Some(listener) = self.listener else { return };
        for connection in self.connections[1..]
            .iter_mut()
            .filter(|connection| connection.state == ConnState::Free)
        {
            if !sink.may_accept(now) {
                self.due = self.due.min(now + RETRY);
                return;
            }

            // SAFETY: see `Sockets`.
            connection.socket = unsafe { (self.tcp.accept)(self.tcp.context, listener) };
            if connection.socket < 0 {
                return;
            }

            // If core has no slot for the connection, it lingers without output, so `flush` closes it.
            connection.state = sink
                .accept(now)
                .map_or(ConnState::Lingering(None), ConnState::Open);
            self.due = now;
        }
    }
}

fn find(connections: &mut [Connection], conn: ConnId) -> Option<&mut Connection> {
    connections.iter_mut().find(|connection| match connection.state {
        ConnState::Open(own) | ConnState::Connecting(own) => own == conn,
        _ => false,
    })
}

fn socket(result: i32) -> Result<i32, Closed> {
    (result >= 0).then_some(result).ok_or(Closed)
}

impl Network for Sockets {
    fn restart(&mut self, _seed: u64) {
        self.unlisten();
        for connection in self.connections.iter_mut() {
            connection.close(&self.tcp);
        }
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(addr) => {
                self.unlisten();
                // SAFETY: see `Sockets`.
                self.listener = Some(socket(unsafe {
                    (self.tcp.listen)(self.tcp.context, &addr.into())
                })?);
            }
            NetRequest::Unlisten => self.unlisten(),
            NetRequest::Connect(conn, addr) => {
                let connection = &mut self.connections[0];
                connection.close(&self.tcp);
                // SAFETY: see `Sockets`.
                connection.socket = socket(unsafe { (self.tcp.connect)(self.tcp.context, &addr.into()) })?;
                connection.state = ConnState::Connecting(conn);
            }
            NetRequest::Close(conn) => {
                if let Some(connection) = find(self.connections, conn) {
                    connection.state = ConnState::Lingering(None);
                }
            }
        }
        Ok(())
    }

    fn abort_connection(&mut self, conn: ConnId) {
        if let Some(connection) = find(self.connections, conn) {
            connection.end(&self.tcp, self.tcp.abort);
        }
        // A connection in the backlog may be waiting for this slot.
        // `Instant(0)` is always in the past, so the next turn comes at once.
        self.due = Instant(0);
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let connection = find(self.connections, conn).ok_or(Closed)?;
        let Some(free_space) = connection.outgoing[connection.outgoing_bytes..].get_mut(..length) else {
            connection.close(&self.tcp);
            return Err(Closed);
        };

        free_space.copy_from_slice(&self.message[..length]);
        connection.outgoing_bytes += length;
        connection.write(&self.tcp);
        Ok(())
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        find(self.connections, conn).is_some_and(|connection| !connection.is_backed_up())
    }

    fn flush(&mut self, now: Instant) -> Option<Instant> {
        let mut due = self.due;
        for connection in self.connections.iter_mut() {
            // Check before writing: a turn is also needed if the write drains the buffer or fails.
            if connection.outgoing_bytes > 0 || matches!(connection.state, ConnState::Connecting(_)) {
                due = due.min(now + RETRY);
            }
            connection.write(&self.tcp);

            if let ConnState::Lingering(until) = &mut connection.state
                && (connection.outgoing_bytes == 0
                    || connection.has_failed
                    || now >= *until.get_or_insert(now + LINGER))
            {
                connection.close(&self.tcp);
                // A connection in the backlog may be waiting for this slot.
                due = now;
            }
        }

        (due != Instant::NEVER).then_some(due)
    }

    fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        self.due = Instant::NEVER;
        for connection in self.connections.iter_mut() {
            let (ConnState::Connecting(conn) | ConnState::Open(conn)) = connection.state else {
                continue;
            };

            if let ConnState::Connecting(_) = connection.state {
                // SAFETY: see `Sockets`.
                let state = unsafe { (self.tcp.is_connected)(self.tcp.context, connection.socket) };
                connection.has_failed = state < 0;
                if state > 0 {
                    connection.state = ConnState::Open(conn);
                    sink.connected(now, conn);
                }
            } else if (0..READS_PER_TURN).all(|_| connection.read(&self.tcp, now, conn, sink)) {
                // Every read made progress until the limit, so more input may be waiting.
                self.due = now;
            }

            if connection.has_failed {
                connection.close(&self.tcp);
                sink.closed(now, conn);
            }
        }

        self.accept(now, sink);

        // SAFETY: see `Sockets`.
        let has_carrier = unsafe { (self.tcp.has_carrier)(self.tcp.context) } != 0;
        self.down_since = (!has_carrier).then(|| self.down_since.unwrap_or(now));
    }

    fn cut_since(&self) -> Option<Instant> {
        self.down_since
    }
}
