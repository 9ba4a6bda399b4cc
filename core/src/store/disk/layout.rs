//! Sizes a store, and computes its block addresses, relative to the store's first block.
//!
//! A new store has, in order: labels, epoch records, checkpoint records, allocation maps, write-ahead log
//! rings, and B+tree pages. There are four block sets ([`TURNS`]), so that each
//! [generation](crate::store#generations) writes to other blocks than its predecessor, whose writes may
//! still be in flight (S1). A set has an epoch record, two checkpoint slots with maps, a log ring, and an
//! allocation zone: the free pages that its leader may write.
//!
//! From format 3 on, the copies of a label, checkpoint record or log block lie far apart, so that one
//! corrupt extent of 64 KiB cannot destroy them all.

mod growth;
mod large;
mod quota;

use super::blocks::{LOG_BYTES, MAP_BYTES};
use super::log::RecordHeader;
use crate::base::clamp;
use crate::bounds::BLOCK_BYTES;
use crate::store::limits::{
    DEPTH_LIMIT, Format, LONG_KEY_CACHE_FACTOR, PAGES_LIMIT, SERVES_LARGE, SMALL_REQUEST_BYTES,
    cache_pages_for,
};
use crate::store::rules::{SLOTS, TURNS};
use crate::store::tree::{Retired, map_bytes};

/// Copies of each checkpoint record, and label copies before the epoch records. The next three constants
/// are the first blocks of their areas.
pub(super) const COPIES: u64 = 2;
pub(super) const EPOCH_RECORDS: u64 = COPIES;
pub(super) const CHECKPOINT_RECORDS: u64 = EPOCH_RECORDS + TURNS;
pub(super) const MAPS: u64 = CHECKPOINT_RECORDS + TURNS * SLOTS * COPIES;

/// The second copy of the label. Format 3 keeps it for older clients.
pub(super) const OLD_LABEL: u64 = 1;

/// A further label copy from format 3 on, in a block that checkpoint records no longer use. No 64 KiB of
/// corruption can hit both this copy and the first.
pub(super) const LAST_LABEL: u64 = MAPS - 1;

/// The most blocks that 64 KiB of contiguous corruption can touch.
pub(super) const CORRUPT_EXTENT_BLOCKS: u64 = 17;

/// Checkpoint record slots in all block sets.
pub(super) const CHECKPOINT_SLOTS: u64 = TURNS * SLOTS;

/// Only a store with seats has these blocks: two copies of each epoch record, and two blocks per seat for
/// its first claim. The maps follow them.
pub(super) const SEAT_EPOCH_RECORDS: u64 = MAPS;
pub(super) const SEAT_CLAIMS: u64 = SEAT_EPOCH_RECORDS + TURNS * COPIES;
pub(super) const SEATS_END: u64 = SEAT_CLAIMS + 4;

/// An allocation zone must cover the largest single B+tree update.
const ZONE_PAGES_MIN: u32 = 2 * DEPTH_LIMIT as u32 + 8;

/// The lowest request size limit that a label may have.
const REQUEST_BYTES_MIN: usize = 1056;
const HISTORY_BYTES_DEFAULT_MAX: u64 = 256 << 20;

const _: () = assert!(REQUEST_BYTES_MIN <= SMALL_REQUEST_BYTES);

/// Upper bounds for an allocation zone and a log ring. The zone limits the dirty pages. A larger one
/// needs fewer checkpoints, but recovery must redo up to two zones of pages.
#[derive(Clone, Copy)]
struct Scale {
    zone_pages: u32,
    ring_blocks: u32,
}

impl Scale {
    const SMALL: Self = Self {
        zone_pages: 512,
        ring_blocks: 2048,
    };
    const LARGE: Self = Self {
        zone_pages: 3700,
        ring_blocks: 4096,
    };

    const fn limit(format: Format) -> Self {
        match format {
            Format::One => Self {
                zone_pages: 1024,
                ring_blocks: 2048,
            },
            Format::Two | Format::Three | Format::Four => Self {
                zone_pages: 16_384,
                ring_blocks: 16_384,
            },
        }
    }
}

