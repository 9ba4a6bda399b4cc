//! The network: core's connections as TCP sockets of smoltcp, in static memory.

use core::net::{Ipv4Addr, SocketAddr};

use log::{info, trace, warn};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::platform::net::{Closed, ConnId, NetRequest, NetSink};
use ostrakon_core::platform::time::{Duration, Instant};
use smoltcp::iface::{Config, Interface, PollIngressSingleResult, SocketHandle, SocketSet, SocketStorage};
use smoltcp::socket::tcp::{Socket, SocketBuffer, State};
use smoltcp::wire::{EthernetAddress, HardwareAddress, IpAddress, IpCidr, IpEndpoint};

use crate::{Card, TakeOnce};

/// Number of sockets that listen. Each accepts one connection.
const LISTENERS: usize = 6;

/// Buffer sizes of a socket. Both have room for more than one message.
const INCOMING_BYTES: usize = 2 * MESSAGE_BYTES_MAX;
const OUTGOING_BYTES: usize = 4 * MESSAGE_BYTES_MAX;

/// Longest wait for a peer after a connection was closed.
const LINGER: smoltcp::time::Duration = smoltcp::time::Duration::from_secs(3);

/// How long a peer may take to complete a connection. Strangers could otherwise occupy every socket
/// that listens.
const HANDSHAKE: smoltcp::time::Duration = smoltcp::time::Duration::from_secs(1);

/// Frames that are taken in one turn. A flood must not keep the loop from the disk.
const FRAMES_PER_TURN: usize = 32;

/// First port for outgoing connections, and number of ports.
const PORTS_FROM: u16 = 49_152;
const PORTS: u16 = 16_384;

/// Static memory for TCP sockets: those with connections, those that listen, and those that linger
/// after they were closed.
pub struct Room<const SOCKETS: usize> {
    incoming: TakeOnce<[[u8; INCOMING_BYTES]; SOCKETS]>,
    outgoing: TakeOnce<[[u8; OUTGOING_BYTES]; SOCKETS]>,
    storage: TakeOnce<[SocketStorage<'static>; SOCKETS]>,
}

impl<const SOCKETS: usize> Room<SOCKETS> {
    /// Nothing is in it yet.
    pub const fn new() -> Self {
        Self {
            incoming: TakeOnce::new(),
            outgoing: TakeOnce::new(),
            storage: TakeOnce::new(),
        }
    }
}

impl<const SOCKETS: usize> Default for Room<SOCKETS> {
    fn default() -> Self {
        Self::new()
    }
}

/// Network configuration of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// Address of the node.
    pub ip: Ipv4Addr,
    /// Length of the network prefix.
    pub prefix: u8,
    /// Gateway to other networks.
    pub gateway: Ipv4Addr,
    /// The network counts as [lost](Net::is_lost) after the card has not worked for this long.
    pub cut_max: Duration,
}

/// Purpose of a socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Use {
    Free,
    Listening,
    Connecting(ConnId),
    Open(ConnId),
    /// Core has closed the connection, but TCP has not finished.
    Lingering,
}

/// The network of one node.
pub struct Net<const SOCKETS: usize> {
    card: Card,
    interface: Interface,
    sockets: SocketSet<'static>,
    handles: [SocketHandle; SOCKETS],
    uses: [Use; SOCKETS],
    listen: Option<SocketAddr>,
    next_port: u16,
    /// More frames may have come in than the last turn took.
    has_more: bool,
    /// When the card stopped working: it was unplugged, or takes no frame.
    cut_since: Option<Instant>,
    /// The network is lost after the card has not worked for this long.
    cut_max: Duration,
}

fn time(now: Instant) -> smoltcp::time::Instant {
    smoltcp::time::Instant::from_micros(now.0 as i64)
}

/// Whether more output than one message waits.
fn is_backed_up(socket: &Socket<'_>) -> bool {
    socket.send_queue() > MESSAGE_BYTES_MAX
}

