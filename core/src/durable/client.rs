//! The client's end: keeps one request, and resends it on each new connection until it has the response.

use core::cell::RefCell;
use core::net::IpAddr;

use zerocopy::{FromBytes, IntoBytes};

use super::error::decode_result;
use super::fenced::Entry;
use super::wire::{self, ID_QUERY, MARKER, RequestHead, ResponseHead, TABLE_MARKER};
use super::{Error, MESSAGE_BYTES_MAX, Problem, Spec};
use crate::format::ids::{BootId, HostId, Rid};
use crate::platform::time::Duration;
use crate::server::stream::{BadFrame, Caller, FrameBuffer};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CallState {
    Idle,
    Unsent,
    Sent,
    Done(Result<(), Error>),
}

/// Whose result the leader may have saved under this node's ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SavedResult {
    /// No request was sent yet, so any result is an earlier node's.
    Unknown,
    Own,
    /// An earlier node's. It would answer one of this client's requests, so none is sent.
    Inherited,
}

/// Sends requests to the leader's [`Server`](super::Server), one at a time. Each mount needs a new client.
///
/// `&RefCell<Client>` is a [`Caller`] too, for a loop that borrows the whole mount while it runs.
#[derive(Clone, Debug)]
pub struct Client {
    spec: Spec,
    state: CallState,
    sequence: u64,
    /// An earlier request has succeeded, so a leader without a session of this client has evicted it.
    has_session: bool,
    saved_result: SavedResult,
    /// Whether the request is for the application (`MARKER`), or for the table of fenced clients.
    marker: [u8; 2],
    problem: Option<Problem>,
    /// The request, and later its response.
    message: heapless::Vec<u8, MESSAGE_BYTES_MAX>,
}

impl Client {
    /// A client without a request.
    pub const fn new(spec: Spec) -> Self {
        Self {
            spec,
            state: CallState::Idle,
            sequence: 0,
            has_session: false,
            saved_result: SavedResult::Unknown,
            marker: MARKER,
            problem: None,
            message: heapless::Vec::new(),
        }
    }

    /// Queues a request for the mount's next turn. It is applied once, across any number of failovers. If
    /// the mount ends first, it may or may not have been applied.
    ///
    /// # Errors
    /// [`Error::RequestTooLarge`], or [`Error::Busy`] until the previous response was taken.
    pub fn send(&mut self, request: &[u8]) -> Result<(), Error> {
        self.queue(MARKER, request)
    }

    /// Queues the first request of a [fenced client](Spec::with_fenced_clients). `address` tells the leader
    /// which host to fence. With a `host` and `boot` that are not zero, the clients of this host's earlier
    /// boots need no fence. The response is empty. If the table is full, it waits for the entries of clients
    /// that have ended.
    ///
    /// # Errors
    /// [`Error::Busy`], or [`Error::WrongApplication`] if the `Spec` has no fenced clients.
    pub fn register(&mut self, address: IpAddr, host: HostId, boot: BootId) -> Result<(), Error> {
        self.register_with_write_time(address, host, boot, Duration::ZERO)
    }

    /// Like [`register`](Self::register), for the Linux platform, which knows how long a write to the client's own
    /// disks can take to land. Every leader waits that long before a reclaim.
    ///
    /// # Errors
    /// Also [`Error::NotFenceable`] for a time above 31 hours.
    #[doc(hidden)]
    pub fn register_with_write_time(
        &mut self,
        address: IpAddr,
        host: HostId,
        boot: BootId,
        write_time: Duration,
    ) -> Result<(), Error> {
        let entry = Entry::registration(address, host, boot, write_time).ok_or(Error::NotFenceable)?;
        self.queue(TABLE_MARKER, entry.as_bytes())
    }

    /// Queues a fenced client's promise that it issues no more writes. The leader responds at once, and frees
    /// what the client holds after [`write_time_max`](crate::Config::write_time_max), because a failed write
    /// may still land. An evicted client makes the promise from a new mount, and passes its `former` ID.
    ///
    /// # Errors
    /// As for [`register`](Self::register).
    pub fn release(&mut self, former: Option<Rid>) -> Result<(), Error> {
        self.queue(TABLE_MARKER, Entry::release(former).as_bytes())
    }

    /// Queues the confirmation that another client issues no more writes. The leader waits for its last one,
    /// and then frees what it holds.
    ///
    /// # Errors
    /// As for [`register`](Self::register).
    pub fn confirm_fence(&mut self, client: Rid) -> Result<(), Error> {
        self.queue(TABLE_MARKER, Entry::confirmation(client).as_bytes())
    }

