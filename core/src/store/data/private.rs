//! Private values: bytes of a front that are no keys. They have no history, so a change replaces
//! their rows in place, and a reader that meets a change fails.

use super::Data;
use super::rows::{self, Table};
use crate::store::limits::{CHUNK_BYTES, PRIVATE_SLOTS, VALUE_BYTES_LIMIT};
use crate::store::protocol::bytes::{Input, Output};
use crate::store::tree::{Flow, RowKey, Scanned, Stall};

/// The guard also has a row, as a value of one byte in this slot. So a repair without a root finds it.
pub const GUARD_SLOT: u8 = PRIVATE_SLOTS;

/// A row of a private value. An empty value has none.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PrivatePart<'a> {
    /// The index of the record that has set the value. Parts of two values never pass for one.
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
        let (record, value_bytes) = (input.u64()?, input.u32()?);
        let is_whole = (usize::from(index) * CHUNK_BYTES + 1..=VALUE_BYTES_LIMIT)
            .contains(&(value_bytes as usize))
            && input.0.len() == rows::chunk_bytes(value_bytes, index);
        is_whole.then_some(Self {
            record,
            value_bytes,
            bytes: input.0,
        })
    }
}

impl Data<'_, '_> {
    /// Reads one leaf of a slot. The cursor is empty at first.
    pub(super) fn visit_private(&mut self, slot: u8, cursor: &mut RowKey) -> Result<Scanned, Stall> {
        if cursor.is_empty() {
            *cursor = PrivatePart::key(slot, 0);
        }
        let within = |row: &[u8]| row.starts_with(&[Table::Private as u8, slot]);
        self.scan_while(cursor, within, |_, _| Some(Flow::Next))
    }

    /// Sets the part at `index`, or removes one that the new value lacks. Returns whether the value
    /// is whole. The cursor is empty at first.
    pub(super) fn set_private(
        &mut self,
        (slot, value, record): (u8, &[u8], u64),
        (index, cursor): (&mut u32, &mut RowKey),
    ) -> Result<bool, Stall> {
        // First of all, so that no open answer goes on in the new rows.
        self.counters.private_version = record;
        let key = PrivatePart::key(slot, *index as u16);
        if let Some(part) = value.chunks(CHUNK_BYTES).nth(*index as usize) {
            let mut row = [0; 12 + CHUNK_BYTES];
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
