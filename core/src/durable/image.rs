//! The *image*, which a commit writes as a whole: the state's length, the state, and a *session* for each
//! client. A session has the client's last response, and shows that the client may hold something.

use core::ops::Range;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::decode_result;
use super::{Problem, Spec, wire};

/// The image of a new volume is this many zeros.
pub(super) const EMPTY_BYTES: usize = size_of::<U32>();

pub(super) const SESSION_BYTES: usize = size_of::<SessionHead>();

/// The response follows.
#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct SessionHead {
    pub(super) client: U64,
    pub(super) sequence: U64,
    pub(super) result: U32,
    pub(super) length: U16,
}

pub(super) struct Session {
    pub(super) head: SessionHead,
    span: Range<usize>,
}

pub(super) struct Image<'a> {
    pub(super) memory: &'a mut [u8],
    pub(super) length: &'a mut usize,
}

impl Image<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory[..*self.length]
    }

    pub(super) fn clear(&mut self) {
        self.memory[..EMPTY_BYTES].fill(0);
        *self.length = EMPTY_BYTES;
    }

    /// Checks a loaded image, so that no change within the limits can overflow its memory.
    pub(super) fn validate(&self, spec: &Spec, clients: u32) -> Result<(), Problem> {
        let mut end = self.state_end();
        let mut fits = self.state_end() - EMPTY_BYTES <= spec.state_bytes;
        for Session { head, span } in self.sessions().take(clients as usize) {
            if head.client.get() == 0 || decode_result(head.result.get()).is_none() {
                return Err(Problem::Corrupt);
            }
            fits &= usize::from(head.length.get()) <= spec.message_bytes;
            end = span.end;
        }
        match (end == *self.length, fits) {
            (false, _) => Err(Problem::Corrupt),
            (true, false) => Err(Problem::LimitsTooSmall),
            (true, true) => Ok(()),
        }
    }

    fn state_end(&self) -> usize {
        let length = U32::read_from_prefix(self.bytes()).map_or(0, |(length, _)| length.get());
        EMPTY_BYTES.saturating_add(length as usize)
    }

    pub(super) fn state(&self) -> &[u8] {
        &self.memory[EMPTY_BYTES..self.state_end()]
    }

    pub(super) fn set_state(&mut self, state: &[u8]) {
        self.replace(0..self.state_end(), &(state.len() as u32).to_le_bytes(), state);
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = Session> {
        let session_at = |at: usize| -> Option<Session> {
            let (head, _) = SessionHead::read_from_prefix(self.bytes().get(at..)?).ok()?;
            let span = at..at + SESSION_BYTES + usize::from(head.length.get());
            Some(Session { head, span })
        };
        core::iter::successors(session_at(self.state_end()), move |last| {
            session_at(last.span.end)
        })
    }

    pub(super) fn response(&self, session: &Session) -> &[u8] {
        &self.memory[session.span.start + SESSION_BYTES..session.span.end]
    }

    /// Replaces the `old` session, or adds one.
    pub(super) fn set_session(&mut self, old: Option<Session>, head: SessionHead, response: &[u8]) {
        let span = old.map_or(*self.length..*self.length, |old| old.span);
        self.replace(span, head.as_bytes(), response);
    }

    pub(super) fn remove_session(&mut self, session: Session) {
        self.replace(session.span, &[], &[]);
    }

    fn replace(&mut self, span: Range<usize>, head: &[u8], body: &[u8]) {
        let end = span.start + head.len() + body.len();
        self.memory.copy_within(span.end..*self.length, end);
        *self.length = *self.length - span.end + end;
        wire::join(&mut self.memory[span.start..], head, body);
    }
}
