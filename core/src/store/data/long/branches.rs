//! Maintains the [trie of long keys](super) for `apply` and `gc`, one level per step. Scans reach the rows
//! of a trie node only through its branch row, so a missing branch hides keys from ranges.
//!
//! Linking and unlinking both go bottom-up, and only an empty node loses its branch. So garbage collection
//! may run between any two steps of a put. If a put went top-down, garbage collection could remove a new
//! branch whose node is still empty, and the key would become unreachable.
//!
//! A checkpoint may fall between a row and its branches:
//!
//! | interrupted operation | completed by |
//! |---|---|
//! | a put | log replay, which rewrites the branches |
//! | removing a tombstone | garbage collection, because the key's history row is removed last |
//! | removing history or an attachment | the next garbage collection, or the lease's end: both remove the empty branches that they pass |

use super::names::{NODES, branch_of, copy_of, node_below};
use crate::store::data::Data;
use crate::store::data::rows::{Stamp, Table};
use crate::store::tree::{Flow, RowKey, Scanned, Stall, ZoneEnd, set_key};

impl Data<'_, '_> {
    /// Reads the leaves that [`link`](Self::link) needs for a new key, so that `decide` finds corruption
    /// before the request is logged.
    pub(in crate::store::data) fn verify_branch(&mut self, key: &[u8], level: u8) -> Result<(), Stall> {
        self.missing_row(branch_of(Table::KEYS, key, level)).map(drop)
    }

    /// Reads the leaf that will hold the next revision's history nodes, for the same reason.
    pub(in crate::store::data) fn verify_next_history_node(&mut self) -> Result<(), Stall> {
        let mut row = RowKey::new();
        set_key(
            &mut row,
            &[&NODES, &Stamp::after(self.counters.revision).history(&[])],
        );
        self.tree.get(&row).map(drop)
    }

    /// The row to insert, if any: the branch itself, or its backup copy once a second key shares it. The
    /// copy lets a repair recover the keys below a lost branch. Only the keys table has copies.
    fn missing_row(&mut self, branch: RowKey) -> Result<Option<RowKey>, Stall> {
        if self.tree.get(&branch)?.is_none() {
            return Ok(Some(branch));
        }
        let Some(copy) = copy_of(&branch) else {
            return Ok(None);
        };
        Ok(self.tree.get(&copy)?.is_none().then_some(copy))
    }

    /// Adds the branch of this level above a new row.
    pub(in crate::store::data) fn link(&mut self, prefix: &[u8], key: &[u8], level: u8) -> Result<(), Stall> {
        // History pages are allocated apart from the others, because they are freed in write order.
        let end = Table::History
            .within(prefix)
            .map_or(ZoneEnd::Low, |_| ZoneEnd::High);
        match self.missing_row(branch_of(prefix, key, level))? {
            Some(row) => self.tree.put_at(end, &row, &[]).map(drop),
            None => Ok(()),
        }
    }

    /// Removes the branch of this level above a removed row, unless another row needs it.
    pub(in crate::store::data) fn unlink(
        &mut self,
        prefix: &[u8],
        key: &[u8],
        level: u8,
    ) -> Result<(), Stall> {
        let branch = branch_of(prefix, key, level);
        // Keys with a common prefix share the branch. A stall between the two removals is safe: the step is
        // repeated, and removing a missing row does nothing.
        if self.is_empty(&node_below(&branch))? {
            if let Some(copy) = copy_of(&branch) {
                self.tree.remove(&copy)?;
            }
            self.tree.remove(&branch)?;
        }
        Ok(())
    }

    /// Removes the branch to the node that the cursor is in, if that node is empty. A scan that removes
    /// lease index rows or history calls this before each step, and so also clears what a crash has left.
    /// Those two tables have no backup copies to remove.
    #[inline]
    pub(in crate::store::data) fn unlink_at(&mut self, cursor: &[u8]) -> Result<(), Stall> {
        if let Some(tail) = self.tail_at(cursor)
            && self.is_empty(tail.node)?
        {
            let branch = self.branch_above(&tail);
            self.tree.remove(&branch)?;
        }
        Ok(())
    }

    /// Whether a node has no rows. Reads two leaves at most, because only the root can be an empty leaf.
    fn is_empty(&mut self, node: &[u8]) -> Result<bool, Stall> {
        let mut cursor = RowKey::new();
        set_key(&mut cursor, &[node]);
        loop {
            let scanned = self.tree.scan(&mut cursor, &mut |_, _| Some(Flow::Stop))?;
            let has_left = scanned == Scanned::End || !cursor.starts_with(node);
            if has_left || scanned == Scanned::Stopped {
                return Ok(has_left);
            }
        }
    }
}
