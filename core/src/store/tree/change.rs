//! Inserts and removes rows in the copy-on-write B+tree, with page splits and merges.
//!
//! Only *dirty* pages change in place: those that got their page number since the last checkpoint began,
//! and so belong to no checkpoint. Any other page first moves to a new number, or a crash during the next
//! checkpoint could leave the previous one with a mix of old and new pages. New numbers come from the
//! *allocation zone*, a list of free pages that each checkpoint refills.
//!
//! A change first checks that its pages are cached, and that enough cache frames and free page numbers are
//! available. So it either returns a [`Stall`] without changing a row, or completes.

use super::page::{PAGE_CAPACITY, ROW_BYTES_MAX, row_bytes};
use super::{Hop, Link, Path, RowKey, Stall, Tree, ZoneEnd, set_key};
use crate::store::limits::SERVES_LARGE;

/// A leaf with fewer bytes is merged with a neighbour, if both together have at most
/// [`MERGED_BYTES_MAX`].
const LEAF_BYTES_MIN: usize = PAGE_CAPACITY / 3;
const MERGED_BYTES_MAX: usize = PAGE_CAPACITY * 7 / 8;

/// The shortest separator between a leaf's `last` key and the next leaf's `first`, to save inner page space.
pub(super) fn separator(last: &[u8], first: &[u8]) -> RowKey {
    let common = last.iter().zip(first).take_while(|(one, other)| one == other);
    let mut separator = RowKey::new();
    // The common prefix and one more byte of `first` sort above `last`, and not above `first`.
    set_key(&mut separator, &[&first[..=common.count()]]);
    separator
}

