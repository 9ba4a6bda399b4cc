//! Evaluates one compare of a transaction, for `decide`.
//!
//! A compare may cover a key range and long values, so each step reads only one leaf or one value chunk.
//! It holds only if it holds for every live key in the range.

use core::cmp::Ordering;

use super::Data;
use super::rows::{self, StoredValue, Table, Version};
use crate::store::limits::CHUNK_BYTES;
use crate::store::protocol::request::{Compare, Field};
use crate::store::tree::{Flow, RowKey, Scanned, Stall, skip_row};

/// The progress of one compare.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Comparer {
    #[default]
    Begin,
    /// The condition holds for the keys before the cursor.
    Scan { has_seen_a_key: bool },
    /// The chunks before `chunk` equal the operand. `value` belongs to the key at the cursor.
    Value { value: StoredValue, chunk: u16 },
}

/// Compares a field with its operand. `None` for a chunked value, which takes further steps.
fn order(version: &Version<'_>, field: Field<'_>) -> Option<Ordering> {
    Some(match field {
        Field::Version(number) => version.number.cmp(&number),
        Field::Created(revision) => version.created.cmp(&revision),
        Field::Modified(revision) => version.stamp.revision.cmp(&revision),
        Field::Lease(lease) => version.lease.cmp(&lease),
        Field::Value(_) if version.chunks() > 0 => return None,
        Field::Value(value) => version.inline.cmp(value),
    })
}

impl Comparer {
    /// Returns whether the condition holds, once that is known.
    pub(super) fn step(
        &mut self,
        data: &mut Data<'_, '_>,
        cursor: &mut RowKey,
        compare: &Compare<'_>,
    ) -> Result<Option<bool>, Stall> {
        match (*self, compare.field) {
            (Self::Scan { has_seen_a_key }, _) => return self.scan(data, cursor, compare, has_seen_a_key),
            (Self::Value { value, chunk }, Field::Value(operand)) => {
                let part = operand.chunks(CHUNK_BYTES).nth(chunk.into()).unwrap_or_default();
                let order = data.chunk(value, chunk, |stored| stored.cmp(part))?;
                // The first chunk that differs decides. If none does, the lengths decide.
                if order.is_eq() && chunk + 1 < rows::chunks(value.bytes) {
                    *self = Self::Value {
                        value,
                        chunk: chunk + 1,
                    };
                } else if compare
                    .relation
                    .holds(order.then((value.bytes as usize).cmp(&operand.len())))
                {
                    skip_row(cursor);
                    *self = Self::Scan { has_seen_a_key: true };
                } else {
                    return Ok(Some(false));
                }
            }
            _ => {
                data.start_at(cursor, Table::KEYS, compare.keys.start());
                *self = Self::Scan {
                    has_seen_a_key: false,
                };
            }
        }
        Ok(None)
    }

    fn scan(
        &mut self,
        data: &mut Data<'_, '_>,
        cursor: &mut RowKey,
        compare: &Compare<'_>,
        mut has_seen_a_key: bool,
    ) -> Result<Option<bool>, Stall> {
        let holds =
            |version: &Version<'_>| order(version, compare.field).map(|order| compare.relation.holds(order));
        let mut long_value = None;
        let scanned = data.scan_keys(compare.keys, cursor, |_, version| {
            has_seen_a_key |= version.exists();
            if !version.exists() {
                return Flow::Next;
            }
            match holds(&version) {
                Some(true) => return Flow::Next,
                Some(false) => {}
                // The value is in chunks, which later steps compare.
                None => long_value = Some(version.stored_value()),
            }
            Flow::Stop
        })?;

        *self = match (scanned, long_value) {
            (Scanned::More, _) => Self::Scan { has_seen_a_key },
            (Scanned::Stopped, Some(value)) => Self::Value { value, chunk: 0 },
            (Scanned::Stopped, None) => return Ok(Some(false)),
            (Scanned::End, _) => {
                // Without any key, compare with one that never existed, so that "version is 0" tests for
                // absence. Such a key has no value, so a value compare fails.
                let holds_for_none =
                    !matches!(compare.field, Field::Value(_)) && holds(&Version::default()) == Some(true);
                return Ok(Some(has_seen_a_key || holds_for_none));
            }
        };
        Ok(None)
    }
}
