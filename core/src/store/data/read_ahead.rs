//! Read-ahead for ranges and watches, which would otherwise wait for the device at every page.
//!
//! `response` decides when to call it. It scans ahead of the response's cursor, and starts reads for
//! uncached leaves: those of keys, of long values' chunks, and of MVCC history. It emits nothing and reports
//! no error, so it may stop anywhere. Its budgets keep it from evicting pages before they are sent.
//!
//! Ranges read up to 128 leaves ahead, and adjacent pages share a disk request. With `store-large`, so do
//! watches and reads at old revisions.

use super::Data;
use super::rows::{self, Change, Stamp, StoredValue, Table};
use super::shortcut::Snapshot;
use crate::store::limits::SERVES_LARGE;
use crate::store::protocol::request::{Detail, Keys, Range, Watch};
use crate::store::tree::{Flow, Link, RowKey, Scanned, Stall, skip_row};

/// The assumed number of keys in an uncached leaf, counted against a range's limit.
const KEYS_PER_LEAF: u64 = 16;

/// Several values can share a leaf, so a scan gets this many steps per leaf of its window.
const STEPS_PER_LEAF: usize = 8;

/// A value, and the index of one of its chunks.
pub(super) type ChunkOf = (StoredValue, u16);

/// One scan for uncached pages. It saves no position, so the next scan revisits the same leaves.
pub(super) struct ReadAheadScan<'d, 'a, 'b> {
    data: &'d mut Data<'a, 'b>,
    leaves_left: usize,
    steps_left: usize,
    last_leaf: Link,
    /// A page was not in the cache.
    has_missed: bool,
}

impl<'d, 'a, 'b> ReadAheadScan<'d, 'a, 'b> {
    pub(super) fn new(data: &'d mut Data<'a, 'b>) -> Self {
        let leaves_left = data.tree.cache.state.leaves_ahead();
        Self {
            data,
            leaves_left,
            steps_left: leaves_left * STEPS_PER_LEAF,
            last_leaf: Link::default(),
            has_missed: false,
        }
    }

    /// Prefetches the `rest` of a value, then `keys_left` keys from the cursor on, as they were before
    /// the stamp. Returns whether a later scan may find more to read.
    pub(super) fn search(
        mut self,
        range: &Range<'_>,
        before: Stamp,
        rest: Option<ChunkOf>,
        cursor: RowKey,
        keys_left: u64,
    ) -> bool {
        if rest.is_none_or(|(value, first)| self.prefetch_value(value, first).is_some()) {
            self.prefetch_keys(range, before, cursor, keys_left);
        }
        self.has_missed
    }

    /// Like [`search`](Self::search), for a range that needs only the leaves of its keys.
    pub(super) fn search_leaves(self, keys: Keys<'_>, cursor: RowKey, keys_left: u64) -> bool {
        let within = |row: &[u8]| Table::Keys.within(row).is_some_and(|key| !keys.ends_before(key));
        let leaves = keys_left.div_ceil(KEYS_PER_LEAF).min(self.leaves_left as u64) as usize;
        self.data.tree.read_leaves_ahead(cursor, &within, leaves, leaves)
    }

    /// Prefetches history for a watch. Later long values are included only while it is sending one.
    pub(super) fn search_history(
        mut self,
        watch: &Watch<'_>,
        rest: Option<ChunkOf>,
        mut cursor: RowKey,
    ) -> bool {
        if rest.is_some_and(|(value, first)| self.prefetch_value(value, first).is_some()) {
            self.prefetch_changes(watch, &mut cursor);
        }

        let within = |row: &[u8]| Table::History.within(row).is_some();
        let leaves = self.leaves_left;
        self.data.tree.read_leaves_ahead(cursor, &within, leaves, leaves) || self.has_missed
    }

    /// Spends one step of the budget. Here and below, `None` ends the scan.
    fn step(&mut self) -> Option<()> {
        let has_reads = self.data.tree.cache.may_read_ahead();
        self.has_missed |= !has_reads;
        self.steps_left = self.steps_left.checked_sub(1)?;
        if !has_reads || self.leaves_left == 0 {
            return None;
        }
        Some(())
    }