impl Tree<'_> {
    /// Sets the value of a row. Returns whether the row is new.
    pub(in crate::store) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<bool, Stall> {
        self.put_at(ZoneEnd::Low, key, value)
    }

    /// Like [`put`](Self::put), but splits allocate from this end of the allocation zone.
    pub(in crate::store) fn put_at(&mut self, end: ZoneEnd, key: &[u8], value: &[u8]) -> Result<bool, Stall> {
        let bytes = row_bytes(key.len(), value.len());
        assert!(bytes <= ROW_BYTES_MAX, "long values are cut into chunks");

        let mut path = Path::new();
        let Hop { frame, index } = self.descend(key, &mut path)?;
        let leaf = self.cache.page(frame);
        let old_bytes = leaf.has(index, key).then(|| leaf.bytes_of(index));
        let splits = leaf.used() - old_bytes.unwrap_or(0) + bytes > PAGE_CAPACITY;

        // Reserve for the worst case, in which every level splits and a new root is added. A split cannot
        // stall halfway, because a checkpoint would then capture a tree with unreachable rows.
        let new_pages = if splits { path.len() + 1 } else { 0 };
        let leaf = self.make_dirty(&mut path, new_pages)?;
        let page = self.cache.page_mut(leaf.frame);
        if SERVES_LARGE {
            self.space
                .meter_row(key, old_bytes.map(|_| page.value(index)), Some(value));
        }

        match old_bytes {
            Some(old_bytes) if old_bytes == bytes => page.value_mut(index).copy_from_slice(value),
            _ => {
                if old_bytes.is_some() {
                    page.remove(index);
                }
                self.insert_upwards(&path, end, key, value);
            }
        }
        Ok(old_bytes.is_none())
    }

    /// Removes a row. Returns whether it was there.
    pub(in crate::store) fn remove(&mut self, key: &[u8]) -> Result<bool, Stall> {
        let mut path = Path::new();
        let Hop { frame, index } = self.descend(key, &mut path)?;
        let leaf = self.cache.page(frame);
        if !leaf.has(index, key) {
            return Ok(false);
        }

        // A leaf that loses its last row is not merged: `drop_empty` removes it.
        let merges = leaf.count() > 1 && leaf.used() - leaf.bytes_of(index) < LEAF_BYTES_MIN;
        // Wait for the neighbour now, because a stall must leave the row in place. A corrupt neighbour only
        // prevents the merge.
        if merges && let Some(Err(Stall::Wait)) = self.neighbour(&path) {
            return Err(Stall::Wait);
        }

        let leaf = self.make_dirty(&mut path, 0)?;
        if SERVES_LARGE {
            self.space
                .meter_row(key, Some(self.cache.page(leaf.frame).value(index)), None);
        }
        self.cache.page_mut(leaf.frame).remove(index);
        self.note_gap();

        // Look it up again: `make_dirty` may have evicted it. The leaf then stays sparse, which is valid.
        if merges && let Some(Ok(neighbour)) = self.neighbour(&path) {
            self.merge(&path, neighbour);
        }
        self.drop_empty(&path);
        Ok(true)
    }

    /// Drops a key's whole leaf without copying it, if `is_removable` holds for every row and it is not the
    /// root. Returns whether it did. The rows must not count against the quota, because the usage is not
    /// updated.
    pub(in crate::store) fn remove_leaf(
        &mut self,
        key: &[u8],
        mut is_removable: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, Stall> {
        let mut path = Path::new();
        let Hop { frame, .. } = self.descend(key, &mut path)?;
        let leaf = self.cache.page(frame);
        let link = self.cache.link(frame);
        path.pop();
        if path.is_empty() || !(0..leaf.count()).all(|row| is_removable(leaf.key(row), leaf.value(row))) {
            return Ok(false);
        }

        let parent = self.make_dirty(&mut path, 0)?;
        self.space.release(link.place);
        // The copy of a frozen parent may have evicted the leaf.
        if self.cache.link(frame) == link {
            self.cache.drop_page(frame);
        }

        self.cache.page_mut(parent.frame).remove(parent.index);
        self.drop_empty(&path);
        Ok(true)
    }

    /// Copy-on-write: moves each page of the path to a new page number, unless it is already dirty.
    /// Stalls unless `new_pages` more could be allocated too. Returns the last page.
    pub(super) fn make_dirty(&mut self, path: &mut Path, new_pages: usize) -> Result<Hop, Stall> {
        if self.relocate(path, new_pages)? {
            self.relink(path);
        }
        Ok(path[path.len() - 1])
    }

    /// Like [`make_dirty`](Self::make_dirty) for any pages, whose links the caller must set. Returns
    /// whether a page has moved.
    pub(super) fn relocate(&mut self, hops: &mut [Hop], new_pages: usize) -> Result<bool, Stall> {
        let moves = hops.iter().filter(|hop| !self.cache.is_dirty(hop.frame)).count();
        let lacks_pages = self.space.left() < moves + new_pages;
        if lacks_pages || !self.cache.can_dirty(moves + new_pages) {
            self.cache.state.needs_checkpoint = true;
            // Pages are freed only by changes, so without dirty pages a checkpoint could not refill the zone.
            self.space.state.is_exhausted = lacks_pages && self.cache.state.changed_pages() == 0;
            return Err(Stall::Wait);
        }

        if moves > 0 {
            // Copying a frozen page (one that a running checkpoint is writing) takes a frame, and may evict
            // any clean page, even one of these. So the clean ones are made dirty first.
            for frozen in [false, true] {
                for hop in hops.iter_mut() {
                    if !self.cache.is_dirty(hop.frame) && self.cache.is_frozen(hop.frame) == frozen {
                        // The released number is not reused here: new ones come from the allocation zone.
                        // So the old block stays intact for the checkpoint that refers to it.
                        self.space.release(self.cache.link(hop.frame).place);
                        let link = self.new_link(ZoneEnd::Low);
                        hop.frame = self.cache.relocate(hop.frame, link);
                    }
                }
            }
        }
        Ok(moves > 0)
    }

    /// Sets the links along a dirty path.
    pub(super) fn relink(&mut self, path: &[Hop]) {
        debug_assert!(
            path.iter().all(|hop| self.cache.is_dirty(hop.frame)),
            "only dirty pages change in place"
        );

        *self.root = self.cache.link(path[0].frame);
        for pair in path.windows(2) {
            let child = self.cache.link(pair[1].frame);
            self.cache.page_mut(pair[0].frame).set_link(pair[0].index, child);
        }
    }

    fn new_link(&mut self, end: ZoneEnd) -> Link {
        Link {
            place: self.space.allocate(end),
            birth: *self.dirty_tag,
        }
    }

    pub(super) fn new_page(&mut self, level: u8, end: ZoneEnd) -> u32 {
        let link = self.new_link(end);
        let frame = self.cache.add(link, end);
        self.cache.page_mut(frame).clear(level, link.birth);
        frame
    }

    pub(super) fn drop_page(&mut self, frame: u32) {
        self.space.release(self.cache.link(frame).place);
        self.cache.drop_page(frame);
    }

    /// Inserts a row into the leaf of a dirty path, and splits pages as far up as needed.
    fn insert_upwards(&mut self, path: &[Hop], end: ZoneEnd, key: &[u8], value: &[u8]) {
        debug_assert!(
            path.iter().all(|hop| self.cache.is_dirty(hop.frame)),
            "only dirty pages change in place"
        );

        let Some((leaf, above)) = path.split_last() else {
            return;
        };
        let Some(mut right) = self.insert(*leaf, end, key, value) else {
            return;
        };

        let left = self.cache.page(leaf.frame);
        let first = self.cache.page(right).key(0);
        let mut separator = separator(left.key(left.count() - 1), first);
        for &Hop { frame, index } in above.iter().rev() {
            let index = index + 1;
            let link = self.cache.link(right).to_bytes();
            let Some(next) = self.insert(Hop { frame, index }, end, &separator, &link) else {
                return;
            };
            right = next;
            // An inner page's separator cannot be shortened: the keys below the left page may come
            // arbitrarily close to it.
            set_key(&mut separator, &[self.cache.page(right).key(0)]);
        }

        // The root has split too, so add a level. The first key of an inner page is ignored, and left empty.
        let old_root = self.root.to_bytes();
        let right = self.cache.link(right).to_bytes();
        let frame = self.new_page(path.len() as u8, end);
        *self.root = self.cache.link(frame);
        self.cache.page_mut(frame).insert(0, &[], &old_root);
        self.cache.page_mut(frame).insert(1, &separator, &right);
    }

    /// Inserts a row into a dirty page. Returns the new page if there was a split.
    fn insert(&mut self, Hop { frame, index }: Hop, end: ZoneEnd, key: &[u8], value: &[u8]) -> Option<u32> {
        let page = self.cache.page_mut(frame);
        if page.used() + row_bytes(key.len(), value.len()) <= PAGE_CAPACITY {
            page.insert(index, key, value);
            return None;
        }

        let level = page.level;
        self.note_gap();
        let new = self.new_page(level, end);
        let [left, right] = self.cache.two_pages(frame, new);
        left.split(right, index, key, value);
        Some(new)
    }

    /// A leaf beside the leaf of the path, and its index in their parent.
    fn neighbour(&mut self, path: &[Hop]) -> Option<Result<Hop, Stall>> {
        let [.., parent, leaf] = *path else { return None };
        let page = self.cache.page(parent.frame);
        let index = Some(parent.index + 1).filter(|&right| right < page.count());
        let index = index.or(parent.index.checked_sub(1))?;
        let found = self.fetch(page.link(index), Some(0));
        // An invalid parent may link to the same leaf twice, and a page cannot merge with itself.
        (found != Ok(leaf.frame)).then(|| found.map(|frame| Hop { frame, index }))
    }

    /// Moves the rows of the neighbour into the leaf of a dirty path, if they fit.
    fn merge(&mut self, path: &[Hop], neighbour: Hop) {
        let [.., parent, leaf] = *path else { return };
        let [own, other] = self.cache.two_pages(leaf.frame, neighbour.frame);
        if own.used() + other.used() > MERGED_BYTES_MAX {
            return;
        }

        let is_right = neighbour.index > parent.index;
        // The neighbour is only read and then dropped, so it needs no copy-on-write.
        own.copy_rows(if is_right { own.count() } else { 0 }, other, 0);
        self.drop_page(neighbour.frame);

        // The parent keeps the left one of the two rows, whose key is the lower bound of both leaves.
        let left = parent.index.min(neighbour.index);
        let link = self.cache.link(leaf.frame);
        let page = self.cache.page_mut(parent.frame);
        page.set_link(left, link);
        page.remove(left + 1);
    }

    /// Drops the empty pages of a dirty path, and a root that has only one child.
    pub(super) fn drop_empty(&mut self, path: &[Hop]) {
        for pair in path.windows(2).rev() {
            if self.cache.page(pair[1].frame).count() > 0 {
                break;
            }
            self.drop_page(pair[1].frame);
            self.cache.page_mut(pair[0].frame).remove(pair[0].index);
        }

        let root = self.cache.page_mut(path[0].frame);
        match (root.level, root.count()) {
            // An inner page must have a child, so the empty tree is one empty leaf.
            (1.., 0) => root.clear(0, self.root.birth),
            (1.., 1) => {
                *self.root = root.link(0);
                self.drop_page(path[0].frame);
            }
            _ => {}
        }
    }
}
