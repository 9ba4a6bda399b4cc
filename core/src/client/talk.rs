//! The client's wire protocol on one connection: the handshake, then the *greeting* (join request) and
//! its *welcome* (response), then requests and keep-alive pings.

use super::{Client, Parting, Phase, Timer};
use crate::bounds::{LOST_WAIT_MAX, PINGS_PER_SILENCE};
use crate::format::VERSION;
use crate::format::hello::Offer;
use crate::format::ids::VolumeId;
use crate::format::wire::{
    BODY_BYTES_MAX, Command, Greeting, Message, RequestId, Status, Welcome, decode_pong,
};
use crate::platform::detection::Detection;
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};
use crate::session::Violation;
use crate::session::handshake::{Broken, Heard, Initiator, KeyPair, Secret};
use crate::superblock::SuperView;

/// A poll that misses its deadline by more than this means that this host was paused.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// Receives the frames of the store's stream.
pub(crate) type StreamSink<'a> = &'a mut dyn FnMut(&Message<'_>) -> Result<(), Violation>;

/// The state of one connection: keys, keep-alive, and pending control messages.
#[derive(Clone, Debug)]
pub(super) struct Talk {
    /// Encrypts and decrypts the messages of this connection.
    pub(super) line: Initiator,
    /// When the server last answered. Other messages do not count, because they may be old.
    pub(super) heard: Instant,
    /// How long this host has paused since then. That time does not count as the server's silence.
    pub(super) paused: Duration,
    pub(super) pinged: Instant,
    /// The server did not answer the newest ping in time.
    pub(super) is_doubted: bool,
    /// When to check next whether a suspected server has a successor.
    pub(super) look_at: Instant,
    /// The peer has sent a challenge.
    pub(super) is_challenged: bool,
    greeting_due: bool,
    ping_due: bool,
    pong_due: bool,
    /// The greeting that was sent says that the node leaves.
    pub(super) greeted_leaving: bool,
    /// The `Caller` has begun its stream on this connection.
    #[cfg(feature = "store")]
    pub(super) has_stream: bool,
}

impl Talk {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            line: Initiator::plain(),
            heard: now,
            paused: Duration::ZERO,
            pinged: now,
            is_doubted: false,
            look_at: now,
            is_challenged: false,
            greeting_due: false,
            ping_due: false,
            pong_due: false,
            greeted_leaving: false,
            #[cfg(feature = "store")]
            has_stream: false,
        }
    }

    /// Starts a new connection. The greeting is sent after the handshake.
    pub(super) fn begin(&mut self, now: Instant, local: bool) {
        *self = Self {
            greeting_due: true,
            ..Self::new(now)
        };
        if !local {
            self.line = Initiator::new(Offer::OURS);
        }
    }

    /// Drops the keys as soon as the connection ends, because they could decrypt its messages.
    pub(super) fn forget_keys(&mut self) {
        self.line = Initiator::new(Offer::OURS);
    }
}

impl Client {
    /// Pings the server. If it does not respond, checks for a successor, and finally disconnects. Only a
    /// `remote` server can have a successor.
    pub(super) fn keep_alive(&mut self, now: Instant, remote: bool) {
        let late = now.since(self.due_at(Timer::Ping).min(self.due_at(Timer::Doubt)));
        // Only one pause counts, or a host that is always late would never find its server dead.
        if late > self.directory.detection.scale(PAUSE_MIN)
            && !self.talk.is_doubted
            && self.talk.paused == Duration::ZERO
        {
            // The answer to an earlier ping may still be on its way.
            self.talk.paused = now
                .since(self.talk.heard)
                .min(late + self.config.silence_max.divided(8));
        }
        if self.is_due(Timer::Ping, now) {
            (self.talk.pinged, self.talk.ping_due) = (now, true);
        }
        self.talk.is_doubted = self.is_due(Timer::Doubt, now);
        if self.is_due(Timer::Silence, now) {
            self.disconnect(now, Parting::Silent);
        } else if self.talk.is_doubted && self.is_due(Timer::Look, now) {
            // Many clients must not read the device all at once. The ping interval grows with their
            // number, so the pause follows it.
            let pause = Duration::from_millis(self.admission.ping_ms().into()).divided(4);
            self.talk.look_at = now + pause.max(self.directory.detection.scale(LOST_WAIT_MAX));
            if remote {
                self.directory.refresh(now);
            }
        }
    }

