//! Computes the row keys in the [trie of long keys](super), which defines head, segment, branch and node.
//!
//! A node's row keys contain the hash of the branch that leads to it. So the row of any key can be computed
//! without reading the tree, and replay computes the same rows again. The hash is cryptographic, because a
//! collision would merge the keys of two nodes. These row keys are part of the on-disk format.
//!
//! A *prefix* is what precedes the user key in a row key: the table byte, and any lease or stamp.
//!
//! A row key inside a node has these parts, in order: `NODES` (2 bytes), the *origin* (48), the *group* (4),
//! the inverted level (1), the hash of the branch that leads to the node (32), and one segment of the key.
//! The origin is the start of the top-level branch's row key, and the group is the start of its hash.

use blake2::{Blake2s256, Digest};

use crate::store::data::rows::{Stamp, Table};
use crate::store::limits::{
    KEY_BUFFER_BYTES, KEY_BYTES_MAX, LARGE_KEY_BYTES_MAX, ROW_KEY_BYTES_MAX, SEGMENT_BYTES, SERVES_LARGE,
};
use crate::store::protocol::request::LeaseId;
use crate::store::tree::{RowKey, set_key, skip_row};

/// Starts the backup copy of a branch that several keys share. No private value uses this slot.
pub const COPIES: [u8; 2] = [Table::Private as u8, 0xfe];

/// Starts the row keys of all nodes.
pub const NODES: [u8; 2] = [Table::Private as u8, 0xff];

/// A node's key repeats this many bytes of its top-level branch. They cluster related nodes in the same
/// leaves, and identify the table and prefix.
const ORIGIN_BYTES: usize = 48;

/// Bytes of the first branch's hash that follow the origin. They keep the nodes of one head together.
const GROUP_BYTES: usize = 4;

const LEVEL_AT: usize = NODES.len() + ORIGIN_BYTES + GROUP_BYTES;
pub(in crate::store::data) const NODE_BYTES: usize = LEVEL_AT + 1 + 32;
const LEVELS_MAX: usize = (LARGE_KEY_BYTES_MAX - KEY_BYTES_MAX).div_ceil(SEGMENT_BYTES);

const _: () = assert!(COPIES.len() + NODE_BYTES + SEGMENT_BYTES < ROW_KEY_BYTES_MAX);
const _: () = assert!(
    // The key buffer holds the bytes that lead to the deepest node, and then a position inside it.
    // The first are a top-level row key and one segment per further level. The second is a row key
    // without its node.
    2 * (ROW_KEY_BYTES_MAX + 1) - NODE_BYTES + (LEVELS_MAX - 1) * SEGMENT_BYTES <= KEY_BUFFER_BYTES,
    "any position in the deepest node fits"
);

/// The number of branches above a key of this length.
pub(in crate::store::data) const fn levels(key_bytes: usize) -> u8 {
    if SERVES_LARGE {
        key_bytes.saturating_sub(KEY_BYTES_MAX).div_ceil(SEGMENT_BYTES) as u8
    } else {
        0
    }
}

/// The bytes of a key that lead to its node of this level.
pub(in crate::store::data) const fn stem_bytes(level: u8) -> usize {
    KEY_BYTES_MAX + level as usize * SEGMENT_BYTES
}

/// The prefix and the key in a row of a table that has keys.
fn split(row: &[u8]) -> Option<(&[u8], &[u8])> {
    let key = Table::Keys
        .within(row)
        .or_else(|| Some(Table::Attached.number(row)?.1))
        .or_else(|| Some(Stamp::of_history(row)?.1))?;
    Some(row.split_at(row.len() - key.len()))
}

/// A parsed row key, or cursor position, inside a trie node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Tail<'a> {
    /// All rows of the node begin with these bytes.
    pub node: &'a [u8],
    /// The rest of the row's key.
    pub segment: &'a [u8],
    pub(in crate::store::data) prefix: &'a [u8],
    pub(super) level: u8,
}

