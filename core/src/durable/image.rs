//! The *image*, which a commit writes as a whole: the state's length, the state, and a *session* for each
//! client. A session has the client's last response, and shows that the client may hold something. With
//! fenced clients, their table precedes the state, and counts towards its length.

use core::ops::Range;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::decode_result;
use super::fenced::{ENTRY_BYTES, Entry};
use super::{FenceStage, FencedClient, Problem, Spec, wire};
use crate::format::ids::Rid;
use crate::platform::time::Duration;

/// The size of the length field that begins an image. A new volume's image is just this many zeros.
pub(super) const EMPTY_BYTES: usize = size_of::<U32>();

pub(super) const SESSION_BYTES: usize = size_of::<SessionHead>();

/// The table has the number of its entries, and then those.
pub(super) const fn table_bytes(entries: u16) -> usize {
    size_of::<U16>() + ENTRY_BYTES * entries as usize
}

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

/// Reads an image. Only `check` and `sessions` accept one that `check` has not passed.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) has_table: bool,
}

impl<'a> View<'a> {
    pub(super) fn check(self) -> Result<(), Problem> {
        let mut end = self.state_end();
        for Session { head, span } in self.sessions() {
            if head.client.get() == 0 || decode_result(head.result.get()).is_none() {
                return Err(Problem::Corrupt);
            }
            end = span.end;
        }

        if end != self.bytes.len()
            || self.state_start() > self.state_end()
            || self.fenced_clients().count() != self.entry_count().into()
        {
            return Err(Problem::Corrupt);
        }
        Ok(())
    }

    /// Checks a loaded image, so that no change within the limits can overflow its memory.
    pub(super) fn validate(self, spec: &Spec, clients: u32) -> Result<(), Problem> {
        self.check()?;
        if self.sessions().count() > clients as usize {
            return Err(Problem::Corrupt);
        }

        let is_too_long = |session: Session| usize::from(session.head.length.get()) > spec.message_bytes;
        if self.state().len() > spec.state_bytes
            || self.unconfirmed() > spec.fenced_clients.into()
            || self.sessions().any(is_too_long)
        {
            return Err(Problem::LimitsTooSmall);
        }
        Ok(())
    }

    pub(super) fn entry_count(self) -> u16 {
        match self.bytes.get(EMPTY_BYTES..).map(U16::read_from_prefix) {
            Some(Ok((count, _))) if self.has_table => count.get(),
            _ => 0,
        }
    }

    /// The number of fenced clients that may still issue writes.
    pub(super) fn unconfirmed(self) -> usize {
        self.fenced_clients()
            .filter(|client| client.stage != FenceStage::Confirmed)
            .count()
    }

    /// The confirmed client that has waited longest, and its index.
    pub(super) fn first_confirmed(self) -> Option<(u16, Rid)> {
        let mut entries = (0..).zip(self.fenced_clients());
        let (index, client) = entries.find(|(_, client)| client.stage == FenceStage::Confirmed)?;
        Some((index, client.rid))
    }

    /// The longest write time that a confirmed client has stated.
    pub(super) fn drain_time(self) -> Duration {
        self.fenced_clients()
            .filter(|client| client.stage == FenceStage::Confirmed)
            .map(|client| client.write_time)
            .fold(Duration::ZERO, Ord::max)
    }

    /// Whether an entry has a write time, which takes the second format.
    pub(super) fn has_write_times(self) -> bool {
        self.fenced_clients()
            .any(|client| client.write_time != Duration::ZERO)
    }

    fn state_start(self) -> usize {
        if self.has_table {
            EMPTY_BYTES + table_bytes(self.entry_count())
        } else {
            EMPTY_BYTES
        }
    }

    fn state_end(self) -> usize {
        let length = U32::read_from_prefix(self.bytes).map_or(0, |(length, _)| length.get());
        EMPTY_BYTES.saturating_add(length as usize)
    }

