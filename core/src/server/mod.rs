//! The leader's side of cluster membership. A `Mount` starts its server after winning an election.
//!
//! The server admits nodes as *clients*, records them in the on-disk *client table*, waits for them after
//! a failover, and hosts a [`Service`]. A client joins with a *greeting*, and leaves with a *farewell*.
//! A voter may leave only while a quorum remains to elect the next leader.
//! The last ones leave together when the server raises the *unmount barrier*, a superblock counter that
//! invalidates all records. The server itself writes only the superblock and the table.

#[cfg(feature = "store")]
mod backend;
mod connections;
mod members;
pub(crate) mod memory;
mod parts;
mod publisher;
mod run;
pub(crate) mod service;
mod service_start;
#[cfg(feature = "store")]
pub mod stream;
#[cfg(test)]
mod tests;
mod timers;

pub(crate) use memory::Memory;
pub use memory::{ClientSlot, ConnSlot, unauthenticated_for};
#[doc(hidden)]
pub use run::State;
#[doc(inline)]
pub use {
    crate::format::wire::{Command, RequestId, Status},
    service::{RESPONSE_BYTES_MAX, Reply, Request},
};

use core::net::SocketAddr;

use connections::slots::{self, Conns};
use memory::{NONE, Role};
use parts::Parts;
use publisher::Update;
use run::{DiskCompletion, Listener, Run, Table};
use timers::Timer;

use crate::bounds::{EVENTS_MAX, GREETING_TIMEOUT, RESIGNING_TIME};
use crate::format::SuperBlock;
use crate::format::ids::{Ballot, Fingerprint};
use crate::platform::config::{BaseConfig, Config, VoterConfig};
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Event, Fault};
use crate::platform::net::{Closed, ConnId, NetRequest, ProofOfDeath};
use crate::platform::time::{Instant, lower};
use crate::server::service::Service;
use crate::session::Violation;
use crate::session::handshake::{Ciphers, Entropy, KeyPair};
use crate::superblock::SuperWriter;

/// One node's server state machine. It is off until the superblock names this node's ballot.
///
/// # Order of calls
///
/// 1. Any input: `handle_*`, [`Self::stop`], [`Self::abort`] or [`Self::ping_voters`].
/// 2. [`Self::poll`], once.
/// 3. [`Self::poll_event`], [`Self::poll_net`], [`Self::poll_transmit`] and [`Self::poll_disk`],
///    until each returns `None`.
/// 4. [`Self::next_deadline`].
///
/// Spurious calls do nothing. `may_act` says whether the election currently lets this leader act. If not,
/// the server holds back all writes, responses and decisions.
#[doc(hidden)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub struct Server<M, S> {
    state: State,
    listener: Listener,
    /// The client table has more slots than this server's memory.
    too_small: bool,
    /// This server's pings promise the first fence.
    pub(crate) promises: bool,
    pub(crate) ciphers: Ciphers,
    conns: Conns,
    config: BaseConfig,
    entropy: Entropy,
    /// The state of the current or last leadership. It stays after a stop, because its disk requests may
    /// still be outstanding.
    run: Option<Run>,
    events: Events,
    service: S,
    memory: M,
}

type Events = heapless::Deque<Event, EVENTS_MAX>;

impl<M: Memory, S: Service> Server<M, S> {
    /// Creates a stopped server. `entropy` supplies the keys and challenges for its connections.
    // Inlined to build the value in place. A firmware stack is too small for a second copy.
    #[inline(always)]
    pub fn new(config: &Config, memory: M, service: S, entropy: Entropy) -> Self {
        Self {
            config: config.into(),
            memory,
            service,
            entropy,
            conns: Conns::NONE,
            state: State::Off,
            listener: Listener::Closed,
            run: None,
            too_small: false,
            promises: false,
            ciphers: Ciphers::default(),
            events: Events::new(),
        }
    }

    /// Borrows the fields separately. `None` if the server was never started.
    #[cfg_attr(all(feature = "voter", not(target_pointer_width = "64")), inline(never))]
    fn parts(&mut self) -> Option<Parts<'_, S>> {
        if cfg!(not(feature = "voter")) {
            // A plain client is never a server. This lets the compiler leave the code out.
            return None;
        }

