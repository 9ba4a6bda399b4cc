//! The client's wire protocol on one connection: the handshake, then the *greeting* (join request) and
//! its *welcome* (response), then requests and keep-alive pings.

use super::{Client, ConnPhase, Parting, Timer};
use crate::bounds::{LOST_WAIT_MAX, PINGS_PER_SILENCE};
use crate::format::VERSION;
use crate::format::hello::Offer;
use crate::format::ids::VolumeId;
use crate::format::wire::{
    BODY_BYTES_MAX, Command, Greeting, Message, RequestId, SERVER_PROMISE, Status, Welcome, decode_pong,
};
use crate::platform::detection::Detection;
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};
use crate::session::Violation;
use crate::session::handshake::Ciphers;
use crate::session::handshake::{Broken, Heard, Initiator, KeyPair, Secret};
use crate::superblock::SuperView;

/// A poll that misses its deadline by more than this means that this host was paused.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// Receives the frames of the store's stream.
pub(crate) type StreamSink<'a> = &'a mut dyn FnMut(&Message<'_>) -> Result<(), Violation>;

/// The state of one connection: keys, keep-alive, and pending control messages.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    /// Encrypts and decrypts the messages of this connection.
    pub(super) channel: Initiator,
    /// When the server last answered. Other messages do not count, because they may be old.
    pub(super) last_response_at: Instant,
    /// How long this host has paused since then. That time does not count as the server's silence.
    pub(super) paused: Duration,
    /// When the last ping was queued.
    pub(super) last_ping_at: Instant,
    /// The server did not answer the newest ping in time.
    pub(super) is_suspected: bool,
    /// When to check next whether a suspected server has a successor.
    pub(super) check_at: Instant,
    /// The peer has sent a challenge.
    pub(super) is_challenged: bool,
    /// The control messages that wait to be sent.
    greeting_due: bool,
    /// A pong has arrived since the kit last asked.
    pub(super) has_new_pong: bool,
    /// The server's last ping has promised the first fence.
    pub(super) has_promise: bool,
    ping_due: bool,
    pong_due: bool,
    /// The greeting that was sent says that the node leaves.
    pub(super) greeted_leaving: bool,
    /// Store traffic (see `stream`) has begun on this connection.
    #[cfg(feature = "store")]
    pub(super) has_stream: bool,
    /// The server has announced more than 64 request slots.
    #[cfg(feature = "store-large")]
    pub(super) has_wide_lanes: bool,
}

impl Connection {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            channel: Initiator::plain(),
            last_response_at: now,
            paused: Duration::ZERO,
            last_ping_at: now,
            is_suspected: false,
            check_at: now,
            is_challenged: false,
            greeting_due: false,
            has_new_pong: false,
            has_promise: false,
            ping_due: false,
            pong_due: false,
            greeted_leaving: false,
            #[cfg(feature = "store")]
            has_stream: false,
            #[cfg(feature = "store-large")]
            has_wide_lanes: false,
        }
    }

    /// Starts a new connection. The greeting is sent after the handshake, which a `local` one does not need.
    pub(super) fn begin(&mut self, now: Instant, local: bool, ciphers: Ciphers) {
        *self = Self {
            greeting_due: true,
            ..Self::new(now)
        };
        if !local {
            self.channel = Initiator::new(ciphers.offer());
        }
    }

    /// Drops the keys as soon as the connection ends, because they could decrypt its messages.
    pub(super) fn forget_keys(&mut self) {
        self.channel = Initiator::new(Offer::OURS);
    }
}

