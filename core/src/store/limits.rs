//! Compile-time limits and on-disk format versions, shared by all layers of the store.
//!
//! Per-volume limits are in [`Layout`](super::Layout).

use crate::bounds::BLOCK_BYTES;

/// Bytes of the longest key in formats 2 and 3, and so in firmware. The shortest has one byte.
/// [`Layout::key_bytes`](super::Layout::key_bytes) has the limit of a volume.
pub const KEY_BYTES_MAX: usize = 592;

/// Bytes of the longest key that a volume of format 4 can allow.
pub const LARGE_KEY_BYTES_MAX: usize = 4096;

/// The longest list of a transaction that a volume of format 4 can allow.
pub const LARGE_LIST_LENGTH_MAX: usize = 1024;

/// The longest request that a volume of format 4 can allow: 10 MiB of keys and values, and the
/// encoding of the longest lists.
pub const LARGE_REQUEST_BYTES_LIMIT: usize = (10 << 20) + (128 << 10);

/// How often a store can grow online. An offline growth resets the count.
pub const ONLINE_GROWTHS_MAX: usize = 16;

/// Whether this build can lead a store of format 4.
pub const SERVES_LARGE: bool = cfg!(feature = "store-large");

/// An upper bound on the length of a value, in any store that this build can lead.
pub(super) const VALUE_BYTES_LIMIT: usize = if SERVES_LARGE {
    LARGE_REQUEST_BYTES_LIMIT
} else {
    REQUEST_BYTES_LIMIT
};

/// The on-disk format version, as recorded in the store's label.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Format {
    One = 1,
    /// Adds a second copy of each log block, sessions, the lease clock, longer keys, and growth.
    Two = 2,
    /// Adds private values, and places the copies of labels, checkpoint records and log blocks far apart.
    Three = 3,
    /// Adds longer keys, lists and requests, and history in free space. Not for firmware.
    Four = 4,
}

/// The highest limits that a label of each format may have.
impl Format {
    pub(super) const fn key_bytes(self) -> usize {
        match self {
            Self::One => 512,
            Self::Two | Self::Three => KEY_BYTES_MAX,
            Self::Four => LARGE_KEY_BYTES_MAX,
        }
    }

    pub(super) const fn list_length(self) -> usize {
        match self {
            Self::Four => LARGE_LIST_LENGTH_MAX,
            _ => LIST_LENGTH_MAX,
        }
    }

    pub(super) const fn request_bytes(self) -> usize {
        match self {
            Self::Four => LARGE_REQUEST_BYTES_LIMIT,
            _ => REQUEST_BYTES_LIMIT,
        }
    }
}

/// The highest revision that a client may advance a store to. It leaves headroom in JSON's exact integers.
pub(super) const ADVANCE_MAX: u64 = 1 << 52;

/// After `Extension::Advance`, lease ids continue from this multiple of the revision. Not every log
/// record creates a revision, so ids can grow faster than revisions.
pub(super) const LEASES_PER_REVISION: u64 = 512;

/// An upper bound on the records in any write-ahead log.
pub const LOG_RECORDS_MAX: u64 = 1 << 21;

/// The longest request that a volume before format 4 can allow. It fits a value of 1.5 MiB.
pub const REQUEST_BYTES_LIMIT: usize = 400 * BLOCK_BYTES;

/// The most compares in a transaction, and operations in each of its branches, before format 4.
pub const LIST_LENGTH_MAX: usize = 128;

/// The number of slots for private values, which lie outside the key space. Slots count from 0.
pub const PRIVATE_SLOTS: u8 = 8;

/// The private value that is not empty while an import into an empty store is unfinished. Requests for keys and
/// leases then fail as [`UNFINISHED_IMPORT`](super::Failure::UNFINISHED_IMPORT), and no lease ages.
#[doc(hidden)]
pub const IMPORT_SLOT: u8 = 3;

/// The most requests that one mount can have in flight. Each takes a request slot, called a *lane*.
pub const LANES_MAX: usize = 64;

/// The lanes of a leader that announces *wide lanes*, which are those from [`LANES_MAX`] on. Firmware has none.
pub const WIDE_LANES_MAX: usize = if SERVES_LARGE { u8::MAX as usize } else { LANES_MAX };

