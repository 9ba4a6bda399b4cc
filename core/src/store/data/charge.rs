//! What keys and leases count against the quota of a format 4 store.
//!
//! A *charge* estimates the page bytes that a row needs when packed among rows of its own size. It
//! depends only on lengths, so the same content has the same usage in any insertion order, and after a
//! restore. Checkpoint records store the sum, so these formulas are part of the on-disk format.

use super::long::names::{NODE_BYTES, Tail, branch_bytes, levels, stem_bytes};
use super::rows::{self, FIELDS_BYTES, Table, Version};
use crate::bounds::BLOCK_BYTES;
use crate::store::protocol::request::LeaseId;
use crate::store::tree::{PAGE_CAPACITY, row_bytes};

/// The charge of a long key's trie branch: a sixth of a leaf, plus a share of the inner pages.
const BRANCH_CHARGE: u64 = 832;

const CHUNK_KEY_BYTES: usize = 12;

/// The charge of a lease without its keys.
pub const LEASE_CHARGE: u64 = leaf_share(9, 24);

/// The bytes that a key counts against the quota.
pub fn put_charge(key_bytes: usize, value_bytes: u32, lease: LeaseId) -> u64 {
    let attachment = match lease {
        LeaseId::NONE => 0,
        _ => attachment_charge(key_bytes),
    };
    key_charge(key_bytes, value_bytes) + attachment
}

/// The charge of a row. Chunks are charged to their live key, so anything that compaction frees costs
/// nothing.
pub fn row_charge(row: &[u8], value: &[u8]) -> u64 {
    match table_and_key_bytes(row) {
        Some((table, key_bytes)) if table == Table::Keys as u8 => Version::of_key(value)
            .filter(Version::exists)
            .map_or(0, |version| key_charge(key_bytes, version.value_bytes)),
        Some((table, bytes)) if table == Table::Attached as u8 => {
            attachment_charge(bytes.saturating_sub(size_of::<LeaseId>()))
        }
        Some((table, _)) if table == Table::Leases as u8 => LEASE_CHARGE,
        _ => 0,
    }
}

/// Whether this row or a later one may have a charge. All charged tables sort before `Results`.
pub(super) fn may_be_charged(row: &[u8]) -> bool {
    row < &[Table::Results as u8][..]
}

/// A row's table byte, and the length of the rest of its full key. `None` for a trie branch.
fn table_and_key_bytes(row: &[u8]) -> Option<(u8, usize)> {
    match Tail::of(row) {
        Some(tail) => Some((*tail.prefix.first()?, tail.prefix.len() - 1 + tail.key_bytes()?)),
        None if branch_bytes(row).is_some() => None,
        None => row.split_first().map(|(&table, rest)| (table, rest.len())),
    }
}

fn key_charge(key_bytes: usize, value_bytes: u32) -> u64 {
    match rows::chunks(value_bytes) {
        0 => keyed_rows(1, key_bytes, FIELDS_BYTES + value_bytes as usize),
        chunks => keyed_rows(1, key_bytes, FIELDS_BYTES) + chunks_charge(value_bytes, chunks),
    }
}

fn attachment_charge(key_bytes: usize) -> u64 {
    keyed_rows(1 + size_of::<LeaseId>(), key_bytes, 0)
}

/// The charge of the rows that store one key in one table. A long key pays for all its trie branches,
/// even if it shares them with other keys.
fn keyed_rows(prefix_bytes: usize, key_bytes: usize, value_bytes: usize) -> u64 {
    let branches = levels(key_bytes);
    let last_row_bytes = match branches.checked_sub(1) {
        None => prefix_bytes + key_bytes,
        Some(level) => NODE_BYTES + key_bytes - stem_bytes(level),
    };
    u64::from(branches) * BRANCH_CHARGE + leaf_share(last_row_bytes, value_bytes)
}

/// A row's share of its leaf, and of half-full inner pages whose separators are as long as its key.
const fn leaf_share(key_bytes: usize, value_bytes: usize) -> u64 {
    let rows_per_leaf = PAGE_CAPACITY / row_bytes(key_bytes, value_bytes);
    (BLOCK_BYTES * PAGE_CAPACITY).div_ceil(rows_per_leaf * (PAGE_CAPACITY - key_bytes * 5 / 2)) as u64
}

/// The charge of a value's chunks. It simulates filling some leaves with such values, because a short
/// last chunk can displace a full one.
fn chunks_charge(value_bytes: u32, chunks: u16) -> u64 {
    const LEAVES: u64 = 12;
    let mut index: u16 = 0;
    let mut placed: u64 = 0;
    for _ in 0..LEAVES {
        let mut free = PAGE_CAPACITY;
        while let Some(left) =
            free.checked_sub(row_bytes(CHUNK_KEY_BYTES, rows::chunk_bytes(value_bytes, index)))
        {
            free = left;
            placed += 1;
            index = if index + 1 == chunks { 0 } else { index + 1 };
        }
    }

    LEAVES * BLOCK_BYTES as u64 * u64::from(chunks) / placed
}

// Without `store-large`, the formulas do not cover long keys.
#[cfg(all(test, feature = "store-large"))]
mod tests {
    use super::*;

    #[test]
    fn format_4_space_charges_are_stable() {
        let charges = [
            (20, 0),
            (50, 150),
            (50, 1024),
            (50, 1 << 20),
            (592, 320),
            (4096, 0),
        ]
        .map(|(key_bytes, value_bytes)| put_charge(key_bytes, value_bytes, LeaseId::NONE));
        assert_eq!(charges, [67, 265, 1466, 1_137_765, 1623, 6689]);
        assert_eq!((LEASE_CHARGE, attachment_charge(50)), (41, 70));
    }
}
