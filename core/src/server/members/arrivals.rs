//! Handles the messages that arrive at the server, for `Server::handle_bytes`.
//!
//! After the handshake, a client sends a *greeting* with its random id (*rid*) to join or reconnect. The
//! server sends a *welcome* once the client's record is durable. Pings and requests follow, and finally a
//! *farewell*, the request to leave.

use super::greeting::{self, Admission};
use super::index;
use crate::format::ids::{Fingerprint, Rid};
use crate::format::wire::{Command, Greeting, Message, Readiness, RequestId, Status};
use crate::format::{ClientRecord, VERSION};
use crate::platform::event::{Event, Fault};
use crate::platform::net::ConnId;
use crate::platform::time::Instant;
use crate::server::Parts;
use crate::server::connections::slots;
use crate::server::memory::{Contact, MemberState, NONE, Role};
use crate::server::service::Service;
use crate::session::handshake::{Arrived, Broken};
use crate::session::{Arrival, Violation, Window};

impl<S: Service> Parts<'_, S> {
    /// Handles the first message in `bytes`. Returns its length, or 0 if it is incomplete.
    pub(crate) fn receive_one(
        &mut self,
        now: Instant,
        slot: u32,
        bytes: &mut [u8],
    ) -> Result<usize, Violation> {
        let crypto = &mut self.slots[slot as usize].crypto;
        let (arrived, length) = crypto
            .take(&self.run.publisher.secret(), bytes)
            .map_err(|Broken| Violation)?;
        match arrived {
            Arrived::Nothing => {}
            Arrived::Hello => self.mark_authenticated(now, slot),
            Arrived::Frame(frame) => {
                let message = Message::decode(frame);
                self.handle_message(now, slot, message.as_ref().map_err(|_| Violation)?)?;
            }
        }
        Ok(length)
    }

    /// Marks a connection as authenticated, so that a connection flood no longer displaces it.
    fn mark_authenticated(&mut self, now: Instant, slot: u32) {
        let conn = &mut self.slots[slot as usize];
        conn.last_seen = now;
        self.conns.remove_unauthenticated(self.slots, slot);
        self.conns.mark(self.slots, slot, |due| due.reply = true);
    }

    fn handle_message(&mut self, now: Instant, slot: u32, message: &Message<'_>) -> Result<(), Violation> {
        match self.slots[slot as usize].role {
            // A refused client must disconnect: it may not try one rid after another.
            Role::Authenticated
                if message.command == Command::GREETING
                    && !message.answer
                    && self.slots[slot as usize].refusal.is_none() =>
            {
                self.handle_greeting(now, slot, message.body)
            }
            Role::Client => self.handle_client_message(now, slot, message),
            Role::Departing => self.handle_departing_message(slot, message),
            Role::Unauthenticated | Role::Authenticated | Role::Free | Role::Closing => Err(Violation),
        }
    }

    /// Admits, reconnects or refuses the client that has greeted on this connection.
    fn handle_greeting(&mut self, now: Instant, slot: u32, body: &[u8]) -> Result<(), Violation> {
        let Ok(greeting) = &Greeting::decode(body) else {
            return Err(Violation);
        };

        let refusal = if greeting.volume != self.run.layout.volume {
            Some(Status::WrongVolume)
        } else if greeting.format != VERSION {
            Some(Status::WrongVersion)
        } else if greeting.voter && greeting.addr.is_none() {
            Some(Status::Malformed)
        } else {
            None
        };
        if let Some(status) = refusal {
            self.refuse(slot, status);
            return Ok(());
        }

        let client = self.find(greeting.rid);
        let Some(&fingerprint) = self.slots[slot as usize].crypto.peer() else {
            return Err(Violation);
        };
        if !self.owns_rid(slot, greeting.rid, client, fingerprint) {
            self.try_emit(Event::Fault(Fault::Impostor(greeting.rid)));
            self.refuse(slot, Status::Taken);
            return Ok(());
        }

        // This greeting names no server, so its node was never welcomed and has sent no request. If
        // this rid has sent one, an earlier boot had the same rid and key. The new node is refused,
        // because it would receive that boot's responses.
        let has_spoken =
            client.is_some_and(|client| self.clients[client as usize].contact == Contact::Spoken);
        if has_spoken && greeting.server.is_none() {
            self.refuse(slot, Status::Taken);
            return Ok(());
        }

        // A refused client counts too: it proves that this server is reachable, and another server would
        // have no more capacity.
        self.run.remote_seen |= slots::conn_id(slot, self.slots.len()) != ConnId::LOCAL;

        let member_state = client.map_or(MemberState::Free, |client| self.clients[client as usize].state);
        let readmits = self.readmits_unknown(now);
        // A client that names an earlier server and has no record was normally evicted. If its record may
        // have been lost instead, ignore that server, so that the client counts as new.
        let last_server = greeting
            .server
            .filter(|&server| !readmits || member_state != MemberState::Free || server == self.run.ballot);
        let verdict = greeting::decide(member_state, last_server, self.run.ballot, greeting.farewell);

        match (verdict, client) {
            (Admission::Admit, _) if self.would_strand(slot) => self.refuse(slot, Status::Stopping),
            (Admission::Admit, _) => self.admit(now, slot, greeting, fingerprint),
            (Admission::Resume, Some(client)) => self.welcome_back(now, slot, client),
            (Admission::Renew, Some(client)) => {
                // The client comes from another server, so it starts a new session.
                self.clients[client as usize].window = Window::default();
                self.clients[client as usize].farewell = RequestId(0);
                self.welcome_back(now, slot, client);
            }
            (Admission::Evicted, _) => self.refuse(slot, Status::Evicted),
            (Admission::Forgotten, _) => {
                // The client only has to send its farewell. The timeout scan closes the connection otherwise.
                self.slots[slot as usize].role = Role::Departing;
                self.conns.mark(self.slots, slot, |due| due.welcome = true);
            }
            // Closing the connection makes the client retry. The other two verdicts always have a client.
            (Admission::Later | Admission::Resume | Admission::Renew, _) => return Err(Violation),
        }
        Ok(())
    }

    /// During recovery, a client whose record may have been lost is admitted as new, and not treated as
    /// evicted.
    pub(crate) fn readmits_unknown(&self, now: Instant) -> bool {
        self.run.recovery.records_lost && now < self.recovery_end()
    }

    /// Whether all clients are leaving through the unmount barrier, so that a new remote client would be
    /// left without a server. The leader's own client is always admitted.
    fn would_strand(&self, slot: u32) -> bool {
        let local = slots::conn_id(slot, self.slots.len()) == ConnId::LOCAL;
        let nobody_stays = || {
            let counts = self.member_counts();
            counts.mounted == counts.leaving
        };
        self.run.releases_all() && !local && nobody_stays()
    }

    /// Whether the peer with this fingerprint may use `rid`. A recorded rid belongs to the node that
    /// created the record, and an unknown one to the first peer that presents it. The leader's own client
    /// uses only the local connection.
    fn owns_rid(&self, slot: u32, rid: Rid, client: Option<u32>, fingerprint: Fingerprint) -> bool {
        let record = client.and_then(|client| self.clients[client as usize].record.as_ref());
        let local = slots::conn_id(slot, self.slots.len()) == ConnId::LOCAL;
        record.map_or(local || rid != self.config.rid, |record| {
            record.fingerprint == fingerprint
        })
    }

    /// Refuses a greeting. The connection ends when the peer closes it, or when it times out.
    fn refuse(&mut self, slot: u32, status: Status) {
        self.slots[slot as usize].refusal = Some(status);
        self.conns.mark(self.slots, slot, |due| due.refusal = true);
    }

    /// Admits a new client. The welcome waits until its record is durable.
    fn admit(&mut self, now: Instant, slot: u32, greeting: &Greeting, fingerprint: Fingerprint) {
        if greeting.voter {
            // Firmware often has no boot id and a tiny table, so match by address if the table is full.
            let addr = if self.free_slot().is_none() {
                &greeting.addr
            } else {
                &None
            };
            self.replace_evicted_voter(now, greeting.host, &greeting.boot, addr);
        }

        let Some(client) = self.free_slot() else {
            // This greeting is refused in any case, but its retry may then find a slot.
            self.replace_earlier_boots(now);
            if greeting.voter {
                self.run.refused.note(now, greeting.rid);
            }
            self.refuse(slot, Status::Full);
            return;
        };
        self.run.refused.forget(greeting.rid);

        let is_own_client = slots::conn_id(slot, self.slots.len()) == ConnId::LOCAL;
        let voter = greeting.voter && self.take_voter_slot(client as u32, is_own_client);
        let record = ClientRecord {
            rid: greeting.rid,
            barrier: self.run.publisher.barrier,
            voter,
            evicted: false,
            host: greeting.host,
            boot: greeting.boot,
            addr: greeting.addr,
            fingerprint,
        };

        self.clients[client].fill(Some(record), MemberState::Arriving);
        index::insert(self.clients, client as u32);
        self.run.mark_dirty(client as u32, self.clients);
        self.attach(now, slot, client as u32);
    }

    /// The first free slot. The search resumes where the last one ended. It skips a slot that still holds
    /// a departure for a delayed service.
    pub(super) fn free_slot(&mut self) -> Option<usize> {
        let from = self.run.free_from;
        let free = |slot: &usize| {
            let client = &self.clients[*slot];
            client.state == MemberState::Free
                && !(self.is_service_delayed() && client.deferred_departure().is_some())
        };
        let found = (from..self.clients.len()).find(free);
        self.run.free_from = found.unwrap_or(self.clients.len());
        found
    }

    /// Allocates one of the volume's P voter slots. The leader's own client is exempt from that
    /// limit, because it already takes part in the election.
    pub(crate) fn take_voter_slot(&mut self, client: u32, own: bool) -> bool {
        let free = own || self.run.voter_slots.len() < self.run.publisher.voters_max.into();
        free && self.run.voter_slots.push(client).is_ok()
    }

    /// Reconnects a client whose record exists, or is being written.
    fn welcome_back(&mut self, now: Instant, slot: u32, client: u32) {
        self.attach(now, slot, client);
        // A record that is still being written counts, because a leaving client must delete it.
        self.slots[slot as usize].known = true;

        let client = &mut self.clients[client as usize];
        self.run.recovery.stop_expecting(client);
        // An arriving client gets its welcome when its record is durable.
        if client.state != MemberState::Arriving {
            self.welcome(slot, true);
        }
    }

    /// Attaches a connection to a client, and closes the client's previous connection.
    fn attach(&mut self, now: Instant, slot: u32, client: u32) {
        #[cfg(feature = "store")]
        self.end_stream(client);
        let older = core::mem::replace(&mut self.clients[client as usize].conn, slot);
        if older != NONE && older != slot {
            self.slots[older as usize].client = NONE;
            self.conns.close(self.slots, older);
        }

        let conn = &mut self.slots[slot as usize];
        conn.role = Role::Client;
        conn.client = client;
        conn.last_seen = now;
        conn.readiness = Readiness::Unfit;
        conn.has_promise = false;
        self.run.farewells.changed = true;
    }

    /// Queues the welcome. `known` tells the client whether it had a record before this connection.
    pub(crate) fn welcome(&mut self, slot: u32, known: bool) {
        self.slots[slot as usize].known = known;
        self.conns.mark(self.slots, slot, |due| due.welcome = true);
    }

    /// Handles a message on a connection that is attached to a client.
    fn handle_client_message(
        &mut self,
        now: Instant,
        slot: u32,
        message: &Message<'_>,
    ) -> Result<(), Violation> {
        let conn = &mut self.slots[slot as usize];
        conn.last_seen = now;
        let index = conn.client;
        let client = &mut self.clients[index as usize];
        // From now on, `handle_greeting` refuses this rid to a node that was never welcomed.
        if message.command != Command::GREETING {
            client.contact = Contact::Spoken;
        }

        match message.command {
            Command::GREETING if !message.answer => return self.greet_again(slot, index, message.body),
            #[cfg(feature = "store")]
            Command::STREAM if !message.answer => return self.handle_stream_frame(slot, index, message.body),
            // The connection must stay open: its voter may have the backend to which this leader hands over.
            #[cfg(not(feature = "store"))]
            Command::STREAM if !message.answer => return Ok(()),
            Command::PING => {
                client.window.release(message.released);
                if message.answer {
                    // The client has answered a probe, so it may count towards the quorum again.
                    self.run.farewells.changed = true;
                } else {
                    // Only a voter that is not leaving can be a standby, whatever its ping says.
                    // A `farewell` of 0 means that the client has not asked to leave.
                    let stays = client.is_voter() && client.farewell == RequestId(0);
                    conn.readiness = if stays {
                        Readiness::decode(message.body)
                    } else {
                        Readiness::Unfit
                    };
                    self.run.has_backend_offer |= conn.readiness == Readiness::Serves;
                    // A pong has no room for the promise, so a ping precedes it when that changes.
                    if stays && core::mem::replace(&mut conn.has_promise, self.promises) != self.promises {
                        conn.due.ping = true;
                    }
                    self.conns.mark(self.slots, slot, |due| due.pong = true);
                    if stays && slots::conn_id(slot, self.slots.len()) != ConnId::LOCAL {
                        *self.run.standby_ping.get_or_insert(true) &= Readiness::has_promise(message.body);
                        #[cfg(feature = "store")]
                        self.notify_backend(crate::server::stream::Membership::VoterHeard(now));
                    }
                }
                return Ok(());
            }
            _ => {}
        }

        // A client sends no request before its welcome, and responds only to pings.
        let welcomed = client.state != MemberState::Arriving;
        if message.answer || message.id == RequestId(0) || !welcomed {
            return Err(Violation);
        }
        client.window.release(message.released);

        // A farewell is only noted here. `process_farewells` decides when the client may leave.
        if message.command == Command::FAREWELL {
            if client.window.admits(message.id).map_err(|_| Violation)? {
                let is_first = core::mem::replace(&mut client.farewell, message.id) == RequestId(0);
                self.run.farewells.changed = true;
                self.run.farewells.waiting = true;
                conn.readiness = Readiness::Unfit;
                self.run.has_lost_standby |= client.is_voter();
                // `probe_voters` visits every client, so skip it for repeated and simultaneous farewells.
                if is_first && client.is_voter() && self.run.farewells.probed_at != now {
                    self.probe_voters(now);
                }
            }
            return Ok(());
        }

        // Any other request waits in the client's window, and is executed when its response can be sent.
        let arrival = client
            .window
            .arrive(message.id, message.command, message.body)
            .map_err(|_| Violation)?;
        if arrival == Arrival::Due {
            self.conns.mark(self.slots, slot, |due| due.responses = true);
        }
        Ok(())
    }

    /// Handles a repeated greeting, which must come from the same client.
    fn greet_again(&mut self, slot: u32, client: u32, body: &[u8]) -> Result<(), Violation> {
        let Ok(greeting) = &Greeting::decode(body) else {
            return Err(Violation);
        };

        let client = &self.clients[client as usize];
        if client.record.is_none_or(|record| record.rid != greeting.rid) {
            return Err(Violation);
        }

        if client.state != MemberState::Arriving {
            self.welcome(slot, true);
        }
        Ok(())
    }

    /// Handles a client without a record. It may only ping and say farewell.
    fn handle_departing_message(&mut self, slot: u32, message: &Message<'_>) -> Result<(), Violation> {
        match message.command {
            Command::FAREWELL if !message.answer && message.id != RequestId(0) => {
                self.slots[slot as usize].farewell = message.id;
                self.conns.mark(self.slots, slot, |due| due.farewell = true);
                Ok(())
            }
            Command::PING if !message.answer => {
                self.conns.mark(self.slots, slot, |due| due.pong = true);
                Ok(())
            }
            Command::PING | Command::STREAM => Ok(()),
            _ => Err(Violation),
        }
    }
}