/// The size and the limits of a store. Only a growth or an upgrade changes them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Layout {
    pub(in crate::store) format: Format,
    /// The store was planned for leaders with little memory. Format 1 does not say.
    pub(super) has_small_caches: bool,
    pub(super) has_seats: bool,
    /// The size of the page area.
    pub(in crate::store) pages: u32,
    /// Pages per allocation zone.
    pub(in crate::store) zone_pages: u32,
    /// Blocks per log ring, counting both copies.
    pub(super) ring_blocks: u32,
    /// The longest request.
    pub(in crate::store) request_bytes: u32,
    pub(super) key_bytes: u16,
    pub(super) list_length: u16,
    /// The history may exceed `history_bytes` while the store has free space.
    pub(super) has_elastic_history: bool,
    /// Above this size, the store compacts its history by itself.
    pub(in crate::store) history_bytes: u64,
    /// The first block of the maps, which the rings follow.
    pub(super) maps_from: u32,
    /// The block of page number 0.
    pub(super) pages_from: u32,
    pub(super) retired: Retired,
}

impl Layout {
    /// The blocks that seats add to a store.
    pub const SEAT_BLOCKS: u64 = SEATS_END - MAPS;

    /// Lays out a store that firmware can lead, in at most this many blocks. The longest request is a
    /// 32nd of that.
    ///
    /// # Errors
    /// The number of blocks needed, if there are fewer.
    pub const fn plan(blocks: u64) -> Result<Self, u64> {
        Self::fit_or_needed(blocks, None)
    }

    /// Like [`plan`](Self::plan), for requests of up to `request_bytes`. A server needs that much
    /// memory for them. The length is kept within the fixed limits.
    ///
    /// # Errors
    /// The number of blocks needed, if there are fewer.
    pub const fn plan_for(blocks: u64, request_bytes: usize) -> Result<Self, u64> {
        Self::fit_or_needed(blocks, Some(request_bytes))
    }

    /// The layout for this many blocks, or else the minimum size. A linear search suffices for its few
    /// thousand blocks.
    const fn fit_or_needed(blocks: u64, request_bytes: Option<usize>) -> Result<Self, u64> {
        let mut tried = blocks;
        loop {
            let request_bytes = match request_bytes {
                Some(bytes) => bytes as u64,
                None => (tried / 32).saturating_mul(BLOCK_BYTES as u64),
            };
            match Self::fit(tried, request_bytes, Scale::SMALL, Format::Three) {
                Some(layout) if tried == blocks => return Ok(layout),
                None if tried < u64::MAX => tried += 1,
                _ => return Err(tried),
            }
        }
    }

    /// Converts a new layout to run without a fence. That adds [`SEAT_BLOCKS`](Self::SEAT_BLOCKS), so
    /// call this last.
    #[must_use]
    pub const fn with_seats(self) -> Self {
        let more = if self.has_seats {
            0
        } else {
            Self::SEAT_BLOCKS as u32
        };
        Self {
            has_seats: true,
            maps_from: self.maps_from + more,
            pages_from: self.pages_from + more,
            ..self
        }
    }

    /// The block of page number 0, counted from the start of the store.
    pub(crate) const fn first_page_block(&self) -> u64 {
        self.pages_from as u64
    }

    /// Whether the store has no fence, and only its two seats lead.
    pub const fn has_seats(&self) -> bool {
        self.has_seats
    }

    /// Whether the store was planned without [`for_large_caches`](Self::for_large_caches).
    pub const fn is_for_small_caches(&self) -> bool {
        self.has_small_caches
    }

