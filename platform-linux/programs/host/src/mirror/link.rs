//! The non-blocking TCP replication link, which carries the `Mirror`'s messages between the two hosts.
//!
//! Each host has a fixed *seat* number. Seat 2 connects, and seat 1 keeps the first connection that
//! authenticates with the volume key.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;

use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Closed, Instant, VolumeKey};
use ostrakon_linux_shim::entropy;
use ostrakon_linux_shim::net::port;
use ostrakon_mirror::{Message, Mirror, Settings, Tunnel};

const BACKLOG: i32 = 16;

/// Maximum number of handshakes in progress. A new connection evicts the oldest.
const CANDIDATES_MAX: usize = 16;

/// The read buffer size, and the maximum reads per event loop iteration.
const READ_BYTES: usize = 256 << 10;
const READS_MAX: usize = 4;

/// No handshake needs more.
const CANDIDATE_READ_BYTES: usize = 2 << 10;

struct Connection {
    stream: TcpStream,
    tunnel: Tunnel,
    since: Instant,
    /// The first `filled` bytes are not consumed yet.
    input: Vec<u8>,
    filled: usize,
    output: Vec<u8>,
    /// An authenticated frame has arrived since activity was last reported to the mirror.
    has_received: bool,
}

impl Connection {
    fn new(
        now: Instant,
        mut stream: TcpStream,
        tunnel: Tunnel,
        registry: &Registry,
        token: Token,
    ) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Self {
            stream,
            tunnel,
            since: now,
            input: vec![0; CANDIDATE_READ_BYTES],
            filled: 0,
            output: Vec::new(),
            has_received: false,
        })
    }

    /// Returns whether the socket may have more.
    fn read(&mut self) -> Result<bool, Closed> {
        let count = match self.stream.read(&mut self.input[self.filled..]) {
            Ok(0) => return Err(Closed),
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(true),
            Err(_) => return Err(Closed),
        };

        let end = self.filled + count;
        let consumed = self.tunnel.receive(&mut self.input[..end]).map_err(|_| Closed)?;
        self.input.copy_within(consumed..end, 0);
        self.filled = end - consumed;
        self.has_received |= consumed > 0;
        Ok(end == self.input.len())
    }

    fn flush(&mut self) -> Result<(), Closed> {
        self.tunnel.transmit(&mut self.output).map_err(|_| Closed)?;
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(0) => return Err(Closed),
                Ok(count) => drop(self.output.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Err(Closed),
            }
        }
        Ok(())
    }
}

pub(super) struct Link {
    settings: Settings,
    registry: Registry,
    token: Token,
    /// Seat 2 drops every incoming connection. It listens only so that another host that claims its seat
    /// can see that it is running.
    listener: TcpListener,
    /// Connections whose handshake is in progress.
    candidates: VecDeque<Connection>,
    open: Option<Connection>,
    /// Whether a socket may have input, and whether EOF may follow that input.
    is_ready: bool,
    is_read_closed: bool,
    /// The open connection has failed, and the mirror does not know yet.
    is_broken: bool,
}

impl Link {
    pub(super) fn listen(settings: Settings, registry: Registry, token: Token) -> io::Result<Self> {
        let mut listener = port::listen(settings.addr, BACKLOG)?;
        registry.register(&mut listener, token, Interest::READABLE)?;
        Ok(Self {
            settings,
            registry,
            token,
            listener,
            candidates: VecDeque::new(),
            open: None,
            is_ready: true,
            is_read_closed: false,
            is_broken: false,
        })
    }

    pub(super) fn set_ready(&mut self, event: &mio::event::Event) {
        self.is_ready = true;
        self.is_read_closed |= event.is_read_closed();
    }

    pub(super) const fn has_work(&self) -> bool {
        self.is_ready || self.is_broken
    }

    fn add(&mut self, now: Instant, stream: TcpStream, tunnel: Tunnel) {
        if self.candidates.len() == CANDIDATES_MAX {
            self.candidates.pop_front();
        }
        self.candidates
            .extend(Connection::new(now, stream, tunnel, &self.registry, self.token));
    }

