//! The checksum routines of all simulated hosts.
//!
//! The simulator uses the same checksum as Linux, so that `ostrakon` can read its devices.
//! Checksums would take most of a run's time, so none is computed twice. The device remembers the
//! checksum of each block until a byte of the block is written. While a host reads the device, the
//! routines use this memory.

use std::cell::RefCell;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum::{self as of_core, Checksum, Zeros};

/// Offset of the first byte that a block's checksum covers.
const COVERED: usize = 4;

thread_local! {
    static ACTIVE_CACHE: RefCell<ActiveCache> = const { RefCell::new(ActiveCache::NOTHING) };
}

/// Cached checksum data for a block.
#[derive(Clone, Copy, Default, Debug)]
struct CachedSums {
    sum: Option<u32>,
    /// The checksum over the whole block. It identifies a block that is known to be invalid.
    fingerprint: Option<u32>,
    /// Number of zeros that were found at the end.
    zeros: usize,
}

/// The checksum cache of the device that is being read, and the address of the device's bytes.
struct ActiveCache {
    start: usize,
    known: Vec<CachedSums>,
}

impl ActiveCache {
    const NOTHING: Self = Self {
        start: 0,
        known: Vec::new(),
    };

    /// The cache entry of the block that these bytes belong to. They must begin at `from` and reach the
    /// block's end.
    fn block_of(&mut self, bytes: &[u8], from: usize) -> Option<&mut CachedSums> {
        let offset = (bytes.as_ptr() as usize).checked_sub(self.start)?;
        if offset % BLOCK_BYTES != from || bytes.len() != BLOCK_BYTES - from {
            return None;
        }
        self.known.get_mut(offset / BLOCK_BYTES)
    }
}

/// A device's checksum cache. A write invalidates its block's entry.
#[derive(Clone, Debug)]
pub(crate) struct Memory(RefCell<Vec<CachedSums>>);

impl Memory {
    /// An empty cache for this many blocks.
    pub(crate) fn new(blocks: usize) -> Self {
        Self(RefCell::new(vec![CachedSums::default(); blocks]))
    }

    /// Forgets these blocks, because their bytes change.
    pub(crate) fn forget(&mut self, blocks: std::ops::RangeInclusive<usize>) {
        self.0.get_mut()[blocks].fill(CachedSums::default());
    }

    /// Makes the cache available to the checksum routines while the device's bytes are borrowed.
    pub(crate) fn activate<'a>(&'a self, bytes: &'a [u8]) -> CacheGuard<'a> {
        let mine = ActiveCache {
            start: bytes.as_ptr() as usize,
            known: self.0.take(),
        };
        CacheGuard {
            to: self,
            before: ACTIVE_CACHE.replace(mine),
            _bytes: bytes,
        }
    }
}

/// Deactivates the cache when dropped.
#[must_use]
pub(crate) struct CacheGuard<'a> {
    to: &'a Memory,
    before: ActiveCache,
    /// The borrow keeps others from writing to the device.
    _bytes: &'a [u8],
}

impl Drop for CacheGuard<'_> {
    fn drop(&mut self) {
        let before = std::mem::replace(&mut self.before, ActiveCache::NOTHING);
        self.to.0.replace(ACTIVE_CACHE.replace(before).known);
    }
}

/// Checksum of these bytes.
pub fn checksum(bytes: &[u8]) -> u32 {
    let compute = || crc32c::crc32c(bytes);
    ACTIVE_CACHE.with_borrow_mut(|lent| {
        if let Some(known) = lent.block_of(bytes, COVERED) {
            *known.sum.get_or_insert_with(compute)
        } else if let Some(known) = lent.block_of(bytes, 0) {
            *known.fingerprint.get_or_insert_with(compute)
        } else {
            compute()
        }
    })
}

/// Checksum of these bytes, if they end with these zeros.
pub fn padded(bytes: &[u8], zeros: Zeros, _: Checksum) -> Option<u32> {
    ACTIVE_CACHE.with_borrow_mut(|lent| {
        let Some(known) = lent.block_of(bytes, COVERED) else {
            return of_core::padded(bytes, zeros, crc32c::crc32c);
        };
        if known.sum.is_none() || known.zeros < zeros.bytes() {
            let sum = of_core::padded(bytes, zeros, crc32c::crc32c)?;
            *known = CachedSums {
                sum: Some(sum),
                zeros: zeros.bytes(),
                ..*known
            };
        }
        known.sum
    })
}