    /// The layout that fills `blocks`, or `None` if they are too few.
    const fn fit(blocks: u64, request_bytes: u64, scale: Scale, format: Format) -> Option<Self> {
        // An allocation zone and a log ring each get a 64th of the store, within their limits.
        let share = blocks / 64;
        let mut layout = Self {
            format,
            key_bytes: format.key_bytes() as u16,
            list_length: format.list_length() as u16,
            has_elastic_history: matches!(format, Format::Four),
            has_small_caches: true,
            has_seats: false,
            pages: clamp(blocks, 0, PAGES_LIMIT as u64) as u32,
            zone_pages: clamp(share, ZONE_PAGES_MIN as u64, scale.zone_pages as u64) as u32,
            ring_blocks: 0,
            request_bytes: clamp(
                request_bytes,
                REQUEST_BYTES_MIN as u64,
                format.request_bytes() as u64,
            ) as u32,
            history_bytes: 0,
            maps_from: MAPS as u32,
            pages_from: 0,
            retired: Retired::NONE,
        };

        // The rings' end depends on the size of the maps, and so on `pages`, which is still an upper
        // bound here. The maps of the final, smaller page count can only be shorter.
        let ring_blocks = clamp(share, 0, scale.ring_blocks as u64);
        layout.ring_blocks = clamp(ring_blocks, layout.ring_blocks_min() as u64, u64::MAX) as u32;
        layout.pages = clamp(blocks.saturating_sub(layout.rings_end()), 0, PAGES_LIMIT as u64) as u32;
        layout.history_bytes = layout.default_history_bytes();
        layout.with_pages_after_rings()
    }

    /// Puts the pages after the log rings, as in a new store and always in format 1. `None` if invalid.
    pub(super) const fn with_pages_after_rings(mut self) -> Option<Self> {
        if !self.has_valid_sizes() {
            return None;
        }
        self.pages_from = self.rings_end() as u32;
        Some(self)
    }

    const fn default_history_bytes(&self) -> u64 {
        // The same in each format, so that an upgraded store still has the default.
        let share = self.in_second_format().tree_capacity() as u64 * BLOCK_BYTES as u64 / 8;
        clamp(share, 0, HISTORY_BYTES_DEFAULT_MAX)
    }

    const fn has_default_history(&self) -> bool {
        match self.format {
            Format::Four => self.has_elastic_history,
            _ => self.history_bytes == self.default_history_bytes(),
        }
    }

    /// Sets a fixed size for the MVCC history.
    #[must_use]
    pub const fn with_history(self, history_bytes: u64) -> Self {
        Self {
            history_bytes,
            has_elastic_history: false,
            ..self
        }
    }

    /// The same blocks in another format, with the limits of that format.
    const fn in_format(self, format: Format) -> Self {
        Self {
            format,
            key_bytes: format.key_bytes() as u16,
            list_length: format.list_length() as u16,
            request_bytes: clamp(self.request_bytes as u64, 0, format.request_bytes() as u64) as u32,
            has_elastic_history: false,
            ..self
        }
    }

    /// The same new store in format 1, if that can describe it. Tests need such stores.
    #[doc(hidden)]
    pub fn in_first_format(self) -> Option<Self> {
        if self.has_seats {
            return None;
        }
        self.in_format(Format::One).with_pages_after_rings()
    }

    /// The same new store in format 2. Tests need such stores.
    #[doc(hidden)]
    #[must_use]
    pub const fn in_second_format(self) -> Self {
        self.in_format(Format::Two)
    }

    /// The same new store in format 3. Tests need such stores.
    #[doc(hidden)]
    #[must_use]
    pub const fn in_third_format(self) -> Self {
        self.in_format(Format::Three)
    }

    /// The version of the store's format.
    pub const fn version(&self) -> u32 {
        self.format as u32
    }

    /// Whether no upgrade is due. The newest format for firmware is 3.
    pub const fn has_newest_format(&self) -> bool {
        self.version() >= self.newest_format() as u32
    }

    /// Whether the store has [private values](crate::store::Extension::SetPrivate).
    pub const fn has_private_values(&self) -> bool {
        self.version() >= Format::Three as u32
    }

    /// The longest key.
    pub const fn key_bytes(&self) -> usize {
        self.key_bytes as usize
    }

    /// The most compares of a transaction, and the most operations in each of its two lists.
    pub const fn list_length(&self) -> usize {
        self.list_length as usize
    }

    /// Whether the store has format 4. It is a constant `false` without the feature `store-large`,
    /// so firmware has no code that depends on it.
    pub const fn is_large(&self) -> bool {
        SERVES_LARGE && matches!(self.format, Format::Four)
    }

    /// Whether the history may use free space. Otherwise it has a fixed size.
    pub const fn has_elastic_history(&self) -> bool {
        self.is_large() && self.has_elastic_history
    }

    /// The longest request.
    pub const fn request_bytes(&self) -> usize {
        self.request_bytes as usize
    }

