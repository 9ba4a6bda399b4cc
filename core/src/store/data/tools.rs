//! Decodes single B+tree rows, and estimates the space that keys need.
//!
//! The offline tools and online repair use this to interpret rows outside any request.
//!
//! A *long key* does not fit in a row key, so it is stored in a trie. *Branch* rows, which have no value,
//! lead to its *tail* row, which has the rest of the key and the value.

pub use super::charge::{LEASE_CHARGE, put_charge, row_charge};
pub use super::long::names::{COPIES, NODES, Tail, attachment_rows, branch_bytes, copy_of, node_below};
use super::long::names::{NODE_BYTES, levels, stem_bytes};
pub use super::private::{GUARD_SLOT, PrivatePart};
use super::rows::{self, Change, FIELDS_BYTES, Lease, SavedResult, Stamp, Table, Version};
use crate::bounds::BLOCK_BYTES;
use crate::store::limits::{ROW_KEY_BYTES_MAX, SERVES_LARGE};
use crate::store::protocol::request::LeaseId;
use crate::store::protocol::response::{Item, Role};
use crate::store::tree::{PAGE_CAPACITY, RowKey, row_bytes};

/// Identifies a value that is split into chunks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LongValue(Stamp);

impl LongValue {
    /// The key of the row of a chunk.
    pub fn chunk(self, index: u16) -> RowKey {
        self.0.chunk(index)
    }
}

/// A decoded row.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Row<'a> {
    /// A live key, its value's id, and its chunk count. For a long key, whose row is a [`Tail`], the
    /// item's key is empty.
    Key(Item<'a>, LongValue, u16),
    /// A lease, and its TTL in milliseconds.
    Lease(LeaseId, u64),
    /// A part of a value, with its index.
    Chunk(LongValue, u16),
    /// An MVCC history entry: the value that it replaced, and its share of the history size.
    Change(LongValue, u64),
    /// A part of a private value, with its slot and its index.
    Private(u8, u16, PrivatePart<'a>),
    /// A tombstone, lease attachment, trie branch or saved result.
    Other,
}

impl<'a> Row<'a> {
    /// `None` if the row is invalid.
    pub fn decode(key: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let copied = match key.strip_prefix(&COPIES) {
            Some(copied) if SERVES_LARGE => copied,
            _ => key,
        };
        if branch_bytes(copied).is_some() {
            return value.is_empty().then_some(Self::Other);
        }

        let (key, long_bytes) = match Tail::of(key) {
            Some(tail) => (tail.prefix, Some(tail.key_bytes()?)),
            None => (key, None),
        };
        Some(if let Some(key) = Table::Keys.within(key) {
            if key.len() > crate::store::KEY_BYTES_MAX {
                return None;
            }
            let version = Version::of_key(value)?;
            let row = Self::Key(
                version.item(Role::Found, key, true),
                LongValue(version.stamp),
                version.chunks(),
            );
            if version.exists() { row } else { Self::Other }
        } else if let Some((id, [])) = Table::Leases.number(key) {
            Self::Lease(LeaseId(id), Lease::decode(value)?.time_ms)
        } else if let Some((stamp, &[high, low])) = Stamp::of_row(Table::Chunks, key) {
            Self::Chunk(LongValue(stamp), u16::from_be_bytes([high, low]))
        } else if let Some(&[slot, high, low]) = Table::Private.within(key) {
            let index = u16::from_be_bytes([high, low]);
            Self::Private(slot, index, PrivatePart::decode(index, value)?)
        } else if Table::Results.number(key).is_some() {
            SavedResult::decode(value).map(|_| Self::Other)?
        } else if Table::Attached.number(key).is_some() {
            Self::Other
        } else {
            let change = Change::decode(key, value)?;
            Self::Change(
                LongValue(change.old.stamp),
                change.history_bytes_for(long_bytes.unwrap_or(change.key.len())),
            )
        })
    }
}

/// The revision that wrote a key row or history row.
pub fn revision_of_row(key: &[u8], value: &[u8]) -> Option<u64> {
    let key = Tail::of(key).map_or(key, |tail| tail.prefix);
    let version = Table::Keys.within(key).and_then(|_| Version::of_key(value));
    let stamp = version.map(|version| version.stamp);
    Some(stamp.or(Stamp::of_history(key).map(|(stamp, _)| stamp))?.revision)
}

/// Whether a row can be decoded. If not, its whole leaf counts as corrupt.
pub fn is_valid_row(key: &[u8], value: &[u8]) -> bool {
    Row::decode(key, value).is_some()
}

/// Converts a range of row keys to the user keys within it, if any. A `below` of `None` is unbounded.
pub fn keys_between<'a>(from: &'a [u8], below: Option<&'a [u8]>) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    // The key rows lie between this table's byte and the next table's. A bound outside them leaves that
    // end of the user keys open.
    let overlaps =
        from < &[Table::Keys as u8 + 1][..] && below.is_none_or(|below| below > &[Table::Keys as u8][..]);
    overlaps.then(|| {
        (
            Table::Keys.within(from).unwrap_or_default(),
            below.and_then(|below| Table::Keys.within(below)),
        )
    })
}

