//! The data model: keys, MVCC history, leases and saved results, stored as B+tree rows.
//!
//! `serve` drives this layer in *steps*, so that the event loop never blocks. A step usually changes at
//! most one row. If it returns a [`Stall`], on a cache miss or a corrupt page, it can safely be repeated
//! later.
//!
//! A checkpoint may start between any two steps, and recovery after a crash starts from that state. So a
//! change of several rows orders them such that it can be finished from any point: see `apply` and `gc`.
//!
//! - `rows`, `long`: the table schemas, and keys that need several rows.
//! - `decide`, `compare`: evaluate a request before it is logged.
//! - `charge`, `quota`: space accounting and admission.
//! - `apply`: applies a write-ahead log record.
//! - `response`: streams a response from the snapshot at its revision.
//! - `read_ahead`, `shortcut`: prefetching, and faster reads at old revisions.
//! - `change_filter`: a Bloom filter that avoids waking unaffected watches.
//! - `leases`, `expiry`: the lease clock, and scans for expired leases and departed nodes.
//! - `private`: values outside the key space.
//! - `gc`: garbage collection of history.
//! - `row_repair`, `tools`: consistency repair after data loss, and row decoding for offline tools.

mod apply;
mod change_filter;
mod charge;
mod compare;
mod decide;
mod expiry;
mod gc;
mod leases;
mod long;
mod private;
mod quota;
mod read_ahead;
mod response;
pub(super) mod row_repair;
mod rows;
mod shortcut;
pub(super) mod tools;

pub(super) use apply::Applier;
pub(super) use change_filter::{ChangeFilter, FilterBit};
pub(super) use charge::row_charge;
pub(super) use decide::{CallId, Decider, Verdict};
pub(super) use expiry::ExpiryScan;
pub(super) use gc::HistoryGc;
pub(super) use leases::LeaseClock;
pub(super) use response::{Progress, ResponseCursor};

use super::counters::Counters;
use super::disk::{Context, Disk};
use super::large_only::LargeOnly;
use super::limits::{Format, SERVES_LARGE};
use super::protocol::parsed::Parsed;
use super::protocol::request::{Keys, LeaseId};
use super::protocol::response::Failure;
use super::tree::{Flow, RowKey, Scanned, Stall, Tree};
use long::names::{Tail, branch_bytes};
use rows::{StoredValue, Table, Version};

/// The borrowed state that a step works on.
pub(super) struct Data<'a, 'b> {
    tree: &'a mut Tree<'b>,
    counters: &'a mut Counters,
    context: &'a Context,
    lease_clock: LeaseClock,
    /// The number of a page that is known to be corrupt, or 0.
    corrupt_page: u32,
    /// Reassembles long keys. If it is empty, scans do not descend into their tries.
    key_buffer: &'a mut [u8],
    /// Holds a long list of keys or leases. It is empty for other requests.
    list_buffer: LargeOnly<&'a mut [u8]>,
}

/// Why a request's step made no progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StepError {
    Stall(Stall),
    Failure(Failure),
}

impl From<Stall> for StepError {
    fn from(stall: Stall) -> Self {
        Self::Stall(stall)
    }
}

impl From<Failure> for StepError {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

/// Prefetches the first leaf that a request needs. Returns `false` if this should be called again later.
pub(super) fn prefetch_leaf(tree: &mut Tree<'_>, request: &[u8]) -> bool {
    Parsed::first_key(request).is_none_or(|key| tree.read_ahead(&Table::Keys.key(&[key])))
}

impl<'a, 'b> Data<'a, 'b> {
    pub(super) const fn new(
        disk: &'a mut Disk<'b>,
        counters: &'a mut Counters,
        lease_clock: LeaseClock,
    ) -> Self {
        let corrupt_page = disk.checkpoint.corrupt_page;
        let tree = &mut disk.tree;
        let context = disk.context;
        Self {
            tree,
            counters,
            context,
            lease_clock,
            corrupt_page,
            key_buffer: &mut [],
            list_buffer: LargeOnly::NONE,
        }
    }

    pub(super) fn with_list_buffer(mut self, buffer: &'a mut [u8]) -> Self {
        self.list_buffer.set(Some(buffer));
        self
    }

    /// Lends the buffer of a long list, beside the rest of this state.
    fn with_list<T>(&mut self, visit: impl FnOnce(&mut Self, &mut [u8]) -> T) -> T {
        let mut buffer = core::mem::take(&mut self.list_buffer);
        let result = visit(self, buffer.get_mut().map_or(&mut [], |buffer| buffer));
        self.list_buffer = buffer;
        result
    }

    pub(super) fn has_key(&mut self, key: &[u8]) -> Result<bool, Stall> {
        Ok(self.newest(key, |version| version.exists())? == Some(true))
    }

    /// Looks up a row and decodes it with `read`. If that returns `None`, the leaf counts as corrupt.
    fn row<T>(&mut self, key: &[u8], read: impl FnOnce(&[u8]) -> Option<T>) -> Result<Option<T>, Stall> {
        match self.tree.get(key)?.map(read) {
            Some(None) => Err(self.tree.corrupt_leaf(key)),
            found => Ok(found.flatten()),
        }
    }

