//! One networked node. [`Mount`] combines three state machines: a client, which every node has, the
//! election, which voters run while they lead or reach no leader, and a server, which runs on the leader.
//!
//! This file routes I/O to and from them. `wiring` passes state between them, and `run` has the event loop.

#[cfg(feature = "store")]
mod admin;
#[cfg(all(feature = "store", feature = "voter"))]
mod client_fences;
mod events;
mod fitness;
mod leadership;
mod leave;
#[cfg(not(feature = "voter"))]
mod no_election;
#[cfg(all(feature = "store", feature = "voter"))]
mod region_scan;
mod run;
#[cfg(all(feature = "store", feature = "voter"))]
mod seat;
#[cfg(all(feature = "store", feature = "voter"))]
mod servicing;
mod shared_disk;
#[cfg(feature = "store")]
mod streams;
mod timers;
mod wiring;

#[cfg(test)]
mod tests;

use core::mem::MaybeUninit;
use core::net::SocketAddr;

use crate::bounds::BLOCK_BYTES;
use crate::client::Client;
use crate::election::Eagerness;
#[cfg(feature = "voter")]
use crate::election::Election;
use crate::format::ids::{Ballot, Rid};
use crate::format::wire::{Command, RequestId};
use crate::platform::config::Config;
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Event, Unmounted};
use crate::platform::fence::{FenceOutcome, FenceRequest};
use crate::platform::leadership::{Leadership, Remains};
use crate::platform::logging;
use crate::platform::net::{Closed, ConnId, NetRequest, ProofOfDeath};
use crate::platform::request_ids::{IoIds, Owner};
use crate::platform::time::Instant;
use crate::server::service::Service;
use crate::server::{Memory, Server, State};
use crate::session::handshake::{Entropy, SEED_BYTES};
use crate::superblock::{SuperStore, SuperView};
use events::MountEvents;
use fitness::Fitness;
use leadership::ServedBallot;
#[cfg(not(feature = "voter"))]
use no_election::Election;
pub use run::Platform;
use timers::Timer;

/// The state of a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
enum Lifecycle {
    /// Mounted or mounting.
    Mounted,
    /// The client has ended. The election and the server still have to stop.
    ShuttingDown {
        how: Unmounted,
        /// When the node stops waiting for a device that does not answer.
        until: Option<Instant>,
    },
    /// The node has ended. After [`Mount::force`], the platform drops the outstanding requests.
    Ended(Unmounted),
}

/// A node: one process's or board's membership in a volume. Unrelated to filesystem mounts.
///
/// Pass input to the `handle_*` methods, then call [`turn`](Self::turn), which hands all requests and
/// events to the [`Platform`]. [`run`](Self::run) repeats that until the node has ended:
///
/// ```
/// use ostrakon_core::*;
///
/// /// `rid` and `seed` are random, and new at every start.
/// fn run_voter(host: &mut impl Platform, rid: Rid, seed: [u8; SEED_BYTES]) -> Unmounted {
///     let voter = VoterConfig::fencing(([10, 0, 0, 1], 4790).into(), FenceParam::default());
///     let config = Config { voter: Some(voter), ..Config::client(rid) };
///     let memory = FixedMemory::<8, 24>::default(); // As leader: 8 clients, 24 connections.
///     Mount::new(host.now(), config, seed, memory, NoService).run(host)
/// }
/// ```
///
/// A turn is due after any input (`handle_*`, [`unmount`](Self::unmount), [`submit`](Self::submit)), and
/// at [`next_deadline`](Self::next_deadline). Extra turns are harmless. Pass all pending input first, or
/// the node may see a spurious timeout.
#[doc(alias = "node")]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub struct Mount<M, S> {
    reader_ids: IoIds,
    server_ids: IoIds,
    lifecycle: Lifecycle,
    /// The ballot under which the server was started, until it is off again and the platform has
    /// stepped down.
    served: Option<ServedBallot>,
    polled_at: Instant,
    /// Input arrived while requests were being dispatched, so the next poll is due at once. This covers
    /// the platform's immediate results, and all traffic on the local connection.
    has_input: bool,
    /// The value of `Election::bell_since` for which the server last pinged its voters.
    pinged: Option<Instant>,
    /// How often in a row the server of this node has failed.
    start_failures: u32,
    /// See [`set_useful_alone`](Self::set_useful_alone).
    useful_alone: bool,
    /// When no earlier write of this host can land. `None` once that time has come.
    #[cfg(all(feature = "store", feature = "voter"))]
    seat_quiet_at: Option<Instant>,
    events: MountEvents,
    fitness: Fitness,
    /// The client also holds the configuration of the whole mount.
    client: Client,
    supers: SuperStore,
    server: Server<M, S>,
    /// Voters only.
    election: Option<Election>,
}

