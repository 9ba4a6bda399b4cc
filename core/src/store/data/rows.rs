//! The schema of the B+tree's rows, used by the whole `data` layer.
//!
//! All tables share one tree, and a row key's first byte selects the table. Numbers in keys are
//! big-endian, so that they sort numerically. For MVCC, `Keys` holds each key's newest version, and
//! `History` is an undo log that leads back to older ones. So a read of the newest version takes one
//! lookup, and watches and garbage collection find the changes in revision order.

use super::long::{is_long, names};
use crate::store::limits::{CHUNK_BYTES, INLINE_BYTES_MAX, ROW_KEY_BYTES_MAX, SERVES_LARGE};
use crate::store::protocol::bytes::{Input, Output};
use crate::store::protocol::frames::Outcome;
use crate::store::protocol::request::LeaseId;
use crate::store::protocol::response::{Item, Role};
use crate::store::tree::{ROW_BYTES_MAX, RowKey, row_bytes, set_key};

/// The tables, each described as "row key: value". History sorts last, because it grows by appending.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Table {
    /// Slot, index: a [`PrivatePart`](super::private::PrivatePart). Long keys' trie nodes sort after these.
    Private = 0,
    /// Lease, key: empty. These *attachments* index keys by lease. A crash can leave a stale one, so only
    /// the key's own row says which lease it has.
    Attached,
    /// Key: its newest [`Version`]. A deleted key keeps a *tombstone*, through which reads at older
    /// revisions find its history.
    Keys,
    /// Lease: [`Lease`].
    Leases,
    /// Mount id, request slot: [`SavedResult`]. The mount id alone: the result of opening its session.
    /// A client has a fixed number of *request slots* (`lane`), each for one request at a time.
    Results,
    /// Stamp, index: a *chunk* of the long value that was put at this stamp. Each put has its own rows, so
    /// the old value stays readable until garbage collection removes it.
    Chunks,
    /// Stamp, key: the version that was made at this stamp, and the one before.
    History,
}

impl Table {
    /// What precedes a key in [`Table::Keys`].
    pub(super) const KEYS: &[u8] = &[Self::Keys as u8];

    /// Builds a row key. If the last part is a long key, the row lies in a trie node.
    pub(super) fn key(self, parts: &[&[u8]]) -> RowKey {
        if let [prefix @ .., key] = parts
            && is_long(key)
        {
            return names::row_of(&self.key(prefix), key);
        }

        let mut key = RowKey::new();
        set_key(&mut key, &[&[self as u8]]);
        for part in parts {
            key.extend_from_slice(part)
                .expect("keys are checked when they arrive");
        }
        key
    }

    /// Strips the table byte. `None` if the row belongs to another table.
    pub(super) fn within(self, key: &[u8]) -> Option<&[u8]> {
        key.strip_prefix(&[self as u8])
    }

    /// Splits a row key of this table into its leading number and the rest.
    pub(super) fn number(self, key: &[u8]) -> Option<(u64, &[u8])> {
        let (number, rest) = self.within(key)?.split_first_chunk()?;
        Some((u64::from_be_bytes(*number), rest))
    }
}

/// An MVCC timestamp: a revision, and the operation's index within its transaction. The index lets an
/// operation see the changes of earlier ones, and lets replay recognize which are already applied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Stamp {
    pub(super) revision: u64,
    pub(super) op: u16,
}

/// Operation indexes from here on take two bytes, with this bit set in the first. That preserves their order.
const WIDE_OP: u8 = 0x80;

fn with_op_bytes<T>(op: u16, visit: impl FnOnce(&[u8]) -> T) -> T {
    let [high, low] = op.to_be_bytes();
    let is_narrow = !SERVES_LARGE || (high == 0 && low < WIDE_OP);
    // A narrow index is encoded as its low byte alone, so the slice skips the first byte.
    visit(&[high | WIDE_OP, low][usize::from(is_narrow)..])
}

fn decode_op(input: &mut Input<'_>) -> Option<u16> {
    match input.u8()? {
        high @ WIDE_OP.. if SERVES_LARGE => {
            // A small index in the wide form is rejected, so that each stamp has only one encoding.
            Some(u16::from_be_bytes([high - WIDE_OP, input.u8()?])).filter(|&op| op >= WIDE_OP.into())
        }
        narrow => Some(narrow.into()),
    }
}

