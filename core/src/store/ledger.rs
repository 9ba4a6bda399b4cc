//! A format 4 leader's in-memory accounting: the age of revisions, the key counts of recent deletions,
//! and the progress of a usage recount. The `data` layer reaches it through `Space::ledger`.
//!
//! It lives in the platform's memory, after the allocation maps, so that firmware reserves no RAM for it.

use zerocopy::native_endian::{U16, U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::limits::{LARGE_LIST_LENGTH_MAX, ROW_KEY_BYTES_MAX};
use crate::platform::time::{Duration, Instant};

/// History counts as *young* for five minutes, the time that Kubernetes allows a paginated list.
const YOUNG_INTERVALS: usize = 60;
const INTERVAL: Duration = Duration::from_secs(5);

/// Enough for the longest transaction, plus as many deletions from later requests.
const DELETIONS_MAX: usize = 2 * LARGE_LIST_LENGTH_MAX;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Ledger {
    pub(super) ages: Ages,
    pub(super) deletions: Deletions,
    recount_cursor_bytes: U16,
    recount_cursor: [u8; ROW_KEY_BYTES_MAX + 1],
}

impl Ledger {
    /// Restarts from a checkpoint at `revision`, whose tree may contain part of the next revision.
    pub(super) fn reset(&mut self, revision: u64) {
        self.zero();
        self.deletions.complete_above.set(revision + 1);
    }

    /// The usage recount has covered the rows below this key.
    pub(super) fn recount_cursor(&self) -> &[u8] {
        &self.recount_cursor[..self.recount_cursor_bytes.get().into()]
    }

    pub(super) fn set_recount_cursor(&mut self, row: &[u8]) {
        self.recount_cursor[..row.len()].copy_from_slice(row);
        self.recount_cursor_bytes.set(row.len() as u16);
    }
}

/// The store's revision at the start of each recent interval.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Ages([Sample; YOUNG_INTERVALS]);

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Sample {
    /// The first interval in which the sample is no longer young.
    old_from: U64,
    revision: U64,
}

impl Ages {
    pub(super) fn observe(&mut self, now: Instant, revision: u64) {
        let old_from = now.0 / INTERVAL.0 + YOUNG_INTERVALS as u64;
        let sample = &mut self.0[(old_from % YOUNG_INTERVALS as u64) as usize];
        if sample.old_from != old_from {
            sample.old_from = old_from.into();
            sample.revision = revision.into();
        }
    }

    /// All revisions above this one are young. The age of an earlier leader's revisions is unknown.
    pub(super) fn young_above(&self, now: Instant) -> u64 {
        let young = self
            .0
            .iter()
            .filter(|sample| sample.old_from > now.0 / INTERVAL.0);
        young.map(|sample| sample.revision.get()).fold(u64::MAX, u64::min)
    }
}

/// The number of keys that each recent operation deleted. A response normally counts them in the
/// history, which a large deletion can outgrow.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Deletions {
    complete_above: U64,
    newest: U16,
    ring: [Deletion; DELETIONS_MAX],
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Deletion {
    revision: U64,
    op: U16,
    keys: U32,
}

impl Deletion {
    fn is_of(&self, revision: u64, op: u16) -> bool {
        self.revision == revision && self.op == op
    }
}

impl Deletions {
    /// Marks the counts above `revision` as exact, because this leader applies those revisions in full.
    pub(super) fn trust_above(&mut self, revision: u64) {
        self.complete_above = self.complete_above.min(revision.into());
    }

    pub(super) fn add_key(&mut self, revision: u64, op: u16) {
        let mut index: usize = self.newest.get().into();
        if !self.ring[index].is_of(revision, op) {
            index = (index + 1) % DELETIONS_MAX;
            self.newest.set(index as u16);
            self.complete_above = self.complete_above.max(self.ring[index].revision);
            self.ring[index] = Deletion {
                revision: revision.into(),
                op: op.into(),
                keys: U32::ZERO,
            };
        }
        self.ring[index].keys += 1;
    }

    /// `None` if the operation is forgotten, or an earlier leader may have applied a part of it.
    pub(super) fn keys(&self, revision: u64, op: u16) -> Option<u32> {
        let found = self.ring.iter().find(|each| each.is_of(revision, op));
        (self.complete_above < revision).then(|| found.map_or(0, |found| found.keys.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_or_expired_deletion_has_no_key_count() {
        let mut ledger = Ledger::new_zeroed();
        ledger.reset(7);
        let deletions = &mut ledger.deletions;
        for (revision, op) in [(8, 0), (9, 0), (9, 2), (9, 2)] {
            deletions.add_key(revision, op);
        }
        assert_eq!(deletions.keys(8, 0), None);
        assert_eq!([0, 1, 2].map(|op| deletions.keys(9, op)), [1, 0, 2].map(Some));
        for revision in 10..9 + DELETIONS_MAX as u64 {
            deletions.add_key(revision, 0);
        }
        assert_eq!((deletions.keys(9, 0), deletions.keys(10, 0)), (None, Some(1)));
    }
}
