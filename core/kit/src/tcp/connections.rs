//! Maps core's connections onto a fixed pool of smoltcp sockets, for `Tcp` and `SharedTcp`. The socket
//! set may also hold the firmware's own sockets.
//!
//! smoltcp has no accept backlog: a listening socket becomes the connection. So several sockets listen at
//! once, and closing sockets are reclaimed when the pool runs out.

use core::mem::MaybeUninit;
use core::net::{IpAddr, SocketAddr};

use log::{trace, warn};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetRequest, NetSink};
use smoltcp::iface::{Interface, SocketHandle, SocketSet, SocketStorage};
use smoltcp::socket::tcp::{Socket, SocketBuffer, State};
use smoltcp::wire::{IpAddress, IpEndpoint, IpListenEndpoint};

/// Number of sockets that listen. Each accepts one connection.
const LISTENERS: usize = 6;

/// Socket buffer sizes. Each holds more than one message.
const INCOMING_BYTES: usize = 2 * MESSAGE_BYTES_MAX;
const OUTGOING_BYTES: usize = 4 * MESSAGE_BYTES_MAX;

/// Longest wait for a peer after a connection was closed.
const LINGER: smoltcp::time::Duration = smoltcp::time::Duration::from_secs(3);

/// TCP handshake timeout. Without it, half-open connections could occupy every listening socket.
const HANDSHAKE: smoltcp::time::Duration = smoltcp::time::Duration::from_secs(1);

/// The ephemeral port range: its start and its size.
const PORTS_FROM: u16 = 49_152;
const PORTS: u16 = 16_384;

/// Retry interval for an incoming connection that core cannot accept yet.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(5);

/// The memory of `SOCKETS` sockets, about 6.5 KiB each.
///
/// A voter needs one socket for each client, and some that listen or linger: 8 more are enough. A
/// plain client needs 2.
pub struct TcpMemory<const SOCKETS: usize> {
    pub(super) buffers: Buffers<SOCKETS>,
    // Uninitialized, so that a static is placed in `.bss`.
    pub(super) storage: MaybeUninit<[SocketStorage<'static>; SOCKETS]>,
}

pub(super) struct Buffers<const SOCKETS: usize> {
    sockets: [([u8; INCOMING_BYTES], [u8; OUTGOING_BYTES]); SOCKETS],
    message: [u8; MESSAGE_BYTES_MAX],
    scratch: [u8; INCOMING_BYTES],
}

impl<const SOCKETS: usize> TcpMemory<SOCKETS> {
    /// The initial value for a static.
    pub const EMPTY: Self = Self {
        buffers: Buffers {
            sockets: [([0; INCOMING_BYTES], [0; OUTGOING_BYTES]); SOCKETS],
            message: [0; MESSAGE_BYTES_MAX],
            scratch: [0; INCOMING_BYTES],
        },
        storage: MaybeUninit::uninit(),
    };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SocketRole {
    Free,
    Listening,
    Connecting(ConnId),
    Open(ConnId),
    /// Core has closed the connection, but TCP has not finished.
    Lingering,
}

/// What is lost by reclaiming a socket, cheapest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ReclaimCost {
    Nothing,
    /// Only the TCP teardown of a closed connection whose output was delivered.
    Teardown,
    Listener,
    /// Undelivered output of a closed connection.
    Output,
}

/// The socket state that a received frame can change. `SharedTcp` compares it to detect activity.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SocketSnapshot {
    state: State,
    input_bytes: usize,
    is_backed_up: bool,
}

impl SocketSnapshot {
    pub(super) const CLOSED: Self = Self {
        state: State::Closed,
        input_bytes: 0,
        is_backed_up: false,
    };
}

/// The sockets that belong to ostrakon, and the role of each.
pub(super) struct SocketTable<'a, const SOCKETS: usize> {
    handles: [SocketHandle; SOCKETS],
    roles: [SocketRole; SOCKETS],
    pub(super) message: &'a mut [u8],
    /// A contiguous copy of a socket's input, which smoltcp keeps in a ring buffer.
    scratch: &'a mut [u8],
    listen: Option<IpListenEndpoint>,
    next_port: u16,
    /// When to retry a connection that core could not accept yet.
    pub(super) due: Option<Instant>,
}

