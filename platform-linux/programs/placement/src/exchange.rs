//! The client side of the protocol in `chunks`. Sends JSON messages to the leader's
//! [`Board`](super::Board), and polls it for one document: the bulletin (service status) or the roster
//! (voter health). At most one request is in flight.

use ostrakon_core::format::wire::{RequestId, Status};
use ostrakon_core::{Duration, Event, Instant, Mount, Service};
use ostrakon_host::{HeapMemory, HostEvent};

use super::ServiceSnapshot;
use super::board;
use super::chunks::{Commands, PUT_CHUNK_BYTES};

/// The first pause of an exchange that expects news soon.
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Request {
    None,
    Sent(RequestId),
    Answered(RequestId, Status),
}

#[derive(Debug)]
pub(super) struct Exchange {
    commands: Commands,
    /// Whether the leader has rejected the commands as unknown.
    is_unsupported: bool,
    /// The poll interval.
    interval: Duration,
    /// The pause after the next poll that brings nothing new. It grows up to `interval`.
    pause: Duration,
    /// Whether the leader has news, so that the next poll is due at once.
    is_urged: bool,
    request: Request,
    next_at: Instant,
    /// The message that is being sent, and how many of its bytes the leader has acknowledged.
    outgoing: Option<(Vec<u8>, usize)>,
    version: u64,
    /// The part of this version that has arrived.
    incoming: Vec<u8>,
}

impl Exchange {
    /// An exchange of the bulletin.
    pub(super) const fn new(interval: Duration) -> Self {
        Self::of(board::COMMANDS, interval)
    }

    pub(super) const fn of(commands: Commands, interval: Duration) -> Self {
        Self {
            commands,
            is_unsupported: false,
            interval,
            pause: interval,
            is_urged: false,
            request: Request::None,
            next_at: Instant(0),
            outgoing: None,
            version: 0,
            incoming: Vec::new(),
        }
    }

    /// Begins with short pauses, for a command that waits for the cluster to react.
    pub(super) const fn eager(mut self) -> Self {
        self.pause = SHORTEST_PAUSE;
        self
    }

    /// Polls again at once, even if a poll is in flight, because its response may predate the news.
    pub(super) const fn urge(&mut self) {
        self.is_urged = true;
    }

    /// Returns whether the event is the response to our request, and records it if so.
    pub(super) fn handle_event(&mut self, event: &HostEvent) -> bool {
        let HostEvent::Mount(Event::Answered { id, status, .. }) = *event else {
            return false;
        };
        let is_own = self.request == Request::Sent(id);
        if is_own {
            self.request = Request::Answered(id, status);
        }
        is_own
    }

    pub(super) const fn is_unsupported(&self) -> bool {
        self.is_unsupported
    }

    pub(super) const fn on_new_leader(&mut self) {
        self.is_unsupported = false;
        self.next_at = Instant(0);
    }

    /// Processes a pending response. Returns the service snapshot if a new one is complete.
    pub(super) fn receive<S: Service>(
        &mut self,
        now: Instant,
        mount: &Mount<HeapMemory, S>,
    ) -> Option<ServiceSnapshot> {
        ServiceSnapshot::parse(&self.receive_text(now, mount)?)
    }

    /// Processes a pending response. Returns the document if a new one is complete.
    pub(super) fn receive_text<S: Service>(
        &mut self,
        now: Instant,
        mount: &Mount<HeapMemory, S>,
    ) -> Option<Vec<u8>> {
        let Request::Answered(id, status) = self.request else {
            return None;
        };
        self.request = Request::None;
        self.next_at = now;
        self.is_unsupported = status == Status::UnknownCommand;

        match (&mut self.outgoing, status) {
            (Some((_, sent)), Status::Ok) => {
                *sent += PUT_CHUNK_BYTES;
                self.outgoing.take_if(|(message, sent)| *sent >= message.len());
            }
            (None, Status::Ok) => return self.receive_chunk(now, mount.answer(id)),
            // Start over: a new leader lacks the earlier chunks.
            (Some((_, sent)), _) => {
                *sent = 0;
                self.next_at = now + self.interval;
            }
            (None, _) => self.next_at = now + self.interval,
        }
        None
    }

    fn receive_chunk(&mut self, now: Instant, answer: &[u8]) -> Option<Vec<u8>> {
        self.next_at = now + self.pause;
        self.pause = (self.pause + Duration(self.pause.0 / 8)).min(self.interval);

        // A response has the version (8 bytes), the total length (2) and a chunk. Without a chunk there is
        // nothing new, and the pause above applies.
        let (&version, rest) = answer.split_first_chunk()?;
        let (&total, chunk) = rest.split_first_chunk().filter(|(_, piece)| !piece.is_empty())?;
        let version = u64::from_le_bytes(version);
        let total = usize::from(u16::from_le_bytes(total));

        // Start a new document if the version has changed, or if the previous one was complete.
        if std::mem::replace(&mut self.version, version) != version || self.incoming.len() >= total {
            self.incoming.clear();
        }
        self.incoming.extend(chunk);

        // Poll again at once, even after the last chunk: the next request acknowledges it.
        self.next_at = now;
        (self.incoming.len() == total).then(|| self.incoming.clone())
    }

    /// Whether [`post`](Self::post) may be called.
    pub(super) fn is_free(&self) -> bool {
        self.request == Request::None && self.outgoing.is_none()
    }

    /// Starts to send a message. The next document is fetched after the leader has received it.
    pub(super) fn post(&mut self, message: &impl serde::Serialize) {
        let text = serde_json::to_vec(message).expect("a message has only text and numbers");
        self.outgoing = Some((text, 0));
        self.next_at = Instant(0);
        self.incoming.clear();
    }

    /// Sends the next request if it is due. Returns when the event loop must next run.
    pub(super) fn send<S: Service>(
        &mut self,
        now: Instant,
        mount: &mut Mount<HeapMemory, S>,
    ) -> Option<Instant> {
        if self.request != Request::None || (now < self.next_at && !self.is_urged) {
            return (self.request == Request::None).then_some(self.next_at);
        }
        // A message that is being sent is followed by a poll anyway.
        self.is_urged = false;

        let encode_u16 = |number: usize| (number as u16).to_le_bytes();
        let id = match &self.outgoing {
            Some((message, sent)) => {
                let chunk = message[*sent..].chunks(PUT_CHUNK_BYTES).next()?;
                mount.submit_admin(
                    self.commands.put,
                    &[&encode_u16(*sent), &encode_u16(message.len()), chunk].concat(),
                )
            }
            None => mount.submit_admin(
                self.commands.get,
                &[&self.version.to_le_bytes()[..], &encode_u16(self.incoming.len())].concat(),
            ),
        };

        // `submit` fails while the node is unmounting.
        self.request = Request::Sent(id?);
        Some(now)
    }
}
