//! Greetings and pings under the 2019 rules. A message has sixteen bytes: a kind, a term and a rid.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use ostrakon_core::{Ballot, ConnId, Duration, Event, Instant, NetRequest, Rid, Term};

const CONNECT_MAX: Duration = Duration::from_secs(1);
const PING: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A connection that sends nothing for this long stops the server.
const GREETING_MAX: Duration = Duration::from_secs(20);

const MESSAGE_BYTES: usize = 24;
const GREETING: u64 = 1;
const WELCOME: u64 = 2;
const PING_KIND: u64 = 3;
const PONG: u64 = 4;

/// State of the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Client {
    Off,
    Connecting(Instant),
    Greeting(Instant),
    /// Ballot of the server, time of its last message, and time of the next ping.
    Connected(Ballot, Instant, Instant),
    /// The connection has failed. `true` if it worked before.
    Failed(bool),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Peer {
    since: Instant,
    heard: Instant,
    greeted: bool,
}

/// The network side of a node, as client and as server.
#[derive(Clone, Debug)]
pub struct Network {
    me: Rid,
    client: Client,
    server: Option<Ballot>,
    listening: Option<bool>,
    peers: BTreeMap<ConnId, Peer>,
    next: u32,
    aborted: bool,
    requests: VecDeque<NetRequest>,
    output: VecDeque<(ConnId, [u8; MESSAGE_BYTES])>,
    pending_events: VecDeque<Event>,
}

fn message(kind: u64, term: u64, rid: u64) -> [u8; MESSAGE_BYTES] {
    let mut bytes = [0; MESSAGE_BYTES];
    bytes[..8].copy_from_slice(&kind.to_le_bytes());
    bytes[8..16].copy_from_slice(&term.to_le_bytes());
    bytes[16..].copy_from_slice(&rid.to_le_bytes());
    bytes
}

impl Network {
    pub(super) const fn new(me: Rid) -> Self {
        Self {
            me,
            client: Client::Off,
            server: None,
            listening: None,
            peers: BTreeMap::new(),
            next: 0,
            aborted: false,
            requests: VecDeque::new(),
            output: VecDeque::new(),
            pending_events: VecDeque::new(),
        }
    }

    pub(super) fn connect(&mut self, now: Instant, addr: SocketAddr) {
        self.disconnect();
        self.client = Client::Connecting(now + CONNECT_MAX);
        self.requests.push_back(NetRequest::Connect(ConnId::CLIENT, addr));
    }

    pub(super) fn disconnect(&mut self) {
        if !matches!(self.client, Client::Off | Client::Failed(_)) {
            self.requests.push_back(NetRequest::Close(ConnId::CLIENT));
            self.lost();
        }
        self.client = Client::Off;
    }

    fn lost(&mut self) {
        let was = matches!(self.client, Client::Connected(..));
        if let Client::Connected(server, ..) = self.client {
            self.pending_events.push_back(Event::Disconnected { server });
        }
        self.client = Client::Failed(was);
    }

    pub(super) const fn has_failed(&self) -> bool {
        matches!(self.client, Client::Failed(_))
    }

    /// Whether a connection has failed that worked before. The node then tries the same server
    /// again.
    pub(super) const fn take_failure(&mut self) -> bool {
        let was = matches!(self.client, Client::Failed(true));
        self.client = Client::Off;
        was
    }

    pub(super) fn listen(&mut self, addr: SocketAddr) {
        self.listening = None;
        self.requests.push_back(NetRequest::Listen(addr));
    }

    pub(super) fn unlisten(&mut self) {
        self.requests.push_back(NetRequest::Unlisten);
    }

    pub(super) const fn take_listening(&mut self) -> Option<bool> {
        self.listening.take()
    }

    /// Whether the platform has answered the last request for a listener.
    pub(super) const fn is_answered(&self) -> bool {
        self.listening.is_some()
    }

    pub(super) const fn serve(&mut self, ballot: Ballot) {
        self.server = Some(ballot);
        self.aborted = false;
    }

    pub(super) fn stop(&mut self) {
        if self.server.take().is_some() {
            self.unlisten();
        }
        for (id, _) in std::mem::take(&mut self.peers) {
            self.requests.push_back(NetRequest::Close(id));
        }
    }

    /// Whether a connection without a greeting has stopped the server.
    pub(super) const fn is_aborted(&self) -> bool {
        self.aborted
    }

    pub(super) fn drain_events(&mut self, events: &mut VecDeque<Event>) {
        events.append(&mut self.pending_events);
    }

