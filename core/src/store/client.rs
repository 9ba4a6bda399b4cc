//! The store client, which runs in any mount and exchanges frames with the leader's `serve` module.
//!
//! Each *lane* is a request slot, and *tickets* number its requests. After a reconnect or failover, the
//! client resends every open request with the same ticket and its last resume mark. The leader
//! deduplicates it (S6), and continues the response where it broke off.

use super::lane_set::LaneSet;
use super::limits::{LANES_MAX, SERVES_LARGE, WIDE_LANES_MAX};
use super::protocol::bytes::Input;
use super::protocol::frames::{
    ACCEPTS_UNFINISHED_IMPORT, ClientFrame, PART_BYTES, ResumeMark, ServerFrame, TAKES_BARE_ITEMS,
    TAKES_LONG_KEYS,
};
use super::protocol::parsed::{OPEN, Parsed};
use super::protocol::response::{Failure, Item, KeyPart, Piece};
use crate::format::ids::BlockNo;
use crate::server::stream::{BadFrame, Caller, FrameBuffer};

/// A build for Linux sends the last this many bytes of a request without a frame of another lane in between.
/// Otherwise a shorter request would overtake it, and an import would have to resend that one.
const BURST_BYTES: usize = 64 << 10;

/// A request slot of a [`Client`], counted from 0. It holds one outstanding request.
#[doc(alias = "request slot")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Lane(pub u8);

/// Owns the request buffers and receives the responses. The client itself has no buffers.
pub trait Application {
    /// The [encoded](super::Request::encode) request of a busy lane. It must not change.
    fn request(&self, lane: Lane) -> &[u8];
    /// Receives the next piece of a response.
    fn piece(&mut self, lane: Lane, piece: Piece<'_>);
    /// The response is complete, or the request has failed. The lane is free again.
    fn ended(&mut self, lane: Lane, result: Result<(), Failure>);
    /// Whether the application needs only the keys and values that a range finds. The leader may then leave
    /// out their revisions, versions and leases, which arrive as 0. That saves 33 bytes per key.
    fn takes_bare_items(&self) -> bool {
        false
    }
    /// Whether the application completes or salvages imports. The requests of any other fail as
    /// [`Failure::UNFINISHED_IMPORT`], so that it never takes a part of the keys for all of them.
    #[doc(hidden)]
    fn accepts_unfinished_import(&self) -> bool {
        false
    }
    /// Whether the application implements [`key_part`](Self::key_part). If not, a response fails as
    /// [`Failure::Malformed`] at the first key longer than [`KEY_BYTES_MAX`](super::KEY_BYTES_MAX).
    fn takes_long_keys(&self) -> bool {
        false
    }
    /// Receives part of a long key. Parts arrive in order, and offset 0 starts a new key. If the next
    /// item has an empty key, the parts are its key. Otherwise discard them.
    fn key_part(&mut self, _lane: Lane, _offset: usize, _bytes: &[u8]) {}
}

/// A store client with `LANES` request slots. A write is applied at most once, even across failovers.
/// Requests on different lanes are unordered.
///
/// Call `Mount::turn` after `begin`, `cancel` or `hold`. A client belongs to one mount. If that mount
/// ends, the outcome of an unacknowledged request is unknown.
#[derive(Clone, Debug)]
pub struct Client<A, const LANES: usize> {
    /// The application.
    pub application: A,
    lanes: [LaneState; LANES],
    /// The lanes that may have a frame to send.
    due: LaneSet,
    /// Round-robin position among the lanes.
    next: u8,
    /// The leader of this connection is known to have wide lanes. Any other would drop the connection.
    has_wide_lanes: bool,
    session: Session,
    /// The greeting frame was sent on this connection.
    has_greeted: bool,
    /// The next frame announces that the application accepts long keys.
    announces_long_keys: bool,
    /// The same for bare items.
    announces_bare_items: bool,
    /// The next frame announces that the application accepts an unfinished import.
    announces_unfinished_import: bool,
    /// See `renewing_sessions`.
    renews_sessions: bool,
    /// A session was opened, so saved results under this node's ID may be its own.
    had_session: bool,
    /// The store has saved results under this node's ID that an earlier node left.
    has_reused_rid: bool,
}

/// Scopes deduplication. The store rejects writes from an ended session, whose saved results may be gone
/// (S8).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Session {
    /// The next write request must open a session first.
    Unopened,
    /// The number of the session.
    Open(u64),
}