    /// Scans the cached keys, and stops at each one that needs further pages: a long value, or a version
    /// that is too new for the snapshot.
    fn prefetch_keys(
        &mut self,
        range: &Range<'_>,
        before: Stamp,
        mut cursor: RowKey,
        mut keys_left: u64,
    ) -> Option<()> {
        while keys_left > 0 {
            self.step()?;
            let mut value = None;
            let scanned = self.data.scan_keys(range.keys, &mut cursor, |_, version| {
                keys_left = keys_left.saturating_sub(version.exists().into());
                let has_chunks = range.detail == Detail::Values && version.chunks() > 0;
                let stops = has_chunks || (SERVES_LARGE && version.stamp >= before);
                value = stops.then_some(version.stored_value());
                if stops { Flow::Stop } else { Flow::Next }
            });

            match (scanned, value) {
                (Ok(Scanned::Stopped), Some(StoredValue { stamp, .. }))
                    if SERVES_LARGE && stamp >= before =>
                {
                    self.prefetch_old_version(range, before, &cursor, stamp)?;
                    skip_row(&mut cursor);
                }
                (Ok(Scanned::Stopped), Some(value)) => {
                    skip_row(&mut cursor);
                    self.prefetch_value(value, 0)?;
                }
                (Ok(Scanned::More), _) => self.leaves_left -= 1,
                (Err(Stall::Wait), _) => {
                    keys_left = keys_left.saturating_sub(KEYS_PER_LEAF);
                    if self.prefetch_leaf(&mut cursor)? != Scanned::More {
                        return None;
                    }
                }
                _ => return None,
            }
        }
        None
    }

    /// Follows a key's history back from the change at `stamp`, to the version that the snapshot shows.
    fn prefetch_old_version(
        &mut self,
        range: &Range<'_>,
        before: Stamp,
        row: &[u8],
        mut stamp: Stamp,
    ) -> Option<()> {
        let keys = range.keys;
        self.leaves_left -= 1;
        while let Ok(reached) = self.data.shortcut(Snapshot { keys, before }, row, stamp) {
            match reached.replaced {
                Some(value) if range.detail == Detail::Values => return self.prefetch_value(value, 0),
                None if reached.stamp < stamp => stamp = reached.stamp,
                _ => return Some(()),
            }
            self.step()?;
        }

        self.has_missed = true;
        Some(())
    }

    /// Prefetches the long values that a watch will report after the change at the cursor.
    fn prefetch_changes(&mut self, watch: &Watch<'_>, cursor: &mut RowKey) -> Option<()> {
        Table::History.within(cursor)?;
        // Appending a zero gives the first position after the current change.
        cursor.push(0).ok()?;
        loop {
            self.step()?;
            let mut values: [Option<StoredValue>; 2] = [None; 2];
            let scanned = self.data.tree.scan(cursor, &mut |row, value| {
                if let Some(change) =
                    Change::decode(row, value).filter(|change| watch.keys.contains(change.key))
                {
                    // The watch needs the old value only if it has asked for previous values. A value
                    // without chunks is already in this row.
                    values =
                        [(watch.previous, change.old), (true, change.new)].map(|(is_wanted, version)| {
                            (is_wanted && version.chunks() > 0).then_some(version.stored_value())
                        });
                }
                Some(if values == [None; 2] {
                    Flow::Next
                } else {
                    Flow::Stop
                })
            });

            match scanned.ok()? {
                Scanned::Stopped => skip_row(cursor),
                Scanned::More => self.leaves_left -= 1,
                Scanned::End => return None,
            }
            for value in values.into_iter().flatten() {
                self.prefetch_value(value, 0)?;
            }
        }
    }

    fn prefetch_value(&mut self, value: StoredValue, first: u16) -> Option<()> {
        let mut cursor = value.stamp.chunk(first);
        let end = value.stamp.chunk(rows::chunks(value.bytes));
        while cursor < end {
            self.step()?;
            if self.prefetch_leaf(&mut cursor)? == Scanned::End {
                break;
            }
        }
        Some(())
    }

    /// Prefetches the cursor's leaf, and moves the cursor past it.
    fn prefetch_leaf(&mut self, cursor: &mut RowKey) -> Option<Scanned> {
        let (leaf, scanned) = self.data.tree.skip_page(0, cursor);
        self.has_missed |= leaf == Err(Stall::Wait);
        let leaf = leaf.ok()?;
        if core::mem::replace(&mut self.last_leaf, leaf) != leaf {
            self.leaves_left -= 1;
            self.has_missed |= !self.data.tree.prefetch(leaf);
        }
        Some(scanned)
    }
}
