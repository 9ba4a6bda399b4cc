//! The mount that a platform drives: client, election and server together.
//!
//! - `wiring`: what the three machines tell one another, in one place and one order.
//! - `run`: the loop around a mount, and the trait [`Platform`] that a port implements.
//! - `leadership`: who leads, and what the platform may do because of it.
//! - `leave`: how a mount comes to its end.
//! - `events`: the events of the mount itself.
//! - `absent`: what stands for the election in a build without voters.

#[cfg(not(feature = "voter"))]
mod absent;
mod events;
mod leadership;
mod leave;
mod run;
mod wiring;

#[cfg(test)]
mod tests;

use core::net::SocketAddr;

use crate::bounds::BLOCK_BYTES;
use crate::client::Client;
#[cfg(feature = "voter")]
use crate::election::Election;
use crate::format::ids::{Ballot, Rid};
use crate::format::wire::{Command, RequestId};
use crate::platform::config::Config;
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Event, Unmounted};
use crate::platform::fence::{FenceOutcome, FenceRequest};
use crate::platform::logging;
use crate::platform::net::{Closed, ConnId, NetRequest, ProofOfDeath};
use crate::platform::request_ids::{IoIds, Owner};
use crate::platform::time::{Instant, earliest};
use crate::server::service::Service;
use crate::server::{Memory, Server, State};
use crate::session::handshake::{Entropy, SEED_BYTES};
use crate::superblock::{SuperReader, SuperView};
#[cfg(not(feature = "voter"))]
use absent::Election;
use events::OwnEvents;
use leadership::ServedBallot;
pub use leadership::{Leadership, Remains};
pub use run::Platform;

/// How far a mount is.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Life {
    /// Mounted or mounting.
    Mounted,
    /// The client has ended; the election and the server are still to be wound up.
    WindingUp {
        how: Unmounted,
        /// When the mount stops waiting for a device that does not answer.
        until: Option<Instant>,
    },
    /// Nothing is outstanding any more; after [`Mount::force`], nothing that this mount still answers for.
    Ended(Unmounted),
}

/// One mount of a volume.
///
/// A platform implements [`Platform`], and lets [`run`](Self::run) or [`turn`](Self::turn) make the calls below. C, and a loop that
/// cannot be built so, make them by themselves.
///
/// # Order of calls
///
/// After any input (`handle_*`, [`unmount`](Self::unmount), [`submit`](Self::submit)) and whenever
/// [`next_deadline`](Self::next_deadline) has come, the platform calls, in this order:
///
/// 1. [`poll`](Self::poll), once;
/// 2. [`poll_event`](Self::poll_event), [`poll_net`](Self::poll_net), [`poll_transmit`](Self::poll_transmit),
///    [`poll_fence`](Self::poll_fence) and [`poll_disk`](Self::poll_disk), each until it gives nothing;
/// 3. [`leadership`](Self::leadership), and acts on it; answers with [`stepped_down`](Self::stepped_down) when that is due;
/// 4. [`next_deadline`](Self::next_deadline), and waits for that or for an input.
///
/// Spurious calls do nothing. Drain what has arrived before a `poll` that may judge a time-out.
pub struct Mount<M, S> {
    /// Keeps the configuration too, once for all.
    client: Client,
    /// Voters only.
    election: Option<Election>,
    server: Server<M, S>,
    /// Reads the super block for the election, or else for the client.
    reader: SuperReader,
    reader_ids: IoIds,
    server_ids: IoIds,
    life: Life,
    /// The ballot under which the server was started, until it is off again and the platform has stepped down.
    served: Option<ServedBallot>,
    polled_at: Instant,
    /// Client and server of this mount told one another something since the last poll, which has to go on.
    poll_again: bool,
    /// The bell for which the voters were pinged.
    pinged: Option<Instant>,
    /// Readings of the super block by the election that the client was shown.
    views_shown: u32,
    /// Times in a row that the server of this mount could not start.
    start_failures: u32,
    events: OwnEvents,
}