impl<'a> Tail<'a> {
    /// `None` outside the nodes.
    #[inline]
    pub fn of(row: &'a [u8]) -> Option<Self> {
        if !SERVES_LARGE || !row.starts_with(&NODES) {
            return None;
        }
        let (node, segment) = row.split_at_checked(NODE_BYTES)?;
        Some(Self {
            node,
            segment,
            // The origin begins like a row key of the key's own table, so it yields the prefix.
            prefix: split(&node[NODES.len()..])?.0,
            // The level is stored inverted, so that deeper nodes sort first.
            level: Some(!node[LEVEL_AT]).filter(|&level| usize::from(level) < LEVELS_MAX)?,
        })
    }

    /// The length of the whole key. `None` if no key can end in this row.
    pub(in crate::store::data) fn key_bytes(&self) -> Option<usize> {
        let bytes = stem_bytes(self.level) + self.segment.len();
        ((1..=SEGMENT_BYTES).contains(&self.segment.len()) && bytes <= LARGE_KEY_BYTES_MAX).then_some(bytes)
    }
}

/// The head or the segment of a branch. `None` for any other row.
///
/// A branch is a full head or segment and a zero. So it sorts where the keys below it belong.
#[inline]
pub fn branch_bytes(row: &[u8]) -> Option<&[u8]> {
    if !super::is_long(row) {
        return None;
    }

    let row = row.strip_suffix(&[0])?;
    match Tail::of(row) {
        Some(Tail { segment, level, .. }) => {
            (segment.len() == SEGMENT_BYTES && usize::from(level) + 1 < LEVELS_MAX).then_some(segment)
        }
        None => Some(split(row)?.1).filter(|head| head.len() == KEY_BYTES_MAX),
    }
}

/// The node that a branch leads to.
///
/// Deeper nodes sort first, so all rows below a branch lie between that branch and its copy. Losing a
/// leaf that holds both therefore orphans no rows elsewhere.
pub fn node_below(branch: &[u8]) -> RowKey {
    let hash = Blake2s256::digest(branch);
    let mut node = RowKey::new();
    // A deeper node keeps the origin and the group of the node above. The level byte is inverted, so
    // `!0` is level 0.
    match Tail::of(branch) {
        Some(above) => set_key(&mut node, &[&branch[..LEVEL_AT], &[!(above.level + 1)], &hash]),
        None => set_key(
            &mut node,
            &[
                &NODES,
                &branch[..ORIGIN_BYTES],
                &hash[..GROUP_BYTES],
                &[!0],
                &hash,
            ],
        ),
    }
    node
}

/// The row that has the value for a key of any length.
pub(in crate::store::data) fn row_of(prefix: &[u8], key: &[u8]) -> RowKey {
    let head = super::head(key);
    let mut row = RowKey::new();
    set_key(&mut row, &[prefix, head]);
    for segment in key[head.len()..].chunks(SEGMENT_BYTES) {
        // `skip_row` appends a zero, which turns a full head or segment into the key of its branch.
        skip_row(&mut row);
        let node = node_below(&row);
        set_key(&mut row, &[&node, segment]);
    }
    row
}

/// The branch that leads to a key's node of this level.
pub(super) fn branch_of(prefix: &[u8], key: &[u8], level: u8) -> RowKey {
    let mut branch = row_of(prefix, &key[..stem_bytes(level)]);
    skip_row(&mut branch);
    branch
}

/// The row key of a branch's backup copy, for repair. `None` outside the keys table, because repair
/// rebuilds attachments and discards the history.
pub fn copy_of(branch: &[u8]) -> Option<RowKey> {
    // This only tests the table: `?` returns `None` unless the branch belongs to the keys table.
    Table::Keys.within(Tail::of(branch).map_or(branch, |tail| tail.prefix))?;
    let mut copy = RowKey::new();
    set_key(&mut copy, &[&COPIES, branch]);
    Some(copy)
}

/// The rows that attach a key to a lease. Their values are empty.
pub fn attachment_rows(lease: LeaseId, key: &[u8]) -> impl Iterator<Item = RowKey> {
    let prefix = Table::Attached.key(&[&lease.0.to_be_bytes()]);
    let row = row_of(&prefix, key);
    let branches = (0..levels(key.len())).map(move |level| branch_of(&prefix, key, level));
    branches.chain([row])
}