impl Stamp {
    /// The first stamp after this revision.
    pub(super) const fn after(revision: u64) -> Self {
        let revision = revision.saturating_add(1);
        Self { revision, op: 0 }
    }

    /// The row key of the history row for the change of `key` at this stamp.
    pub(super) fn history(self, key: &[u8]) -> RowKey {
        self.row(Table::History, key)
    }

    fn row(self, table: Table, rest: &[u8]) -> RowKey {
        with_op_bytes(self.op, |op| table.key(&[&self.revision.to_be_bytes(), op, rest]))
    }

    /// The reverse of [`history`](Self::history).
    pub(super) fn of_history(row: &[u8]) -> Option<(Self, &[u8])> {
        Self::of_row(Table::History, row)
    }

    /// Splits a row key of `table` into its leading stamp and the rest.
    pub(super) fn of_row(table: Table, row: &[u8]) -> Option<(Self, &[u8])> {
        let (revision, rest) = table.number(row)?;
        let mut rest = Input(rest);
        let op = decode_op(&mut rest)?;
        Some((Self { revision, op }, rest.0))
    }

    /// The row key of one chunk of the value that was put at this stamp.
    pub(super) fn chunk(self, index: u16) -> RowKey {
        self.row(Table::Chunks, &index.to_be_bytes())
    }
}

/// One version of a key. The default stands for a key that never existed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Version<'a> {
    pub(super) stamp: Stamp,
    pub(super) created: u64,
    /// The number of puts since the key was created. 0 for a tombstone.
    pub(super) number: u64,
    pub(super) lease: LeaseId,
    pub(super) value_bytes: u32,
    /// The value, unless it is cut into chunks.
    pub(super) inline: &'a [u8],
}

/// Locates the chunks of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StoredValue {
    /// The stamp at which the value was put.
    pub(super) stamp: Stamp,
    /// The length of the whole value.
    pub(super) bytes: u32,
}

/// The encoded size of a version without its value, given a one-byte operation index.
pub(super) const FIELDS_BYTES: usize = 37;
pub(super) const VERSION_BYTES_MAX: usize = FIELDS_BYTES + SERVES_LARGE as usize + INLINE_BYTES_MAX;

// The largest row is a history row with the longest key and two inline values.
const _: () = assert!(row_bytes(ROW_KEY_BYTES_MAX, 2 * VERSION_BYTES_MAX) <= ROW_BYTES_MAX);

/// The number of chunks of a value.
#[cfg_attr(not(target_pointer_width = "64"), inline(never))]
pub(super) const fn chunks(value_bytes: u32) -> u16 {
    match value_bytes as usize {
        ..=INLINE_BYTES_MAX => 0,
        long => long.div_ceil(CHUNK_BYTES) as u16,
    }
}

/// The length of one chunk of a value.
pub(super) fn chunk_bytes(value_bytes: u32, index: u16) -> usize {
    (value_bytes as usize - usize::from(index) * CHUNK_BYTES).min(CHUNK_BYTES)
}

impl<'a> Version<'a> {
    pub(super) const fn exists(&self) -> bool {
        self.number > 0
    }

    pub(super) const fn chunks(&self) -> u16 {
        chunks(self.value_bytes)
    }

    pub(super) const fn stored_value(&self) -> StoredValue {
        StoredValue {
            stamp: self.stamp,
            bytes: self.value_bytes,
        }
    }

    pub(super) fn encode(&self, out: &mut Output<'_>) {
        out.u64(self.stamp.revision);
        with_op_bytes(self.stamp.op, |op| _ = out.bytes(op));
        out.u64(self.created).u64(self.number);
        out.u64(self.lease.0).u32(self.value_bytes).bytes(self.inline);
    }

    fn decode(input: &mut Input<'a>) -> Option<Self> {
        let mut version = Self {
            stamp: Stamp {
                revision: input.u64()?,
                op: decode_op(input)?,
            },
            created: input.u64()?,
            number: input.u64()?,
            lease: LeaseId(input.u64()?),
            value_bytes: input
                .u32()
                .filter(|&bytes| bytes as usize <= crate::store::limits::VALUE_BYTES_LIMIT)?,
            inline: &[],
        };
        if version.chunks() == 0 {
            version.inline = input.bytes(version.value_bytes as usize)?;
        }
        Some(version)
    }