#[derive(Clone, Copy, Debug)]
struct LaneState {
    ticket: u64,
    /// The session in which the request was first sent, or 0. It stays in that session (S8).
    session: u64,
    /// The request was sent on an earlier connection, so it may have been applied.
    may_be_applied: bool,
    is_busy: bool,
    /// The call in flight opens the session. The application's request follows, with the next ticket.
    opens_session: bool,
    /// Request bytes sent on this connection. `None` if the `Begin` frame is still to be sent.
    sent: Option<usize>,
    /// The next `Begin` frame responds to the server's `Resend`. The flag lets the server discard it if
    /// that `Resend` was meant for an earlier call on this lane.
    is_requested_resend: bool,
    /// Where the response continues if the request is resent.
    mark: Option<ResumeMark>,
    /// The response skipped this corrupt block. Another leader might not, so it cannot be resumed.
    skipped_block: Option<BlockNo>,
    /// Whether the application wants the response paused, and what the server last received.
    is_paused: bool,
    is_paused_on_server: bool,
    /// The server may still have an earlier call on this lane.
    cancel_due: bool,
}

impl<A: Application, const LANES: usize> Client<A, LANES> {
    /// A client whose lanes are all free.
    pub const fn new(application: A) -> Self {
        const { assert!(LANES <= WIDE_LANES_MAX) };
        Self {
            application,
            lanes: [LaneState::FREE; LANES],
            due: LaneSet::EMPTY,
            next: 0,
            has_wide_lanes: false,
            session: Session::Unopened,
            has_greeted: false,
            announces_long_keys: false,
            announces_bare_items: false,
            announces_unfinished_import: false,
            renews_sessions: false,
            had_session: false,
            has_reused_rid: false,
        }
    }

    /// Enables session renewal, for a store with [`Maintenance`](super::Maintenance), which may end all
    /// sessions. A write rejected for that reason is resent in a new session, unless it was already sent
    /// on an earlier connection. Without this, all busy lanes fail once with [`Failure::NoStore`].
    #[must_use]
    pub const fn renewing_sessions(mut self) -> Self {
        self.renews_sessions = true;
        self
    }

    /// A lane without a request.
    pub fn free_lane(&self) -> Option<Lane> {
        (0..LANES.min(LANES_MAX) as u8)
            .map(Lane)
            .find(|&lane| !self.is_busy(lane))
    }

    /// Tells whether the connected leader has wide lanes. Each new connection holds them back until this call.
    /// Returns whether they have just been opened, so that a turn is due.
    ///
    /// Without them, their requests fail as [`Failure::NoStore`]. An earlier leader may have applied one, and no
    /// leader would recognize it on another lane (S6).
    #[doc(hidden)]
    pub fn set_wide_lanes(&mut self, leader_has_them: bool) -> bool {
        if self.has_wide_lanes && leader_has_them {
            return false;
        }

        self.has_wide_lanes = leader_has_them;
        for lane in (LANES_MAX as u8..LANES as u8).map(Lane) {
            if leader_has_them {
                self.touch_lane(lane);
            } else if self.is_busy(lane) {
                self.end(lane, Err(Failure::NoStore));
            }
        }
        leader_has_them
    }

    const fn may_send_on(&self, lane: Lane) -> bool {
        LANES <= LANES_MAX || self.has_wide_lanes || (lane.0 as usize) < LANES_MAX
    }

    /// Whether this lane has an outstanding request.
    pub fn is_busy(&self, lane: Lane) -> bool {
        self.lanes
            .get(usize::from(lane.0))
            .is_some_and(|lane| lane.is_busy)
    }