#[inline(always)]
#[cfg_attr(not(feature = "voter"), allow(unused_variables))]
fn election_of(config: &Config, entropy: &mut Entropy) -> Option<Election> {
    #[cfg(feature = "voter")]
    return config
        .voter
        .map(|voter| Election::new(config, voter, entropy.draw_number()));
    #[cfg(not(feature = "voter"))]
    None
}

/// Builds the election in place. As a part of the whole mount it takes more code, because the
/// compiler builds it in pieces and copies each.
#[cfg(feature = "voter")]
#[inline(never)]
fn add_election(place: &mut Option<Election>, config: &Config, entropy: &mut Entropy) {
    if let Some(voter) = config.voter {
        *place = Some(Election::new(config, voter, entropy.draw_number()));
    }
}

impl<M: Memory, S: Service> Mount<M, S> {
    /// Begins to mount. `seed` comes from the platform's entropy. All session keys are derived from
    /// it, so a peer that can guess the seed can read the sessions. In a build without the feature
    /// `voter` every node is a plain client.
    ///
    /// # Panics
    /// If [`Config::check`] rejects the configuration.
    // Inlined to build the value in place: a firmware stack cannot hold a second copy.
    #[inline(always)]
    pub fn new(now: Instant, config: Config, seed: [u8; SEED_BYTES], memory: M, service: S) -> Self {
        Self::build(
            now,
            &config,
            &mut Entropy::new(seed),
            memory,
            service,
            election_of,
        )
    }

    #[inline(always)]
    fn build(
        now: Instant,
        config: &Config,
        entropy: &mut Entropy,
        memory: M,
        service: S,
        election: impl FnOnce(&Config, &mut Entropy) -> Option<Election>,
    ) -> Self {
        assert!(config.check().is_ok(), "a configuration that works");

        let client = Entropy::new(entropy.draw());
        let server = Entropy::new(entropy.draw());
        let election = election(config, entropy);
        #[cfg(not(feature = "voter"))]
        let config = &Config {
            voter: None,
            ..*config
        };

        Self {
            client: Client::new(now, *config, client),
            election,
            server: Server::new(config, memory, service, server),
            supers: SuperStore::empty(),
            reader_ids: IoIds::new(Owner::Client),
            server_ids: IoIds::new(Owner::Server),
            lifecycle: Lifecycle::Mounted,
            served: None,
            polled_at: now,
            has_input: false,
            pinged: None,
            start_failures: 0,
            useful_alone: false,
            #[cfg(all(feature = "store", feature = "voter"))]
            seat_quiet_at: Some(now + config.write_time_max),
            events: MountEvents::default(),
            fitness: Fitness::NEW,
        }
    }

    /// Like [`new`](Self::new), but constructs the node in `place`, so that an optimized build needs no
    /// stack space for it. An earlier value in `place` is overwritten, not dropped.
    ///
    /// # Panics
    /// If [`Config::check`] rejects the configuration.
    #[inline(never)]
    pub fn new_in(
        place: &mut MaybeUninit<Self>,
        now: Instant,
        config: Config,
        seed: [u8; SEED_BYTES],
        service: S,
    ) -> &mut Self
    where
        M: Default,
    {
        let entropy = &mut Entropy::new(seed);
        let mount = place.write(Self::build(
            now,
            &config,
            entropy,
            M::default(),
            service,
            // The election is added afterwards, in place, which takes less code.
            |_, _| None,
        ));
        #[cfg(feature = "voter")]
        add_election(&mut mount.election, &config, entropy);
        mount
    }

