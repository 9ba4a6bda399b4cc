//! The client half of every `Mount`: it finds the leader's server through the superblock, joins with a
//! *greeting* (to which the server responds with a *welcome*), sends keep-alives, resends requests after
//! a failover, and leaves with a *farewell*.
//!
//! The client does no disk I/O. The `Mount` reads the superblock for it, and passes the newest `view` to
//! each call that needs one.

mod admission;
mod connection;
mod discovery;
mod faults;
mod leave;
mod reconnect;
#[cfg(feature = "store")]
mod stream;
#[cfg(test)]
mod tests;
mod timers;

use core::net::SocketAddr;

use admission::Admission;
use connection::{Connection, StreamSink};
use discovery::{Discovery, Target};
use leave::Leaving;
pub(crate) use reconnect::Parting;
use reconnect::Reconnect;
use timers::Timer;

use crate::bounds::{DISCONNECT_MIN, EVENTS_MAX, WELCOME_CHECKS_MAX, WELCOME_TIMEOUT};
use crate::format::ids::{Ballot, Fingerprint};
use crate::format::wire::{Command, Readiness, RequestId, Welcome};
use crate::platform::config::Config;
use crate::platform::detection::Detection;
use crate::platform::event::{Event, Fault, Unmounted};
use crate::platform::net::{ConnId, NetRequest};
use crate::platform::time::{Duration, Instant};
use crate::session::handshake::{Ciphers, Entropy, KeyPair};
use crate::session::{Requests, Violation};
use crate::superblock::{SuperError, SuperView};

/// The state of a client's connection, as `Mount` sees it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Link {
    /// The client searches for a server.
    Seeking {
        /// When the client started, or lost its server.
        since: Instant,
        /// The server that the client lost. `None` if there was none, if it was this node's own, or if a
        /// server has since responded that it cannot admit this node.
        lost: Option<Ballot>,
        /// How the connection to the lost server ended.
        parting: Parting,
        /// Failed attempts since then: failed connects, and unanswered or refused greetings.
        failures: u32,
    },
    /// A server has welcomed the client: see [`Client::connected_to`].
    Connected,
    /// The client has ended.
    Ended,
}

/// The state of the connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
enum ConnPhase {
    /// No connection.
    Seeking,
    /// The client has asked the platform for a connection.
    Connecting { to: Target, until: Instant },
    /// The client waits for the welcome. At `until` it checks whether the superblock names another
    /// server. It gives up after [`WELCOME_CHECKS_MAX`] such checks.
    Greeting { to: Target, until: Instant, checks: u8 },
    /// The server has welcomed the client.
    Connected { to: Target },
}

/// Network requests that the platform has not polled yet. Closes go first, so that a connection ID is
/// free before it is reused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct PendingNet {
    close_remote: bool,
    /// The last connection to be closed was not established, or its server had stopped responding.
    #[cfg(feature = "store")]
    has_given_up: bool,
    close_local: bool,
    connect: bool,
}

/// The client of one node.
///
/// # Order of calls
///
/// 1. Any input: `handle_*`, [`Self::see_super`], [`Self::set_local_server`], [`Self::submit`],
///    [`Self::unmount`] or [`Self::force`].
/// 2. [`Self::poll`] and [`Self::poll_farewell`], once.
/// 3. [`Self::poll_event`], [`Self::poll_net`] and [`Self::poll_transmit`], until each returns
///    `None`.
/// 4. [`Self::next_deadline`].
///
/// Spurious calls do nothing. While [`Self::wants_reading`] is true, `Mount` reads the superblock
/// and passes the result to [`Self::super_read`].
///
/// The client's connection is [`ConnId::CLIENT`], or [`ConnId::LOCAL`] if the server is on the same node.
/// The `Mount` itself executes `Connect` and `Close` for the local connection.
///
/// The client emits the events about its connection, membership and requests. The `Mount` reports the
/// start and the end of an unmount, with the outcome from [`ended`](Self::ended).
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(crate) struct Client {
    ended: Option<Unmounted>,
    /// The farewell must wait, because this node may still write to the quorum region.
    farewell_held: bool,
    /// The state that a voter reports in its pings.
    pub(crate) readiness: Readiness,
    /// Its pings promise the first fence.
    pub(crate) promises: bool,
    pub(crate) ciphers: Ciphers,
    pending_net: PendingNet,
    leaving: Option<Leaving>,
    phase: ConnPhase,
    discovery: Discovery,
    admission: Admission,
    reconnect: Reconnect,
    connection: Connection,
    config: Config,
    entropy: Entropy,
    /// Proves that this node owns its rid (node ID). Generated at the first connect, because firmware has
    /// little stack left while it constructs a `Mount`.
    identity: Option<KeyPair>,
    pub(crate) requests: Requests,
    events: heapless::Deque<Event, EVENTS_MAX>,
}

