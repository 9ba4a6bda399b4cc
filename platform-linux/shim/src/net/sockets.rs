//! One node's listeners and connections: the bridge between mio's readiness events and core.
//!
//! A *turn* is one event loop iteration. Reads and accepts are bounded per turn, so that network load
//! cannot delay disk completions and timers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};

use mio::event::Event;
use mio::net::{TcpListener, TcpStream, UnixListener};
use mio::{Interest, Registry, Token};
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetRequest, NetSink, ProofOfDeath};

use super::accept_queue::{self, AcceptQueue};
use super::conn::{Conn, InputState, STREAM_INPUT_BYTES_MAX};
use super::{local, port, reporter};

/// The first poll token that [`Net`] uses. Lower tokens are free for the caller.
pub const NET_TOKENS: usize = 16;

const LISTENER: Token = Token(NET_TOKENS);
const FIRST_CONN: usize = NET_TOKENS + 1;

/// `ConnId::CLIENT` is close to `u32::MAX`. Ids are rotated so that it comes first, and its token fits a
/// 32-bit `usize`.
const fn token_of(id: ConnId) -> Token {
    Token(FIRST_CONN + id.0.wrapping_sub(ConnId::CLIENT.0) as usize)
}

const fn conn_of(token: Token) -> ConnId {
    ConnId(((token.0 - FIRST_CONN) as u32).wrapping_add(ConnId::CLIENT.0))
}

const _: () = assert!(conn_of(token_of(ConnId::CLIENT)).0 == ConnId::CLIENT.0);

/// The listen(2) backlog, which `net.core.somaxconn` may cap. A client that finds it full retries after a
/// second.
const LISTEN_BACKLOG: i32 = 2_048;

/// How many accepted connections may wait for a slot in core. Also capped at an eighth of the open file
/// limit.
const ACCEPT_QUEUE_MAX: usize = 2_048;

/// Connections accepted in one turn. A flood must not delay the connections that core serves.
const ACCEPTS_PER_TURN: usize = 64;

/// The input budget of one turn. Disk completions and timers wait meanwhile, and a cluster member may
/// send without limit on many connections.
const TURN_BYTES: usize = 1 << 20;

/// File descriptors reserved for hooks, fence agents and the supervised program.
const RESERVED_FILES: usize = 128;

/// How long to stop accepting when file descriptors or memory run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The retry interval while core or the accept queue is full. Any earlier turn also retries core.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(10);

/// The sockets of one node.
///
/// In each event loop iteration, call [`ready`](Self::ready) for each poll event, then
/// [`turn`](Self::turn) once. Then pass on core's requests and messages, and call [`flush`](Self::flush)
/// once.
pub struct Net {
    registry: Registry,
    listener: Option<TcpListener>,
    /// The Unix socket for clients on this host.
    local: Option<UnixListener>,
    /// Which listener is tried first. It alternates, so that neither starves.
    local_first: bool,
    /// Whether a listener may have more connections.
    backlog: bool,
    accept_after: Option<Instant>,
    /// A new connection is closed if its descriptor number is at least this.
    files_max: usize,
    accept_queue: AcceptQueue<TcpStream>,
    /// Set while core has no slot for the queued connections: the latest time to offer them again.
    retry_admit_at: Option<Instant>,
    conns: BTreeMap<ConnId, Conn>,
    /// This and `connected` hold the events to deliver to core in the next turn.
    closed: Vec<ConnId>,
    connected: Vec<ConnId>,
    /// Connections to read from in the next turn.
    to_read: Vec<ConnId>,
    /// The round-robin position at which the next turn starts reading.
    read_cursor: ConnId,
    /// Connections with input that core has not consumed. It is offered again in each turn, because any
    /// other event may have unblocked core.
    stalled: BTreeSet<ConnId>,
    /// Connections with output that was not offered to the socket yet.
    unsent: Vec<ConnId>,
    scratch: Vec<u8>,
    /// Why the last attempt to listen failed.
    listen_error: Option<String>,
}

impl Net {
    /// Creates an instance without sockets. Later ones are registered with `registry`.
    pub fn new(registry: Registry) -> Self {
        Self {
            registry,
            listener: None,
            local: None,
            local_first: false,
            backlog: false,
            accept_after: None,
            files_max: usize::MAX,
            accept_queue: AcceptQueue::new(0),
            retry_admit_at: None,
            conns: BTreeMap::new(),
            closed: Vec::new(),
            connected: Vec::new(),
            to_read: Vec::new(),
            read_cursor: ConnId(0),
            stalled: BTreeSet::new(),
            unsent: Vec::new(),
            scratch: vec![0; STREAM_INPUT_BYTES_MAX],
            listen_error: None,
        }
    }