impl<const SOCKETS: usize> Net<SOCKETS> {
    /// Starts the interface. `seed` must come from the platform's entropy.
    ///
    /// # Panics
    /// If the static memory was taken before.
    pub fn start(
        now: Instant,
        mut card: Card,
        place: &Place,
        seed: u64,
        room: &'static Room<SOCKETS>,
    ) -> Self {
        let address = HardwareAddress::Ethernet(EthernetAddress(card.address()));
        let mut config = Config::new(address);
        config.random_seed = seed;
        let mut interface = Interface::new(config, &mut card, time(now));
        let own = IpCidr::new(IpAddress::Ipv4(place.ip), place.prefix);
        interface.update_ip_addrs(|addresses| {
            if addresses.push(own).is_err() {
                unreachable!("there is room for one address");
            }
        });
        if interface
            .routes_mut()
            .add_default_ipv4_route(place.gateway)
            .is_err()
        {
            unreachable!("there is room for one route");
        }
        let mut sockets = SocketSet::new(&mut room.storage.fill_each(SocketStorage::default)[..]);
        let incoming = room.incoming.fill_each(|| [0; INCOMING_BYTES]);
        let outgoing = room.outgoing.fill_each(|| [0; OUTGOING_BYTES]);
        let mut buffers = incoming.iter_mut().zip(outgoing);
        let handles = core::array::from_fn(|_| {
            let Some((incoming, outgoing)) = buffers.next() else {
                unreachable!("there are buffers for every socket");
            };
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
            card,
            interface,
            sockets,
            handles,
            uses: [Use::Free; SOCKETS],
            listen: None,
            next_port: (seed >> 16) as u16 % PORTS,
            has_more: false,
            cut_since: None,
            cut_max: place.cut_max,
        }
    }

    /// Acknowledges an interrupt, so that the card can send the next one.
    pub fn acknowledge(&mut self) {
        self.card.acknowledge();
    }

    fn socket(&mut self, index: usize) -> &mut Socket<'static> {
        self.sockets.get_mut(self.handles[index])
    }

    /// A free socket. If there is none, takes one that lingers.
    fn free(&mut self) -> Option<usize> {
        let free = self.uses.iter().position(|&used| used == Use::Free);
        let index = free.or_else(|| self.uses.iter().position(|&used| used == Use::Lingering))?;
        self.socket(index).abort();
        self.socket(index).set_timeout(None);
        self.uses[index] = Use::Free;
        Some(index)
    }

    fn find(&self, conn: ConnId) -> Option<usize> {
        let bears = |&used: &Use| used == Use::Open(conn) || used == Use::Connecting(conn);
        self.uses.iter().position(bears)
    }

