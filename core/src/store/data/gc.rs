//! Garbage collection of MVCC history, oldest change first. `serve::history` decides how much to remove.
//!
//! It is not logged, because no request's outcome depends on it. After a crash it continues from the state
//! of the last checkpoint, which may have been taken between any two steps.

use super::Data;
use super::long::{is_long, names};
use super::rows::{Change, Stamp, Table};
use crate::bounds::BLOCK_BYTES;
use crate::store::tree::{Flow, RowKey, Scanned, Stall, set_key};

/// The most corrupt leaves to skip. Every step revisits them, so they must fit in the smallest cache.
const CORRUPT_LEAVES_MAX: usize = 3;

/// From this history limit on, whole leaves are dropped at once, which may undershoot the limit by one.
const LONG_HISTORY_BYTES: u64 = 16 * BLOCK_BYTES as u64;

/// The read-ahead window of background scans, so that they keep up with writes.
pub(super) const LEAVES_AHEAD: usize = 16;

#[derive(Clone, Debug, Default)]
pub(in crate::store) struct HistoryGc {
    /// The history has no change below this revision.
    oldest: u64,
    /// A replaced value, and the number of its chunks that were removed. The next leader starts again at 0,
    /// which is safe because removing a missing row does nothing.
    removed: (Stamp, u16),
    /// The trie levels unlinked so far, after removing a long key's tombstone.
    unlinked: u8,
    /// Where a stalled step resumes, so that only one path into the history must stay cached.
    row: RowKey,
}

/// What garbage collection needs to know about the first history row.
#[derive(Clone, Copy)]
struct OldestChange {
    stamp: Stamp,
    is_deletion: bool,
    /// The value that the change has replaced, and the number of its chunks.
    replaced: (Stamp, u16),
    bytes: u64,
}

impl OldestChange {
    const fn of(change: &Change<'_>) -> Self {
        Self {
            stamp: change.new.stamp,
            is_deletion: !change.new.exists(),
            replaced: (change.old.stamp, change.old.chunks()),
            bytes: change.history_bytes(),
        }
    }
}

impl HistoryGc {
    /// Whether the history may have a change below this revision.
    pub(in crate::store) const fn has_work_below(&self, revision: u64) -> bool {
        self.oldest < revision
    }

    /// Removes a row that belongs to the oldest change, or its whole leaf, if that is below this
    /// revision. Returns whether it did.
    pub(in crate::store) fn step(&mut self, data: &mut Data<'_, '_>, below: u64) -> Result<bool, Stall> {
        if !self.has_work_below(below) {
            return Ok(false);
        }

        if self.row.is_empty() {
            set_key(&mut self.row, &[&[Table::History as u8]]);
        }

        let oldest = data.counters.oldest();
        let result = self.remove_oldest(data, below);
        if data.context.layout.is_large() {
            count_young_revisions(data, oldest);
            if result == Err(Stall::Wait) {
                data.tree
                    .read_leaves_ahead(self.row.clone(), &|_| true, LEAVES_AHEAD, LEAVES_AHEAD);
            }
        }

        if result != Err(Stall::Wait) {
            self.row.clear();
        }
        result
    }

    /// Removes the replaced value's chunks, then the tombstone and its trie branches, and the history row
    /// last. That row is the only pointer to the others, so a checkpoint between steps leaks nothing.
    fn remove_oldest(&mut self, data: &mut Data<'_, '_>, below: u64) -> Result<bool, Stall> {
        let change = oldest(data, &mut self.row)?;
        let row = &self.row;
        // Without any history row, no change lies below the next revision.
        self.oldest = change.map_or(data.counters.revision + 1, |change| change.stamp.revision);
        if !self.has_work_below(below) {
            return Ok(false);
        }
        let Some(change) = change else {
            return Ok(false);
        };

        if remove_leaf(data, row, below)? {
            return Ok(true);
        }

        // Raise this before the first row goes. A response that still needs the change then fails as
        // compacted, instead of missing a chunk and reporting corruption.
        data.counters.swept = data.counters.swept.max(change.stamp.revision);

        let (value, chunks) = change.replaced;
        let removed = if self.removed.0 == value {
            self.removed.1
        } else {
            0
        };
        data.with_row(row, |data, full_row| {
            let key = &full_row[change.stamp.history(&[]).len()..];
            // Each step takes the first branch that still has work: a chunk, the tombstone that a
            // deletion left in the keys table, a trie level from the deepest up, or the history row.
            if removed < chunks {
                remove_chunk(data, value, chunks, removed)?;
                self.removed = (value, removed + 1);
            } else if change.is_deletion
                && ignore_corrupt(data.newest(key, |version| version.stamp))? == Some(change.stamp)
            {
                // The stamp shows that the row is still this change's tombstone. If the key was put again
                // since, the row is live data.
                data.tree.remove(&Table::Keys.key(&[key]))?;
            } else if change.is_deletion
                && is_long(key)
                && let Some(level) = names::levels(key.len()).checked_sub(self.unlinked + 1)
            {
                ignore_corrupt(data.unlink(Table::KEYS, key, level))?;
                self.unlinked += 1;
            } else {
                data.tree.remove(row)?;
                data.counters.history_bytes = data.counters.history_bytes.saturating_sub(change.bytes);
                (self.removed, self.unlinked) = Default::default();
            }
            Ok(true)
        })
    }
}