/// Pages of the largest store: 32 GiB. Each checkpoint writes one bit for each page.
pub const PAGES_LIMIT: u32 = 1 << 23;

/// A cache of this many pages serves any store before format 4. The need of one store is
/// [`Layout::cache_pages_min`](super::Layout::cache_pages_min).
pub const CACHE_PAGES_MIN: usize = 40;

/// The fewest blocks in the log buffer of a server.
pub const LOG_BLOCKS_MIN: usize = 2;

/// The fewest *call slots* of a server, each of which holds one open request. The server uses one itself.
pub const CALLS_MIN: usize = 3;

/// The most page reads that a server can have in flight.
pub const READS_LIMIT: usize = 64;

/// A request of up to this length needs no memory besides its call slot. Every watch on keys
/// of up to [`KEY_BYTES_MAX`] fits.
pub const SMALL_REQUEST_BYTES: usize = 2 * KEY_BYTES_MAX + 32;

/// Values up to this length are stored inline in their key's row. Longer ones are split into chunks.
pub(super) const INLINE_BYTES_MAX: usize = 320;

/// Bytes of a chunk. One chunk fits into a frame, and four into a page.
pub(super) const CHUNK_BYTES: usize = 944;

/// The buffer of a [`LongList`](super::LongList). Filling it delays other requests by about half a millisecond.
pub(super) const LONG_LIST_BYTES: usize = 32 << 10;

/// The longest B+tree row key: table, stamp and user key. Format 4 adds one byte for wide stamps, and one
/// for trie branches.
pub(super) const ROW_KEY_BYTES_MAX: usize = 10 + KEY_BYTES_MAX + 2 * SERVES_LARGE as usize;

/// Beyond its first [`KEY_BYTES_MAX`] bytes, a key is split into segments of this length.
pub(super) const SEGMENT_BYTES: usize = 512;

/// The size of the buffer in which a scan reassembles a long key.
pub(super) const KEY_BUFFER_BYTES: usize = LARGE_KEY_BYTES_MAX + SEGMENT_BYTES;

/// The longest watch request of format 4.
pub(super) const LONG_WATCH_BYTES: usize = 2 * LARGE_KEY_BYTES_MAX + 32;

/// The bytes of [`Areas::requests`](super::Areas::requests) that format 4 reserves per call slot. Only
/// keys longer than [`KEY_BYTES_MAX`] touch this memory.
pub const LONG_KEY_CALL_BYTES: usize = LONG_WATCH_BYTES + KEY_BUFFER_BYTES;

/// A step on a long key needs up to seven paths, and half of the cache may be dirty. So format 4
/// needs this many times the cache of [`cache_pages_for`].
pub(super) const LONG_KEY_CACHE_FACTOR: usize = 5;

/// Levels of the deepest tree.
pub(super) const DEPTH_LIMIT: usize = 12;

/// A tree with this many levels counts as full.
pub(super) const DEPTH_MAX: usize = DEPTH_LIMIT - 2;

/// The minimum cache for a tree of this depth: three root-to-leaf paths, which share the root, and one
/// more leaf. A step needs only two paths and a leaf, or one path with its splits. So a tree that is one
/// level deeper, and counts as full, can still be emptied.
pub(super) const fn cache_pages_for(levels: usize) -> usize {
    3 * levels - 1
}

/// The null index in linked lists of slots or frames.
pub(super) const NONE: u32 = u32::MAX;

/// One block in memory.
pub type Block = [u8; BLOCK_BYTES];

// A chunk's index is a `u16`.
const _: () = assert!(LARGE_REQUEST_BYTES_LIMIT / CHUNK_BYTES < u16::MAX as usize);
// A transfer's tag is a `u8`, and the tags of page reads must leave room for the others.
const _: () = assert!(2 * READS_LIMIT <= u8::MAX as usize);
// A stamp encodes an operation's index in 7 bits, or in 15 in format 4.
const _: () = assert!(LIST_LENGTH_MAX <= 1 << 7 && LARGE_LIST_LENGTH_MAX <= 1 << 15);
const _: () = assert!(
    CACHE_PAGES_MIN > 3 * DEPTH_LIMIT,
    "a path, its copies and its splits"
);
