//! The frames that multiplex store requests over a client's connection to the leader.
//!
//! A *call* is one request with its response. A *lane* is a client's request slot, which holds one call
//! at a time. A *ticket* is the call's sequence number within its lane.
//!
//! A frame starts with its lane and a kind byte. A response is a sequence of *pieces*, several to a frame.

use super::bytes::{Input, Output};
use super::response::{Failure, ITEM_HEADER_BYTES};
use crate::format::wire::BODY_BYTES_MAX;
use crate::store::limits::{CHUNK_BYTES, INLINE_BYTES_MAX, KEY_BYTES_MAX, WIDE_LANES_MAX};

/// How a request was decided.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::store) struct Outcome {
    /// The revision of the store after the request. For a watch, the revision that it reports next.
    pub(in crate::store) revision: u64,
    pub(in crate::store) succeeded: bool,
    /// The request changed a key, and so created this revision.
    pub(in crate::store) changed: bool,
}

/// A position in a response. The same request and outcome always produce the same pieces, so any leader
/// can resume from a client's last mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::store) struct ResumeMark {
    pub(in crate::store) outcome: Outcome,
    /// Pieces before this position. A watch counts only those of `outcome.revision`.
    pub(in crate::store) pieces: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum ClientFrame<'a> {
    /// Begins a call, and ends the lane's earlier one.
    Begin {
        /// This is a resend that [`ServerFrame::Resend`] asked for.
        is_requested_resend: bool,
        /// The mount's session number, or 0. A nonzero one uses a frame kind that servers without
        /// sessions lack.
        session: u64,
        ticket: u64,
        length: u32,
        mark: Option<ResumeMark>,
        bytes: &'a [u8],
    },
    /// Further bytes of the request.
    More { offset: u32, bytes: &'a [u8] },
    /// Pauses (`true`) or resumes the response.
    Pause(bool),
    /// Ends the call.
    Cancel,
    /// Identifies a client of release 0.4.0 or later, which `Extension::Guard` does not lock out. It is
    /// encoded as a `More` frame that older servers ignore.
    Greeting,
}

/// The offset that turns a `More` frame into a greeting.
const GREETING: u32 = u32::MAX;

/// Announces that the client accepts long keys in parts. Older servers ignore it, like the greeting.
pub(in crate::store) const TAKES_LONG_KEYS: ClientFrame<'static> = ClientFrame::More {
    offset: GREETING - 1,
    bytes: &[],
};

/// Announces that the client needs no revisions, versions or leases of the keys that it reads. Older servers
/// ignore it too.
pub(in crate::store) const TAKES_BARE_ITEMS: ClientFrame<'static> = ClientFrame::More {
    offset: GREETING - 2,
    bytes: &[],
};

/// Announces that the client may use the keys of an unfinished import. Older servers ignore it too.
pub(in crate::store) const ACCEPTS_UNFINISHED_IMPORT: ClientFrame<'static> = ClientFrame::More {
    offset: GREETING - 3,
    bytes: &[],
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum ServerFrame<'a> {
    /// Asks for a resend: the server dropped the request for lack of memory, and has now reserved some.
    Resend,
    /// Pieces of the response. The last frame has no mark.
    Pieces {
        ticket: u64,
        mark: Option<ResumeMark>,
        pieces: &'a [u8],
    },
    /// The call has failed.
    Failed { ticket: u64, failure: Failure },
}

/// An encoded resume mark: a flag for its presence, the outcome and the count of pieces.
const MARK_BYTES: usize = 1 + Outcome::BYTES + 4;

/// The header size of [`ServerFrame::Pieces`]: the lane, the kind, the ticket and the mark.
pub(in crate::store) const PIECES_FROM: usize = 10 + MARK_BYTES;

/// The most request bytes in one frame. The 23 bytes are the lane, the kind and the fixed fields of a
/// `Begin` frame.
pub(in crate::store) const PART_BYTES: usize = BODY_BYTES_MAX - (23 + MARK_BYTES);

const _: () = assert!(
    PIECES_FROM + 5 + CHUNK_BYTES <= BODY_BYTES_MAX,
    "a chunk or a part of a key fits"
);
const _: () = assert!(
    PIECES_FROM + ITEM_HEADER_BYTES + KEY_BYTES_MAX + INLINE_BYTES_MAX <= BODY_BYTES_MAX,
    "an item fits"
);