    pub(super) fn connect(&mut self, now: Instant, to: SocketAddr) {
        if self.open.is_none()
            && self.candidates.is_empty()
            && let Ok(stream) = TcpStream::connect(to)
        {
            self.add(now, stream, Tunnel::connected(&self.settings, entropy::bytes()));
        }
    }

    /// Switches to a new volume key, and drops all connections that used the old one. A voter that starts
    /// without the witness learns only later of a rekey on the other host.
    pub(super) fn use_key(&mut self, key: VolumeKey) {
        if std::mem::replace(&mut self.settings.state.key, key) != key {
            self.candidates.clear();
            self.is_broken |= self.open.take().is_some();
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.open = None;
        self.is_broken = false;
    }

    pub(super) fn send(&mut self, message: &Message) {
        if let Some(open) = &mut self.open {
            open.tunnel.send(message);
        }
    }

    pub(super) fn flush(&mut self) {
        self.is_broken |= self.open.as_mut().is_some_and(|open| open.flush().is_err());
    }

    pub(super) fn take_input(&mut self, now: Instant, mirror: &mut Mirror) {
        self.candidates
            .retain(|candidate| now.since(candidate.since) < self.settings.peer_timeout());

        let is_ready = std::mem::take(&mut self.is_ready);
        if (is_ready && self.receive(now, mirror).is_err()) || self.is_broken {
            match self.open.as_ref().and_then(|open| open.tunnel.refusal()) {
                Some(refusal) => mirror.handle_refused(now, refusal),
                None => mirror.handle_unlinked(now),
            }
            self.disconnect();
        }

        if is_ready {
            self.accept(now, mirror);
            self.poll_handshakes(now, mirror);
        }
    }

    fn receive(&mut self, now: Instant, mirror: &mut Mirror) -> Result<(), Closed> {
        let is_read_closed = std::mem::take(&mut self.is_read_closed);
        let Some(open) = &mut self.open else {
            return Ok(());
        };

        for _ in 0..READS_MAX {
            let has_more = open.read()?;
            if std::mem::take(&mut open.has_received) {
                mirror.handle_link_activity(now);
            }
            while let Some(message) = open.tunnel.next_message().map_err(|_| Closed)? {
                mirror.handle_message(now, message);
            }
            if !has_more {
                // Polling is edge-triggered: an EOF that came with this input raises no further event.
                self.is_ready = is_read_closed;
                return Ok(());
            }
        }

        // The limit on reads was reached, so continue in the next iteration, without waiting for an event.
        self.is_ready = true;
        self.is_read_closed = is_read_closed;
        Ok(())
    }

    /// Takes a bounded number of connections, so that a flood does not hold the loop.
    fn accept(&mut self, now: Instant, mirror: &Mirror) {
        for _ in 0..CANDIDATES_MAX {
            let Ok((stream, _)) = self.listener.accept() else {
                return;
            };
            if self.settings.seat == SeatNumber::One && self.open.is_none() && !mirror.is_link_paused(now) {
                self.add(now, stream, Tunnel::accepted(&self.settings, entropy::bytes()));
            }
        }
        self.is_ready = true;
    }

    fn poll_handshakes(&mut self, now: Instant, mirror: &mut Mirror) {
        self.candidates.retain_mut(|candidate| {
            let result = candidate.read().and_then(|_| candidate.flush());
            if let Some(refusal) = candidate.tunnel.refusal() {
                mirror.handle_refused(now, refusal);
                return false;
            }
            result.is_ok()
        });

        let authenticated = self
            .candidates
            .iter()
            .position(|candidate| candidate.tunnel.is_open());
        if let Some(mut open) = authenticated.and_then(|index| self.candidates.remove(index)) {
            self.candidates.clear();
            open.input.resize(READ_BYTES, 0);
            self.open = Some(open);
            // Input that followed the handshake raises no new event, so look for it in the next iteration.
            self.is_ready = true;
            mirror.handle_linked(now);
        }
    }
}