    /// The number of connections, including those still connecting.
    pub fn connections(&self) -> usize {
        self.conns.len()
    }

    /// Takes the reason why the last attempt to listen failed.
    pub fn take_listen_error(&mut self) -> Option<String> {
        self.listen_error.take()
    }

    /// Executes one of core's requests. The result of a connect is delivered in a later turn.
    ///
    /// # Errors
    /// If listening fails, or a connect fails immediately.
    pub fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(addr) => return self.listen(addr),
            NetRequest::Unlisten => self.unlisten(),
            NetRequest::Connect(id, addr) => return self.connect(id, addr).map_err(|_| Closed),
            NetRequest::Close(id) => self.close(id),
        }
        Ok(())
    }

    fn listen(&mut self, addr: SocketAddr) -> Result<(), Closed> {
        self.unlisten();
        let made = port::listen(addr, LISTEN_BACKLOG).and_then(|mut listener| {
            self.registry
                .register(&mut listener, LISTENER, Interest::READABLE)?;
            Ok(listener)
        });

        match made {
            Ok(listener) => {
                self.listener = Some(listener);
                self.local = local::listen(addr, LISTEN_BACKLOG).and_then(|mut local| {
                    let registered = self.registry.register(&mut local, LISTENER, Interest::READABLE);
                    registered.ok().map(|()| local)
                });
                self.backlog = true;

                let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
                let files = files.map_or(usize::MAX, |files| files as usize);
                self.accept_queue = AcceptQueue::new(ACCEPT_QUEUE_MAX.min(files / 8));
                self.files_max = files - RESERVED_FILES.min(files / 8);
                Ok(())
            }
            Err(error) => {
                self.listen_error = Some(format!("cannot listen at {addr}: {error}"));
                Err(Closed)
            }
        }
    }

    fn unlisten(&mut self) {
        self.listener = None;
        self.local = None;
        self.backlog = false;
        self.accept_after = None;
        self.accept_queue = AcceptQueue::new(0);
        self.retry_admit_at = None;
    }

    fn connect(&mut self, id: ConnId, addr: SocketAddr) -> io::Result<()> {
        // A server on this host is reached through its Unix socket, which connects at once.
        let Some(stream) = local::connect(addr) else {
            return self.add(id, TcpStream::connect(addr)?, true);
        };
        self.add(id, stream, false)?;
        self.connected.push(id);
        Ok(())
    }

    fn add(&mut self, id: ConnId, mut stream: TcpStream, connecting: bool) -> io::Result<()> {
        self.registry
            .register(&mut stream, token_of(id), interest(connecting))?;
        self.conns.insert(id, Conn::new(id, stream, connecting));
        Ok(())
    }

    fn close(&mut self, id: ConnId) {
        self.discard_events(id);
        if let Some(mut conn) = self.conns.remove(&id) {
            conn.finish(&mut self.scratch);
            self.release(conn);
        }
    }

    /// Drops a connection. If the reporter holds a duplicate, closing our descriptor would neither end
    /// the connection nor remove it from epoll, so both are done explicitly.
    fn release(&self, mut conn: Conn) {
        if conn.shared_with_reporter {
            let _ = self.registry.deregister(&mut conn.stream);
            let _ = conn.stream.shutdown(Shutdown::Both);
        }
    }

    /// Arranges for the reporter process to send `proof` to the peer when this process dies. The reporter
    /// is this executable, run again, so `main` must call [`reporter::enable`], or handle
    /// [`reporter::REPORTER_ARGUMENT`] itself.
    pub fn entrust(&mut self, id: ConnId, proof: &ProofOfDeath) {
        if let Some(conn) = self.conns.get_mut(&id) {
            // If this fails, the peer falls back to its timeout.
            conn.shared_with_reporter = reporter::register(conn.stream.as_fd(), proof).is_ok();
        }
    }

    /// Discards a closed connection's undelivered events, because core may reuse its id immediately.
    fn discard_events(&mut self, id: ConnId) {
        self.closed.retain(|&closed| closed != id);
        self.discard_work(id);
    }

    fn discard_work(&mut self, id: ConnId) {
        self.connected.retain(|&connected| connected != id);
        self.to_read.retain(|&other| other != id);
        self.stalled.remove(&id);
        self.unsent.retain(|&unsent| unsent != id);
    }

    /// Queues a message. It is dropped if the connection has closed, and a full output buffer closes the
    /// connection. A later turn notifies core in both cases.
    pub fn transmit(&mut self, id: ConnId, message: &[u8]) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if !conn.queue(message) {
            self.close_and_notify(id);
        } else if self.unsent.last() != Some(&id) {
            self.unsent.push(id);
        }
    }

    /// Whether a connection has buffer space for a stream frame. After `false`, a turn follows when it
    /// has space again, or has closed.
    #[doc(alias = "writable")]
    pub fn has_room(&mut self, id: ConnId) -> bool {
        self.conns.get_mut(&id).is_some_and(Conn::can_queue_frame)
    }

    /// Sends as much as the sockets accept.
    pub fn flush(&mut self) {
        for id in std::mem::take(&mut self.unsent) {
            self.flush_one(id);
        }
    }

    fn flush_one(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.flush();
        if conn.take_unblocked() || conn.has_work() {
            self.to_read.push(id);
        }

        let awaits_space = conn.awaits_space();
        if std::mem::replace(&mut conn.is_polled_for_space, awaits_space) != awaits_space {
            let changed = self
                .registry
                .reregister(&mut conn.stream, token_of(id), interest(awaits_space));
            if changed.is_err() {
                self.close_and_notify(id);
            }
        }
    }

    /// Drops a connection that has failed or that the peer has closed, and queues the event for core.
    fn close_and_notify(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.remove(&id) {
            self.release(conn);
            // An open connection cannot be in `closed`, so skip searching it. It is long when thousands
            // of connections end at once.
            self.discard_work(id);
            self.closed.push(id);
        }
    }

    /// Handles a poll event whose token is at least [`NET_TOKENS`].
    pub fn ready(&mut self, event: &Event) {
        if event.token() == LISTENER {
            self.backlog = self.listener.is_some();
            return;
        }

        let id = conn_of(event.token());
        let Some(conn) = self.conns.get_mut(&id) else {
            // The connection was closed in this turn.
            return;
        };
        if conn.connecting {
            self.ready_connecting(id);
            return;
        }

        if event.is_readable() || event.is_read_closed() || event.is_error() {
            conn.set_readable(event.is_read_closed() || event.is_error());
            self.to_read.push(id);
        }
        if event.is_writable() {
            self.flush_one(id);
        }
    }

    fn ready_connecting(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let error = match (conn.stream.take_error(), conn.stream.peer_addr()) {
            (Ok(Some(error)) | Err(error), _) => Some(error),
            (Ok(None), Ok(_)) => None,
            // The connection is not ready yet. Another event will come.
            (Ok(None), Err(error)) if error.kind() == io::ErrorKind::NotConnected => return,
            (Ok(None), Err(error)) => Some(error),
        };

        match error {
            Some(_) => self.close_and_notify(id),
            None => {
                conn.connecting = false;
                self.connected.push(id);
                self.to_read.push(id);
                self.unsent.push(id);
            }
        }
    }

    /// Delivers pending events to core: established connections, input, closes, and then new connections,
    /// which can use the slots just freed.
    #[doc(alias = "tick")]
    pub fn turn(&mut self, now: Instant, sink: &mut impl NetSink) {
        for id in std::mem::take(&mut self.connected) {
            sink.connected(now, id);
        }
        self.read_connections(now, sink);
        for id in std::mem::take(&mut self.closed) {
            sink.closed(now, id);
        }
        if self.accept_some(now) {
            sink.others_wait();
        }
        self.admit_queued(now, sink);
    }

    /// Reads round-robin until `TURN_BYTES` are consumed. The remaining connections wait for the next turn.
    fn read_connections(&mut self, now: Instant, sink: &mut impl NetSink) {
        let mut ids = std::mem::take(&mut self.stalled);
        ids.extend(std::mem::take(&mut self.to_read));
        // Start at the cursor, and wrap around, so that the budget does not always favor low ids.
        let from_cursor = ids.split_off(&self.read_cursor);
        let mut ids = from_cursor.into_iter().chain(ids);

        let mut taken = 0;
        while taken < TURN_BYTES
            && let Some(id) = ids.next()
        {
            self.read_cursor = ConnId(id.0.wrapping_add(1));
            let Some(conn) = self.conns.get_mut(&id).filter(|conn| !conn.connecting) else {
                continue;
            };

            let state = conn.poll_input(&mut self.scratch, |bytes| {
                let used = sink.bytes(now, id, bytes);
                taken += used;
                used
            });
            if conn.is_stalled() {
                self.stalled.insert(id);
            }
            match state {
                InputState::Idle => {}
                InputState::More => self.to_read.push(id),
                InputState::Closed => self.close_and_notify(id),
            }
        }

        self.to_read.extend(ids);
    }

    /// Accepts connections into the queue. Returns whether more may be waiting, or any were dropped.
    fn accept_some(&mut self, now: Instant) -> bool {
        if self.accept_after.is_some_and(|after| now < after) {
            return false;
        }
        self.accept_after = None;

        let mut turned_away = false;
        for _ in 0..ACCEPTS_PER_TURN {
            let listener = match &self.listener {
                Some(listener) if self.backlog => listener,
                _ => return turned_away,
            };

            self.local_first ^= true;
            match accept(listener, self.local.as_ref(), self.local_first) {
                // The kernel assigns the lowest free descriptor, so a high number means that few are left.
                // Drop the connection, so that `RESERVED_FILES` stay available.
                Ok((stream, _)) if stream.as_raw_fd() as usize >= self.files_max => {
                    self.accept_after = Some(now + ACCEPT_PAUSE);
                    return true;
                }
                Ok((stream, from)) => {
                    let own = listener.local_addr().unwrap_or(from);
                    let from = accept_queue::origin(from.ip(), own.ip());
                    if self.accept_queue.push(from, stream).is_some() {
                        // A dropped client reconnects immediately. The pause limits the CPU time that
                        // this costs.
                        self.accept_after = Some(now + OVERLOAD_PAUSE);
                        turned_away = true;
                    }
                }
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => self.backlog = false,
                    io::ErrorKind::Interrupted | io::ErrorKind::ConnectionAborted => {}
                    _ => {
                        // No file descriptors or no memory. The existing connections come first.
                        self.accept_after = Some(now + ACCEPT_PAUSE);
                        return true;
                    }
                },
            }
        }
        true
    }

    /// Hands queued connections to core while it has free slots.
    fn admit_queued(&mut self, now: Instant, sink: &mut impl NetSink) {
        self.retry_admit_at = None;
        for _ in 0..ACCEPTS_PER_TURN {
            if self.accept_queue.is_empty() {
                return;
            }
            if !sink.may_accept(now) {
                self.retry_admit_at = Some(now + OVERLOAD_PAUSE);
                return;
            }
            if let Some(stream) = self.accept_queue.next() {
                self.admit(now, stream, sink);
            }
        }
    }

    fn admit(&mut self, now: Instant, stream: TcpStream, sink: &mut impl NetSink) {
        let Some(id) = sink.accept(now) else {
            return;
        };
        // Core may reuse the id of a connection that was closed in this turn.
        match self.add(id, stream, false) {
            Ok(()) => self.to_read.push(id),
            Err(_) => self.closed.push(id),
        }
    }

    /// Whether another turn is due immediately, so that the poll must not block.
    pub fn has_work(&self) -> bool {
        !self.closed.is_empty()
            || !self.connected.is_empty()
            || !self.to_read.is_empty()
            || (self.backlog && self.accept_after.is_none())
            || (!self.accept_queue.is_empty() && self.retry_admit_at.is_none())
    }

    /// When the next turn is due if no event comes.
    pub fn next_deadline(&self) -> Option<Instant> {
        [self.accept_after, self.retry_admit_at]
            .into_iter()
            .flatten()
            .min()
    }
}

/// A Unix socket that is polled for space wakes its writer at each read of the peer.
const fn interest(awaits_space: bool) -> Interest {
    if awaits_space {
        Interest::READABLE.add(Interest::WRITABLE)
    } else {
        Interest::READABLE
    }
}

/// Accepts from either listener, and returns the source address too. `WouldBlock` if both are empty.
fn accept(
    remote: &TcpListener,
    local: Option<&UnixListener>,
    local_first: bool,
) -> io::Result<(TcpStream, SocketAddr)> {
    let Some(local) = local else {
        return remote.accept();
    };

    match accept_from(remote, local, local_first) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => accept_from(remote, local, !local_first),
        accepted => accepted,
    }
}

/// Accepts from one of the listeners. A local client gets the TCP listener's address as its source.
fn accept_from(
    remote: &TcpListener,
    local: &UnixListener,
    is_local: bool,
) -> io::Result<(TcpStream, SocketAddr)> {
    if is_local {
        Ok((local::accept(local)?, remote.local_addr()?))
    } else {
        remote.accept()
    }
}

#[cfg(test)]
#[path = "net_tests.rs"]
mod tests;