    pub(super) fn state(self) -> &'a [u8] {
        &self.bytes[self.state_start()..self.state_end()]
    }

    pub(super) fn fenced_clients(self) -> impl Iterator<Item = FencedClient> {
        let table = self
            .bytes
            .get(entry_start(0)..self.state_start())
            .unwrap_or_default();
        let (entries, _) = table.as_chunks::<ENTRY_BYTES>();
        entries
            .iter()
            .filter_map(|bytes| Entry::ref_from_bytes(bytes).ok()?.decode())
    }

    /// The index and the stage of a client's entry.
    pub(super) fn entry(self, client: Rid) -> Option<(u16, FenceStage)> {
        let (index, found) = (0..)
            .zip(self.fenced_clients())
            .find(|(_, fenced)| fenced.rid == client)?;
        Some((index, found.stage))
    }

    pub(super) fn sessions(self) -> impl Iterator<Item = Session> {
        let session_at = move |at: usize| -> Option<Session> {
            let (head, _) = SessionHead::read_from_prefix(self.bytes.get(at..)?).ok()?;
            let span = at..at + SESSION_BYTES + usize::from(head.length.get());
            Some(Session { head, span })
        };
        core::iter::successors(session_at(self.state_end()), move |last| {
            session_at(last.span.end)
        })
    }

    pub(super) fn session(self, client: u64) -> Option<Session> {
        self.sessions()
            .find(|session| session.head.client.get() == client)
    }

    pub(super) fn response(self, session: &Session) -> &'a [u8] {
        &self.bytes[session.span.start + SESSION_BYTES..session.span.end]
    }
}

const fn entry_start(index: u16) -> usize {
    // An entry begins where a table of `index` entries would end.
    EMPTY_BYTES + table_bytes(index)
}

pub(super) struct Image<'a> {
    pub(super) memory: &'a mut [u8],
    pub(super) length: &'a mut usize,
    pub(super) has_table: bool,
}

impl Image<'_> {
    pub(super) fn view(&self) -> View<'_> {
        View {
            bytes: &self.memory[..*self.length],
            has_table: self.has_table,
        }
    }

    /// Leaves the image of a new volume, without a table.
    pub(super) fn clear(&mut self) {
        self.memory[..EMPTY_BYTES].fill(0);
        *self.length = EMPTY_BYTES;
        self.has_table = false;
    }

    /// Adds or removes an empty table.
    pub(super) fn set_table(&mut self, has_table: bool) {
        if has_table != self.has_table {
            let table: &[u8] = if has_table { &[0; table_bytes(0)] } else { &[] };
            self.replace_in_state(EMPTY_BYTES..self.view().state_start(), table);
            self.has_table = has_table;
        }
    }

    pub(super) fn set_state(&mut self, state: &[u8]) {
        self.replace_in_state(self.view().state_start()..self.view().state_end(), state);
    }

    pub(super) fn add_entry(&mut self, entry: &Entry) {
        let count = self.view().entry_count();
        self.replace_in_state(entry_start(count)..entry_start(count), entry.as_bytes());
        self.set_entry_count(count + 1);
    }

    pub(super) fn remove_entry(&mut self, index: u16) {
        self.replace_in_state(entry_start(index)..entry_start(index + 1), &[]);
        self.set_entry_count(self.view().entry_count() - 1);
    }

    /// Moves an entry to the end of the table, and returns its new index. This keeps the entries in the
    /// order in which their waits began.
    pub(super) fn move_entry_to_end(&mut self, index: u16) -> u16 {
        let count = self.view().entry_count();
        self.memory[entry_start(index)..entry_start(count)].rotate_left(ENTRY_BYTES);
        count - 1
    }

    pub(super) fn set_stage(&mut self, index: u16, stage: FenceStage) {
        if let Ok((entry, _)) = Entry::mut_from_prefix(&mut self.memory[entry_start(index)..]) {
            entry.set_stage(stage);
        }
    }

    fn set_entry_count(&mut self, count: u16) {
        self.memory[EMPTY_BYTES..entry_start(0)].copy_from_slice(&count.to_le_bytes());
    }

    /// Replaces the client's session, or adds one.
    pub(super) fn set_session(&mut self, head: SessionHead, response: &[u8]) {
        let old = self.view().session(head.client.get());
        let span = old.map_or(*self.length..*self.length, |old| old.span);
        self.replace(span, head.as_bytes(), response);
    }

    pub(super) fn remove_session(&mut self, client: Rid) {
        if let Some(session) = self.view().session(client.value()) {
            self.replace(session.span, &[], &[]);
        }
    }

    fn replace_in_state(&mut self, span: Range<usize>, bytes: &[u8]) {
        let length = self.view().state_end() - EMPTY_BYTES - span.len() + bytes.len();
        self.replace(span, &[], bytes);
        self.memory[..EMPTY_BYTES].copy_from_slice(&(length as u32).to_le_bytes());
    }

    fn replace(&mut self, span: Range<usize>, head: &[u8], body: &[u8]) {
        let end = span.start + head.len() + body.len();
        self.memory.copy_within(span.end..*self.length, end);
        *self.length = *self.length - span.end + end;
        wire::join(&mut self.memory[span.start..], head, body);
    }
}