    /// Handles the completion of a disk request.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub fn handle_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        self.watch_outcome(now, id, outcome);
        match Owner::of(id) {
            Some(Owner::Election) => {
                if let Some(election) = &mut self.election {
                    election.handle_disk(now, &mut self.supers, id, outcome);
                }
                if let Some(view) = self.supers.take_new_view() {
                    self.client.see_super(now, view);
                }
            }
            Some(Owner::Server) => {
                if let Some(writer) = self.supers.writer() {
                    self.server.handle_disk(now, writer, id, outcome);
                }
            }
            Some(Owner::Client) => {
                let checksum = self.client.config().checksum;
                let mut note_named = |entry: &crate::format::PackedEntry| {
                    if let Some(election) = &mut self.election {
                        election.note_named(entry);
                    }
                };
                if let Some(result) = self.supers.handle_read(id, outcome, checksum, &mut note_named) {
                    if let (Err(error), Some(election)) = (&result, &mut self.election) {
                        election.reading_failed(now, error);
                    }
                    self.client
                        .super_read(now, result.map(|_| self.supers.take_new_view()));
                }
            }
            #[cfg(feature = "store")]
            Some(Owner::Backend) => self.server.handle_backend_disk(now, id, outcome),
            None => {}
        }
    }

    /// Handles the result of [`NetRequest::Listen`].
    pub(crate) fn handle_listening(&mut self, now: Instant, listens: Result<(), Closed>) {
        self.has_input = true;
        self.server.handle_listening(now, listens);
    }

    /// Whether a waiting connection may be accepted now. Leave connections in the listener's queue
    /// while this returns `false`, so that clients that arrive together do not push one another
    /// out. Ask again after any input, and after some milliseconds.
    pub fn may_accept(&mut self, now: Instant) -> bool {
        self.server.may_accept(now)
    }

    /// Accepts a connection. On `None` no slot is free, and the platform must close it.
    pub fn handle_accept(&mut self, now: Instant) -> Option<ConnId> {
        self.server.handle_accept(now)
    }

    /// The connection that [`NetRequest::Connect`] asked for is established.
    pub fn handle_connected(&mut self, now: Instant, conn: ConnId) {
        if conn == ConnId::CLIENT {
            self.client.handle_connected(now, conn);
        }
    }

    /// A connection has closed, or could not be made. Its id is free again.
    pub fn handle_closed(&mut self, now: Instant, conn: ConnId) {
        self.has_input = true;
        if conn == ConnId::CLIENT {
            self.client.handle_closed(now, conn);
        } else {
            self.server.handle_closed(now, conn);
        }
    }

    /// Takes received bytes, starting at the first unconsumed one, and returns how many it
    /// consumed. It consumes only whole messages, and decrypts them in place.
    ///
    /// Offer at least [`crate::bounds::MESSAGE_BYTES_MAX`] bytes if that many have arrived. Offer
    /// nothing while more than that many bytes wait to be sent on this connection, unless it is
    /// [`ConnId::CLIENT`].
    pub fn handle_bytes(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        if conn == ConnId::CLIENT {
            self.give_to_client(now, conn, bytes)
        } else {
            self.server.handle_bytes(now, conn, bytes)
        }
    }

    #[cfg(not(feature = "store"))]
    fn give_to_client(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        self.client.handle_bytes(now, self.supers.view(), conn, bytes)
    }

    /// Handles the outcome of the fence request for this victim.
    pub fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        if let Some(election) = &mut self.election {
            election.handle_fence(now, victim, outcome);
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
    pub fn submit(&mut self, command: Command, body: &[u8]) -> Option<RequestId> {
        if self.is_leaving() {
            return None;
        }
        self.client.submit(command, body)
    }

    /// The response that [`Event::Answered`] announced.
    pub fn answer(&self, id: RequestId) -> &[u8] {
        self.client.answer(id)
    }

    /// Acts on inputs, and on the deadlines that have passed. Does a bounded amount of work.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn poll(&mut self, now: Instant) {
        // A node needs a server to join, so it would keep deposing the leader of a volume for electors.
        if !self.has_ended()
            && self
                .supers
                .view()
                .is_some_and(|view| view.state.geometry.is_for_electors())
        {
            self.force();
            self.events.refuse_volume();
            self.lifecycle = Lifecycle::Ended(Unmounted::NeverMounted);
        }

        if !self.has_ended() {
            self.has_input = false;
            self.poll_machines(now);
            self.watch_standbys(now);
            self.watch_quorum();
            self.advance_shutdown(now);
            if self.is_due(Timer::StepDown) {
                self.end_not_stepped_down();
            }
        }
    }

    /// The next disk request. The bytes of a write are put into `buffer`, which holds
    /// [`Config::transfer_blocks`] blocks and stays untouched until the write completes.
    ///
    /// # Panics
    /// If `buffer` holds fewer blocks.
    pub(crate) fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<DiskRequest> {
        let blocks = self.client.config().transfer_blocks;
        assert!(
            buffer.len() / BLOCK_BYTES >= blocks as usize,
            "a buffer of transfer_blocks blocks"
        );
        if self.has_ended() {
            return None;
        }

        // The order is the priority: the election, the server, its backend, and last the client's reads.
        if let Some(request) = self
            .election
            .as_mut()
            .and_then(|election| election.poll_disk(now, &mut self.supers, buffer))
        {
            return Some(request);
        }

        let may_act = self.may_act(now);
        let id = self.server_ids.next_id();
        let config = self.client.config();
        if let Some(writer) = self.supers.writer()
            && let Some(request) =
                self.server
                    .poll_disk(now, may_act, writer, id, config.voter.as_ref(), buffer)
        {
            return Some(request);
        }

        #[cfg(feature = "store")]
        if may_act && let Some(request) = self.server.poll_backend_disk(now, buffer) {
            return Some(request);
        }

        if !self.client.wants_reading() {
            return self.poll_search(now);
        }
        self.supers
            .poll_read(self.reader_ids.next_id(), config.write_time_max)
    }

    /// The next network request. Those for the local connection are executed here, and never reach the
    /// platform.
    pub(crate) fn poll_net(&mut self, now: Instant) -> Option<NetRequest> {
        while let request @ Some(_) = self.server.poll_net() {
            // The last close turns a stopping server off. That is an input for the other machines.
            self.has_input |= !matches!(self.server.state(), State::Starting | State::Serving);
            if !matches!(request, Some(NetRequest::Close(ConnId::LOCAL))) {
                return request;
            }
            self.has_input = true;
            self.client.handle_closed(now, ConnId::LOCAL);
        }

        loop {
            match self.client.poll_net() {
                Some(NetRequest::Close(ConnId::LOCAL)) => self.handle_closed(now, ConnId::LOCAL),
                Some(NetRequest::Connect(ConnId::LOCAL, _)) => {
                    self.has_input = true;
                    match self.server.handle_accept_local(now, self.client.fingerprint()) {
                        Some(conn) => self.client.handle_connected(now, conn),
                        None => self.client.handle_closed(now, ConnId::LOCAL),
                    }
                }
                request => return request,
            }
        }
    }

    /// The next message to send: its connection, and its length in `buffer`, which holds
    /// [`crate::bounds::MESSAGE_BYTES_MAX`] bytes.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn poll_transmit(&mut self, now: Instant, buffer: &mut [u8]) -> Option<(ConnId, usize)> {
        if self.has_ended() {
            return None;
        }
        loop {
            // The client goes first. It sends little, while peers can keep the server busy forever.
            let from_client = self.client.poll_transmit(now, self.supers.view(), buffer);
            let may_act = self.may_act(now);
            let (conn, length) = from_client.or_else(|| self.server.poll_transmit(now, may_act, buffer))?;
            if conn != ConnId::LOCAL {
                return Some((conn, length));
            }

            self.has_input = true;
            // A local message goes straight to the other half of this node.
            let message = &mut buffer[..length];
            match from_client {
                Some(_) => self.server.handle_bytes(now, conn, message),
                None => self.give_to_client(now, conn, message),
            };
        }
    }

    /// The next predecessor to fence.
    pub(crate) fn poll_fence(&mut self, now: Instant) -> Option<FenceRequest> {
        if self.has_ended() {
            return None;
        }
        self.election.as_mut()?.poll_fence(now)
    }

    /// The next event. [`Event::Unmounted`] is the last. The features `log` and `defmt` also log
    /// each event.
    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        let event = self.next_event();
        if let Some(event) = &event {
            logging::event(event);
        }
        event
    }

    fn next_event(&mut self) -> Option<Event> {
        let mut event = self.events.next(self.supers.view().is_some());
        if let (None, Some(election)) = (&event, &mut self.election) {
            event = election.poll_event();
        }
        if event.is_none() {
            event = self.server.poll_event();
        }
        if event.is_none() {
            event = self.client.poll_event();
            // The leave request waits until the platform has received the last response.
            self.has_input |= event.is_some() && self.client.is_leaving();
        }
        if let (None, Lifecycle::Ended(how)) = (&event, self.lifecycle) {
            event = self.events.last(how);
        }
        event
    }

    /// Whether the node has ended, and makes no more requests. Reads may still be outstanding.
    /// After [`force`](Self::force), the platform drops all outstanding requests with the device.
    pub const fn has_ended(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Ended(_))
    }

    /// Whether this node is about to write its clean stop, after which nobody fences it. If a write
    /// has outlasted its time limit now, the platform must begin no other until that one has ended.
    pub fn is_stopping(&self) -> bool {
        self.election.as_ref().is_some_and(Election::is_stopping)
    }

    /// The ballot under which this node may write outside the quorum region, and the end of that
    /// right. A watchdog must reset a host that hangs beyond this time. Everything else on this
    /// host follows [`leadership`](Self::leadership).
    pub fn writes_until(&self, now: Instant) -> Option<(Ballot, Instant)> {
        if self.has_ended() {
            return None;
        }
        self.election.as_ref()?.writes_until(now)
    }

    /// For the simulator: the ballot of `writes_until`, but only between claim and clean stop.
    #[doc(hidden)]
    pub fn acting_ballot(&self, now: Instant) -> Option<Ballot> {
        if self.has_ended() {
            return None;
        }
        self.election.as_ref()?.right(now)
    }

    /// Whether the server may write and answer at this moment.
    fn may_act(&self, now: Instant) -> bool {
        let right = self.election.as_ref().and_then(|election| election.right(now));
        self.served.is_some_and(|served| right == Some(served.ballot))
    }

    /// The ballot and address of the connected server. This node's own server has no address.
    pub fn connected_to(&self) -> Option<(Ballot, Option<SocketAddr>)> {
        self.client.connected_to()
    }

    /// The next crash notice for [`Platform::entrust`], and the voter's connection that it is for.
    pub(crate) fn poll_proof_of_death(&mut self) -> Option<(ConnId, ProofOfDeath)> {
        self.server.poll_proof_of_death()
    }

    /// For the kit: a former leader whose fence keeps failing, so that this voter cannot lead.
    #[doc(hidden)]
    #[cfg(all(feature = "store", feature = "voter"))]
    pub fn unfenceable_predecessor(&self) -> Option<crate::format::LogEntry> {
        self.election.as_ref()?.unfenceable_predecessor()
    }

    /// The newest read of the superblock.
    pub fn super_view(&self) -> Option<&SuperView> {
        self.supers.view()
    }

    /// Shortens the wait for the next read of a superblock that names no server. A platform calls this in
    /// each turn while a server is likely to appear.
    #[doc(hidden)]
    pub fn expect_server(&mut self, now: Instant) {
        self.client.expect_server(now);
    }

    /// Offers AES-256-GCM on all later connections. It is several times slower than the default cipher, unless the
    /// processor has instructions for it.
    #[doc(hidden)]
    #[cfg(all(feature = "ring", feature = "voter"))]
    pub const fn offer_aes(&mut self) {
        use crate::session::handshake::Ciphers;

        self.client.ciphers = Ciphers::WithAesGcm;
        self.server.ciphers = Ciphers::WithAesGcm;
    }

    /// The number of clients that are mounted at this node's server, or 0 without a server.
    pub fn clients_mounted(&mut self) -> u32 {
        if self.served.is_some() {
            self.server.mounted()
        } else {
            0
        }
    }

    /// This node's identity.
    pub const fn rid(&self) -> Rid {
        self.client.config().rid
    }

    /// The service of this node's server.
    pub fn service(&mut self) -> &mut S {
        self.server.service()
    }
}