impl<M: Memory, S: Service> Mount<M, S> {
    /// Begins to mount. `seed` comes from the platform's entropy. All session keys are derived from
    /// it, so a peer that can guess the seed can read the sessions. In a build without the feature
    /// `voter` every mount is a plain client.
    ///
    /// # Panics
    /// If [`Config::check`] finds something that cannot work.
    // Built where it is wanted, not moved there: a stack of firmware has no room for it twice.
    #[inline(always)]
    pub fn new(now: Instant, config: Config, seed: [u8; SEED_BYTES], memory: M, service: S) -> Self {
        assert!(config.check().is_ok(), "a configuration that works");
        let mut entropy = Entropy::new(seed);
        let client = Entropy::new(entropy.draw());
        let server = Entropy::new(entropy.draw());
        #[cfg(feature = "voter")]
        let election = config
            .voter
            .map(|voter| Election::new(&config, voter, entropy.draw_number()));
        #[cfg(not(feature = "voter"))]
        let (election, config) = (
            None,
            Config {
                voter: None,
                ..config
            },
        );
        Self {
            client: Client::new(now, config, client),
            election,
            server: Server::new(&config, memory, service, server),
            reader: SuperReader::new(None),
            reader_ids: IoIds::new(Owner::Client),
            server_ids: IoIds::new(Owner::Server),
            life: Life::Mounted,
            served: None,
            polled_at: now,
            poll_again: false,
            pinged: None,
            views_shown: 0,
            start_failures: 0,
            events: OwnEvents::default(),
        }
    }

