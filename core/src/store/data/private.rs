//! Private values: a few slots outside the key space, in which the etcd gateway keeps its users, members
//! and token signing key. They have no MVCC history, so an update overwrites their rows, and a concurrent
//! read fails.

use super::rows::{self, Table};
use super::{Data, StepError};
use crate::store::limits::{CHUNK_BYTES, IMPORT_SLOT, PRIVATE_SLOTS, VALUE_BYTES_LIMIT};
use crate::store::protocol::bytes::{Input, Output};
use crate::store::protocol::response::Failure;
use crate::store::tree::{Flow, RowKey, Scanned, Stall};

/// Holds one byte while the guard, which locks out old clients, is set. A repair can then recover that
/// flag without a checkpoint record.
pub const GUARD_SLOT: u8 = PRIVATE_SLOTS;

/// The encoded size of a part's `record` and `value_bytes`.
const PART_HEADER_BYTES: usize = size_of::<u64>() + size_of::<u32>();

/// A row of a private value. An empty value has none.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PrivatePart<'a> {
    /// The index of the log record that set the value, so that parts of two values are never mixed.
    pub record: u64,
    /// The length of the whole value.
    pub value_bytes: u32,
    /// The bytes of this part.
    pub bytes: &'a [u8],
}

impl<'a> PrivatePart<'a> {
    /// The key of the row.
    pub fn key(slot: u8, index: u16) -> RowKey {
        Table::Private.key(&[&[slot], &index.to_be_bytes()])
    }

    pub(super) fn decode(index: u16, value: &'a [u8]) -> Option<Self> {
        let mut input = Input(value);
        let record = input.u64()?;
        let value_bytes = input.u32()?;
        let is_valid = (usize::from(index) * CHUNK_BYTES + 1..=VALUE_BYTES_LIMIT)
            .contains(&(value_bytes as usize))
            && input.0.len() == rows::chunk_bytes(value_bytes, index);
        is_valid.then_some(Self {
            record,
            value_bytes,
            bytes: input.0,
        })
    }
}

impl Data<'_, '_> {
    /// Fails if the store has the mark of an unfinished import.
    pub(in crate::store) fn require_finished_import(&mut self) -> Result<(), StepError> {
        // Most firmware stores never had a private value, so their small cache need not hold this page.
        if self.counters.private_version == 0 {
            return Ok(());
        }

        match self.tree.get(&PrivatePart::key(IMPORT_SLOT, 0)) {
            Ok(Some(_)) => Err(Failure::UNFINISHED_IMPORT.into()),
            // A corrupt page must not make the intact keys unreadable.
            Ok(None) | Err(Stall::Corrupt(_)) => Ok(()),
            Err(Stall::Wait) => Err(Stall::Wait.into()),
        }
    }

    /// Reads one leaf of a slot, to detect corruption before an update is logged. The cursor must start
    /// empty.
    pub(super) fn verify_private(&mut self, slot: u8, cursor: &mut RowKey) -> Result<Scanned, Stall> {
        if cursor.is_empty() {
            *cursor = PrivatePart::key(slot, 0);
        }
        let within = |row: &[u8]| row.starts_with(&[Table::Private as u8, slot]);
        self.scan_while(cursor, within, |_, _| Some(Flow::Next))
    }

    /// Writes the part at `index`, or removes a leftover part of the old value. Returns whether the
    /// update is complete. The cursor must start empty.
    pub(super) fn set_private(
        &mut self,
        slot: u8,
        value: &[u8],
        record: u64,
        index: &mut u32,
        cursor: &mut RowKey,
    ) -> Result<bool, Stall> {
        // Bump the version first, so that an open response fails instead of reading the new rows.
        self.counters.private_version = record;

        let key = PrivatePart::key(slot, *index as u16);
        // A checkpoint may capture parts of both values. After a crash, replay rewrites all parts from the
        // log record before any request is served.
        if let Some(part) = value.chunks(CHUNK_BYTES).nth(*index as usize) {
            let mut row = [0; PART_HEADER_BYTES + CHUNK_BYTES];
            let mut out = Output::new(&mut row);
            let length = out.u64(record).u32(value.len() as u32).bytes(part).length;
            self.tree.put(&key, &row[..length])?;
            *index += 1;
            return Ok(false);
        }

        if cursor.is_empty() {
            *cursor = key;
        }
        match self.seek(cursor, &[Table::Private as u8, slot])? {
            Scanned::Stopped => self.tree.remove(cursor).map(|_| false),
            scanned => Ok(scanned == Scanned::End),
        }
    }
}
