//! Keys that do not fit into one row. They form a trie whose nodes are runs of ordinary rows.
//!
//! A long key is cut into a *head* of [`KEY_BYTES_MAX`] bytes and *segments*. The head and each
//! segment but the last have a *branch* row, which leads to the *node* with the following segments.
//! A node is named by the hash of its branch. So the row of a key follows from the key alone, and a
//! lookup reads one leaf. Only scans and the upkeep of the trie use branches.
//!
//! - `names`: the row keys of branches and nodes.
//! - `scan`: visits the rows in the order of their whole keys.
//! - `branches`: adds and removes branches.

mod branches;
pub(super) mod names;
mod scan;

use crate::store::limits::{KEY_BYTES_MAX, SERVES_LARGE};

/// Constant `false` in firmware, which thereby drops all code for long keys.
pub(super) const fn is_long(key: &[u8]) -> bool {
    SERVES_LARGE && key.len() > KEY_BYTES_MAX
}

/// The part of a key that is stored in its own table.
pub(super) fn head(key: &[u8]) -> &[u8] {
    if is_long(key) { &key[..KEY_BYTES_MAX] } else { key }
}