    /// A disk request ended.
    pub fn handle_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        match Owner::of(id) {
            Some(Owner::Election) => {
                if let Some(election) = &mut self.election {
                    election.handle_disk(now, &mut self.reader, id, outcome);
                }
            }
            Some(Owner::Server) => self.server.handle_disk(now, id, outcome),
            Some(Owner::Client) => {
                let checksum = self.client.config().checksum;
                if let Some(result) = self.reader.handle_disk(id, outcome, checksum) {
                    self.client
                        .super_read(now, result.as_deref().map_err(|&error| error));
                }
            }
            None => {}
        }
    }

    /// The listener asked for by [`NetRequest::Listen`] stands, or could not be made.
    pub fn handle_listening(&mut self, now: Instant, listens: Result<(), Closed>) {
        self.server.handle_listening(now, listens);
    }

    /// Whether a waiting connection may be accepted now. Leave connections in the listener's queue
    /// while this returns `false`, so that clients that arrive together do not push one another
    /// out. Ask again after any input, and after some milliseconds.
    pub fn may_accept(&mut self, now: Instant) -> bool {
        self.server.may_accept(now)
    }

    /// A connection came in. `None`: no room, close it.
    pub fn handle_accept(&mut self, now: Instant) -> Option<ConnId> {
        self.server.handle_accept(now)
    }

    /// The connection asked for by [`NetRequest::Connect`] stands.
    pub fn handle_connected(&mut self, now: Instant, conn: ConnId) {
        if conn == ConnId::CLIENT {
            self.client.handle_connected(now, conn);
        }
    }

    /// A connection is gone, or could not be made; its name is free again.
    pub fn handle_closed(&mut self, now: Instant, conn: ConnId) {
        if conn == ConnId::CLIENT {
            self.client.handle_closed(now, conn);
        } else {
            self.server.handle_closed(now, conn);
        }
    }

    /// Bytes that came in on a connection, from the first one not yet consumed. Returns how many were consumed:
    /// whole messages only, which are opened where they lie. Offer at least [`crate::bounds::MESSAGE_BYTES_MAX`] if that much has come in, and none
    /// while more than that much of this connection's output waits to be sent.
    pub fn handle_bytes(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        if conn == ConnId::CLIENT {
            self.client.handle_bytes(now, conn, bytes)
        } else {
            self.server.handle_bytes(now, conn, bytes)
        }
    }

    /// Takes the outcome of the fence request for this victim.
    pub fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        if let Some(election) = &mut self.election {
            election.handle_fence(now, victim, outcome);
        }
    }

    /// Sends a request to the server's service; [`Event::Answered`] follows, across any number of fail-overs.
    /// `None` while [`crate::bounds::REQUESTS_IN_FLIGHT_MAX`] are under way, if the body is longer than
    /// [`crate::bounds::REQUEST_KEPT_BYTES`], or when the mount is leaving.
    ///
    /// # Panics
    /// If `command` is below [`Command::SERVICE`]: those are not for services.
    pub fn submit(&mut self, command: Command, body: &[u8]) -> Option<RequestId> {
        if self.is_leaving() {
            return None;
        }
        self.client.submit(command, body)
    }

    /// The body of the answer that [`Event::Answered`] announced, as far as it was kept.
    pub fn answer(&self, id: RequestId) -> &[u8] {
        self.client.answer(id)
    }

    /// Lets time pass. Does a bounded amount of work.
    pub fn poll(&mut self, now: Instant) {
        if !self.has_ended() {
            self.poll_again = false;
            self.wire(now);
            self.watch_quorum();
            self.wind_up(now);
            if self.platform_due().is_some_and(|due| now >= due) {
                self.leave_behind();
            }
        }
    }

    /// The next disk request. The bytes of a write are put into `buffer`, which holds
    /// [`Config::transfer_blocks`] blocks and stays untouched until the write completes.
    ///
    /// # Panics
    /// If it holds fewer: a request may span as many.
    pub fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<DiskRequest> {
        let blocks = self.client.config().transfer_blocks;
        assert!(
            buffer.len() / BLOCK_BYTES >= blocks as usize,
            "a buffer of transfer_blocks blocks"
        );
        if self.has_ended() {
            return None;
        }
        if let Some(request) = self
            .election
            .as_mut()
            .and_then(|election| election.poll_disk(now, &mut self.reader, buffer))
        {
            return Some(request);
        }
        let may_act = self.may_act(now);
        let id = self.server_ids.draw();
        if let Some(request) =
            self.server
                .poll_disk(now, may_act, id, self.client.config().voter.as_ref(), buffer)
        {
            return Some(request);
        }
        self.read_for_client()
    }

    fn read_for_client(&mut self) -> Option<DiskRequest> {
        if !self.client.wants_reading() {
            return None;
        }
        let id = self.reader_ids.draw();
        if !self.reader.is_running() {
            self.reader.start();
        }
        self.reader.poll_disk(id, self.client.config().write_time_max)
    }

    /// The next thing to do with the network.
    pub fn poll_net(&mut self, now: Instant) -> Option<NetRequest> {
        while let Some(request) = self.server.poll_net() {
            // The last of them turns the server off, and nothing else calls to find that out.
            self.poll_again |= !matches!(self.server.state(), State::Starting | State::Serving);
            if request == NetRequest::Close(ConnId::LOCAL) {
                self.poll_again = true;
                self.client.handle_closed(now, ConnId::LOCAL);
            } else {
                return Some(request);
            }
        }
        while let Some(request) = self.client.poll_net() {
            self.poll_again = true;
            match request {
                NetRequest::Close(ConnId::LOCAL) => self.server.handle_closed(now, ConnId::LOCAL),
                NetRequest::Connect(ConnId::LOCAL, _) => {
                    match self.server.handle_accept_local(now, self.client.fingerprint()) {
                        Some(conn) => self.client.handle_connected(now, conn),
                        None => self.client.handle_closed(now, ConnId::LOCAL),
                    }
                }
                request => return Some(request),
            }
        }
        None
    }

    /// The next message to send: its connection, and its length in `buffer`, which holds
    /// [`crate::bounds::MESSAGE_BYTES_MAX`] bytes.
    pub fn poll_transmit(&mut self, now: Instant, buffer: &mut [u8]) -> Option<(ConnId, usize)> {
        if self.has_ended() {
            return None;
        }
        loop {
            // The client first: it has little to say. Others can have the server say something all the time.
            let from_client = self.client.poll_transmit(now, buffer);
            let may_act = self.may_act(now);
            match from_client.or_else(|| self.server.poll_transmit(now, may_act, buffer))? {
                (ConnId::LOCAL, length) if from_client.is_some() => {
                    self.poll_again = true;
                    self.server
                        .handle_bytes(now, ConnId::LOCAL, &mut buffer[..length]);
                }
                (ConnId::LOCAL, length) => {
                    self.poll_again = true;
                    self.client
                        .handle_bytes(now, ConnId::LOCAL, &mut buffer[..length]);
                }
                message => return Some(message),
            }
        }
    }

    /// The next mount to fence.
    pub fn poll_fence(&mut self, now: Instant) -> Option<FenceRequest> {
        if self.has_ended() {
            return None;
        }
        self.election.as_mut()?.poll_fence(now)
    }

    /// The next thing to tell. [`Event::Unmounted`] is the last. With the features `log` and `defmt` it is told to these, too.
    pub fn poll_event(&mut self) -> Option<Event> {
        let event = self.next_event();
        if let Some(event) = &event {
            logging::event(event);
        }
        event
    }

    fn next_event(&mut self) -> Option<Event> {
        if let Some(event) = self.events.next(self.client.super_view().is_some()) {
            return Some(event);
        }
        let election = self.election.as_mut().and_then(|election| election.poll_event());
        let event = election
            .or_else(|| self.server.poll_event())
            .or_else(|| self.client_event());
        if event.is_some() {
            return event;
        }
        match self.life {
            Life::Ended(how) => self.events.last(how),
            _ => None,
        }
    }

    fn client_event(&mut self) -> Option<Event> {
        let event = self.client.poll_event()?;
        // The farewell is the last request: it waits until the platform was told of every answer.
        self.poll_again |= self.client.is_leaving();
        Some(event)
    }

    /// When [`poll`](Self::poll) has to be called at the latest, if nothing else happens.
    pub fn next_deadline(&mut self) -> Option<Instant> {
        if self.has_ended() {
            return None;
        }
        if self.poll_again {
            return Some(self.polled_at);
        }
        let election = self
            .election
            .as_ref()
            .and_then(|election| election.next_deadline());
        earliest(&[
            election,
            self.server.next_deadline(),
            self.client.next_deadline(),
            self.election_due(),
            self.wind_up_due(),
            self.platform_due(),
            self.settles_at().filter(|&at| at > self.polled_at),
        ])
    }

    /// Whether the mount has ended: nothing more will be asked. Nothing is outstanding either but reads, and, after
    /// [`force`](Self::force), what the platform drops with the device.
    pub const fn has_ended(&self) -> bool {
        matches!(self.life, Life::Ended(_))
    }

    /// Under which ballot this mount itself writes outside the quorum region at this moment, and until when. This is for a
    /// watchdog, which has to end a host that stands still for longer. What else runs on this host follows
    /// [`leadership`](Self::leadership).
    pub fn writes_until(&self, now: Instant) -> Option<(Ballot, Instant)> {
        let election = self.election.as_ref().filter(|_| !self.has_ended())?;
        election.right(now).map(|ballot| (ballot, election.right_until()))
    }

    /// Whether the server may write and answer at this moment.
    fn may_act(&self, now: Instant) -> bool {
        let right = self.election.as_ref().and_then(|election| election.right(now));
        self.served.is_some_and(|served| right == Some(served.ballot))
    }

    /// Whom this mount is connected to, and where; no address for this mount's own server.
    pub fn connected_to(&self) -> Option<(Ballot, Option<SocketAddr>)> {
        self.client.connected_to()
    }

    /// The next connection of a voter to this mount's server whose proof was not given out. See
    /// [`Platform::entrust`].
    pub fn poll_proof_of_death(&mut self) -> Option<(ConnId, ProofOfDeath)> {
        self.server.poll_proof_of_death()
    }

    /// The newest reading of the super block.
    pub fn super_view(&self) -> Option<&SuperView> {
        self.client.super_view()
    }

    /// Clients mounted at this mount's server, while it serves.
    pub fn clients_mounted(&mut self) -> u32 {
        if self.served.is_some() {
            self.server.mounted()
        } else {
            0
        }
    }

    /// This mount's identity.
    pub const fn rid(&self) -> Rid {
        self.client.config().rid
    }

    /// The service, for platforms that look into it.
    pub fn service(&mut self) -> &mut S {
        self.server.service()
    }
}