impl Client {
    /// Pings the server. If it does not respond, checks for a successor, and finally disconnects. Only a
    /// `remote` server can have a successor.
    pub(super) fn keep_alive(&mut self, now: Instant, remote: bool) {
        // How long the earlier of these two timers is overdue.
        let late = now.since(self.due_at(Timer::Ping).min(self.due_at(Timer::Suspect)));
        // A poll that comes late means that this host was paused, which must not count as the server's
        // silence. Only one pause counts, or a host that is always late would never find its server dead.
        if late > self.discovery.detection.scale(PAUSE_MIN)
            && !self.connection.is_suspected
            && self.connection.paused == Duration::ZERO
        {
            // Excuse an eighth of `silence_max` beyond the pause itself, because the answer to an
            // earlier ping may still be on its way.
            self.connection.paused = now
                .since(self.connection.last_response_at)
                .min(late + self.config.silence_max.divided(8));
        }

        if self.is_due(Timer::Ping, now) {
            self.connection.last_ping_at = now;
            self.connection.ping_due = true;
        }

        self.connection.is_suspected = self.is_due(Timer::Suspect, now);
        if self.is_due(Timer::Disconnect, now) {
            self.disconnect(now, Parting::Silent);
        } else if self.connection.is_suspected && self.is_due(Timer::SuccessorCheck, now) {
            // Many clients must not read the device all at once. The ping interval grows with their
            // number, so the pause follows it.
            let pause = Duration::from_millis(self.admission.ping_ms().into()).divided(4);
            self.connection.check_at = now + pause.max(self.discovery.detection.scale(LOST_WAIT_MAX));
            if remote {
                self.discovery.refresh(now);
            }
        }
    }

    /// Handles the first message in `bytes`. Returns its length, or 0 if it is incomplete.
    pub(super) fn handle_first_message(
        &mut self,
        now: Instant,
        view: Option<&SuperView>,
        bytes: &mut [u8],
        stream: StreamSink<'_>,
    ) -> Result<usize, Violation> {
        let view = view.ok_or(Violation)?;
        let secret = Secret::from(&view.state);
        let identity = KeyPair::get_or_generate(&mut self.identity, &mut self.entropy);
        let taken = self.connection.channel.take(&secret, identity, bytes);
        let (heard, length) = taken.map_err(|Broken| Violation)?;

        match heard {
            Heard::Nothing => {}
            Heard::Challenge => self.connection.is_challenged = true,
            Heard::Reply(offer) => self.handle_offer(now, offer),
            Heard::Frame(frame) => {
                let message = Message::decode(frame).map_err(|_| Violation)?;
                if cfg!(feature = "store") && message.command == Command::STREAM {
                    stream(&message)?;
                } else {
                    self.handle_message(now, view, &message)?;
                }
            }
            Heard::Death => {
                self.disconnect(now, Parting::Died);
            }
        }
        Ok(length)
    }

    /// Disconnects if the server shares no protocol version with this client. The server knows both
    /// offers, so it needs no explanation.
    fn handle_offer(&mut self, now: Instant, offer: Offer) {
        #[cfg(feature = "store")]
        {
            self.requests.withholds_admin = offer.features & Offer::NO_ADMIN != 0;
        }
        #[cfg(feature = "store-large")]
        {
            self.connection.has_wide_lanes = offer.features & Offer::WIDE_LANES != 0;
        }
        if Offer::OURS.agree(offer).is_some() {
            return;
        }

        self.request_close();
        if self.reconnect.refused(Status::WrongVersion).is_some() {
            self.emit(Event::Fault(Fault::ServerSpeaks(offer)));
        }
        self.reset_connection();
        self.reconnect.not_admitted(now);
    }