    /// The size of the page allocation map. A leader keeps two copies in memory.
    pub const fn map_bytes(&self) -> usize {
        map_bytes(self.pages, self.zone_pages)
    }

    /// The smallest cache that serves this store, in pages: 14 for the smallest store, 17 for 4 MiB,
    /// 20 for 8 MiB, and never more than [`CACHE_PAGES_MIN`](crate::store::CACHE_PAGES_MIN).
    /// Format 4 needs five times as many.
    pub const fn cache_pages_min(&self) -> usize {
        // With the longest keys, an inner page splits at its seventh child, and each half keeps at
        // least three. So a sixth level needs 7 subtrees of 1 + 3 + 9 + 27 pages.
        let mut levels = 5;
        let mut subtree_pages = 40;
        while levels < DEPTH_LIMIT && 7 * subtree_pages < self.tree_capacity() {
            levels = levels + 1;
            subtree_pages = 3 * subtree_pages + 1;
        }
        cache_pages_for(levels) * if self.is_large() { LONG_KEY_CACHE_FACTOR } else { 1 }
    }

    /// Blocks that the store takes.
    pub const fn blocks(&self) -> u64 {
        // In a new store the pages come last. A growth moves the maps and rings behind them.
        if self.maps_from < self.pages_from {
            self.page(self.pages)
        } else {
            self.rings_end()
        }
    }

    /// The quota: the usage above which puts are refused.
    pub const fn capacity_bytes(&self) -> u64 {
        self.used_max() as u64 * BLOCK_BYTES as u64
    }

    /// Whether the sizes are within their limits, and no two areas overlap. A label that fails this counts
    /// as corrupt, so that no write can hit another area.
    pub(super) fn is_valid(&self) -> bool {
        self.has_valid_sizes()
            && u64::from(self.maps_from.min(self.pages_from)) >= if self.has_seats { SEATS_END } else { MAPS }
            && (self.rings_end() <= self.page(0) || self.page(self.pages) <= self.map(0, 0))
    }

    const fn has_valid_sizes(&self) -> bool {
        let limit = Scale::limit(self.format);
        is_within(
            self.request_bytes,
            REQUEST_BYTES_MIN as u32,
            self.format.request_bytes() as u32,
        ) && is_within(self.zone_pages, ZONE_PAGES_MIN, limit.zone_pages)
            && is_within(self.ring_blocks, self.ring_blocks_min(), limit.ring_blocks)
            && is_within(
                self.pages,
                8 * self.zone_pages + 4 * self.record_blocks(),
                PAGES_LIMIT,
            )
    }

    /// The log blocks of the longest record. All formats use format 1's header size, so that any store
    /// can be upgraded in place. The longer header takes at most one of the ring's extra blocks.
    const fn record_blocks(&self) -> u32 {
        (RecordHeader::bytes(Format::One) + self.request_bytes()).div_ceil(LOG_BYTES) as u32
    }

    /// A record is applied only once it is fully appended, and no checkpoint can free its blocks before
    /// that. So the ring must hold both copies of the longest one.
    const fn ring_blocks_min(&self) -> u32 {
        2 * self.record_blocks() + 12
    }

    /// Whether the copies of labels, checkpoint records and log blocks lie far apart.
    pub(super) const fn has_distant_copies(&self) -> bool {
        self.version() >= Format::Three as u32
    }

    /// The lowest page number for the tree. From format 3 on, lower ones hold label and checkpoint copies.
    pub(in crate::store) const fn first_page(&self) -> u32 {
        1 + if self.has_distant_copies() {
            CHECKPOINT_SLOTS as u32
        } else {
            0
        }
    }

    /// The copies of the label. A leader reads only those among the first blocks.
    pub(super) fn labels(&self) -> impl Iterator<Item = u64> + use<> {
        let count = if self.has_distant_copies() { 4 } else { 2 };
        [0, OLD_LABEL, LAST_LABEL, self.page(0)].into_iter().take(count)
    }

