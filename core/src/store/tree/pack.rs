//! Packing: defragments the B+tree when space runs short, so that gaps alone never make a store full.
//!
//! Splits and removals leave pages partly empty. Packing cycles through the tree, and fills each page
//! from its right sibling. Only siblings exchange rows, so inner pages are packed too: otherwise sparse
//! parents would keep sparse leaves apart. It changes no row, so it is not logged: a crash
//! loses only the progress since the last checkpoint.

use super::change::separator;
use super::page::{PAGE_CAPACITY, Page, row_bytes};
use super::{Hop, Path, RowKey, Scanned, Stall, Tree, set_key};
use crate::store::rules::{Rule, Rules};

/// A leaf with less free space is not worth rewriting. Inner pages keep this much free, because their
/// separators may grow.
const GAP_BYTES_MIN: usize = PAGE_CAPACITY / 16;

/// Each split or removal adds this many leaves to the packing budget.
const BUDGET_PER_GAP: u32 = 16;

/// The most leaves that one request scans without freeing a page. The next request continues from there.
const LEAVES_PER_REQUEST: u32 = 8192;

#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Packer {
    /// The key at which the next step descends.
    cursor: RowKey,
    /// Leaves scanned for the current request since a page was last freed.
    pub(in crate::store) passed: u32,
    /// The pages by which the tree exceeded its capacity at the last forced step.
    excess: u32,
}

/// The result of a step.
enum Packed {
    /// The cursor stays at its leaf.
    Stays,
    FreedPage,
    /// The cursor has moved past the page.
    Passed(Scanned),
}

impl Packer {
    /// Runs one step if the tree exceeds `capacity` pages. Returns whether more may be gained.
    pub(in crate::store) fn force(
        &mut self,
        tree: &mut Tree<'_>,
        capacity: u32,
        rules: Rules,
    ) -> Result<bool, Stall> {
        // A growing excess means that the record being applied has taken further pages.
        let excess = tree.space.state.used.saturating_sub(capacity);
        if excess > core::mem::replace(&mut self.excess, excess) && rules.hold(Rule::RecordFits) {
            // A logged record cannot be refused, so the search for gaps covers the whole tree (S10).
            tree.space.state.pack_budget = u32::MAX;
        }

        self.passed = 0;
        Ok(excess > 0 && self.step(tree, rules)?)
    }

    /// Runs one step. Returns `false` once a budget is used up.
    pub(in crate::store) fn step(&mut self, tree: &mut Tree<'_>, rules: Rules) -> Result<bool, Stall> {
        // Two passes, because the gaps that add up to a page may lie on both sides of the cursor.
        let rounds = tree.space.state.used.saturating_mul(2);
        let budget = tree.space.state.pack_budget.min(rounds);
        if budget == 0 || self.passed >= LEAVES_PER_REQUEST {
            return Ok(false);
        }

        let packed = match tree.pack(&mut self.cursor, rules) {
            // One corrupt page must not keep the rest of the tree from being packed.
            Err(Stall::Corrupt(_)) => Packed::Passed(tree.skip_corrupt(&mut self.cursor)),
            packed => packed?,
        };

        match packed {
            Packed::Stays => {}
            Packed::FreedPage => {
                tree.space.state.pack_budget = rounds;
                self.passed = 0;
            }
            Packed::Passed(scanned) => {
                tree.space.state.pack_budget = budget - 1;
                self.passed += 1;
                if scanned == Scanned::End {
                    self.cursor.clear();
                }
            }
        }
        Ok(true)
    }
}