impl Client {
    /// Creates a client that starts searching for a server. `entropy` supplies its connection keys.
    pub(crate) fn new(now: Instant, config: Config, mut entropy: Entropy) -> Self {
        let jitter = entropy.draw_number() as u32;
        Self {
            config,
            entropy,
            identity: None,
            ciphers: Ciphers::default(),
            discovery: Discovery::new(now, Detection::of(config.silence_max)),
            admission: Admission::default(),
            phase: ConnPhase::Seeking,
            pending_net: PendingNet::default(),
            reconnect: Reconnect::new(now, jitter),
            connection: Connection::new(now),
            requests: Requests::default(),
            leaving: None,
            farewell_held: false,
            readiness: Readiness::Unfit,
            promises: false,
            ended: None,
            events: heapless::Deque::new(),
        }
    }

    /// The configuration of this node.
    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    /// The fingerprint of the key that identifies this node to servers.
    pub(crate) fn fingerprint(&mut self) -> Fingerprint {
        KeyPair::get_or_generate(&mut self.identity, &mut self.entropy).fingerprint()
    }

    fn emit(&mut self, event: Event) {
        // A full queue drops its oldest event.
        if self.events.is_full() {
            let _ = self.poll_event();
        }
        let _ = self.events.push_back(event);
    }

    /// Handles a superblock view that the election has read. The client requests no reads of its own
    /// while one arrives every [`RECONNECT_WAIT_MIN`](crate::bounds::RECONNECT_WAIT_MIN).
    pub(crate) fn see_super(&mut self, now: Instant, view: &SuperView) {
        self.discovery.awaits_reading = false;
        self.discovery.shared_at = now;
        self.apply_view(now, view);

        // Switch to a successor, even if the current server still responds.
        if let Some(to) = self.target()
            // Only a remote server has an address. `set_local_server` handles this node's own.
            && view.live_server().is_some_and(|server| server > to.server)
            && to.addr.is_some()
        {
            self.disconnect(now, Parting::Broke);
            self.reconnect.retry_now(now);
        }
    }

    /// Ends the client if the unmount barrier has released it. Retries at once if the server has changed.
    fn apply_view(&mut self, now: Instant, view: &SuperView) {
        if self.ended.is_some() {
            return;
        }

        self.reconnect.faults.readable();
        if self.released_by(view) {
            self.finish_unmount(Unmounted::Barrier);
        } else if self.phase == ConnPhase::Seeking
            && self.discovery.target(view, self.config.rid) != self.reconnect.tried
        {
            self.reconnect.retry_now(now);
        }
    }

    /// Sets the ballot under which this node's own server serves. While there is one, the client
    /// connects only to that server.
    pub(crate) fn set_local_server(&mut self, now: Instant, server: Option<Ballot>) {
        if Ballot::same(&self.discovery.local, &server) || self.ended.is_some() {
            return;
        }

        self.discovery.local = server;
        self.admission.refused_locally = false;
        // Any present connection goes to the wrong server now.
        self.disconnect(now, Parting::Broke);
        if server.is_some() {
            self.reconnect.retry_now(now);
        }
    }

    /// Sends a request to the server's service. [`Event::Answered`] follows, across any number of
    /// failovers. Returns `None` in these cases:
    ///
    /// - [`crate::bounds::REQUESTS_IN_FLIGHT_MAX`] requests are in flight.
    /// - The body is longer than [`crate::bounds::REQUEST_KEPT_BYTES`].
    /// - The node is leaving.
    ///
    /// # Panics
    /// If `command` is below [`Command::SERVICE`]. Lower commands belong to the protocol.
    pub(crate) fn submit(&mut self, command: Command, body: &[u8]) -> Option<RequestId> {
        assert!(
            command >= Command::SERVICE,
            "commands of services begin at SERVICE"
        );
        if self.leaving.is_some() || self.ended.is_some() {
            return None;
        }
        self.requests.submit(command, body)
    }

