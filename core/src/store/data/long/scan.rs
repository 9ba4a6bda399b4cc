//! Scans [long keys](super) in order, by following the trie's branch rows into their nodes and back out.
//!
//! Inside a node, a cursor holds only the key's last segment. The *key buffer* holds the table prefix and
//! the earlier bytes, so it can serve only one cursor at a time.
//!
//! A scan's cost per key is bounded, however many keys share a prefix. Scans do not read ahead inside
//! nodes.
//!
//! Each call slot has a key buffer, and space for a watch request with two long keys, so that watches never
//! block other long requests. Both come from `Areas::requests`: `LONG_KEY_CALL_BYTES`, about 12.5 KiB, per
//! slot. Short keys never touch this memory, so on Linux they cost only address space.

use super::is_long;
use super::names::{Tail, branch_bytes, branch_of, node_below, row_of, stem_bytes};
use crate::store::data::Data;
use crate::store::limits::{SEGMENT_BYTES, SERVES_LARGE};
use crate::store::tree::{Flow, RowKey, Scanned, Stall, Visit, set_key, skip_row};

/// Reassembles the full row key of a position in this node.
fn full_key<'k>(buffer: &'k mut [u8], node: &Tail<'_>, segment: &[u8]) -> &'k [u8] {
    let from = node.prefix.len() + stem_bytes(node.level);
    buffer[from..][..segment.len()].copy_from_slice(segment);
    &buffer[..from + segment.len()]
}

impl<'a> Data<'a, '_> {
    /// Lets scans follow branches. The buffer is empty in a store without long keys.
    pub(in crate::store) const fn with_key_buffer(mut self, buffer: &'a mut [u8]) -> Self {
        self.key_buffer = buffer;
        self
    }

    pub(in crate::store::data) const fn follows_branches(&self) -> bool {
        SERVES_LARGE && !self.key_buffer.is_empty()
    }

    /// Parses a cursor that is inside a trie node. `None` elsewhere, or without a key buffer.
    pub(in crate::store::data) fn tail_at<'c>(&self, cursor: &'c [u8]) -> Option<Tail<'c>> {
        if !self.follows_branches() {
            return None;
        }
        Tail::of(cursor)
    }

    /// Sets a cursor to a key.
    #[inline]
    pub(in crate::store::data) fn start_at(&mut self, cursor: &mut RowKey, prefix: &[u8], key: &[u8]) {
        if !is_long(key) {
            return set_key(cursor, &[prefix, key]);
        }

        if self.follows_branches() {
            self.key_buffer[..prefix.len()].copy_from_slice(prefix);
            self.key_buffer[prefix.len()..][..key.len()].copy_from_slice(key);
        }
        *cursor = row_of(prefix, key);
    }

    /// Calls `work` with the full row key at the cursor. `work` cannot follow branches.
    #[inline]
    pub(in crate::store::data) fn with_row<T>(
        &mut self,
        cursor: &[u8],
        work: impl FnOnce(&mut Self, &[u8]) -> T,
    ) -> T {
        if SERVES_LARGE && let Some(tail) = self.tail_at(cursor) {
            let buffer = core::mem::take(&mut self.key_buffer);
            let result = work(self, full_key(buffer, &tail, tail.segment));
            self.key_buffer = buffer;
            return result;
        }
        work(self, cursor)
    }

    /// [`scan_while`](Self::scan_while) for a cursor in a table. At a branch, it enters the node.
    pub(in crate::store::data) fn scan_to_branch(
        &mut self,
        cursor: &mut RowKey,
        within: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&[u8], &[u8]) -> Option<Flow>,
    ) -> Result<Scanned, Stall> {
        let scanned = self.tree.scan(cursor, &mut |row, value| {
            if within(row) && branch_bytes(row).is_none() {
                visit(row, value)
            } else {
                Some(Flow::Stop)
            }
        })?;

        if !within(cursor) {
            return Ok(Scanned::End);
        }
        if scanned == Scanned::Stopped && branch_bytes(cursor).is_some() {
            // Inside the node, the cursor no longer holds the prefix and the head, so save them.
            self.key_buffer[..cursor.len()].copy_from_slice(cursor);
            *cursor = node_below(cursor);
            return Ok(Scanned::More);
        }
        Ok(scanned)
    }

    /// [`scan_while`](Self::scan_while) for a cursor in a node.
    pub(in crate::store::data) fn scan_node(
        &mut self,
        cursor: &mut RowKey,
        within: &dyn Fn(&[u8]) -> bool,
        visit: Visit<'_>,
    ) -> Result<Scanned, Stall> {
        let start = cursor.clone();
        let Some(node) = self.tail_at(&start) else {
            return Ok(Scanned::End);
        };
        let buffer: &mut [u8] = self.key_buffer;
        if !within(full_key(buffer, &node, node.segment)) {
            return Ok(Scanned::End);
        }

        let scanned = self.tree.scan(cursor, &mut |row, value| {
            let Some(segment) = row.strip_prefix(node.node) else {
                return Some(Flow::Stop);
            };
            let key = full_key(buffer, &node, segment);
            if !within(key) || branch_bytes(row).is_some() {
                return Some(Flow::Stop);
            }
            // `?` reports a row in which no key can end as invalid.
            Tail { segment, ..node }.key_bytes()?;
            visit(key, value)
        })?;

        // `segment` is `None` if the scan has passed the node's last row.
        let segment = if scanned == Scanned::End {
            None
        } else {
            cursor.strip_prefix(node.node)
        };
        // All keys after the node sort above this position, so a lookup need not climb out of the trie.
        let position = segment.unwrap_or(&[u8::MAX; SEGMENT_BYTES + 1]);
        Ok(if !within(full_key(buffer, &node, position)) {
            Scanned::End
        } else if segment.is_none() {
            self.leave_node(&node, cursor)
        } else if scanned == Scanned::Stopped && branch_bytes(cursor).is_some() {
            *cursor = node_below(cursor);
            Scanned::More
        } else {
            scanned
        })
    }

    /// The branch that has led the cursor to this node. It may have been removed since.
    pub(super) fn branch_above(&self, node: &Tail<'_>) -> RowKey {
        branch_of(node.prefix, &self.key_buffer[node.prefix.len()..], node.level)
    }

    fn leave_node(&self, node: &Tail<'_>, cursor: &mut RowKey) -> Scanned {
        // The way back is computed from the key buffer, and not read from the tree. So it works even if the
        // branch was removed since the scan entered the node.
        *cursor = self.branch_above(node);
        skip_row(cursor);
        Scanned::More
    }

    /// Moves the cursor past the corrupt page at which a scan just stalled, or past its node.
    #[inline]
    pub(in crate::store::data) fn skip_corrupt(&mut self, cursor: &mut RowKey) -> Scanned {
        if !self.follows_branches() {
            return self.tree.skip_corrupt(cursor);
        }

        let start = cursor.clone();
        let scanned = self.tree.skip_corrupt(cursor);
        match Tail::of(&start) {
            Some(node) if scanned == Scanned::End || !cursor.starts_with(node.node) => {
                self.leave_node(&node, cursor)
            }
            _ => scanned,
        }
    }
}