impl Tree<'_> {
    /// Adds to the packing budget, after a split or removal.
    pub(super) const fn note_gap(&mut self) {
        self.space.state.pack_budget = self.space.state.pack_budget.saturating_add(BUDGET_PER_GAP);
    }

    /// Moves rows into the lowest page above the cursor that has a right sibling.
    fn pack(&mut self, cursor: &mut RowKey, rules: Rules) -> Result<Packed, Stall> {
        let mut path = Path::new();
        self.descend(cursor, &mut path)?;
        // A last child has no right sibling, so pack its parent instead. Without that, sparse inner pages
        // could leave no space for a record that is already logged (S10).
        while let [.., parent, _] = path[..]
            && parent.index + 1 == self.cache.page(parent.frame).count()
            && rules.hold(Rule::RecordFits)
        {
            path.pop();
        }

        let above = path.len() - 1;
        if let Some((next, rows)) = self.rows_to_move(&path)? {
            self.space.take_exhaustion();
            match self.move_rows(&mut path, next, rows) {
                Ok(None) => {}
                Ok(Some(packed)) => return Ok(packed),
                Err(stall) => {
                    // Without a free page, move on, because a full merge elsewhere needs fewer.
                    let lacks_pages = matches!(stall, Stall::Wait) && self.space.take_exhaustion();
                    if !lacks_pages {
                        return Err(stall);
                    }
                }
            }
        }

        Ok(Packed::Passed(self.leave(&path[..above], cursor)))
    }

    /// Moves the first rows of the sibling in frame `next` to the last page of the path. Returns `None`
    /// if that page is a leaf, and is full now.
    fn move_rows(&mut self, path: &mut Path, next: u32, rows: usize) -> Result<Option<Packed>, Stall> {
        let above = path.len() - 1;
        let takes_all = rows == self.cache.page(next).count();
        let mut sibling = Hop {
            frame: next,
            index: 0,
        };
        if !takes_all {
            // Dirty both pages at once, or a checkpoint in between could freeze the first one every time.
            if path.push(sibling).is_err() {
                return Ok(None);
            }
            self.relocate(path, 0)?;
            sibling = path.pop().unwrap_or(sibling);
            self.relink(path);
        } else if !self.cache.is_dirty(path[above].frame) {
            // A sibling that gives up all its rows is only read, and needs no new page number. Dirtying
            // this page may evict it, so the rows move in the next step.
            return self.make_dirty(path, 0).map(|_| Some(Packed::Stays));
        }

        let parent = path[above - 1];
        // Nothing stalls from here on, so no checkpoint can capture a row in both pages, or in neither.
        let mut bound = RowKey::new();
        set_key(&mut bound, &[self.cache.page(parent.frame).key(parent.index + 1)]);
        self.cache.page_mut(parent.frame).remove(parent.index + 1);
        let [own, other] = self.cache.two_pages(path[above].frame, sibling.frame);
        for row in 0..rows {
            own.insert(own.count(), moved_key(other, row, &bound), other.value(row));
        }

        if takes_all {
            self.drop_page(sibling.frame);
            self.drop_empty(path);
            return Ok(Some(Packed::FreedPage));
        }

        let bound = bound_at(other, rows);
        let is_inner = other.level > 0;
        for row in (0..rows).rev() {
            other.remove(row);
        }
        let link = self.cache.link(sibling.frame).to_bytes();
        self.cache
            .page_mut(parent.frame)
            .insert(parent.index + 1, &bound, &link);

        // After an inner page gains children, the cursor's page below it has a right sibling.
        Ok(is_inner.then_some(Packed::Stays))
    }

    /// The frame of the right sibling of a path's last page, and how many of its rows can move.
    fn rows_to_move(&mut self, path: &[Hop]) -> Result<Option<(u32, usize)>, Stall> {
        let [.., parent, last] = *path else {
            return Ok(None);
        };

        let page = self.cache.page(parent.frame);
        let own = self.cache.page(last.frame);
        let level = own.level;
        let mut gap = PAGE_CAPACITY - own.used();
        if parent.index + 1 == page.count() || gap < GAP_BYTES_MIN {
            return Ok(None);
        }
        // Only an inner page keeps this reserve.
        gap -= usize::from(level > 0) * GAP_BYTES_MIN;

        let next = match self.fetch(page.link(parent.index + 1), Some(level)) {
            Err(Stall::Corrupt(_)) => return Ok(None),
            next => next?,
        };

        let [page, own, other] = [parent.frame, last.frame, next].map(|frame| self.cache.page(frame));
        let bound = page.key(parent.index + 1);
        let fits = |&row: &usize| {
            let bytes = row_bytes(moved_key(other, row, bound).len(), other.value(row).len());
            gap.checked_sub(bytes).inspect(|&left| gap = left).is_some()
        };
        let rows = (0..other.count()).take_while(fits).count();

        // Valid checksums do not prove that the two pages' keys are in order.
        // The first key of an inner page means nothing, so it is not compared.
        let ignored = usize::from(level > 0);
        // The parent's `bound` must lie above this page's last key, and not above the sibling's first.
        let is_in_order = (own.count() == ignored || own.key(own.count() - 1) < bound)
            && (other.count() == ignored || moved_key(other, 0, bound) >= bound)
            && (level == 0 || other.count() == 1 || bound < other.key(1));
        if !is_in_order {
            return Ok(None);
        }

        // The sibling's new separator may be longer than its old one. Move fewer rows rather than split the
        // parent, which would take a page instead of freeing one.
        let parent_bytes = page.used() - page.bytes_of(parent.index + 1);
        let fits_parent = |&rows: &usize| {
            rows == other.count()
                || parent_bytes + row_bytes(bound_at(other, rows).len(), size_of::<u64>()) <= PAGE_CAPACITY
        };
        let rows = (1..=rows).rev().find(fits_parent);
        Ok(rows.map(|rows| (next, rows)))
    }
}

/// The key with which a row joins the left sibling. The first key of an inner page means nothing, so
/// the page's lower `bound` replaces it.
fn moved_key<'a>(page: &'a Page, row: usize, bound: &'a [u8]) -> &'a [u8] {
    if page.level > 0 && row == 0 {
        bound
    } else {
        page.key(row)
    }
}

/// The lower bound of a page that gives away the rows before this one.
fn bound_at(page: &Page, row: usize) -> RowKey {
    if page.level == 0 {
        return separator(page.key(row - 1), page.key(row));
    }
    let mut bound = RowKey::new();
    set_key(&mut bound, &[page.key(row)]);
    bound
}