    /// Like [`row`](Self::row), for a row that must exist. A missing one counts as corruption, so that lost
    /// data never looks like an absent key or a shorter value.
    fn needed_row<T>(&mut self, key: &[u8], read: impl FnOnce(&[u8]) -> Option<T>) -> Result<T, Stall> {
        self.row(key, read)?.ok_or_else(|| self.tree.corrupt_leaf(key))
    }

    /// Visits the newest version of a key, which may be a tombstone.
    fn newest<T>(&mut self, key: &[u8], visit: impl FnOnce(Version<'_>) -> T) -> Result<Option<T>, Stall> {
        self.row(&Table::Keys.key(&[key]), |value| {
            Version::of_key(value).map(visit)
        })
    }

    /// Visits one chunk of a long value.
    fn chunk<T>(
        &mut self,
        value: StoredValue,
        index: u16,
        visit: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, Stall> {
        let is_complete = |chunk: &[u8]| chunk.len() == rows::chunk_bytes(value.bytes, index);
        self.needed_row(&value.stamp.chunk(index), |chunk| {
            if !is_complete(chunk) {
                return None;
            }
            Some(visit(chunk))
        })
    }

    /// Visits the newest versions of these keys in one leaf, from the cursor on.
    fn scan_keys(
        &mut self,
        keys: Keys<'_>,
        cursor: &mut RowKey,
        mut visit: impl FnMut(&[u8], Version<'_>) -> Flow,
    ) -> Result<Scanned, Stall> {
        // Dynamic dispatch keeps firmware small. Other builds monomorphize the scan for speed.
        if SERVES_LARGE {
            self.scan_keys_with(keys, cursor, visit)
        } else {
            self.scan_keys_with::<&mut dyn FnMut(&[u8], Version<'_>) -> Flow>(keys, cursor, &mut visit)
        }
    }

    fn scan_keys_with<V: FnMut(&[u8], Version<'_>) -> Flow>(
        &mut self,
        keys: Keys<'_>,
        cursor: &mut RowKey,
        mut visit: V,
    ) -> Result<Scanned, Stall> {
        let key_bytes = self.key_bytes_max();
        let is_large = self.context.layout.is_large();
        let skips_branches = is_large && !self.follows_branches();
        let within = |row: &[u8]| Table::Keys.within(row).is_some_and(|key| !keys.ends_before(key));
        self.scan_while(cursor, within, |row, value| {
            if skips_branches && branch_bytes(row).is_some() {
                return Some(Flow::Next);
            }
            // The first byte of a row key is its table. `None` reports the row as invalid.
            let key = row.get(1..).filter(|key| key.len() <= key_bytes)?;
            Some(visit(key, Version::of_key(value)?))
        })
    }

    /// Visits the rows of one leaf from the cursor on. The scan ends at the first position that is
    /// not `within`. Both closures get whole keys, also where the cursor has only a segment.
    fn scan_while(
        &mut self,
        cursor: &mut RowKey,
        within: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&[u8], &[u8]) -> Option<Flow>,
    ) -> Result<Scanned, Stall> {
        if Tail::of(cursor).is_some() {
            return self.scan_node(cursor, &within, &mut visit);
        }
        if !within(cursor) {
            return Ok(Scanned::End);
        }
        if self.follows_branches() {
            return self.scan_to_branch(cursor, within, visit);
        }

        let mut visit = |row: &[u8], value: &[u8]| {
            if within(row) {
                visit(row, value)
            } else {
                Some(Flow::Stop)
            }
        };
        let scanned = self.tree.scan(cursor, &mut visit)?;
        Ok(if within(cursor) { scanned } else { Scanned::End })
    }

    /// Moves the cursor towards the next row that begins with `prefix`.
    fn seek(&mut self, cursor: &mut RowKey, prefix: &[u8]) -> Result<Scanned, Stall> {
        let key_bytes = self.key_bytes_max();
        let is_valid = |row: &[u8]| row.len() <= prefix.len() + key_bytes;
        self.scan_while(
            cursor,
            |row| row.starts_with(prefix),
            |row, _| is_valid(row).then_some(Flow::Stop),
        )
    }

    /// A row with a longer key is invalid.
    const fn key_bytes_max(&self) -> usize {
        if self.follows_branches() {
            super::LARGE_KEY_BYTES_MAX
        } else {
            super::KEY_BYTES_MAX
        }
    }

    const fn format(&self) -> Format {
        self.context.layout.format
    }
}

/// The lease whose keys a request deletes.
pub(super) fn revoked(request: &Parsed<'_>) -> Option<LeaseId> {
    use super::protocol::parsed::InternalRequest;
    use super::protocol::request::Control;
    match *request {
        Parsed::Control(Control::Revoke(lease)) | Parsed::Internal(InternalRequest::Expire(lease)) => {
            Some(lease)
        }
        Parsed::Internal(InternalRequest::Forget(rid)) => Some(LeaseId::of_mount(rid)),
        _ => None,
    }
}