    /// Handles a decrypted message. The match is on the phase, the command, and whether it is a response.
    fn handle_message(
        &mut self,
        now: Instant,
        view: &SuperView,
        message: &Message<'_>,
    ) -> Result<(), Violation> {
        match (&self.phase, message.command, message.answer) {
            (ConnPhase::Greeting { .. }, Command::GREETING, true) => {
                self.handle_welcome(now, view, message)?;
            }
            (ConnPhase::Connected { .. }, Command::GREETING, true) => self.handle_later_welcome(message)?,
            (_, Command::PING, true) => {
                let ping_ms = decode_pong(message.body).map_err(|_| Violation)?;
                self.connection.last_response_at = now;
                self.connection.has_new_pong = true;
                self.connection.paused = Duration::ZERO;
                self.admission.set_ping_ms(ping_ms);
                if self.config.voter.is_none() {
                    // A plain client's suspicion only causes a superblock read, so it can adopt the
                    // server's failure-detection time.
                    let silence_max =
                        Duration::from_millis(u64::from(ping_ms) * u64::from(PINGS_PER_SILENCE));
                    self.discovery.detection = Detection::of(silence_max);
                }
            }
            (_, Command::PING, false) => {
                self.connection.pong_due = true;
                self.connection.has_promise = message.body.starts_with(SERVER_PROMISE);
            }
            (_, Command::RESIGNING, false) => {
                self.disconnect(now, Parting::Resigned);
            }
            (ConnPhase::Connected { .. }, Command::FAREWELL, true) => {
                self.handle_farewell_response(message.id);
            }
            (ConnPhase::Connected { .. }, _, true) => self.handle_response(message),
            _ => return Err(Violation),
        }
        Ok(())
    }

    /// Handles the response to the greeting: an eviction, a refusal or a welcome.
    fn handle_welcome(
        &mut self,
        now: Instant,
        view: &SuperView,
        message: &Message<'_>,
    ) -> Result<(), Violation> {
        let ConnPhase::Greeting { to, .. } = self.phase else {
            return Err(Violation);
        };
        match message.status {
            Status::Ok => {}
            // `Taken` means that another node has this rid. That is as final as an eviction.
            Status::Evicted | Status::Taken => {
                // Only a node that was never welcomed can have drawn a used rid.
                if self.admission.welcome.is_none()
                    && message.status == Status::Taken
                    && self.leaving.is_none()
                {
                    self.emit(Event::Fault(Fault::RidInUse));
                }

                self.disconnect(now, Parting::Broke);
                self.handle_eviction(now);
                return Ok(());
            }
            status => {
                // With these refusals the server has made no record.
                let no_record = matches!(status, Status::Full | Status::Stopping);
                self.admission.greeting_pending &= !no_record;
                self.admission.refused_locally = to.addr.is_none();
                self.request_close();

                let fault = self.reconnect.refused(status);
                // Any other server would refuse too, so these do not count as failures, which could start
                // an election.
                if no_record || status == Status::WrongVersion {
                    self.reset_connection();
                    self.reconnect.not_admitted(now);
                } else {
                    self.connection_lost(now, Parting::Broke);
                }
                if let Some(fault) = fault {
                    self.emit(Event::Fault(fault));
                }
                return Ok(());
            }
        }

        let Ok(welcome) = &Welcome::decode(message.body) else {
            return Err(Violation);
        };
        // A peer that knows the key can claim any ballot, so the superblock decides who serves.
        // The client also rejects a server that has a successor and does not know it yet.
        if welcome.server != to.server || view.state.server.is_some_and(|named| named > welcome.server) {
            return Err(Violation);
        }

        self.admission.greeting_pending = false;
        // This node came only to have its record deleted, and the server has none.
        if self.connection.greeted_leaving && !welcome.known {
            self.end_without_record();
            return Ok(());
        }

        self.connection.last_response_at = now;
        self.phase = ConnPhase::Connected { to };
        // The requests without a response may have been lost with the previous connection.
        self.requests.send_again();
        self.emit(Event::Connected {
            server: welcome.server,
            addr: to.addr,
        });

        let wants_slot = self.config.voter.is_some() && self.leaving.is_none();
        if let Some(event) = self.admission.welcomed(*welcome, wants_slot) {
            self.emit(event);
        }
        Ok(())
    }

    fn handle_later_welcome(&mut self, message: &Message<'_>) -> Result<(), Violation> {
        let again = Welcome::decode(message.body).map_err(|_| Violation)?;
        if let Some(event) = self.admission.welcomed_again(again) {
            self.emit(event);
        }
        Ok(())
    }

