//! B+tree operations for online repair (`serve::inspection`): traverses all links, unlinks corrupt pages,
//! and reinserts the rows of the leaves that this orphans.
//!
//! Repair changes the tree by copy-on-write, like any request, so a crash returns to the last checkpoint.
//! Each method may return a [`Stall`], and is then called again. So whatever can stall comes before the
//! change that must happen only once.

use super::{Hop, Link, Path, ROW_BYTES_MAX, RowKey, RowTest, Scanned, Stall, Tree, ZoneEnd};

/// A breadth-first traversal of all links, from the root to the leaves.
#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Traversal {
    /// `None` at the root, whose level is unknown until it is read.
    pub(in crate::store) level: Option<u8>,
    /// The lowest key of the current page.
    pub(in crate::store) from: RowKey,
    /// That of the next page. It is empty at the end of a level.
    next: RowKey,
}

impl Traversal {
    /// The link to the current page. After `Stall::Corrupt`, the traversal continues past the corrupt page.
    pub(in crate::store) fn link(&mut self, tree: &mut Tree<'_>) -> Result<Link, Stall> {
        self.next.clone_from(&self.from);
        let (link, scanned) = match self.level {
            Some(level) => tree.skip_page(level, &mut self.next),
            None if tree.space.is_in_range(tree.root.place) => (Ok(*tree.root), Scanned::End),
            None => (Err(Stall::Corrupt(tree.root.place)), Scanned::End),
        };
        if scanned == Scanned::End {
            self.next.clear();
        }
        link
    }

    /// The exclusive upper bound of the current page's keys.
    pub(in crate::store) fn below(&self) -> Option<&[u8]> {
        Some(&self.next[..]).filter(|next| !next.is_empty())
    }

    pub(in crate::store) fn is_at_leaf(&self, tree: &Tree<'_>) -> bool {
        // The root's level is not known here, but a tree of one page is a leaf.
        self.level == Some(0) || tree.space.state.used == 1
    }

    /// Moves to the next page. Returns `false` at the end, and resets to the root.
    pub(in crate::store) fn advance(&mut self, tree: &mut Tree<'_>) -> Result<bool, Stall> {
        if self.next.is_empty() {
            // This level is finished, so go one down. The tree may have lost levels meanwhile, hence
            // the `min`. Below a corrupt root or the leaves nothing follows, and `level` becomes `None`.
            let top = match tree.depth() {
                Err(Stall::Corrupt(_)) => 0,
                depth => depth? as u8 - 1,
            };
            self.level = self.level.unwrap_or(top).min(top).checked_sub(1);
        }
        self.from.clone_from(&self.next);
        Ok(self.level.is_some())
    }
}

impl Tree<'_> {
    /// The current page's link, and its frame if it is valid. `path` receives its ancestors.
    fn reach(
        &mut self,
        traversal: &Traversal,
        is_valid: RowTest,
        path: &mut Path,
    ) -> Result<(Link, Option<u32>), Stall> {
        let link = match traversal.level {
            Some(level) => self.link_at(level, &traversal.from, path)?,
            None => *self.root,
        };
        // Without ancestors the page is the root, whose level cannot be predicted.
        let level = if path.is_empty() { None } else { traversal.level };
        match self.fetch(link, level) {
            Ok(frame) => Ok((link, self.cache.page(frame).has_only(is_valid).then_some(frame))),
            Err(Stall::Corrupt(_)) => Ok((link, None)),
            Err(Stall::Wait) => Err(Stall::Wait),
        }
    }

    /// Whether the cache or the device has a valid copy of the current page.
    pub(in crate::store) fn has_page(
        &mut self,
        traversal: &Traversal,
        is_valid: RowTest,
    ) -> Result<bool, Stall> {
        Ok(self.reach(traversal, is_valid, &mut Path::new())?.1.is_some())
    }

    /// Dirties the current page if a valid copy is cached, so that a checkpoint rewrites it. Returns
    /// whether it did.
    pub(in crate::store) fn rewrite(
        &mut self,
        traversal: &Traversal,
        is_valid: RowTest,
    ) -> Result<bool, Stall> {
        let mut path = Path::new();
        let (link, Some(frame)) = self.reach(traversal, is_valid, &mut path)? else {
            return Ok(false);
        };
        path.push(Hop { frame, index: 0 })
            .map_err(|_| Stall::Corrupt(link.place))?;
        self.make_dirty(&mut path, 0).map(|_| true)
    }

    /// Unlinks the current page. Its descendants stay allocated, as *orphans*, so that their blocks are not
    /// reused before [`adopt`](Self::adopt) has rescued their rows.
    pub(in crate::store) fn prune(&mut self, traversal: &Traversal, link: Link) -> Result<(), Stall> {
        let mut path = Path::new();
        if let Some(level) = traversal.level {
            self.link_at(level, &traversal.from, &mut path)?;
        }

        // Secure the parent's copy, or a page for a new root, before freeing anything. A stall after that
        // would leave a link to a free page.
        if !path.is_empty() {
            self.make_dirty(&mut path, 0)?;
        } else if self.space.left() == 0 || !self.cache.can_dirty(1) {
            self.cache.state.needs_checkpoint = true;
            return Err(Stall::Wait);
        }

        self.free(link.place)?;
        if let Some(parent) = path.last() {
            self.cache.page_mut(parent.frame).remove(parent.index);
            self.drop_empty(&path);
        } else {
            let frame = self.new_page(0, ZoneEnd::Low);
            *self.root = self.cache.link(frame);
        }
        Ok(())
    }

    /// Copies an orphan's row into the tree, unless the key exists. Returns `false` past the last row,
    /// and for an inner page.
    pub(in crate::store) fn adopt(&mut self, orphan: Link, index: usize) -> Result<bool, Stall> {
        let frame = self.fetch(orphan, None)?;
        let page = self.cache.page(frame);
        let mut row = [0; ROW_BYTES_MAX];
        if page.level > 0 || index >= page.count() {
            return Ok(false);
        }

        // Copy the row out, because the lookup and the insertion may evict the orphan from the cache.
        let (key, rest) = row.split_at_mut(page.key(index).len());
        let value = &mut rest[..page.value(index).len()];
        key.copy_from_slice(page.key(index));
        value.copy_from_slice(page.value(index));

        if self.get(key)?.is_none() {
            self.put(key, value)?;
        }
        Ok(true)
    }

    /// Frees an unreachable page.
    pub(in crate::store) fn free(&mut self, page_no: u32) -> Result<(), Stall> {
        // This may stall, so it comes first: a repeated call must not release the page twice.
        self.cache.forget_page(page_no)?;
        self.space.release(page_no);
        Ok(())
    }
}