    /// Sends the request that the application has for this lane.
    ///
    /// # Panics
    /// If the lane is busy, or does not exist.
    pub fn begin(&mut self, lane: Lane) {
        let state = self.touch_lane(lane);
        assert!(!state.is_busy, "one request at a time on each lane");
        *state = LaneState {
            // Only a new request gets a new ticket. A resent one keeps it, so the leader can return the
            // saved result instead of applying it twice (S6).
            ticket: state.ticket + 1,
            is_busy: true,
            cancel_due: state.cancel_due,
            ..LaneState::FREE
        };
    }

    /// Frees a lane immediately. Its request may still be applied.
    ///
    /// # Panics
    /// If the lane does not exist.
    pub fn cancel(&mut self, lane: Lane) {
        let state = self.touch_lane(lane);
        state.cancel_due |= core::mem::take(&mut state.is_busy);
    }

    /// Flow control: pauses or resumes the response. Pieces already in flight still arrive.
    ///
    /// # Panics
    /// If the lane does not exist.
    #[doc(alias = "pause")]
    pub fn hold(&mut self, lane: Lane, is_paused: bool) {
        self.touch_lane(lane).is_paused = is_paused;
    }

    /// Returns a lane's state, and marks the lane as possibly having a frame to send.
    fn touch_lane(&mut self, lane: Lane) -> &mut LaneState {
        let state = &mut self.lanes[usize::from(lane.0)];
        self.due.insert(lane.0);
        state
    }

    /// Handles the response to opening a session. Several lanes may race to open one. Only the first
    /// number is kept, because a later one would let requests of an ended session through (S8).
    fn opened(&mut self, lane: Lane, number: u64) {
        if self.session == Session::Unopened {
            self.session = Session::Open(number);
        }
        self.had_session = true;

        let state = self.touch_lane(lane);
        state.opens_session = false;
        state.ticket += 1;
        state.sent = None;
        state.is_requested_resend = false;
    }

    /// Whether a part of this lane's request is unsent, and is at most [`BURST_BYTES`] long.
    fn is_in_burst(&self, lane: Lane) -> bool {
        let state = &self.lanes[usize::from(lane.0)];
        let unsent_after = |sent: usize| self.application.request(lane).len().saturating_sub(sent);
        SERVES_LARGE
            && state.is_busy
            && (state.sent).is_some_and(|sent| (1..=BURST_BYTES).contains(&unsent_after(sent)))
    }

    fn end(&mut self, lane: Lane, result: Result<(), Failure>) {
        self.lanes[usize::from(lane.0)].is_busy = false;
        self.application.ended(lane, result);
    }
}

impl LaneState {
    const FREE: Self = Self {
        ticket: 0,
        session: 0,
        may_be_applied: false,
        is_busy: false,
        opens_session: false,
        sent: None,
        is_requested_resend: false,
        mark: None,
        skipped_block: None,
        is_paused: false,
        is_paused_on_server: false,
        cancel_due: false,
    };

    /// The lane's next frame: a cancellation, a part of the request, or a change of the pause, in that
    /// order.
    fn next_frame<'a>(
        &mut self,
        session: Session,
        request: impl FnOnce() -> &'a [u8],
    ) -> Option<ClientFrame<'a>> {
        if core::mem::take(&mut self.cancel_due) {
            return Some(ClientFrame::Cancel);
        }
        // A paused request is not sent or resent, because it would only occupy a call slot. But if the
        // server has asked for it, memory is already reserved, and other requests may be waiting for that.
        if !self.is_busy || (self.is_paused && self.sent.is_none() && !self.is_requested_resend) {
            return None;
        }

        let request = request();
        let offset = self.sent.unwrap_or(0);
        // Only a request that needs deduplication needs a session. If none is open, `OPEN` is sent in
        // its place, and the request follows when that is answered.
        let lacks_session = self.sent.is_none() && session == Session::Unopened && self.session == 0;
        self.opens_session |=
            lacks_session && Parsed::read(request).is_some_and(|request| request.needs_dedup());
        let request = if self.opens_session { OPEN } else { request };

        let rest = request.get(offset..).unwrap_or_default();
        let bytes = &rest[..rest.len().min(PART_BYTES)];
        // `sent` was `None`, so this is the request's first frame on this connection.
        if self.sent.replace(offset + bytes.len()).is_none() {
            self.is_paused_on_server = false;
            // A request stays in its first session. A later one has no saved result for it, and could apply
            // it again (S8).
            if let (0, false, Session::Open(number)) = (self.session, self.opens_session, session) {
                self.session = number;
            }
            return Some(ClientFrame::Begin {
                is_requested_resend: core::mem::take(&mut self.is_requested_resend),
                session: self.session,
                ticket: self.ticket,
                length: request.len().try_into().unwrap_or(u32::MAX),
                mark: self.mark,
                bytes,
            });
        }

        if !bytes.is_empty() {
            let offset = offset as u32;
            return Some(ClientFrame::More { offset, bytes });
        }
        (core::mem::replace(&mut self.is_paused_on_server, self.is_paused) != self.is_paused)
            .then_some(ClientFrame::Pause(self.is_paused))
    }
}