    /// Reads a row of [`Table::Keys`].
    pub(super) fn of_key(value: &'a [u8]) -> Option<Self> {
        let mut input = Input(value);
        let version = Self::decode(&mut input)?;
        input.end(version)
    }

    pub(super) fn item(&self, role: Role, key: &'a [u8], has_value: bool) -> Item<'a> {
        Item {
            role,
            key,
            created: self.created,
            modified: self.stamp.revision,
            version: self.number,
            lease: self.lease,
            value_bytes: if has_value { self.value_bytes } else { 0 },
            value: if has_value { self.inline } else { &[] },
        }
    }
}

/// A row of [`Table::History`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) key: &'a [u8],
    pub(super) new: Version<'a>,
    pub(super) old: Version<'a>,
}

impl<'a> Change<'a> {
    pub(super) fn decode(row: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let (stamp, key) = Stamp::of_history(row)?;
        Self::at(stamp, key, value)
    }

    pub(super) fn at(stamp: Stamp, key: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let mut input = Input(value);
        let new = Version::decode(&mut input)?;
        let old = Version::decode(&mut input)?;
        // Strictly decreasing stamps guarantee that every version chain terminates.
        (new.stamp == stamp && old.stamp < new.stamp).then_some(Self { key, new, old })
    }

    /// The approximate bytes freed by compacting this change.
    pub(super) const fn history_bytes(&self) -> u64 {
        self.history_bytes_for(self.key.len())
    }

    pub(super) const fn history_bytes_for(&self, key_bytes: usize) -> u64 {
        // A long key also needs a branch row at each level of its trie.
        let nodes = names::levels(key_bytes) as usize * row_bytes(names::NODE_BYTES + 1, 0);
        // The 10 bytes before the key are the table byte, the revision and a one-byte operation index.
        let row = row_bytes(10 + key_bytes, 2 * FIELDS_BYTES) + nodes;
        // The new value's chunks outlive this row, but the old value goes with it, inline or not.
        (row + self.new.inline.len()) as u64 + self.old.value_bytes as u64
    }
}

/// A row of [`Table::Leases`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) time_ms: u64,
    /// In format 1, the term of the leader that last renewed the lease, and `renewed` is on that leader's
    /// own clock. From format 2 on, this is 0, and `renewed` is on the lease clock.
    pub(super) term: u64,
    pub(super) renewed: u64,
}

impl Lease {
    pub(super) fn key(id: LeaseId) -> RowKey {
        Table::Leases.key(&[&id.0.to_be_bytes()])
    }

    pub(super) fn to_bytes(self) -> [u8; 24] {
        let mut bytes = [0; _];
        Output::new(&mut bytes)
            .u64(self.time_ms)
            .u64(self.term)
            .u64(self.renewed);
        bytes
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let mut input = Input(value);
        let time_ms = input.u64()?;
        let term = input.u64()?;
        let renewed = input.u64()?;
        input.end(Self {
            time_ms,
            term,
            renewed,
        })
    }
}

/// A row of [`Table::Results`]: the result of a request slot's last write. A client resends its request
/// after a failover, and gets this result instead of a second execution (S6).
#[derive(Clone, Copy, Debug)]
pub(super) struct SavedResult {
    /// The request's sequence number within its slot.
    pub(super) ticket: u64,
    /// The index of the record. For a grant, the id of its lease.
    pub(super) index: u64,
    pub(super) outcome: Outcome,
}

impl SavedResult {
    pub(super) fn session_key(client: u64) -> RowKey {
        Table::Results.key(&[&client.to_be_bytes()])
    }

    pub(super) fn key(client: u64, lane: u8) -> RowKey {
        Table::Results.key(&[&client.to_be_bytes(), &[lane]])
    }

    pub(super) fn to_bytes(self) -> [u8; 16 + Outcome::BYTES] {
        let mut bytes = [0; _];
        self.outcome
            .encode(Output::new(&mut bytes).u64(self.ticket).u64(self.index));
        bytes
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let mut input = Input(value);
        let ticket = input.u64()?;
        let index = input.u64()?;
        let outcome = Outcome::decode(&mut input)?;
        input.end(Self {
            ticket,
            index,
            outcome,
        })
    }
}
