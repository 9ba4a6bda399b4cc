//! The copy-on-write B+tree in which the `data` layer stores its *rows*: pairs of key and value, sorted by
//! key.
//!
//! A checkpointed page is never updated in place: its first change moves it, and its ancestors, to a new
//! page number ([`Link::place`]). So the last checkpoint's tree stays intact on the device, and a crash at
//! any moment leaves nothing to undo.
//!
//! The tree does no I/O. Each method either completes in the cache, or changes no row and returns a
//! [`Stall`]. So a checkpoint that starts between two calls always captures a valid tree.
//!
//! - `page`: the slotted page format.
//! - `cache`, `read_ahead`, `hints`: the page cache, prefetching, and a lossy hash table.
//! - `space`, `retired`, `meter`: page allocation and quota accounting.
//! - `change`: inserts, removals, splits and merges.
//! - `pack`: defragmentation.
//! - `prune`: removes corrupt pages during a repair.
//! - `tools`: page access for offline tools.

mod cache;
mod change;
mod hints;
mod meter;
mod pack;
mod page;
mod prune;
mod read_ahead;
mod retired;
mod space;
pub(super) mod tools;

pub use cache::Frame;
pub(super) use cache::{Cache, CacheState};
pub(super) use hints::Hint;
pub(super) use meter::Meter;
pub(super) use pack::Packer;
pub(super) use page::{Link, PAGE_CAPACITY, Page, ROW_BYTES_MAX, RowTest, row_bytes};
pub(super) use prune::Traversal;
pub(super) use retired::Retired;
pub(super) use space::{Space, SpaceState, ZoneEnd, grown_map_byte, map_bytes};

use super::limits::{DEPTH_LIMIT, DEPTH_MAX, ROW_KEY_BYTES_MAX};

/// A row key or scan cursor. One extra byte can express the position just after any row.
pub type RowKey = heapless::Vec<u8, { ROW_KEY_BYTES_MAX + 1 }>;

/// Why a step of work cannot be done now. The step has changed no row, and may be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stall {
    /// The `disk` layer must first read a page, or write a checkpoint to free cache frames or page numbers.
    Wait,
    /// The page with this number is corrupt.
    Corrupt(u32),
}

/// Where a scan goes after a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Flow {
    Next,
    Stop,
}

/// Takes the key and the value of a row. Returns `None` for an invalid row.
pub(super) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Option<Flow>;

/// How a scan has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scanned {
    /// The cursor is at the row where the scan was stopped.
    Stopped,
    /// The cursor is at the beginning of the next leaf.
    More,
    /// No row follows.
    End,
}

/// One element of a root-to-leaf path: a cached page, and a row index in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Hop {
    frame: u32,
    index: usize,
}

type Path = heapless::Vec<Hop, DEPTH_LIMIT>;

#[derive(Clone, Debug)]
pub(super) struct TreeState {
    pub(super) root: Link,
    /// The [checkpoint tag](Link::birth) for pages that become dirty now: that of the next checkpoint.
    pub(super) dirty_tag: u32,
    pub(super) cache: CacheState,
    pub(super) space: SpaceState,
}

/// A [`TreeState`], borrowed together with the platform's memory for the cache and the allocation map.
pub(super) struct Tree<'a> {
    pub(super) root: &'a mut Link,
    pub(super) dirty_tag: &'a mut u32,
    pub(super) cache: Cache<'a>,
    pub(super) space: Space<'a>,
}

/// Replaces the content of a key.
pub(super) fn set_key(key: &mut RowKey, parts: &[&[u8]]) {
    key.clear();
    for part in parts {
        key.extend_from_slice(part)
            .expect("keys are checked when they arrive");
    }
}

/// Moves a cursor just past its row, by appending a zero byte.
pub(super) fn skip_row(cursor: &mut RowKey) {
    cursor.push(0).expect("a row's key leaves room for one byte");
}