    /// Handles the first message in `bytes`. Returns its length, or 0 if it is incomplete.
    pub(super) fn take_first(
        &mut self,
        now: Instant,
        view: Option<&SuperView>,
        bytes: &mut [u8],
        stream: StreamSink<'_>,
    ) -> Result<usize, Violation> {
        let view = view.ok_or(Violation)?;
        let secret = Secret::from(&view.state);
        let identity = KeyPair::kept(&mut self.identity, &mut self.entropy);
        let taken = self.talk.line.take(&secret, identity, bytes);
        let (heard, length) = taken.map_err(|Broken| Violation)?;
        match heard {
            Heard::Nothing => {}
            Heard::Challenge => self.talk.is_challenged = true,
            Heard::Reply(offer) => self.take_offer(now, offer),
            Heard::Frame(frame) => {
                let message = Message::decode(frame).map_err(|_| Violation)?;
                if cfg!(feature = "store") && message.command == Command::STREAM {
                    stream(&message)?;
                } else {
                    self.take(now, view, &message)?;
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
    fn take_offer(&mut self, now: Instant, offer: Offer) {
        if Offer::OURS.agree(offer).is_some() {
            return;
        }
        self.hang_up();
        if self.seek.refused(Status::WrongVersion).is_some() {
            self.tell(Event::Fault(Fault::ServerSpeaks(offer)));
        }
        self.part();
        self.seek.turned_away(now);
    }

    fn take(&mut self, now: Instant, view: &SuperView, message: &Message<'_>) -> Result<(), Violation> {
        match (&self.phase, message.command, message.answer) {
            (Phase::Greeting { .. }, Command::GREETING, true) => self.take_welcome(now, view, message)?,
            (Phase::Connected { .. }, Command::GREETING, true) => self.take_welcome_again(message)?,
            (_, Command::PING, true) => {
                let ping_ms = decode_pong(message.body).map_err(|_| Violation)?;
                (self.talk.heard, self.talk.paused) = (now, Duration::ZERO);
                self.admission.set_ping_ms(ping_ms);
                if self.config.voter.is_none() {
                    // A plain client's suspicion only causes a superblock read, so it can adopt the
                    // server's failure-detection time.
                    let silence_max =
                        Duration::from_millis(u64::from(ping_ms) * u64::from(PINGS_PER_SILENCE));
                    self.directory.detection = Detection::of(silence_max);
                }
            }
            (_, Command::PING, false) => self.talk.pong_due = true,
            (_, Command::RESIGNING, false) => {
                self.disconnect(now, Parting::Resigned);
            }
            (Phase::Connected { .. }, Command::FAREWELL, true) => self.take_farewell(message.id),
            (Phase::Connected { .. }, _, true) => self.take_answer(message),
            _ => return Err(Violation),
        }
        Ok(())
    }

    fn take_welcome(
        &mut self,
        now: Instant,
        view: &SuperView,
        message: &Message<'_>,
    ) -> Result<(), Violation> {
        let Phase::Greeting { to, .. } = self.phase else {
            return Err(Violation);
        };
        match message.status {
            Status::Ok => {}
            // `Taken` means that another node has this rid. That is as final as an eviction.
            Status::Evicted | Status::Taken => {
                self.disconnect(now, Parting::Broke);
                self.was_evicted(now);
                return Ok(());
            }
            status => {
                // With these refusals the server has made no record.
                let no_record = matches!(status, Status::Full | Status::Stopping);
                self.admission.greeting_open &= !no_record;
                self.admission.refused_here = to.addr.is_none();
                self.hang_up();
                let fault = self.seek.refused(status);
                if no_record || status == Status::WrongVersion {
                    self.part();
                    self.seek.turned_away(now);
                } else {
                    self.lose(now, Parting::Broke);
                }
                fault.into_iter().for_each(|fault| self.tell(Event::Fault(fault)));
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
        self.admission.greeting_open = false;
        if self.talk.greeted_leaving && !welcome.known {
            self.is_forgotten();
            return Ok(());
        }
        self.talk.heard = now;
        self.phase = Phase::Connected { to };
        self.requests.send_again();
        self.tell(Event::Connected {
            server: welcome.server,
            addr: to.addr,
        });
        let wants_place = self.config.voter.is_some() && self.leaving.is_none();
        if let Some(event) = self.admission.welcomed(*welcome, wants_place) {
            self.tell(event);
        }
        Ok(())
    }

    fn take_welcome_again(&mut self, message: &Message<'_>) -> Result<(), Violation> {
        let again = Welcome::decode(message.body).map_err(|_| Violation)?;
        if let Some(event) = self.admission.welcomed_again(again) {
            self.tell(event);
        }
        Ok(())
    }

    fn take_answer(&mut self, message: &Message<'_>) {
        // Duplicate responses are ignored.
        if let Some(length) = self.requests.answer(message.id, message.body) {
            self.tell(Event::Answered {
                id: message.id,
                status: message.status,
                length,
            });
        }
    }

    /// Writes the next message.
    pub(super) fn transmit(&mut self, now: Instant, view: &SuperView, buffer: &mut [u8]) -> Option<usize> {
        let connected = matches!(self.phase, Phase::Greeting { .. } | Phase::Connected { .. });
        if connected && !self.talk.line.is_open() {
            let secret = Secret::from(&view.state);
            let identity = KeyPair::kept(&mut self.identity, &mut self.entropy);
            return self.talk.line.hello(&secret, identity, &mut self.entropy, buffer);
        }
        let length = self.next_message(view.state.volume, buffer)?;
        let encrypted = self.talk.line.encrypt(buffer, length);
        if encrypted.is_none() {
            // The keys of this connection are used up. A new connection has new keys.
            self.disconnect(now, Parting::Broke);
        }
        encrypted
    }

    fn next_message(&mut self, volume: VolumeId, buffer: &mut [u8]) -> Option<usize> {
        match self.phase {
            Phase::Greeting { .. } if self.talk.greeting_due => self.send_greeting(volume, buffer),
            Phase::Connected { .. } => self.send_next(buffer),
            _ => None,
        }
    }

    fn send_greeting(&mut self, volume: VolumeId, buffer: &mut [u8]) -> Option<usize> {
        let leaving = self.leaving.is_some();
        self.talk.greeting_due = false;
        self.talk.greeted_leaving = leaving;
        // A greeting makes a record unless the node wants to leave.
        self.admission.greeting_open |= !leaving;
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
        if core::mem::take(&mut self.talk.pong_due) {
            return self.frame(Command::PING, true, RequestId(0), &[]).encode(buffer);
        }
        if core::mem::take(&mut self.talk.ping_due) {
            let body = &[self.readiness as u8][..self.config.voter.is_some().into()];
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
