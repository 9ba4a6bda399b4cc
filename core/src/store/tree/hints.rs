//! A lossy hash table in the last pages of a large cache, which `data::shortcut` uses for MVCC reads.
//!
//! Its initial bytes are arbitrary, and hashes can collide, so every hint must be verified before use.
//! In return the table needs no initialization, and no invalidation when the tree changes.

use crate::store::limits::{Block, SERVES_LARGE};

/// A smaller cache needs all its pages.
const CACHE_PAGES_MIN: usize = 256;
/// One in this many pages holds hints.
const SHARE: usize = 32;
/// The table starts with this many pages, if it has them.
const INITIAL_PAGES: usize = 512;

const TAG_BYTES: usize = 6;
const HINT_BYTES: usize = 10;
const ENTRY_BYTES: usize = TAG_BYTES + HINT_BYTES;
/// Entries per bucket, newest first.
const WAYS: usize = 4;

pub(in crate::store) type Hint = [u8; HINT_BYTES];

pub(in crate::store) struct Hints<'a>(&'a mut [[[u8; ENTRY_BYTES]; WAYS]]);

/// How many of a cache's pages hold the tree.
pub(super) const fn tree_pages(cache_pages: usize) -> usize {
    if SERVES_LARGE && cache_pages >= CACHE_PAGES_MIN {
        cache_pages - cache_pages / SHARE
    } else {
        cache_pages
    }
}

impl<'a> Hints<'a> {
    /// Hashing touches all of the table's memory, so it doubles as the cache fills. That loses its hints.
    pub(super) fn of(pages: &'a mut [Block], used_frames: usize) -> Option<Self> {
        let wanted = (used_frames / SHARE).max(INITIAL_PAGES).next_power_of_two();
        let length = wanted.min(pages.len());
        let entries = pages[..length].as_flattened_mut().as_chunks_mut().0;
        (SERVES_LARGE && !entries.is_empty()).then_some(Self(entries.as_chunks_mut().0))
    }

    /// The bucket of a hash, and the index of its entry there, if any.
    fn find(&self, hash: u64) -> (usize, Option<usize>) {
        let bucket = (((hash >> 32) * self.0.len() as u64) >> 32) as usize;
        let tag = &hash.to_le_bytes()[..TAG_BYTES];
        (
            bucket,
            self.0[bucket].iter().position(|entry| entry.starts_with(tag)),
        )
    }

    pub(in crate::store) fn get(&self, hash: u64) -> Option<Hint> {
        let (bucket, index) = self.find(hash);
        self.0[bucket][index?].last_chunk().copied()
    }

    pub(in crate::store) fn set(&mut self, hash: u64, hint: Hint) {
        let (bucket, index) = self.find(hash);
        let entries = &mut self.0[bucket];
        entries.copy_within(..index.unwrap_or(WAYS - 1), 1);
        entries[0][..TAG_BYTES].copy_from_slice(&hash.to_le_bytes()[..TAG_BYTES]);
        entries[0][TAG_BYTES..].copy_from_slice(&hint);
    }
}