/// The row keys of the lowest and the highest possible lease.
pub fn lease_rows() -> [RowKey; 2] {
    [LeaseId::NONE, LeaseId(u64::MAX)].map(Lease::key)
}

/// Estimates the space that new keys need when they are inserted in sorted order.
#[derive(Clone, Debug, Default)]
pub struct Packing {
    /// The free bytes in the last leaf of keys, of chunks, and of attachments.
    free: [usize; 3],
    /// Attachments of long keys, and fragmentation from out-of-order inserts.
    other_bytes: u64,
    leaves: u64,
    inner_bytes: u64,
    longest_value: usize,
    history_bytes: u64,
}

impl Packing {
    /// Adds a key. `shared_bytes` is the length of its common prefix with the previous key.
    pub fn add(&mut self, key_bytes: usize, shared_bytes: usize, value_bytes: u32) {
        let chunks = rows::chunks(value_bytes);
        let stamp_bytes = Stamp::default().chunk(0).len();
        let version_bytes = FIELDS_BYTES + if chunks == 0 { value_bytes as usize } else { 0 };

        // A long key has a branch row at each trie level, and its last row holds only the rest of the key.
        let mut last_row_bytes = 1 + key_bytes;
        for level in 0..levels(key_bytes) {
            self.add_row(
                0,
                row_bytes(ROW_KEY_BYTES_MAX, 0),
                (NODE_BYTES + shared_bytes).min(ROW_KEY_BYTES_MAX),
            );
            last_row_bytes = NODE_BYTES + key_bytes - stem_bytes(level);
        }
        self.add_row(
            0,
            row_bytes(last_row_bytes, version_bytes),
            (2 + shared_bytes).min(ROW_KEY_BYTES_MAX),
        );

        for index in 0..chunks {
            self.add_row(
                1,
                row_bytes(stamp_bytes, rows::chunk_bytes(value_bytes, index)),
                stamp_bytes,
            );
        }

        self.longest_value = self.longest_value.max(value_bytes as usize);
        self.history_bytes += row_bytes(stamp_bytes + key_bytes, version_bytes + FIELDS_BYTES) as u64;
    }

    /// Adds the lease of the last key. Such keys are put in the order of their creation.
    pub fn attach(&mut self, key_bytes: usize, shared_bytes: usize, value_bytes: u32) {
        const PREFIX_BYTES: usize = 1 + size_of::<LeaseId>();
        if key_bytes > crate::store::KEY_BYTES_MAX {
            self.other_bytes += put_charge(key_bytes, 0, LeaseId::NONE);
            return;
        }

        self.add_row(
            2,
            row_bytes(PREFIX_BYTES + key_bytes, 0),
            PREFIX_BYTES + 1 + shared_bytes,
        );

        let inline_bytes = if rows::chunks(value_bytes) == 0 {
            value_bytes
        } else {
            0
        };
        self.other_bytes += put_charge(key_bytes, inline_bytes, LeaseId(1)) / 16;
    }

    fn add_row(&mut self, table: usize, bytes: usize, separator_bytes: usize) {
        // `table` indexes `free`. A new leaf also adds a row to an inner page: a separator and a link.
        if self.free[table] < bytes {
            self.free[table] = PAGE_CAPACITY;
            self.leaves += 1;
            self.inner_bytes += row_bytes(separator_bytes, size_of::<u64>()) as u64;
        }
        self.free[table] -= bytes;
    }

    /// The bytes of pages without the history, and with the reserve that the last put needs.
    pub const fn bytes(&self) -> u64 {
        /// The first pages of each table are shared, and split early.
        const SPARE_PAGES: u64 = 10;
        // Inner pages are not quite full, and have further levels above them.
        (self.leaves + SPARE_PAGES) * BLOCK_BYTES as u64
            + self.inner_bytes * 3 / 2
            + self.other_bytes
            + self.longest_value as u64
    }

    /// The bytes that the puts add to the history.
    pub const fn history_bytes(&self) -> u64 {
        self.history_bytes
    }
}