    fn queue(&mut self, marker: [u8; 2], request: &[u8]) -> Result<(), Error> {
        if self.state != CallState::Idle {
            return Err(Error::Busy);
        } else if marker == MARKER && request.len() > self.spec.message_bytes {
            return Err(Error::RequestTooLarge);
        } else if marker == TABLE_MARKER && !self.spec.label.is_fenced() {
            return Err(Error::WrongApplication);
        }

        self.marker = marker;
        self.keep(request);
        self.state = CallState::Unsent;
        self.sequence += 1;
        Ok(())
    }

    /// Returns the response once, after it has arrived.
    pub fn take_response(&mut self) -> Option<Result<&[u8], Error>> {
        let CallState::Done(result) = self.state else {
            return None;
        };
        self.state = CallState::Idle;
        Some(result.map(|()| &self.message[..]))
    }

    /// Stops waiting for the response. The request may still be applied, but not after a later one.
    pub const fn cancel(&mut self) {
        self.state = CallState::Idle;
    }

    /// Why the last leader could not serve the request, which waits for another one.
    pub const fn problem(&self) -> Option<Problem> {
        self.problem
    }

    /// The sequence number of the frame that is due, or whose response is.
    ///
    /// The first frame is an *ID query*: it asks whether an earlier node has left a result under this ID.
    fn current_sequence(&self) -> u64 {
        // A request to the table needs no ID query, and must not wait for one: its arrival can avert a fence.
        if self.saved_result == SavedResult::Unknown && self.marker == MARKER {
            ID_QUERY
        } else {
            self.sequence
        }
    }

    fn keep(&mut self, message: &[u8]) {
        self.message.clear();
        // The callers have checked the length.
        let _ = self.message.extend_from_slice(message);
    }
}

impl Caller for Client {
    fn begin_stream(&mut self) {
        self.problem = None;
        if self.state == CallState::Sent {
            self.state = CallState::Unsent;
        }
    }

    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        if self.state != CallState::Unsent || self.has_reused_rid() {
            return None;
        }

        self.state = CallState::Sent;
        let sequence = self.current_sequence();
        let is_id_query = sequence == ID_QUERY;
        if !is_id_query {
            self.saved_result = SavedResult::Own;
        }

        let head = RequestHead {
            marker: self.marker,
            // An ID query claims a session, so a leader that has none for this ID responds with `Evicted`.
            has_session: (self.has_session || is_id_query).into(),
            sequence: sequence.into(),
            label: self.spec.label,
        };
        let body: &[u8] = if is_id_query { &[] } else { &self.message };
        Some(wire::join(frame, head.as_bytes(), body))
    }

    fn take(&mut self, frame: &[u8]) -> Result<(), BadFrame> {
        let (head, body) = ResponseHead::ref_from_prefix(frame).map_err(|_| BadFrame)?;
        if head.marker != MARKER || body.len() > MESSAGE_BYTES_MAX {
            return Err(BadFrame);
        }

        let result = decode_result(head.result.get()).ok_or(BadFrame)?;
        let sequence = head.sequence.get();
        // An ID query precedes the first request, and asks whether the leader has a session under this node's
        // ID. If it has, that is an earlier node's.
        if sequence == ID_QUERY && result.is_ok() {
            self.saved_result = SavedResult::Inherited;
        }
        if self.state != CallState::Sent || sequence != self.current_sequence() || self.has_reused_rid() {
            return Ok(());
        }

        match result {
            // The leader has no such session, so the request itself can be sent.
            Err(Error::Evicted) if sequence == ID_QUERY => {
                self.saved_result = SavedResult::Own;
                self.state = CallState::Unsent;
            }
            // Another leader may be able to serve, so the request stays, and is resent on the next
            // connection.
            Err(Error::Unavailable(problem)) if problem.is_local() => self.problem = Some(problem),
            result => {
                self.has_session = result.is_ok() || (self.has_session && result != Err(Error::Evicted));
                self.state = CallState::Done(result);
                self.keep(body);
            }
        }
        Ok(())
    }

    fn refused(&mut self) {
        self.problem = Some(Problem::OtherApplication);
    }

    fn has_reused_rid(&self) -> bool {
        self.saved_result == SavedResult::Inherited
    }
}

impl Caller for &RefCell<Client> {
    fn begin_stream(&mut self) {
        self.borrow_mut().begin_stream();
    }
    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        self.borrow_mut().give(frame)
    }
    fn take(&mut self, frame: &[u8]) -> Result<(), BadFrame> {
        self.borrow_mut().take(frame)
    }
    fn refused(&mut self) {
        self.borrow_mut().refused();
    }
    fn has_reused_rid(&self) -> bool {
        self.borrow().has_reused_rid()
    }
}