    /// The response that [`Event::Answered`] announced. It stays available until
    /// [`REQUESTS_IN_FLIGHT_MAX`](crate::bounds::REQUESTS_IN_FLIGHT_MAX) more requests were submitted.
    pub(crate) fn answer(&self, id: RequestId) -> &[u8] {
        self.requests.response(id)
    }

    /// Asks for a read of the superblock, unless the election has just shared one. A client
    /// without a server reads anyway.
    pub(crate) fn refresh_view(&mut self, now: Instant) {
        if self.connected_to().is_some() {
            self.discovery.refresh(now);
        }
    }

    /// Whether `Mount` should read the superblock for the client.
    pub(crate) const fn wants_reading(&self) -> bool {
        let may_read = !matches!(self.phase, ConnPhase::Connecting { .. });
        self.discovery.awaits_reading && may_read && self.ended.is_none()
    }

    /// Handles the superblock read that the client requested. `Ok(None)` means that the read named an
    /// older server than the current view does.
    pub(crate) fn super_read(&mut self, now: Instant, result: Result<Option<&SuperView>, SuperError>) {
        if !core::mem::take(&mut self.discovery.awaits_reading) {
            // The election has shared another read meanwhile.
            return;
        }

        if self.phase != ConnPhase::Seeking {
            // The client still has a connection, and was only checking for a successor.
            if let Ok(Some(view)) = result {
                self.see_super(now, view);
            }
            return;
        }

        match result {
            Ok(Some(view)) => {
                self.apply_view(now, view);
                self.reconnect.read(now);
            }
            // The view's server is tried again. If it is dead, the failures start an election.
            Ok(None) => self.reconnect.read(now),
            Err(error) => {
                if let Some(fault) = self.reconnect.could_not_read(now, error) {
                    self.emit(Event::Fault(fault));
                }
            }
        }
    }

    /// The requested connection is established.
    pub(crate) fn handle_connected(&mut self, now: Instant, conn: ConnId) {
        if let ConnPhase::Connecting { to, .. } = self.phase
            && to.conn == conn
        {
            self.phase = ConnPhase::Greeting {
                to,
                until: now + self.welcome_check_interval(),
                checks: 0,
            };
            self.connection.begin(now, to.addr.is_none(), self.ciphers);
            #[cfg(feature = "store")]
            {
                self.requests.withholds_admin = false;
            }
        }
    }

    /// A connection has closed, or could not be made. Its id is free again.
    pub(crate) fn handle_closed(&mut self, now: Instant, conn: ConnId) {
        let closing = match conn {
            ConnId::LOCAL => &mut self.pending_net.close_local,
            _ => &mut self.pending_net.close_remote,
        };
        // The client has already given this connection up, and the platform need not close it any more.
        if core::mem::take(closing) {
            return;
        }

        // While the platform has not taken the connect request, this is the end of an earlier connection.
        if self.target().is_some_and(|to| to.conn == conn) && !self.pending_net.connect {
            self.connection_lost(now, Parting::Broke);
        }
    }

    /// Takes received bytes, starting at the first unconsumed one, and returns how many it
    /// consumed. It consumes only whole messages, and decrypts them in place.
    #[cfg(any(test, not(feature = "store")))]
    pub(crate) fn handle_bytes(
        &mut self,
        now: Instant,
        view: Option<&SuperView>,
        conn: ConnId,
        bytes: &mut [u8],
    ) -> usize {
        self.handle_bytes_with_stream(now, view, conn, bytes, &mut |_| Err(Violation))
    }

    /// Like `handle_bytes`, and passes each frame of the stream to `stream`.
    pub(crate) fn handle_bytes_with_stream(
        &mut self,
        now: Instant,
        view: Option<&SuperView>,
        conn: ConnId,
        bytes: &mut [u8],
        stream: StreamSink<'_>,
    ) -> usize {
        let mut used = 0;
        loop {
            let listening = matches!(
                self.phase,
                ConnPhase::Greeting { .. } | ConnPhase::Connected { .. }
            );
            // Discard the bytes of a connection that has ended, perhaps because of the previous message.
            if !listening || self.target().is_none_or(|to| to.conn != conn) {
                return bytes.len();
            }

            match self.handle_first_message(now, view, &mut bytes[used..], stream) {
                Ok(0) => return used,
                Ok(length) => used += length,
                Err(Violation) => {
                    self.note_auth_failure(true);
                    self.disconnect(now, Parting::Broke);
                    return bytes.len();
                }
            }
        }
    }