impl<'a, const SOCKETS: usize> SocketTable<'a, SOCKETS> {
    /// Adds core's sockets to the set.
    pub(super) fn new(sockets: &mut SocketSet<'a>, buffers: &'a mut Buffers<SOCKETS>) -> Self {
        const { assert!(SOCKETS >= 2, "a network needs at least two sockets") };
        let handles = buffers.sockets.each_mut().map(|(incoming, outgoing)| {
            let mut socket = Socket::new(
                SocketBuffer::new(&mut incoming[..]),
                SocketBuffer::new(&mut outgoing[..]),
            );
            // A message must not wait for the acknowledgement of an earlier one.
            socket.set_nagle_enabled(false);
            socket.set_ack_delay(None);
            sockets.add(socket)
        });

        Self {
            handles,
            roles: [SocketRole::Free; SOCKETS],
            message: &mut buffers.message,
            scratch: &mut buffers.scratch,
            listen: None,
            next_port: 0,
            due: None,
        }
    }

    pub(super) const fn with_sockets<'r>(
        &'r mut self,
        sockets: &'r mut SocketSet<'a>,
    ) -> Connections<'r, 'a, SOCKETS> {
        Connections { table: self, sockets }
    }
}

/// Whether more than one maximum-size message is queued for sending.
fn is_backed_up(socket: &Socket<'_>) -> bool {
    socket.send_queue() > MESSAGE_BYTES_MAX
}

/// A `SocketTable`, borrowed together with the set that holds its sockets.
pub(super) struct Connections<'r, 'a, const SOCKETS: usize> {
    table: &'r mut SocketTable<'a, SOCKETS>,
    sockets: &'r mut SocketSet<'a>,
}

