//! Prefetches consecutive B+tree leaves for ranges, watches and background scans.
//!
//! It follows the links in their parents, so it needs no leaf's contents to find the next one, and
//! many reads can be in flight at once. It changes no row and reports no error, so it may give up anywhere.

use super::{Path, RowKey, Scanned, Stall, Tree};

impl Tree<'_> {
    /// Starts up to `reads` reads among the next `leaves` leaves, as far as they are `within`.
    /// Returns whether any of those leaves may still be missing.
    pub(in crate::store) fn read_leaves_ahead(
        &mut self,
        mut cursor: RowKey,
        within: &dyn Fn(&[u8]) -> bool,
        mut leaves: usize,
        reads: usize,
    ) -> bool {
        let reads_kept = self.cache.state.reads_left().saturating_sub(reads);
        let mut has_missed = false;
        while within(&cursor) {
            let mut path = Path::new();
            let found = self.link_at(0, &cursor, &mut path);
            let (Ok(_), Some(parent)) = (found, path.pop()) else {
                return has_missed || found == Err(Stall::Wait);
            };

            // A read may evict a page of the path, but the frame keeps its bytes until that read ends.
            for index in parent.index..self.cache.page(parent.frame).count() {
                let page = self.cache.page(parent.frame);
                if leaves == 0 || (index > parent.index && !within(page.key(index))) {
                    return has_missed;
                } else if !self.cache.may_read_ahead() || self.cache.state.reads_left() <= reads_kept {
                    return true;
                }
                leaves -= 1;
                has_missed |= !self.prefetch(page.link(index));
            }

            if self.leave(&path, &mut cursor) == Scanned::End {
                break;
            }
        }
        has_missed
    }
}