    pub(super) fn poll(&mut self, now: Instant) {
        match self.client {
            Client::Connecting(until) | Client::Greeting(until) if until <= now => {
                self.requests.push_back(NetRequest::Close(ConnId::CLIENT));
                self.lost();
            }
            Client::Connected(_, heard, _) if now.since(heard) >= SILENCE_MAX => {
                self.requests.push_back(NetRequest::Close(ConnId::CLIENT));
                self.lost();
            }
            Client::Connected(server, heard, ping) if ping <= now => {
                self.output
                    .push_back((ConnId::CLIENT, message(PING_KIND, 0, self.me.value())));
                self.client = Client::Connected(server, heard, now + PING);
            }
            _ => {}
        }
        let silent = |peer: &Peer| peer.greeted && now.since(peer.heard) >= SILENCE_MAX;
        let gone: Vec<ConnId> = self
            .peers
            .iter()
            .filter(|(_, g)| silent(g))
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            self.peers.remove(&id);
            self.requests.push_back(NetRequest::Close(id));
        }
        let mute = |peer: &Peer| !peer.greeted && now.since(peer.since) >= GREETING_MAX;
        self.aborted |= self.server.is_some() && self.peers.values().any(mute);
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let own = match self.client {
            Client::Connecting(at) | Client::Greeting(at) => Some(at),
            Client::Connected(_, heard, ping) => Some(ping.min(heard + SILENCE_MAX)),
            Client::Off | Client::Failed(_) => None,
        };
        let peers = self.peers.values().map(|peer| {
            if peer.greeted {
                peer.heard + SILENCE_MAX
            } else {
                peer.since + GREETING_MAX
            }
        });
        own.into_iter().chain(peers).min()
    }

    /// The listener is ready, or could not be made.
    pub const fn handle_listening(&mut self, stands: bool) {
        self.listening = Some(stands);
    }

    /// A peer has connected.
    pub fn handle_accept(&mut self, now: Instant) -> ConnId {
        self.next += 1;
        let id = ConnId(self.next);
        let peer = Peer {
            since: now,
            heard: now,
            greeted: false,
        };
        self.peers.insert(id, peer);
        id
    }

    /// The client's connection is ready.
    pub fn handle_connected(&mut self, now: Instant) {
        if let Client::Connecting(_) = self.client {
            self.client = Client::Greeting(now + CONNECT_MAX);
            self.output
                .push_back((ConnId::CLIENT, message(GREETING, 0, self.me.value())));
        }
    }

    /// A connection is closed.
    pub fn handle_closed(&mut self, id: ConnId) {
        if id != ConnId::CLIENT {
            self.peers.remove(&id);
        } else if !matches!(self.client, Client::Off | Client::Failed(_)) {
            self.lost();
        }
    }

    /// Handles input, and returns how many bytes were consumed.
    pub fn handle_bytes(&mut self, now: Instant, id: ConnId, bytes: &[u8]) -> usize {
        if bytes.len() < MESSAGE_BYTES {
            return 0;
        }
        let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let kind = number(0);
        let term = number(8);
        let rid = number(16);
        match (id == ConnId::CLIENT, kind) {
            (true, WELCOME) => {
                if let (Client::Greeting(_), Some(rid)) = (self.client, Rid::new(rid)) {
                    let server = Ballot {
                        term: Term(term),
                        rid,
                    };
                    self.client = Client::Connected(server, now, now + PING);
                    self.pending_events
                        .push_back(Event::Connected { server, addr: None });
                }
            }
            (true, PONG) => {
                if let Client::Connected(server, _, ping) = self.client {
                    self.client = Client::Connected(server, now, ping);
                }
            }
            (false, GREETING | PING_KIND) => self.heard(now, id, kind),
            _ => {}
        }
        MESSAGE_BYTES
    }

    fn heard(&mut self, now: Instant, id: ConnId, kind: u64) {
        let (Some(peer), Some(server)) = (self.peers.get_mut(&id), self.server) else {
            return;
        };
        peer.heard = now;
        peer.greeted |= kind == GREETING;
        let answer = match kind {
            GREETING => message(WELCOME, server.term.0, server.rid.value()),
            _ => message(PONG, 0, self.me.value()),
        };
        self.output.push_back((id, answer));
    }

    /// The next request for the network.
    pub fn poll_net(&mut self) -> Option<NetRequest> {
        self.requests.pop_front()
    }

    /// The next message.
    pub fn poll_transmit(&mut self, buffer: &mut [u8]) -> Option<(ConnId, usize)> {
        let (id, bytes) = self.output.pop_front()?;
        buffer[..MESSAGE_BYTES].copy_from_slice(&bytes);
        Some((id, MESSAGE_BYTES))
    }
}