    /// The target of the connection that is open or requested.
    const fn target(&self) -> Option<&Target> {
        match &self.phase {
            ConnPhase::Seeking => None,
            ConnPhase::Connecting { to, .. }
            | ConnPhase::Greeting { to, .. }
            | ConnPhase::Connected { to } => Some(to),
        }
    }

    /// Reports a peer that failed to authenticate: at once if the failure is `certain`, and otherwise
    /// after several such connections.
    fn note_auth_failure(&mut self, certain: bool) {
        let greeting = matches!(self.phase, ConnPhase::Greeting { .. });
        if let Some(addr) = self.target().and_then(|to| to.addr)
            && greeting
            && !self.connection.channel.is_open()
            && self.reconnect.faults.auth_failed(certain)
        {
            self.emit(Event::Fault(Fault::Unproven(addr)));
        }
    }

    /// Asks the platform to close the connection, or cancels a connect that it has not taken yet.
    fn request_close(&mut self) {
        let Some(&Target { conn, .. }) = self.target() else {
            return;
        };
        if core::mem::take(&mut self.pending_net.connect) {
            return;
        }

        #[cfg(feature = "store")]
        {
            self.pending_net.has_given_up =
                self.connection.is_suspected || !matches!(self.phase, ConnPhase::Connected { .. });
        }
        match conn {
            ConnId::LOCAL => self.pending_net.close_local = true,
            _ => self.pending_net.close_remote = true,
        }
    }

    /// Whether the last close request may discard the connection's unsent bytes.
    #[cfg(feature = "store")]
    pub(crate) const fn has_given_up(&self) -> bool {
        self.pending_net.has_given_up
    }

    /// Closes the connection, and searches for a server again.
    fn disconnect(&mut self, now: Instant, parting: Parting) {
        self.request_close();
        self.connection_lost(now, parting);
    }

    /// The other board of a pair has stopped. If it ran the server, that counts as its crash notice.
    pub(crate) fn note_server_stop(&mut self, now: Instant) {
        if self.connected_to().is_some_and(|(_, addr)| addr.is_some()) {
            self.disconnect(now, Parting::Died);
        } else {
            self.reconnect.note_death();
        }
    }

    /// Forgets the connection and its keys.
    fn reset_connection(&mut self) {
        self.phase = ConnPhase::Seeking;
        self.connection.forget_keys();
    }

    /// Looks for a server again, after a connection has closed or could not be made.
    fn connection_lost(&mut self, now: Instant, parting: Parting) {
        let Some(&Target { server, addr, .. }) = self.target() else {
            return;
        };

        // These checks need the state of the handshake, so they precede the reset.
        self.note_auth_failure(false);
        let greeting = matches!(self.phase, ConnPhase::Greeting { .. });
        self.admission.handshake_rejected =
            greeting && self.connection.is_challenged && !self.connection.channel.is_open();

        let was_connected = matches!(self.phase, ConnPhase::Connected { .. });
        self.reset_connection();
        if was_connected {
            // This node's own server has no address, and does not count as lost.
            self.reconnect.lost(
                now,
                addr.map(|_| server),
                parting,
                self.connection.last_response_at,
            );
            self.emit(Event::Disconnected { server });
        } else {
            self.reconnect.failed(now);
        }
    }

    /// Acts on the deadlines that have passed.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn poll(&mut self, now: Instant, view: Option<&SuperView>) {
        if self.ended.is_some() {
            return;
        }

        self.poll_leaving(now, view);
        if self.ended.is_some() {
            return;
        }