impl<'a, const SOCKETS: usize> Connections<'_, 'a, SOCKETS> {
    fn socket(&mut self, index: usize) -> &mut Socket<'a> {
        self.sockets.get_mut(self.table.handles[index])
    }

    /// The cost of reclaiming this socket. `None` if it is in use.
    fn reclaim_cost(&self, index: usize) -> Option<ReclaimCost> {
        let state = self.sockets.get::<Socket<'_>>(self.table.handles[index]).state();
        match (self.table.roles[index], state) {
            (SocketRole::Free, _) => Some(ReclaimCost::Nothing),
            // In these states, the peer has acknowledged all output, or none can be sent any more.
            (SocketRole::Lingering, State::FinWait2 | State::TimeWait | State::Closed) => {
                Some(ReclaimCost::Teardown)
            }
            (SocketRole::Listening, State::Listen) => Some(ReclaimCost::Listener),
            (SocketRole::Lingering, _) => Some(ReclaimCost::Output),
            _ => None,
        }
    }

    /// Aborts the cheapest socket and returns its index, unless that costs more than `cost_max`.
    fn reclaim(&mut self, cost_max: ReclaimCost) -> Option<usize> {
        let costs = (0..SOCKETS).filter_map(|index| Some((self.reclaim_cost(index)?, index)));
        let (_, index) = costs.min().filter(|&(cost, _)| cost <= cost_max)?;

        self.socket(index).abort();
        self.socket(index).set_timeout(None);
        self.table.roles[index] = SocketRole::Free;
        Some(index)
    }

    fn find(&self, conn: ConnId) -> Option<usize> {
        let carries =
            |&used: &SocketRole| used == SocketRole::Open(conn) || used == SocketRole::Connecting(conn);
        self.table.roles.iter().position(carries)
    }

    /// Closes a socket. Its queued output is still sent.
    fn close(&mut self, index: usize) {
        let socket = self.socket(index);
        socket.set_timeout(Some(LINGER));
        socket.close();
        self.table.roles[index] = SocketRole::Lingering;
    }

    fn connect(&mut self, interface: &mut Interface, conn: ConnId, addr: SocketAddr) -> Result<(), Closed> {
        let Some(ip) = ip_address(addr) else {
            warn!("net: {addr} needs the feature `ipv6` of ostrakon-kit");
            return Err(Closed);
        };

        let index = self.reclaim(ReclaimCost::Output).ok_or(Closed)?;
        let port = PORTS_FROM + self.table.next_port;
        self.table.next_port = (self.table.next_port + 1) % PORTS;

        let context = interface.context();
        let socket = self.sockets.get_mut::<Socket<'_>>(self.table.handles[index]);
        let to = IpEndpoint::new(ip, addr.port());
        socket.connect(context, to, port).map_err(|_| Closed)?;
        self.table.roles[index] = SocketRole::Connecting(conn);
        Ok(())
    }

    fn poll_listening(&mut self, now: Instant, index: usize, sink: &mut impl NetSink) {
        let socket = self.socket(index);
        match socket.state() {
            State::Listen | State::SynReceived => return,
            State::Closed => {
                self.table.roles[index] = SocketRole::Free;
                return;
            }
            _ => {}
        }

        // Leave the established connection pending until core can accept it.
        if !sink.may_accept(now) {
            // The handshake is complete, so its timeout must not abort the waiting connection.
            socket.set_timeout(None);
            self.table.due = self.table.due.or(Some(now + ACCEPT_INTERVAL));
            return;
        }

        match sink.accept(now) {
            Some(conn) => {
                self.socket(index).set_timeout(None);
                self.table.roles[index] = SocketRole::Open(conn);
            }
            None => self.close(index),
        }
    }

    fn poll_connecting(&mut self, now: Instant, index: usize, conn: ConnId, sink: &mut impl NetSink) {
        match self.socket(index).state() {
            State::SynSent | State::SynReceived => {}
            State::Closed => {
                self.table.roles[index] = SocketRole::Free;
                sink.closed(now, conn);
            }
            _ => {
                self.table.roles[index] = SocketRole::Open(conn);
                sink.connected(now, conn);
            }
        }
    }

    fn poll_open(&mut self, now: Instant, index: usize, conn: ConnId, sink: &mut impl NetSink) {
        let socket = self.sockets.get_mut::<Socket<'_>>(self.table.handles[index]);
        let scratch = &mut *self.table.scratch;
        // Backpressure: a server gets no input while its output is backed up. A client always does, or
        // the two ends could deadlock.
        while socket.can_recv() && (conn == ConnId::CLIENT || !is_backed_up(socket)) {
            let Ok(offered) = socket.peek_slice(scratch) else {
                break;
            };
            let consumed = sink.bytes(now, conn, &mut scratch[..offered]);
            assert!(consumed <= offered, "nobody consumes more than was offered");
            if consumed == 0 || socket.recv_slice(&mut scratch[..consumed]).is_err() {
                break;
            }
        }

        // After the peer has closed its half, the connection stays open until the queued output is delivered.
        let is_closed = !socket.is_active() || (!socket.may_recv() && socket.send_queue() == 0);
        if is_closed {
            self.close(index);
            sink.closed(now, conn);
        }
    }

    /// Replenishes the listening sockets, and returns whether there are any. Undelivered output is
    /// sacrificed only to get the first one.
    fn keep_listening(&mut self) -> bool {
        let Some(endpoint) = self.table.listen else {
            return false;
        };

        // A socket in the middle of a TCP handshake does not count.
        let listens = |index: &usize| {
            let socket = self.sockets.get::<Socket<'_>>(self.table.handles[*index]);
            self.table.roles[*index] == SocketRole::Listening && socket.state() == State::Listen
        };
        let listening = (0..SOCKETS).filter(listens).count();

        let mut has_listener = listening > 0;
        for _ in listening..LISTENERS {
            let cost_max = if has_listener {
                ReclaimCost::Teardown
            } else {
                ReclaimCost::Output
            };
            let Some(index) = self.reclaim(cost_max) else {
                break;
            };
            if self.socket(index).listen(endpoint).is_err() {
                break;
            }
            self.socket(index).set_timeout(Some(HANDSHAKE));
            self.table.roles[index] = SocketRole::Listening;
            has_listener = true;
        }
        has_listener
    }

    pub(super) fn restart(&mut self, seed: u64) {
        self.table.listen = None;
        self.table.next_port = seed as u16 % PORTS;
        for index in 0..SOCKETS {
            self.socket(index).abort();
            self.table.roles[index] = SocketRole::Free;
        }
    }

    pub(super) fn request(&mut self, interface: &mut Interface, request: NetRequest) -> Result<(), Closed> {
        trace!("net: {request:?}");
        match request {
            NetRequest::Listen(addr) => {
                // Behind port forwarding, the published address is not the interface's, so any may be the target.
                let own_ip = ip_address(addr).filter(|&ip| interface.has_ip_addr(ip));
                self.table.listen = Some(IpListenEndpoint {
                    addr: own_ip,
                    port: addr.port(),
                });
                return if self.keep_listening() {
                    Ok(())
                } else {
                    Err(Closed)
                };
            }
            NetRequest::Unlisten => {
                self.table.listen = None;
                for index in 0..SOCKETS {
                    if self.table.roles[index] == SocketRole::Listening {
                        self.socket(index).abort();
                        self.table.roles[index] = SocketRole::Free;
                    }
                }
            }
            NetRequest::Connect(conn, addr) => return self.connect(interface, conn, addr),
            NetRequest::Close(conn) => {
                if let Some(index) = self.find(conn) {
                    self.close(index);
                }
            }
        }
        Ok(())
    }

    /// Resets a connection. Its socket lingers only until the reset is sent.
    pub(super) fn abort(&mut self, conn: ConnId) {
        if let Some(index) = self.find(conn) {
            self.socket(index).abort();
            self.table.roles[index] = SocketRole::Lingering;
        }
    }

    /// Queues a message. Drops it if the connection is closed, which `receive` reports to core. Aborts
    /// the connection and fails if the send buffer is full.
    pub(super) fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let Some(index) = self.find(conn) else {
            return Ok(());
        };

        let socket = self.sockets.get_mut::<Socket<'_>>(self.table.handles[index]);
        let message = self.table.message.get(..length).ok_or(Closed)?;
        let free_bytes = socket.send_capacity() - socket.send_queue();
        // `send_slice` would queue part of a message that does not fit, so check the space first.
        if !socket.may_send() || (free_bytes >= message.len() && socket.send_slice(message).is_ok()) {
            return Ok(());
        }

        warn!("net: send buffer full, closing {conn:?}");
        self.abort(conn);
        Err(Closed)
    }

    /// Whether the connection can accept another frame of a store stream. Space is freed by a TCP
    /// acknowledgement, which raises an interrupt, so no timer is needed.
    ///
    /// The threshold is the same as for input backpressure. A stream therefore cannot starve the peer's
    /// messages, and half of the buffer stays free for short messages.
    pub(super) fn can_send_frame(&mut self, conn: ConnId) -> bool {
        self.find(conn).is_some_and(|index| {
            let socket = self.socket(index);
            socket.may_send() && !is_backed_up(socket)
        })
    }

    pub(super) fn snapshot(&self) -> [SocketSnapshot; SOCKETS] {
        self.table.handles.map(|handle| {
            let socket = self.sockets.get::<Socket<'_>>(handle);
            SocketSnapshot {
                state: socket.state(),
                input_bytes: socket.recv_queue(),
                is_backed_up: is_backed_up(socket),
            }
        })
    }

    /// Delivers all sockets' connection events and input to `sink`.
    pub(super) fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        self.table.due = None;
        for index in 0..SOCKETS {
            match self.table.roles[index] {
                SocketRole::Free => {}
                SocketRole::Listening => self.poll_listening(now, index, sink),
                SocketRole::Connecting(conn) => self.poll_connecting(now, index, conn, sink),
                SocketRole::Open(conn) => self.poll_open(now, index, conn, sink),
                SocketRole::Lingering => {
                    if self.socket(index).state() == State::Closed {
                        self.table.roles[index] = SocketRole::Free;
                    }
                }
            }
        }
        self.keep_listening();
    }
}

/// `None` for an IPv6 address without the feature `ipv6`.
const fn ip_address(addr: SocketAddr) -> Option<IpAddress> {
    match addr.ip() {
        IpAddr::V4(ip) => Some(IpAddress::Ipv4(ip)),
        #[cfg(feature = "ipv6")]
        IpAddr::V6(ip) => Some(IpAddress::Ipv6(ip)),
        #[cfg(not(feature = "ipv6"))]
        IpAddr::V6(_) => None,
    }
}