fn remove_chunk(data: &mut Data<'_, '_>, value: Stamp, chunks: u16, index: u16) -> Result<bool, Stall> {
    let result = data.tree.remove(&value.chunk(index));
    if data.context.layout.is_large() && result == Err(Stall::Wait) {
        let end = value.chunk(chunks);
        let within = |row: &[u8]| row < &end[..];
        data.tree
            .read_leaves_ahead(value.chunk(index), &within, LEAVES_AHEAD, LEAVES_AHEAD);
    }
    ignore_corrupt(result)
}

/// Counts the uncompacted revisions, less than five minutes old, that a step has dropped.
fn count_young_revisions(data: &mut Data<'_, '_>, oldest_before: u64) {
    let swept = data.counters.swept;
    if let Some(ledger) = data.tree.space.ledger()
        && swept > oldest_before
    {
        let young_above = ledger.ages.young_above(data.lease_clock.now);
        data.tree.space.state.young_revisions_dropped += swept.saturating_sub(young_above.max(oldest_before));
    }
}

/// Removes the leaf of a row, if it has only changes below this revision that own no other rows.
fn remove_leaf(data: &mut Data<'_, '_>, row: &[u8], below: u64) -> Result<bool, Stall> {
    let mut swept = data.counters.swept;
    let mut bytes = 0;
    let is_removable = |row: &[u8], value: &[u8]| {
        Change::decode(row, value).is_some_and(|change @ Change { new, old, .. }| {
            swept = swept.max(new.stamp.revision);
            bytes += change.history_bytes();
            // A deletion may own a tombstone, and a replaced long value has chunks. Both would leak.
            new.stamp.revision < below && new.exists() && old.chunks() == 0
        })
    };

    let is_removed = data.context.layout.history_bytes >= LONG_HISTORY_BYTES
        && data.tree.remove_leaf(row, is_removable)?;
    if is_removed {
        data.counters.swept = swept;
        data.counters.history_bytes = data.counters.history_bytes.saturating_sub(bytes);
    }
    Ok(is_removed)
}

/// Moves the cursor to the oldest change, removing emptied trie branches on the way.
fn oldest(data: &mut Data<'_, '_>, cursor: &mut RowKey) -> Result<Option<OldestChange>, Stall> {
    let mut found = None;
    let mut visit = |row: &[u8], value: &[u8]| {
        found = Some(OldestChange::of(&Change::decode(row, value)?));
        Some(Flow::Stop)
    };

    let mut skips = 0..CORRUPT_LEAVES_MAX;
    loop {
        ignore_corrupt(data.unlink_at(cursor))?;
        let scanned = match data.scan_while(cursor, |_| true, &mut visit) {
            // Many branches may lead to the same corrupt leaf, so those skips do not count.
            Err(Stall::Corrupt(_)) if data.tail_at(cursor).is_some() || skips.next().is_some() => {
                data.skip_corrupt(cursor)
            }
            scanned => scanned?,
        };
        if scanned != Scanned::More {
            return Ok(found);
        }
    }
}

/// Ignores a row in a corrupt page, so that the rest of the history can still be collected.
fn ignore_corrupt<T: Default>(result: Result<T, Stall>) -> Result<T, Stall> {
    match result {
        Err(Stall::Corrupt(_)) => Ok(T::default()),
        other => other,
    }
}
