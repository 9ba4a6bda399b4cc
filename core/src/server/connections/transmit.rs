//! Encodes the server's outgoing messages, for `Server::poll_transmit`.
//!
//! Nothing is buffered: a connection only has flags for the messages that are due, and the service
//! executes a request when its response can be sent. A *welcome* accepts a client's request to join (its
//! *greeting*), and a *farewell* is its request to leave.

use super::slots;
use crate::format::hello::Offer;
use crate::format::wire::{
    BODY_BYTES_MAX, Command, Message, RequestId, SERVER_PROMISE, Status, Welcome, encode_pong,
};
use crate::platform::event::{Event, Fault};
use crate::platform::net::ConnId;
use crate::platform::time::Instant;
use crate::server::memory::{Due, NONE, Role};
use crate::server::service::{RESPONSE_BYTES_MAX, Reply, Request, Service};
use crate::server::{Parts, State};
use crate::session;

/// A message that the server sends unasked. It has no body.
const fn frame(command: Command) -> Message<'static> {
    Message {
        command,
        answer: false,
        status: Status::Ok,
        id: RequestId(0),
        released: RequestId(0),
        body: &[],
    }
}

pub(in crate::server) const fn response(
    command: Command,
    status: Status,
    id: RequestId,
    body: &[u8],
) -> Message<'_> {
    Message {
        answer: true,
        status,
        id,
        body,
        ..frame(command)
    }
}