    fn handle_response(&mut self, message: &Message<'_>) {
        // Duplicate responses are ignored.
        if let Some(length) = self.requests.store_response(message.id, message.body) {
            self.emit(Event::Answered {
                id: message.id,
                // A truncated response must not pass for a success. Only a leader before 0.8.0 sends more
                // than the session can hold.
                status: if length < message.body.len() {
                    Status::ServiceError
                } else {
                    message.status
                },
                length,
            });
        }
    }

    /// Writes the next message: one of the handshake, or else an encrypted frame.
    pub(super) fn transmit(&mut self, now: Instant, view: &SuperView, buffer: &mut [u8]) -> Option<usize> {
        let connected = matches!(
            self.phase,
            ConnPhase::Greeting { .. } | ConnPhase::Connected { .. }
        );
        if connected && !self.connection.channel.is_open() {
            let secret = Secret::from(&view.state);
            let identity = KeyPair::get_or_generate(&mut self.identity, &mut self.entropy);
            return self
                .connection
                .channel
                .hello(&secret, identity, &mut self.entropy, buffer);
        }

        let length = self.next_message(view.state.volume, buffer)?;
        let encrypted = self.connection.channel.encrypt(buffer, length);
        if encrypted.is_none() {
            // The keys of this connection are used up. A new connection has new keys.
            self.disconnect(now, Parting::Broke);
        }
        encrypted
    }

    fn next_message(&mut self, volume: VolumeId, buffer: &mut [u8]) -> Option<usize> {
        match self.phase {
            ConnPhase::Greeting { .. } if self.connection.greeting_due => self.send_greeting(volume, buffer),
            ConnPhase::Connected { .. } => self.send_next(buffer),
            _ => None,
        }
    }

    fn send_greeting(&mut self, volume: VolumeId, buffer: &mut [u8]) -> Option<usize> {
        let leaving = self.leaving.is_some();
        self.connection.greeting_due = false;
        self.connection.greeted_leaving = leaving;
        // A greeting makes a record unless the node wants to leave.
        self.admission.greeting_pending |= !leaving;

        let greeting = Greeting {
            volume,
            format: VERSION,
            rid: self.config.rid,
            voter: self.config.voter.is_some(),
            farewell: leaving,
            server: self.admission.welcome.map(|welcome| welcome.server),
            host: self.config.host,
            boot: self.config.boot,
            addr: self.config.voter.as_ref().map(|voter| voter.server_addr),
        };
        let mut body = [0; Greeting::BYTES];
        greeting.encode(&mut body);
        self.frame(Command::GREETING, false, RequestId(0), &body)
            .encode(buffer)
    }

    /// Encodes the next frame for a server that has welcomed this client: a request, a pong or a ping.
    fn send_next(&mut self, buffer: &mut [u8]) -> Option<usize> {
        let released = self.requests.released();
        if let Some((id, command, body)) = self.requests.next_to_send(self.farewell_held) {
            let message = Message {
                command,
                answer: false,
                status: Status::Ok,
                id,
                released,
                body,
            };
            return message.encode(buffer);
        }

        if core::mem::take(&mut self.connection.pong_due) {
            return self.frame(Command::PING, true, RequestId(0), &[]).encode(buffer);
        }
        if core::mem::take(&mut self.connection.ping_due) {
            // The leader counts its standbys from what voters report here.
            let body: &[u8] = if self.config.voter.is_some() {
                self.readiness.encode(self.promises)
            } else {
                &[]
            };
            return self
                .frame(Command::PING, false, RequestId(0), body)
                .encode(buffer);
        }
        None
    }

    pub(super) fn frame<'a>(
        &self,
        command: Command,
        answer: bool,
        id: RequestId,
        body: &'a [u8],
    ) -> Message<'a> {
        Message {
            command,
            answer,
            status: Status::Ok,
            id,
            released: self.requests.released(),
            body,
        }
    }
}

const _: () = assert!(crate::bounds::REQUEST_KEPT_BYTES <= BODY_BYTES_MAX);
