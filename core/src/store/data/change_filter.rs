//! A Bloom filter, with one hash function, over recently changed keys and their prefixes.
//!
//! `serve` builds it once from the new MVCC history, and wakes only the watches that may match. Otherwise
//! every watch would have to read every change. A false positive costs one wakeup, but a false negative
//! would lose an event. So a filter covers all the changes of its revisions, or is not built at all.
//!
//! Wakeups are spaced by at least 8 µs times the number of watches, so 512 watches delay an event by up to
//! 4 ms.

use super::Data;
use super::long::head;
use super::rows::{Stamp, Table};
use crate::store::protocol::request::Keys;
use crate::store::tree::{Flow, Scanned};

const BITS: usize = 4096;

/// With more history leaves than this, the filter would match most watches.
const LEAVES_MAX: usize = 128;

/// A filter bit that any change within a watch's key range sets.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct FilterBit(u16);

impl FilterBit {
    /// The bit of the empty prefix, which every key sets.
    pub(in crate::store) const ANY: Self = Self(0);

    pub(in crate::store) fn of(keys: Keys<'_>) -> Self {
        let common_prefix = match keys {
            Keys::One(key) => return prefix_bits(key).last().unwrap_or(Self::ANY),
            Keys::Prefix(prefix) => prefix,
            Keys::Between(start, end) => {
                &start[..start
                    .iter()
                    .zip(end)
                    .take_while(|(one, other)| one == other)
                    .count()]
            }
            Keys::From(_) => &[],
        };

        let indexed = prefix_bits(common_prefix)
            .zip(1..)
            .filter(|&(_, length)| is_indexed(length));
        indexed.last().map_or(Self::ANY, |(bit, _)| bit)
    }
}

/// The bit for each prefix of a key, from length 1 up. Long keys are truncated to their head.
fn prefix_bits(key: &[u8]) -> impl Iterator<Item = FilterBit> {
    head(key).iter().scan(1_u32, |hash, &byte| {
        *hash = (hash.rotate_left(5) ^ u32::from(byte)).wrapping_mul(0x9e37_79b1);
        Some(FilterBit((*hash >> (u32::BITS - BITS.ilog2())) as u16))
    })
}

/// Whether prefixes of this length are added. Adding all lengths would saturate the filter.
const fn is_indexed(length: usize) -> bool {
    length <= 2 || (length <= 32 && length.is_multiple_of(4))
}

pub(in crate::store) struct ChangeFilter([u8; BITS / 8]);

impl ChangeFilter {
    pub(in crate::store) const EMPTY: Self = Self([0; _]);

    /// Builds the filter for the revisions in `(above, up_to]`. `None` if their history is too long,
    /// uncached or gone.
    pub(in crate::store) fn of(data: &mut Data<'_, '_>, above: u64, up_to: u64) -> Option<Self> {
        let mut filter = Self::EMPTY;
        let mut cursor = Stamp::after(above).history(&[]);
        let is_within = |row: &[u8]| {
            Table::History
                .number(row)
                .is_none_or(|(revision, _)| revision <= up_to)
        };

        if data.counters.swept > above {
            return None;
        }
        for _ in 0..LEAVES_MAX {
            let scanned = data.scan_while(&mut cursor, is_within, |row, _| {
                filter.add(Stamp::of_history(row)?.1);
                Some(Flow::Next)
            });
            if scanned.ok()? == Scanned::End {
                return Some(filter);
            }
        }
        None
    }

    fn add(&mut self, key: &[u8]) {
        let indexed = prefix_bits(key)
            .zip(1..)
            .filter(|&(_, length)| is_indexed(length) || length == head(key).len());
        for bit in indexed.map(|(bit, _)| bit).chain([FilterBit::ANY]) {
            self.insert(bit);
        }
    }

    pub(in crate::store) fn insert(&mut self, FilterBit(bit): FilterBit) {
        self.0[usize::from(bit / 8)] |= 1 << (bit % 8);
    }

    pub(in crate::store) fn may_have(&self, FilterBit(bit): FilterBit) -> bool {
        self.0[usize::from(bit / 8)] >> (bit % 8) & 1 == 1
    }
}