impl Outcome {
    pub(in crate::store) const BYTES: usize = 10;

    pub(in crate::store) fn encode(&self, out: &mut Output<'_>) {
        out.u64(self.revision)
            .u8(self.succeeded.into())
            .u8(self.changed.into());
    }

    pub(in crate::store) fn decode(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            revision: input.u64()?,
            succeeded: input.flag()?,
            changed: input.flag()?,
        })
    }
}

impl ResumeMark {
    fn encode(mark: Option<Self>, out: &mut Output<'_>) {
        let Self { outcome, pieces } = mark.unwrap_or_default();
        outcome.encode(out.u8(mark.is_some().into()));
        out.u32(pieces);
    }

    fn decode(input: &mut Input<'_>) -> Option<Option<Self>> {
        let is_present = input.flag()?;
        let outcome = Outcome::decode(input)?;
        let pieces = input.u32()?;
        Some(is_present.then_some(Self { outcome, pieces }))
    }
}

fn lane(input: &mut Input<'_>) -> Option<u8> {
    input.u8().filter(|&lane| usize::from(lane) < WIDE_LANES_MAX)
}

impl<'a> ClientFrame<'a> {
    pub(in crate::store) fn encode(&self, lane: u8, frame: &mut [u8]) -> usize {
        let mut out = Output::new(frame);
        out.u8(lane);
        match *self {
            Self::Begin {
                is_requested_resend,
                session,
                ticket,
                length,
                mark,
                bytes,
            } => {
                // Kind 1 is a `Begin` without a session, which every server knows. Kind 5 adds the session.
                match session {
                    0 => out.u8(1),
                    _ => out.u8(5).u64(session),
                };
                ResumeMark::encode(mark, out.u8(is_requested_resend.into()).u64(ticket).u32(length));
                out.bytes(bytes)
            }
            Self::More { offset, bytes } => out.u8(2).u32(offset).bytes(bytes),
            Self::Pause(is_paused) => out.u8(3).u8(is_paused.into()),
            Self::Cancel => out.u8(4),
            Self::Greeting => out.u8(2).u32(GREETING),
        };
        out.length
    }

    /// The lane and the frame.
    pub(in crate::store) fn decode(frame: &'a [u8]) -> Option<(u8, Self)> {
        let mut input = Input(frame);
        let lane = lane(&mut input)?;
        let frame = match input.u8()? {
            kind @ (1 | 5) => Self::Begin {
                session: if kind == 5 {
                    input.u64().filter(|&session| session > 0)?
                } else {
                    0
                },
                is_requested_resend: input.flag()?,
                ticket: input.u64()?,
                length: input.u32()?,
                mark: ResumeMark::decode(&mut input)?,
                bytes: core::mem::take(&mut input.0),
            },
            2 => match (input.u32()?, core::mem::take(&mut input.0)) {
                (GREETING, []) => Self::Greeting,
                (offset, bytes) => Self::More { offset, bytes },
            },
            3 => Self::Pause(input.flag()?),
            4 => Self::Cancel,
            _ => return None,
        };
        input.end((lane, frame))
    }
}

impl<'a> ServerFrame<'a> {
    pub(in crate::store) fn encode(&self, lane: u8, frame: &mut [u8]) -> usize {
        let mut out = Output::new(frame);
        out.u8(lane);
        match *self {
            Self::Resend => out.u8(1),
            Self::Pieces { ticket, mark, pieces } => {
                ResumeMark::encode(mark, out.u8(2).u64(ticket));
                out.bytes(pieces)
            }
            Self::Failed { ticket, failure } => {
                let (code, first, second) = failure.to_numbers();
                out.u8(3).u64(ticket).u8(code).u64(first).u64(second)
            }
        };
        out.length
    }

    /// The lane and the frame.
    pub(in crate::store) fn decode(frame: &'a [u8]) -> Option<(u8, Self)> {
        let mut input = Input(frame);
        let lane = lane(&mut input)?;
        let frame = match input.u8()? {
            1 => Self::Resend,
            2 => Self::Pieces {
                ticket: input.u64()?,
                mark: ResumeMark::decode(&mut input)?,
                pieces: core::mem::take(&mut input.0),
            },
            3 => Self::Failed {
                ticket: input.u64()?,
                failure: Failure::decode(&mut input)?,
            },
            _ => return None,
        };
        input.end((lane, frame))
    }
}