        let is_join_overdue = self.is_due(Timer::Join, now);
        match self.phase {
            ConnPhase::Seeking => self.poll_seeking(now, view),
            // Keep the connection to a busy server, because a new one would queue behind all other clients.
            ConnPhase::Greeting {
                to,
                checks: checks_done,
                ..
            } if is_join_overdue && checks_done < WELCOME_CHECKS_MAX => {
                self.check_for_successor(now, to, checks_done + 1);
            }
            ConnPhase::Connecting { .. } | ConnPhase::Greeting { .. } if is_join_overdue => {
                self.disconnect(now, Parting::Broke);
            }
            ConnPhase::Connecting { .. } | ConnPhase::Greeting { .. } => {}
            ConnPhase::Connected { to } => self.keep_alive(now, to.addr.is_some()),
        }
    }

    /// How long the client waits for the welcome before each check for another server.
    fn welcome_check_interval(&self) -> Duration {
        self.config.silence_max.clamp(DISCONNECT_MIN, WELCOME_TIMEOUT)
    }

    /// The next network request.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn poll_net(&mut self) -> Option<NetRequest> {
        if core::mem::take(&mut self.pending_net.close_remote) {
            return Some(NetRequest::Close(ConnId::CLIENT));
        }
        if core::mem::take(&mut self.pending_net.close_local) {
            return Some(NetRequest::Close(ConnId::LOCAL));
        }

        if !self.pending_net.connect {
            return None;
        }
        let to = self.target()?;
        // The local server's target has no address, but the request needs one.
        let own = self.config.voter.as_ref().map(|voter| &voter.server_addr);
        let request = NetRequest::Connect(to.conn, *to.addr.as_ref().or(own)?);
        self.pending_net.connect = false;
        Some(request)
    }

    /// The next message to send: its connection, and its length in `buffer`.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn poll_transmit(
        &mut self,
        now: Instant,
        view: Option<&SuperView>,
        buffer: &mut [u8],
    ) -> Option<(ConnId, usize)> {
        let conn = self.target()?.conn;
        let length = self.transmit(now, view?, buffer)?;
        Some((conn, length))
    }

    /// Exhausts the connection's keys, as four billion frames would.
    #[cfg(test)]
    pub(crate) fn wear_out(&mut self) {
        self.connection.channel.wear_out();
    }

    /// The next event.
    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        // The farewell overwrites a stored response, so it waits until each one was reported.
        if let Some(&Event::Answered { id, .. }) = self.events.front() {
            self.requests.mark_reported(id);
        }
        self.events.pop_front()
    }

    /// The state of the connection.
    pub(crate) fn link(&self) -> Link {
        if self.ended.is_some() {
            return Link::Ended;
        }
        match self.connected_to() {
            Some(_) => Link::Connected,
            None => self.reconnect.link(),
        }
    }

    /// The remote server that is still connected, but has not answered a ping in time.
    pub(crate) fn silent_server(&self) -> Option<Ballot> {
        let (server, _) = self.connected_to().filter(|(_, addr)| addr.is_some())?;
        self.connection.is_suspected.then_some(server)
    }

    /// Whether another node's server has answered a ping since the last call.
    pub(crate) fn take_remote_pong(&mut self) -> bool {
        core::mem::take(&mut self.connection.has_new_pong)
            && matches!(self.connected_to(), Some((_, Some(_))))
    }

    /// Whether the server has promised the first fence. It does so before its first pong.
    pub(crate) const fn has_promise_of_server(&self) -> bool {
        self.connection.has_promise
    }

    /// When the current or lost server last responded.
    pub(crate) const fn heard(&self) -> Instant {
        match self.phase {
            ConnPhase::Connected { .. } => self.connection.last_response_at,
            _ => self.reconnect.last_response_at,
        }
    }

    /// The ballot and address of the connected server. This node's own server has no address.
    pub(crate) fn connected_to(&self) -> Option<(Ballot, Option<SocketAddr>)> {
        // A welcome is accepted only from the server of the target.
        match &self.phase {
            ConnPhase::Connected { to } => Some((to.server, to.addr)),
            _ => None,
        }
    }

    /// Whether this node's own server has answered the greeting. A refusal counts as an answer.
    pub(crate) fn has_local_response(&self) -> bool {
        matches!(self.connected_to(), Some((_, None))) || self.admission.refused_locally
    }

    /// Whether this node was never admitted, and the server at the published address seems not to be the
    /// one that the superblock names.
    pub(crate) const fn meets_unknown_server(&self) -> bool {
        self.admission.handshake_rejected && self.admission.welcome.is_none()
    }

    /// The newest welcome: whether the node was ever admitted, and as what.
    pub(crate) const fn welcome(&self) -> Option<&Welcome> {
        self.admission.welcome.as_ref()
    }

    /// How the client ended, if it has. `Mount` still polls the network until all is closed.
    pub(crate) const fn ended(&self) -> Option<Unmounted> {
        self.ended
    }
}