impl<A: Application, const LANES: usize> Caller for Client<A, LANES> {
    fn begin_stream(&mut self) {
        self.has_greeted = false;
        if LANES > LANES_MAX {
            self.has_wide_lanes = false;
        }
        // A factory reset ends all sessions, and then closes the connections. If the next write relied on the old
        // session and lost its connection too, its outcome would be unknown. A session that still exists is kept.
        if self.renews_sessions {
            self.session = Session::Unopened;
        }

        for lane in 0..LANES as u8 {
            let state = self.touch_lane(Lane(lane));
            // The old connection may have delivered the request, and lost only the response.
            state.may_be_applied |= state.session != 0;
            state.sent = None;
            state.is_requested_resend = false;
            state.cancel_due = false;
            if let Some(block) = state.skipped_block
                && state.is_busy
            {
                self.end(Lane(lane), Err(Failure::Damaged(block)));
            }
        }
    }

    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        if self.application.takes_long_keys() && core::mem::take(&mut self.announces_long_keys) {
            return Some(TAKES_LONG_KEYS.encode(0, frame));
        }
        if self.application.takes_bare_items() && core::mem::take(&mut self.announces_bare_items) {
            return Some(TAKES_BARE_ITEMS.encode(0, frame));
        }
        if self.application.accepts_unfinished_import()
            && core::mem::take(&mut self.announces_unfinished_import)
        {
            return Some(ACCEPTS_UNFINISHED_IMPORT.encode(0, frame));
        }