impl Tree<'_> {
    /// The frame of a page. Its `level` is known unless it is the root.
    fn fetch(&mut self, link: Link, level: Option<u8>) -> Result<u32, Stall> {
        // Links come from the device, so they are not trusted. The range check keeps reads within the page
        // area, and the level check keeps a descent from following a cycle.
        if self.space.is_in_range(link.place) {
            let frame = self.cache.get(link)?;
            if level.is_none_or(|level| self.cache.page(frame).level == level) {
                return Ok(frame);
            }
        }
        Err(Stall::Corrupt(link.place))
    }

    /// Finds the leaf of a key. After a stall, `path` has the pages above the missing one.
    fn descend(&mut self, key: &[u8], path: &mut Path) -> Result<Hop, Stall> {
        let mut frame = self.fetch(*self.root, None)?;
        loop {
            let index = self.cache.search(frame, key);
            let hop = Hop { frame, index };
            let page = self.cache.page(frame);
            path.push(hop).map_err(|_| Stall::Corrupt(self.root.place))?;

            // Level 0 is a leaf, which ends the descent.
            let Some(level) = page.level.checked_sub(1) else {
                return Ok(hop);
            };
            let link = page.link(hop.index);
            self.cache.favour(frame);
            frame = self.fetch(link, Some(level))?;
        }
    }

    /// The value of a row.
    pub(super) fn get(&mut self, key: &[u8]) -> Result<Option<&[u8]>, Stall> {
        let Hop { frame, index } = self.descend(key, &mut Path::new())?;
        let leaf = self.cache.page(frame);
        Ok(leaf.has(index, key).then(|| leaf.value(index)))
    }

    /// Prefetches the path to a key. Returns whether the prefetch has got as far as it can.
    pub(super) fn read_ahead(&mut self, key: &[u8]) -> bool {
        let mut path = Path::new();
        // If the descent waits below a page of level 1, only the leaf is missing, and nothing more can
        // be prefetched. If it waits higher up, a later call must continue it.
        self.cache.state.reads_left() > 0
            && (self.descend(key, &mut path) != Err(Stall::Wait)
                || path
                    .last()
                    .is_some_and(|hop| self.cache.page(hop.frame).level == 1))
    }

    /// Starts reading a page unless it is cached. Returns whether an access would not have to wait.
    pub(super) fn prefetch(&mut self, link: Link) -> bool {
        self.fetch(link, None) != Err(Stall::Wait)
    }

    /// Visits the rows of one leaf, from the cursor on.
    pub(super) fn scan(&mut self, cursor: &mut RowKey, visit: Visit<'_>) -> Result<Scanned, Stall> {
        let mut path = Path::new();
        let Hop { frame, index } = self.descend(cursor, &mut path)?;
        let leaf = self.cache.page(frame);
        for index in index..leaf.count() {
            let flow = visit(leaf.key(index), leaf.value(index));
            if flow != Some(Flow::Next) {
                set_key(cursor, &[leaf.key(index)]);
                let corrupt = Stall::Corrupt(self.cache.link(frame).place);
                // `None` from the visitor means an invalid row, which makes the whole leaf corrupt.
                return flow.map(|_| Scanned::Stopped).ok_or(corrupt);
            }
        }

        path.pop();
        Ok(self.leave(&path, cursor))
    }

    /// Moves the cursor past the child page that this path leads to.
    ///
    /// Leaves have no sibling links, because moving one leaf would then move them all. A scan descends
    /// again from the cursor's key, so the tree may change between its steps.
    fn leave(&self, path: &[Hop], cursor: &mut RowKey) -> Scanned {
        for hop in path.iter().rev() {
            let page = self.cache.page(hop.frame);
            if hop.index + 1 < page.count() {
                set_key(cursor, &[page.key(hop.index + 1)]);
                return Scanned::More;
            }
        }
        Scanned::End
    }

    /// Moves the cursor past the corrupt page at which a scan just stalled.
    pub(super) fn skip_corrupt(&mut self, cursor: &mut RowKey) -> Scanned {
        let mut path = Path::new();
        if self.descend(cursor, &mut path).is_ok() {
            // The leaf has an invalid row.
            path.pop();
        }
        self.leave(&path, cursor)
    }

    /// Returns the link to the cursor's page on `level`, or to the root if that is no higher. Moves the
    /// cursor past that page, or past an ancestor that is unavailable.
    pub(super) fn skip_page(&mut self, level: u8, cursor: &mut RowKey) -> (Result<Link, Stall>, Scanned) {
        let mut path = Path::new();
        let link = self.link_at(level, cursor, &mut path);
        (link, self.leave(&path, cursor))
    }

    /// The link to the page on `level` that covers `key`. That page is not read, unless it is the root.
    fn link_at(&mut self, level: u8, key: &[u8], path: &mut Path) -> Result<Link, Stall> {
        let mut link = *self.root;
        let top = self.depth()? as u8 - 1;
        for above in (level + 1..=top).rev() {
            let frame = self.fetch(link, Some(above))?;
            let index = self.cache.search(frame, key);
            path.push(Hop { frame, index })
                .expect("a valid page has a level below the limit");
            link = self.cache.page(frame).link(index);
        }

        self.space
            .is_in_range(link.place)
            .then_some(link)
            .ok_or(Stall::Corrupt(link.place))
    }

    /// Reports a key's leaf as corrupt, because a row in it is invalid or missing.
    pub(super) fn corrupt_leaf(&mut self, key: &[u8]) -> Stall {
        let leaf = self.descend(key, &mut Path::new());
        leaf.map_or_else(
            |stall| stall,
            |leaf| Stall::Corrupt(self.cache.link(leaf.frame).place),
        )
    }

    /// The number of levels.
    pub(super) fn depth(&mut self) -> Result<usize, Stall> {
        let root = self.fetch(*self.root, None)?;
        Ok(usize::from(self.cache.page(root).level) + 1)
    }

    /// Whether a tree of this depth counts as full.
    pub(super) const fn is_too_deep(&self, depth: usize) -> bool {
        depth >= DEPTH_MAX || !self.cache.holds_levels(depth)
    }

    /// Whether background work may dirty more pages, and still leave enough for requests.
    pub(super) fn has_pages_to_spare(&self) -> bool {
        let reserve = self.cache.state.changed_pages() / 4;
        self.space.left() > reserve && self.cache.can_dirty(reserve)
    }

    /// Starts a checkpoint: freezes the dirty pages, and refills the allocation zone of `block_set`.
    /// Pages dirtied from now on get `next_tag`.
    pub(super) fn freeze(&mut self, block_set: u64, next_tag: u32) {
        self.cache.freeze();
        // The new zone may include pages of the previous checkpoint's tree. Changes can allocate them at
        // once, because only the next checkpoint writes them, and it starts after this one has settled
        // (S4).
        self.space.refill(block_set);
        *self.dirty_tag = next_tag;
    }
}

#[cfg(test)]
mod tests;