    /// The layout that block [`OLD_LABEL`] of a format 3 store presents to releases before 0.4.0. Their
    /// clients find the limits there, and can use the store. Their leaders and tools refuse it, because
    /// its maps lie beyond the volume's end. `None` if the volume is too large for that trick, and in
    /// format 4, where an older gateway would report long keys as missing.
    pub(super) fn for_older_clients(&self, reserved_blocks: u64) -> Option<Self> {
        let shown = Self {
            maps_from: u32::MAX,
            ..self.in_second_format()
        };
        (self.format == Format::Three && shown.blocks() > reserved_blocks).then_some(shown)
    }

    /// The blocks of a checkpoint record's copies. Slots are numbered across all block sets.
    pub(super) const fn checkpoint_copies(&self, slot: u64) -> [u64; COPIES as usize] {
        let first = CHECKPOINT_RECORDS + slot * COPIES;
        if self.has_distant_copies() {
            [first, self.page(1 + slot as u32)]
        } else {
            [first, first + 1]
        }
    }

    /// The tree's capacity in pages. It excludes the four allocation zones, and a fifth for the pages
    /// that the next checkpoint frees.
    pub(in crate::store) const fn tree_capacity(&self) -> u32 {
        self.pages.saturating_sub(
            (TURNS as u32 + 1) * self.zone_pages + self.first_page() + self.retired.page_count(),
        )
    }

    /// No request is logged that may leave a larger tree (S10). That leaves a zone and a half for copied
    /// pages, for the record's result, and for the history of the key that it is changing.
    pub(in crate::store) const fn admitted_pages_max(&self) -> u32 {
        self.tree_capacity() + self.zone_pages / 2
    }

    /// The quota in pages, above which puts are refused. Deletions need the rest for their history.
    pub(in crate::store) const fn used_max(&self) -> u32 {
        self.tree_capacity() / 5 * 4
    }

    /// Copies of each log block.
    pub(super) const fn log_copies(&self) -> u64 {
        match self.format {
            Format::One => 1,
            Format::Two | Format::Three | Format::Four => COPIES,
        }
    }

    /// The log blocks that a ring holds.
    pub(super) const fn ring(&self) -> u64 {
        self.ring_blocks as u64 / self.log_copies()
    }

    /// The most log blocks in one write.
    pub(super) fn batch_blocks(&self) -> u64 {
        (self.ring() / 8).clamp(2, 64)
    }

    /// A checkpoint begins when a recovery would have to read this many log blocks.
    pub(super) fn tail_blocks(&self) -> u64 {
        (self.ring() / 2).min(u64::from(self.zone_pages / 4).max(256))
    }

    pub(super) const fn map_blocks(&self) -> u64 {
        self.map_bytes().div_ceil(MAP_BYTES) as u64
    }

    /// The first block of a checkpoint slot's allocation map. Each slot has its own, so a checkpoint never
    /// overwrites the map that a crash would fall back to (S4).
    pub(super) const fn map(&self, block_set: u64, slot: u64) -> u64 {
        self.maps_from as u64 + (block_set * SLOTS + slot) * self.map_blocks()
    }

    /// The distance from a log block to the next one of the same copy. In format 2, the copies of a
    /// block are neighbours.
    pub(super) const fn log_stride(&self) -> u64 {
        if self.has_distant_copies() {
            1
        } else {
            self.log_copies()
        }
    }

    /// The address of one copy of a log block, and the log blocks left until its ring wraps. With distant
    /// copies, the first copies of all four rings precede the second copies.
    pub(super) const fn log(&self, block_set: u64, number: u64, copy: u64) -> (u64, u64) {
        let index = number % self.ring();
        let offset = if self.has_distant_copies() {
            (copy * TURNS + block_set) * self.ring() + index
        } else {
            block_set * self.ring_blocks as u64 + index * self.log_copies() + copy
        };
        // The rings begin after the last map, where the map of a fifth block set would be.
        (self.map(TURNS, 0) + offset, self.ring() - index)
    }

    pub(super) const fn rings_end(&self) -> u64 {
        self.map(TURNS, 0) + TURNS * self.ring_blocks as u64
    }

    /// The address of a page.
    pub(in crate::store) const fn page(&self, page_no: u32) -> u64 {
        self.pages_from as u64 + page_no as u64
    }
}

const fn is_within(value: u32, low: u32, high: u32) -> bool {
    low <= value && value <= high
}