        let run = self.run.as_mut()?;
        let (clients, slots) = self.memory.slots();
        // The memory may have more slots than the volume's table.
        let client_count = clients.len().min(run.layout.clients() as usize);
        Some(Parts {
            config: &self.config,
            service: &mut self.service,
            entropy: &mut self.entropy,
            state: self.state,
            promises: self.promises,
            ciphers: self.ciphers,
            conns: &mut self.conns,
            run,
            clients: &mut clients[..client_count],
            slots,
            events: &mut self.events,
        })
    }

    fn serving_parts(&mut self) -> Option<Parts<'_, S>> {
        if self.state == State::Serving {
            self.parts()
        } else {
            None
        }
    }

    fn emit(&mut self, event: Event) {
        // This cannot overflow: each kind of event occurs at most once between two polls, and events
        // caused by peers leave `EVENTS_RESERVED` entries free.
        let _ = self.events.push_back(event);
    }

    /// Starts the server once this node has claimed the superblock, so that `state` names `ballot` as
    /// the leader. Only then may it write outside the quorum region (R8).
    ///
    /// # Panics
    /// If the server is not off.
    pub fn start(&mut self, now: Instant, state: &SuperBlock, ballot: Ballot, server_addr: SocketAddr) {
        assert!(self.is_off(), "the server is off");

        let (clients, slots) = self.memory.slots();
        self.conns = Conns::new(slots, clients.len());
        let identity = KeyPair::draw(&mut self.entropy);
        let run = Run::new(now, state, ballot, server_addr, identity, &self.config);
        let volume = self.run.insert(run).layout.clients();
        self.state = State::Starting;
        #[cfg(feature = "store")]
        self.start_backend(now, state, ballot);

        // Every record of the table needs a slot. A failed allocation may succeed later, so it does not
        // mark this node as too small.
        let memory = u32::try_from(self.memory.slots().0.len()).unwrap_or(u32::MAX);
        if memory < volume {
            self.too_small = !self.memory.is_allocation_pending();
            self.fail(Fault::TableTooLarge { volume, memory });
        }
    }

    /// Begins a clean stop, and accepts no more connections or requests. With `announce`, it first
    /// notifies every client. Set `announce` only while the leader may act.
    pub(crate) fn stop(&mut self, now: Instant, announce: bool) {
        if !matches!(self.state, State::Starting | State::Serving) {
            return;
        }

        #[cfg(feature = "store")]
        self.finish_backend(now, announce);
        self.end_service();
        self.state = State::Stopping;
        self.listener.close();

        let Some(parts) = self.parts() else { return };
        let stop_by = if announce { now + RESIGNING_TIME } else { now };
        parts.run.timers.set(Timer::Stop, stop_by);
        // Drop all pending messages. Only the notice is still sent, and `Timer::Stop` closes what remains.
        for slot in 0..parts.slots.len() {
            parts.slots[slot].due = memory::Due::default();
            if parts.slots[slot].role == Role::Client && announce {
                parts
                    .conns
                    .mark(parts.slots, slot as u32, |due| due.resigning = true);
            } else {
                parts.conns.close(parts.slots, slot as u32);
            }
        }
    }

    /// Stops at once, because the disk fails or the right to act is lost. Closes the listener and
    /// all connections without a message. The last write may or may not be on the device.
    pub(crate) fn abort(&mut self) {
        if self.state == State::Off {
            return;
        }

        #[cfg(feature = "store")]
        self.stop_backend();
        self.end_service();
        self.state = State::Failed;
        self.close_all();
    }

    fn fail(&mut self, fault: Fault) {
        self.emit(Event::Fault(fault));
        self.abort();
    }

    /// Stops the service, if it was started. Call this before the state changes.
    fn end_service(&mut self) {
        let is_delayed = self.run.as_ref().is_some_and(|run| run.delays(&self.service));
        if self.state == State::Serving && !is_delayed {
            self.service.stopped();
        }
    }

    fn close_all(&mut self) {
        self.listener.close();
        let (_, slots) = self.memory.slots();
        for slot in 0..slots.len() {
            self.conns.close(slots, slot as u32);
        }
    }

    /// Handles a disk completion. Ignores it if the request was not the server's.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub fn handle_disk(
        &mut self,
        now: Instant,
        writer: &mut SuperWriter,
        id: IoId,
        outcome: DiskOutcome<'_>,
    ) {
        let Some(parts) = &mut self.parts() else { return };
        let completed = parts.handle_disk(now, writer, id, outcome);

        // A failed write may still land, so the server does not count as off before that time has passed.
        if matches!(
            completed,
            DiskCompletion::WriteFailed(_) | DiskCompletion::OneCopyFailed
        ) {
            let quiet_at = now + parts.config.write_time_max;
            parts.run.timers.set(Timer::Quiet, quiet_at);
        }
        if let DiskCompletion::ReadFailed(fault) | DiskCompletion::WriteFailed(fault) = completed
            && !matches!(self.state, State::Off | State::Failed)
        {
            self.fail(fault.into());
        }
    }

    /// Handles the result of [`NetRequest::Listen`].
    pub fn handle_listening(&mut self, now: Instant, listens: Result<(), Closed>) {
        if self.state != State::Starting || self.listener != Listener::Opening {
            return;
        }

        let given_up = match listens {
            Ok(()) => {
                self.listener = Listener::Open;
                return;
            }
            Err(_) => {
                self.listener = Listener::Closed;
                let Some(run) = &mut self.run else { return };
                run.could_not_listen(now)
            }
        };
        if let Some(addr) = given_up {
            self.fail(Fault::CannotListen(addr));
        }
    }

    /// Whether a connection can be accepted without displacing one that has had no time to authenticate.
    /// If not, a platform with a listen backlog leaves it there.
    pub(crate) fn may_accept(&mut self, now: Instant) -> bool {
        let (_, slots) = self.memory.slots();
        self.listener != Listener::Open || self.conns.can_accept(now, slots)
    }

    /// Reports a listen backlog. Disconnected clients then get more time to reconnect.
    pub(crate) const fn others_wait(&mut self) {
        self.conns.congested = true;
    }

    /// Accepts a connection. On `None`, the platform must close it.
    pub fn handle_accept(&mut self, now: Instant) -> Option<ConnId> {
        if self.listener != Listener::Open {
            return None;
        }

        let (_, slots) = self.memory.slots();
        let slot = self.conns.open(now, slots)?;
        Some(slots::conn_id(slot, slots.len()))
    }

    /// Accepts this node's own client, whose fingerprint is `own`. `None` unless the server is serving.
    pub(crate) fn handle_accept_local(&mut self, now: Instant, own: Fingerprint) -> Option<ConnId> {
        if self.state != State::Serving {
            return None;
        }

        let (_, slots) = self.memory.slots();
        self.conns.open_local(now, slots, own)?;
        Some(ConnId::LOCAL)
    }

    /// A connection has closed. Its id is free again.
    pub(crate) fn handle_closed(&mut self, now: Instant, conn: ConnId) {
        if let Some(parts) = &mut self.parts()
            && let Some(slot) = slots::slot(conn, parts.slots.len())
        {
            parts.detach_client(now, slot);
            parts.conns.closed(parts.slots, slot);
        }
    }

    /// Handles received bytes, starting at the first unconsumed one, and returns how many it consumed. It
    /// consumes only complete messages, and decrypts them in place.
    pub fn handle_bytes(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        // Bytes that nobody will handle count as consumed, so that the platform discards them.
        if !matches!(self.state, State::Starting | State::Serving) {
            return bytes.len();
        }
        let Some(parts) = &mut self.parts() else {
            return bytes.len();
        };
        let Some(slot) = slots::slot(conn, parts.slots.len()) else {
            return bytes.len();
        };

        let mut used = 0;
        loop {
            // The connection may already be closing, possibly because of the previous message.
            if matches!(parts.slots[slot as usize].role, Role::Free | Role::Closing) {
                return bytes.len();
            }
            match parts.receive_one(now, slot, &mut bytes[used..]) {
                Ok(0) => return used,
                Ok(length) => used += length,
                Err(Violation) => {
                    parts.close(now, slot);
                    return bytes.len();
                }
            }
        }
    }

    /// Acts on inputs and deadlines. Visits each client and connection at most a few times.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub fn poll(&mut self, now: Instant, may_act: bool) {
        #[cfg(feature = "store")]
        self.poll_backend(now, may_act);

        let Some(parts) = &mut self.parts() else { return };
        parts.run.timers.expire(Timer::Quiet, now);
        match parts.state {
            State::Off | State::Failed => {}
            State::Starting => self.poll_start(now, may_act),
            State::Serving => {
                parts.close_unauthenticated(now);
                parts.scan_if_due(now, may_act);
                // `is_drained` tests whether this timer is still set.
                parts.run.timers.expire(Timer::Drain, now);
                if may_act {
                    parts.start_delayed_service(now);
                    parts.process_farewells();
                    parts.report_recovered();
                }
            }
            State::Stopping => {
                if parts.run.timers.is_due(Timer::Stop, now) {
                    self.close_all();
                }
                self.stop_if_done();
            }
        }
    }

    /// Loads and repairs the table, listens, publishes the address, and only then serves.
    fn poll_start(&mut self, now: Instant, may_act: bool) {
        let Some(parts) = &mut self.parts() else { return };
        parts.close_unauthenticated(now);
        if !parts.run.is_loaded() {
            return;
        }

        let published = parts.run.publisher.is_published;
        match self.listener {
            Listener::Closed => {
                let run = self.run.as_mut();
                if let Some(run) = run.filter(|run| run.may_listen(now)) {
                    run.timers.stop(Timer::Listen);
                    self.listener = Listener::OpenDue;
                }
            }
            // The process may have been frozen since it published, so wait until it may act again.
            Listener::Open if published && !may_act => {}
            Listener::Open if published => self.begin_service(now),
            // Clients learn the address only now, when they can connect to it.
            Listener::Open => {
                if let Some(run) = &mut self.run {
                    run.publisher.begin(Update::Publish);
                }
            }
            Listener::OpenDue | Listener::Opening | Listener::CloseDue => {}
        }
    }

    fn begin_service(&mut self, now: Instant) {
        self.state = State::Serving;
        let Some(parts) = &mut self.parts() else { return };
        parts.begin_to_serve(now);

        let ballot = parts.run.ballot;
        let addr = parts.run.publisher.addr;
        if parts.is_service_delayed() {
            parts.start_delayed_service(now);
        } else {
            parts.service.started(ballot);
        }
        self.emit(Event::Serving { ballot, addr });
    }

    /// Turns a stopping server off when its last connection has closed.
    fn stop_if_done(&mut self) {
        // The backend may still be making its final writes.
        #[cfg(feature = "store")]
        if self
            .run
            .as_ref()
            .is_some_and(|run| run.backend.finishes_by().is_some())
        {
            return;
        }
        if self.state == State::Stopping && self.conns.open_count() == 0 {
            self.state = State::Off;
        }
    }

    /// The next disk request, which gets this `id`. The bytes of a write are put into `buffer`.
    /// `writer` holds this leader's superblock, and `voter` supplies the election log entry for it.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub fn poll_disk(
        &mut self,
        now: Instant,
        may_act: bool,
        writer: &mut SuperWriter,
        id: IoId,
        voter: Option<&VoterConfig>,
        buffer: &mut [u8],
    ) -> Option<DiskRequest> {
        if matches!(self.state, State::Off | State::Failed) {
            return None;
        }
        self.parts()
            .as_mut()?
            .poll_disk(now, may_act, writer, id, voter, buffer)
    }

    /// The next network request.
    pub fn poll_net(&mut self) -> Option<NetRequest> {
        match self.listener {
            Listener::CloseDue => {
                self.listener = Listener::Closed;
                return Some(NetRequest::Unlisten);
            }
            Listener::OpenDue => {
                self.listener = Listener::Opening;
                return Some(NetRequest::Listen(self.run.as_ref()?.publisher.addr));
            }
            Listener::Closed | Listener::Opening | Listener::Open => {}
        }

        // A server that was never started does not touch its memory.
        self.run.as_ref()?;
        let (_, slots) = self.memory.slots();
        let conn = self.conns.next_to_close(slots)?;
        self.stop_if_done();
        Some(NetRequest::Close(conn))
    }

    /// The next message to send: its connection, and its length in `buffer`.
    pub fn poll_transmit(
        &mut self,
        now: Instant,
        may_act: bool,
        buffer: &mut [u8],
    ) -> Option<(ConnId, usize)> {
        let running = matches!(self.state, State::Starting | State::Serving | State::Stopping);
        if !may_act || !running {
            return None;
        }
        self.parts().as_mut()?.transmit(now, buffer)
    }

    /// Uses up the keys of the connection, as four billion frames would.
    #[cfg(test)]
    pub(crate) fn wear_out(&mut self, conn: ConnId) {
        let (_, slots) = self.memory.slots();
        let slot = slots::slot(conn, slots.len()).expect("it is open");
        slots[slot as usize].crypto.wear_out();
    }

    /// The next event.
    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// When [`poll`](Self::poll) has to be called at the latest, if nothing else happens.
    pub(crate) fn next_deadline(&mut self) -> Option<Instant> {
        let run = self.run.as_ref()?;
        let mut next = run.timers.next_deadline(self.state);
        if let (State::Starting, Table::Loading(loader)) = (self.state, &run.table) {
            lower(&mut next, loader.deadline());
        }

        if matches!(self.state, State::Starting | State::Serving)
            && let Some((since, _)) = self.conns.oldest_unauthenticated(self.memory.slots().1)
        {
            lower(&mut next, Some(since + GREETING_TIMEOUT));
        }
        #[cfg(feature = "store")]
        lower(&mut next, self.backend_deadline());
        next
    }

    /// The state of the server.
    pub const fn state(&self) -> State {
        self.state
    }

    /// The ballot of the server, while it serves.
    #[cfg(test)]
    pub(crate) fn serving(&self) -> Option<Ballot> {
        let run = self.run.as_ref()?;
        (self.state == State::Serving).then_some(run.ballot)
    }

    /// Whether the volume allows more clients than fit into memory. Such a server never serves.
    pub(crate) const fn is_too_small(&self) -> bool {
        self.too_small
    }

    /// Whether the server has stopped or failed, and has no disk request, connection or listener
    /// left. A failed write counts as outstanding for `write_time_max`, because it may still land.
    pub(crate) fn is_off(&self) -> bool {
        matches!(self.state, State::Off | State::Failed)
            && self.conns.open_count() == 0
            && self.listener == Listener::Closed
            && !self.run.as_ref().is_some_and(Run::is_outstanding)
    }

    /// The number of clients, including those that are disconnected or still being admitted.
    pub(crate) fn mounted(&mut self) -> u32 {
        self.parts().map_or(0, |parts| parts.member_counts().mounted)
    }

    /// Sends a ping to every voter that is connected.
    pub(crate) fn ping_voters(&mut self) {
        let Some(parts) = self.parts() else { return };
        for index in 0..parts.run.voter_slots.len() {
            let conn = parts.clients[parts.run.voter_slots[index] as usize].conn;
            if conn != NONE {
                parts.conns.mark(parts.slots, conn, |due| due.ping = true);
            }
        }
    }

    /// The next [`ProofOfDeath`] for the platform, which sends it on this remote voter's connection if
    /// the process dies.
    pub(crate) fn poll_proof_of_death(&mut self) -> Option<(ConnId, ProofOfDeath)> {
        let parts = self.serving_parts()?;
        let conns = parts
            .run
            .voter_slots
            .iter()
            .map(|&client| parts.clients[client as usize].conn);
        for slot in conns.filter(|&conn| conn != NONE) {
            let conn = &mut parts.slots[slot as usize];
            // Each connection is tried once. The local one has no keys, and so no proof.
            if !core::mem::replace(&mut conn.has_proof, true)
                && let Some(proof) = conn.crypto.proof_of_death()
            {
                return Some((slots::conn_id(slot, parts.slots.len()), proof));
            }
        }
        None
    }

    /// Whether another node has tried to join since the server started.
    pub(crate) fn remote_client_seen(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.remote_seen)
    }

    /// Whether the unmount barrier has released all clients.
    pub(crate) fn has_released_all(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.released_all)
    }

    /// Whether the unmount barrier has released all clients, and they no longer need this server.
    /// They have fetched their responses, or [`DRAIN_TIME`](crate::bounds::DRAIN_TIME) has passed.
    pub(crate) fn is_drained(&mut self) -> bool {
        self.parts().is_some_and(|parts| parts.is_drained())
    }

    /// The service.
    pub const fn service(&mut self) -> &mut S {
        &mut self.service
    }
}