impl<S: Service> Parts<'_, S> {
    /// Writes the next message into `buffer`. Connections are served round-robin.
    pub(crate) fn transmit(&mut self, now: Instant, buffer: &mut [u8]) -> Option<(ConnId, usize)> {
        // Each round either sends a message or takes a connection out of the queue.
        while let Some(slot) = self.conns.first_ready() {
            let sent = self.send_from(now, slot, buffer);
            // A connection that failed has already moved to the closing queue, and must stay there.
            if self.slots[slot as usize].role == Role::Closing {
                continue;
            }

            let more = sent.is_some() && self.slots[slot as usize].due != Due::default();
            self.conns.rotate(self.slots, slot, more);
            if let Some(length) = sent {
                return Some((slots::conn_id(slot, self.slots.len()), length));
            }
        }
        None
    }

    /// Writes a connection's first pending message. The expensive key exchange runs here, so that it is
    /// scheduled fairly with other traffic.
    fn send_from(&mut self, now: Instant, slot: u32, buffer: &mut [u8]) -> Option<usize> {
        let conn = &mut self.slots[slot as usize];
        if core::mem::take(&mut conn.due.challenge) {
            return conn.crypto.challenge(self.entropy, buffer);
        }
        if core::mem::take(&mut conn.due.reply) {
            conn.last_seen = now;
            return self.send_handshake_reply(slot, buffer);
        }

        if conn.due.welcome {
            // The client was waiting for its record to be committed, so restart its idle timeout.
            conn.last_seen = now;
        }

        let length = self.next_message(slot, buffer)?;
        let encrypted = self.slots[slot as usize].crypto.encrypt(buffer, length);
        if encrypted.is_none() {
            // The keys have reached their frame limit. The client reconnects, and gets new ones.
            self.close(now, slot);
        }
        encrypted
    }

    /// Runs the key exchange, and writes its reply. A peer with an incompatible protocol is reported.
    fn send_handshake_reply(&mut self, slot: u32, buffer: &mut [u8]) -> Option<usize> {
        let crypto = &mut self.slots[slot as usize].crypto;
        let secret = self.run.publisher.secret();
        let identity = &self.run.publisher.identity;
        let offer = self
            .ciphers
            .offer()
            .with(Offer::NO_ADMIN, !self.service.handles_admin_commands())
            .with(Offer::WIDE_LANES, cfg!(feature = "store-large"));

        let (length, incompatible) = crypto.reply(&secret, identity, offer, self.entropy, buffer)?;
        if let Some(offer) = incompatible {
            self.try_emit(Event::Fault(Fault::PeerSpeaks(offer)));
        }
        Some(length)
    }

    /// Encodes the most urgent due message, unencrypted, and clears its flag.
    fn next_message(&mut self, slot: u32, buffer: &mut [u8]) -> Option<usize> {
        let conn = &mut self.slots[slot as usize];
        let due = &mut conn.due;
        if core::mem::take(&mut due.refusal) {
            let status = conn.refusal.unwrap_or(Status::Malformed);
            return response(Command::GREETING, status, RequestId(0), &[]).encode(buffer);
        }
        if core::mem::take(&mut due.welcome) {
            return self.send_welcome(slot, buffer);
        }
        if core::mem::take(&mut due.farewell) {
            return response(Command::FAREWELL, Status::Ok, conn.farewell, &[]).encode(buffer);
        }

        // This flag stands for any number of responses, so it stays set until none is left to send.
        if due.responses {
            let sent = self.send_response(slot, buffer);
            if sent.is_some() {
                return sent;
            }
        }

        let due = &mut self.slots[slot as usize].due;
        due.responses = false;
        #[cfg(feature = "store")]
        if core::mem::take(&mut due.no_backend) {
            return response(Command::STREAM, Status::UnknownCommand, RequestId(0), &[]).encode(buffer);
        }
        if core::mem::take(&mut due.ping) {
            let body = if self.promises { SERVER_PROMISE } else { &[] };
            return Message {
                body,
                ..frame(Command::PING)
            }
            .encode(buffer);
        }
        if core::mem::take(&mut due.pong) {
            let body = encode_pong(self.next_ping(slot));
            return response(Command::PING, Status::Ok, RequestId(0), &body).encode(buffer);
        }
        if core::mem::take(&mut due.resigning) {
            return frame(Command::RESIGNING).encode(buffer);
        }
        None
    }

    fn send_welcome(&mut self, slot: u32, buffer: &mut [u8]) -> Option<usize> {
        let ping_ms = self.next_ping(slot);
        let conn = &self.slots[slot as usize];
        // A client that only returns to say farewell has no record.
        let (record, voter) = match conn.client {
            NONE => (None, false),
            client => {
                let client = &self.clients[client as usize];
                (client.record, client.may_vote())
            }
        };

        let welcome = Welcome {
            server: self.run.ballot,
            // The *unmount barrier* is a superblock counter. A rise above this value releases the client.
            barrier: record.map_or(self.run.publisher.barrier, |record| record.barrier),
            voter,
            known: conn.known,
            ping_ms,
        };

        let mut body = [0; Welcome::BYTES];
        welcome.encode(&mut body);
        response(Command::GREETING, Status::Ok, RequestId(0), &body).encode(buffer)
    }

    /// Encodes the client's next response: a cached one, or the result of executing a request now.
    fn send_response(&mut self, slot: u32, buffer: &mut [u8]) -> Option<usize> {
        let may_execute = self.state == State::Serving && !self.is_service_delayed();
        let client = match self.slots[slot as usize].client {
            NONE => return None,
            client => &mut self.clients[client as usize],
        };
        let rid = client.record?.rid;
        let mounted = client.is_mounted();

        match client.window.next_due(may_execute)? {
            session::Due::Answer(id, command, status, body) => {
                let length = response(command, status, id, body).encode(buffer);
                client.window.sent(id);
                length
            }
            session::Due::Execute(id, command, body) => {
                // Longer than any valid response, because existing services may write to all of it.
                let mut out = [0; BODY_BYTES_MAX];
                let request = Request {
                    client: rid,
                    id,
                    command,
                    body,
                    server: self.run.ballot,
                };
                let (status, length) = if mounted {
                    execute(self.service, &request, &mut out)
                } else {
                    // The service has freed what this client held, so the client may change
                    // nothing.
                    (Status::Evicted, 0)
                };
                // A retry in this session gets the same response, if it is short enough to cache.
                client.window.cache_response(id, status, &out[..length]);
                response(command, status, id, &out[..length]).encode(buffer)
            }
        }
    }
}

/// Passes a request to the service. Returns the status, and the length of the response in `out`.
fn execute<S: Service>(service: &mut S, request: &Request<'_>, out: &mut [u8]) -> (Status, usize) {
    if request.command < Command::SERVICE {
        return (Status::UnknownCommand, 0);
    }
    match service.handle(request, out) {
        Reply::Now(status, length @ ..=RESPONSE_BYTES_MAX) => (status, length),
        Reply::Now(..) => {
            service.response_too_long(request);
            (Status::ServiceError, 0)
        }
        Reply::Unknown => (Status::UnknownCommand, 0),
    }
}
