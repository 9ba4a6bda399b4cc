//! Sizes of the image's static store buffers. `tests/store` includes this file, to fill a store with
//! exactly these limits.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::CACHE_PAGES_MIN;

/// Pages in the cache.
pub(crate) const PAGES: usize = CACHE_PAGES_MIN;
/// Blocks in the write-ahead log buffer.
pub(crate) const LOG_BLOCKS: usize = 4;
/// Request slots on the leader.
pub(crate) const CALLS: usize = 8;

/// The longest request on a volume that this image formats.
pub(crate) const REQUEST_BYTES: usize = 8 * 1024;

/// The largest store that this image formats: 64 MiB.
pub(crate) const STORE_BLOCKS_MAX: u64 = (64 << 20) / BLOCK_BYTES as u64;

/// Memory for both page maps of a store with [`STORE_BLOCKS_MAX`] blocks.
pub(crate) const MAP_BYTES: usize = 12 * 1024;