        while let Some(lane) = self.due.first_from(self.next) {
            if !self.may_send_on(Lane(lane)) {
                self.due.remove(lane);
                continue;
            }
            if self.lanes[lane as usize].is_busy && !core::mem::replace(&mut self.has_greeted, true) {
                self.announces_long_keys = self.application.takes_long_keys();
                self.announces_bare_items = self.application.takes_bare_items();
                self.announces_unfinished_import = self.application.accepts_unfinished_import();
                return Some(ClientFrame::Greeting.encode(0, frame));
            }

            let request = || self.application.request(Lane(lane));
            if let Some(outgoing) = self.lanes[lane as usize].next_frame(self.session, request) {
                // A lane in a burst keeps its turn. Otherwise the next lane gets it.
                self.next = lane + u8::from(!self.is_in_burst(Lane(lane)));
                return Some(outgoing.encode(lane, frame));
            }
            self.due.remove(lane);
        }
        None
    }

    fn take(&mut self, frame: &[u8]) -> Result<(), BadFrame> {
        let (lane, incoming) = ServerFrame::decode(frame).ok_or(BadFrame)?;
        let state = self.lanes.get_mut(usize::from(lane)).ok_or(BadFrame)?;
        let lane = Lane(lane);
        let open_ticket = state.is_busy.then_some(state.ticket);

        match incoming {
            ServerFrame::Resend => {
                let state = self.touch_lane(lane);
                // An unsent request is no duplicate, so the server must not discard it as one.
                state.is_requested_resend |= state.sent.take().is_some();
            }
            ServerFrame::Pieces { ticket, pieces, .. }
                if open_ticket == Some(ticket) && state.opens_session =>
            {
                // The response to `OPEN` reuses two pieces: a lease id is the session's number, and an
                // outcome that has not succeeded says that results are saved under this node's ID.
                let mut number = None;
                let mut has_results = false;
                each_piece(pieces, Encodings::default(), |piece| match piece {
                    Received::Piece(Piece::Outcome { succeeded, .. }) => has_results = !succeeded,
                    Received::Piece(Piece::Lease { id, .. }) => number = Some(id.0),
                    _ => {}
                })?;

                if has_results && !self.had_session {
                    // An earlier node with this ID saved them. They would answer this node's writes (S8).
                    self.has_reused_rid = true;
                    self.end(lane, Err(Failure::NoStore));
                } else {
                    self.opened(lane, number.ok_or(BadFrame)?);
                }
            }
            ServerFrame::Failed {
                ticket,
                failure: Failure::NoStore,
            } if open_ticket == Some(ticket) && self.renews_sessions && state.session != 0 => {
                if self.session == Session::Open(state.session) {
                    self.session = Session::Unopened;
                }

                // A new session cannot deduplicate against the old one (S8). So retry only a request that
                // was never applied: no earlier connection carried it, and no part of a response arrived.
                if state.may_be_applied || state.mark.is_some() {
                    self.end(lane, Err(Failure::NoStore));
                } else {
                    let state = self.touch_lane(lane);
                    state.session = 0;
                    state.ticket = ticket + 1;
                    state.sent = None;
                    state.is_requested_resend = false;
                }
            }
            ServerFrame::Failed {
                ticket,
                failure: Failure::NoStore,
            } if open_ticket == Some(ticket) => {
                // The session has ended. None of its requests may be sent in the next one.
                self.refused();
                self.session = Session::Unopened;
            }
            ServerFrame::Pieces { ticket, mark, pieces } if open_ticket == Some(ticket) => {
                // Validate the whole frame first, so that no piece is delivered without advancing the mark.
                let encodings = Encodings {
                    key_parts: self.application.takes_long_keys(),
                    bare_items: self.application.takes_bare_items(),
                };
                each_piece(pieces, encodings, |piece| {
                    if let Received::Piece(Piece::Lost(block)) = piece {
                        state.skipped_block = Some(block);
                    }
                })?;

                each_piece(pieces, encodings, |piece| match piece {
                    Received::Piece(piece) => self.application.piece(lane, piece),
                    Received::Key(part) => self.application.key_part(lane, part.offset, part.bytes),
                })?;
                state.mark = mark;
                if mark.is_none() {
                    self.end(lane, Ok(()));
                }
            }
            ServerFrame::Failed { ticket, failure } if open_ticket == Some(ticket) => {
                self.end(lane, Err(failure));
            }
            // The frame belongs to a request that has ended or was cancelled.
            ServerFrame::Pieces { .. } | ServerFrame::Failed { .. } => {}
        }
        Ok(())
    }

    fn has_reused_rid(&self) -> bool {
        self.has_reused_rid
    }

    fn refused(&mut self) {
        self.has_greeted = false;
        for lane in (0..LANES as u8).map(Lane) {
            if self.is_busy(lane) {
                // The store may have started since the refusal, and accepted this call.
                self.cancel(lane);
                self.end(lane, Err(Failure::NoStore));
            }
        }
    }
}

enum Received<'a> {
    Piece(Piece<'a>),
    Key(KeyPart<'a>),
}

/// The optional encodings that a client has announced.
#[derive(Clone, Copy, Default)]
struct Encodings {
    key_parts: bool,
    bare_items: bool,
}

fn each_piece<'a>(
    pieces: &'a [u8],
    encodings: Encodings,
    mut visit: impl FnMut(Received<'a>),
) -> Result<(), BadFrame> {
    let mut input = Input(pieces);
    while !input.0.is_empty() {
        if encodings.key_parts
            && let Some(part) = KeyPart::decode(&mut input)
        {
            visit(Received::Key(part));
        } else if encodings.bare_items
            && let Some(item) = Item::decode_bare(&mut input)
        {
            visit(Received::Piece(Piece::Item(item)));
        } else {
            visit(Received::Piece(Piece::decode(&mut input).ok_or(BadFrame)?));
        }
    }
    Ok(())
}