    /// Carries out a request of core.
    ///
    /// # Errors
    /// If a connection could not even be started.
    pub fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        trace!("net: {request:?}");
        match request {
            NetRequest::Listen(addr) => {
                self.listen = Some(addr);
                return self.keep_listening().then_some(()).ok_or(Closed);
            }
            NetRequest::Unlisten => {
                self.listen = None;
                for index in 0..SOCKETS {
                    if self.uses[index] == Use::Listening {
                        self.socket(index).abort();
                        self.uses[index] = Use::Free;
                    }
                }
            }
            NetRequest::Connect(conn, addr) => return self.connect(conn, addr),
            NetRequest::Close(conn) => {
                if let Some(index) = self.find(conn) {
                    self.let_go(index);
                }
            }
        }
        Ok(())
    }

    /// Closes a socket. Its queued output is still sent.
    fn let_go(&mut self, index: usize) {
        let socket = self.socket(index);
        socket.set_timeout(Some(LINGER));
        socket.close();
        self.uses[index] = Use::Lingering;
    }

    fn connect(&mut self, conn: ConnId, addr: SocketAddr) -> Result<(), Closed> {
        let SocketAddr::V4(addr) = addr else {
            warn!("net: {addr} is no IPv4 address");
            return Err(Closed);
        };
        let index = self.free().ok_or(Closed)?;
        let port = PORTS_FROM + self.next_port;
        self.next_port = (self.next_port + 1) % PORTS;
        let context = self.interface.context();
        let socket = self.sockets.get_mut::<Socket<'_>>(self.handles[index]);
        let to = IpEndpoint::new(IpAddress::Ipv4(*addr.ip()), addr.port());
        socket.connect(context, to, port).map_err(|_| Closed)?;
        self.uses[index] = Use::Connecting(conn);
        Ok(())
    }

    /// Queues a message for a connection. Drops it if the connection is closed, which core will
    /// hear.
    ///
    /// # Errors
    /// If the peer has read nothing for too long. The connection is then closed.
    pub fn transmit(&mut self, conn: ConnId, message: &[u8]) -> Result<(), Closed> {
        let Some(index) = self.find(conn) else {
            return Ok(());
        };
        let socket = self.socket(index);
        let room = socket.send_capacity() - socket.send_queue();
        if !socket.may_send() || (room >= message.len() && socket.send_slice(message).is_ok()) {
            return Ok(());
        }
        warn!("net: {conn:?} takes nothing any more");
        socket.abort();
        self.uses[index] = Use::Lingering;
        Err(Closed)
    }

    /// Whether a connection can take a frame of a stream. Room comes back with an acknowledgement
    /// of the peer, and so with an interrupt.
    ///
    /// The limit is the one above which input waits. So a stream cannot keep the peer's messages
    /// unread, and half of the buffer stays free for short messages.
    pub fn has_room(&mut self, conn: ConnId) -> bool {
        self.find(conn).is_some_and(|index| {
            let socket = self.socket(index);
            socket.may_send() && !is_backed_up(socket)
        })
    }

    /// Sends and receives frames, then tells core what has arrived.
    pub fn turn(&mut self, now: Instant, scratch: &mut [u8], sink: &mut impl NetSink) {
        let mut receive = || {
            let interface = &mut self.interface;
            interface.poll_ingress_single(time(now), &mut self.card, &mut self.sockets)
        };
        let nothing = |_: &usize| receive() == PollIngressSingleResult::None;
        self.has_more = (0..FRAMES_PER_TURN).find(nothing).is_none();
        self.flush(now);
        for index in 0..SOCKETS {
            match self.uses[index] {
                Use::Free => {}
                Use::Listening => self.look_listening(now, index, sink),
                Use::Connecting(conn) => self.look_connecting(now, index, conn, sink),
                Use::Open(conn) => self.look_open(now, index, conn, scratch, sink),
                Use::Lingering => {
                    if self.socket(index).state() == State::Closed {
                        self.uses[index] = Use::Free;
                    }
                }
            }
        }
        self.keep_listening();
        self.look_at_card(now);
    }

    fn look_at_card(&mut self, now: Instant) {
        let reason = match (self.card.is_plugged_in(), self.card.is_stuck()) {
            (false, _) => Some("is not plugged in"),
            (true, true) => Some("takes no frame"),
            (true, false) => None,
        };
        match (reason, self.cut_since) {
            (Some(reason), None) => warn!("net: the card {reason}"),
            (None, Some(_)) => info!("net: the card works again"),
            _ => {}
        }
        self.cut_since = reason.map(|_| self.cut_since.unwrap_or(now));
    }

    fn look_listening(&mut self, now: Instant, index: usize, sink: &mut impl NetSink) {
        let socket = self.socket(index);
        match socket.state() {
            State::Listen | State::SynReceived => {}
            State::Closed => self.uses[index] = Use::Free,
            // The connection waits in this socket.
            _ if !sink.may_accept(now) => socket.set_timeout(None),
            _ => match sink.accept(now) {
                Some(conn) => {
                    self.socket(index).set_timeout(None);
                    self.uses[index] = Use::Open(conn);
                }
                None => self.let_go(index),
            },
        }
    }

    fn look_connecting(&mut self, now: Instant, index: usize, conn: ConnId, sink: &mut impl NetSink) {
        match self.socket(index).state() {
            State::SynSent | State::SynReceived => {}
            State::Closed => {
                self.uses[index] = Use::Free;
                sink.closed(now, conn);
            }
            _ => {
                self.uses[index] = Use::Open(conn);
                sink.connected(now, conn);
            }
        }
    }

    fn look_open(
        &mut self,
        now: Instant,
        index: usize,
        conn: ConnId,
        scratch: &mut [u8],
        sink: &mut impl NetSink,
    ) {
        let socket = self.sockets.get_mut::<Socket<'_>>(self.handles[index]);
        // A server gets no input while its output is backed up. A client always does, because both
        // ends would otherwise wait for each other.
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
        let over = !socket.is_active() || (!socket.may_recv() && socket.send_queue() == 0);
        if over {
            self.let_go(index);
            sink.closed(now, conn);
        }
    }

    /// Replaces each socket that has accepted a connection by another one that listens. Returns
    /// whether any socket listens.
    fn keep_listening(&mut self) -> bool {
        let Some(addr) = self.listen else { return false };
        // A socket in the middle of a TCP handshake does not count.
        let listens = |index: &usize| {
            let socket = self.sockets.get::<Socket<'_>>(self.handles[*index]);
            self.uses[*index] == Use::Listening && socket.state() == State::Listen
        };
        let listening = (0..SOCKETS).filter(listens).count();
        let mut stands = listening > 0;
        for _ in listening..LISTENERS {
            let Some(index) = self.free() else { break };
            if self.socket(index).listen(addr.port()).is_err() {
                break;
            }
            self.socket(index).set_timeout(Some(HANDSHAKE));
            self.uses[index] = Use::Listening;
            stands = true;
        }
        stands
    }

    /// Sends the queued messages.
    pub fn flush(&mut self, now: Instant) {
        self.interface
            .poll_egress(time(now), &mut self.card, &mut self.sockets);
    }

    /// When the next [`turn`](Self::turn) is due if no interrupt comes.
    pub fn next_deadline(&mut self, now: Instant) -> Option<Instant> {
        if self.has_more {
            return Some(now);
        }
        let due = self.interface.poll_at(time(now), &self.sockets);
        let due = due.map(|due| Instant(due.total_micros().max(0) as u64));
        due.into_iter().chain(self.lost_at()).min()
    }

    fn lost_at(&self) -> Option<Instant> {
        Some(self.cut_since? + self.cut_max)
    }

    /// Whether the card has not worked for too long.
    pub fn is_lost(&self, now: Instant) -> bool {
        self.lost_at().is_some_and(|at| now >= at)
    }
}
