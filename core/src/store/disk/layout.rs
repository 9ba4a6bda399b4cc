//! Where the parts of a store lie. Blocks count from the first block of the store.

use super::blocks::{LOG_BYTES, MAP_BYTES};
use super::log::RecordHead;
use crate::bounds::BLOCK_BYTES;
use crate::store::limits::{DEPTH_LIMIT, PAGES_LIMIT, REQUEST_BYTES_LIMIT, SMALL_REQUEST_BYTES};
use crate::store::rules::{SLOTS, TURNS};
use crate::store::tree::map_bytes;

/// Copies of the label, and of each root.
pub(super) const COPIES: u64 = 2;
pub(super) const MARKERS: u64 = COPIES;
pub(super) const ROOTS: u64 = MARKERS + TURNS;
pub(super) const MAPS: u64 = ROOTS + TURNS * SLOTS * COPIES;

/// A zone has room for the largest change of the tree.
const ZONE_PAGES_MIN: u32 = 2 * DEPTH_LIMIT as u32 + 8;

/// The zone limits the dirty pages. A recovery changes the pages of up to two zones again.
const ZONE_PAGES_PLANNED: u32 = 512;
const ZONE_PAGES_MAX: u32 = 1024;

const RING_BLOCKS_MAX: u32 = 2048;
const HISTORY_BYTES_DEFAULT_MAX: u64 = 256 << 20;

/// The size and the limits of a store. They are fixed when it is formatted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Layout {
    /// Places for pages of the tree.
    pub(in crate::store) pages: u32,
    /// Places in the zone of each turn.
    pub(in crate::store) zone_pages: u32,
    /// Blocks in the log ring of each turn.
    pub(in crate::store) ring_blocks: u32,
    /// The longest request.
    pub(in crate::store) request_bytes: u32,
    /// Above this size, the store compacts its history by itself.
    pub(in crate::store) history_bytes: u64,
}

impl Layout {
    /// Lays out a store in at most this many blocks. The longest request is a 32nd of that.
    ///
    /// # Errors
    /// The number of blocks needed, if there are fewer.
    pub fn plan(blocks: u64) -> Result<Self, u64> {
        let share = |blocks: u64| (blocks / 32).saturating_mul(BLOCK_BYTES as u64);
        or_needed(blocks, |blocks| {
            Self::fit(blocks, share(blocks).try_into().unwrap_or(usize::MAX))
        })
    }

    /// Like [`plan`](Self::plan), for requests of up to `request_bytes`. A server needs that much
    /// memory for them. The length is kept within the fixed limits.
    ///
    /// # Errors
    /// The number of blocks needed, if there are fewer.
    pub fn plan_for(blocks: u64, request_bytes: usize) -> Result<Self, u64> {
        or_needed(blocks, |blocks| Self::fit(blocks, request_bytes))
    }

    fn fit(blocks: u64, request_bytes: usize) -> Option<Self> {
        let share = u32::try_from(blocks / 64).unwrap_or(u32::MAX);
        let mut layout = Self {
            pages: blocks.min(PAGES_LIMIT.into()) as u32,
            zone_pages: share.clamp(ZONE_PAGES_MIN, ZONE_PAGES_PLANNED),
            ring_blocks: 0,
            request_bytes: request_bytes.clamp(SMALL_REQUEST_BYTES, REQUEST_BYTES_LIMIT) as u32,
            history_bytes: 0,
        };
        layout.ring_blocks = share.min(RING_BLOCKS_MAX).max(layout.ring_blocks_min());
        layout.pages = blocks.checked_sub(layout.page(0))?.min(PAGES_LIMIT.into()) as u32;
        let history_bytes = u64::from(layout.room()) * BLOCK_BYTES as u64 / 8;
        layout.history_bytes = history_bytes.min(HISTORY_BYTES_DEFAULT_MAX);
        layout.is_valid().then_some(layout)
    }

    /// The same layout with another size of the history.
    #[must_use]
    pub const fn with_history(self, history_bytes: u64) -> Self {
        Self {
            history_bytes,
            ..self
        }
    }

    /// The longest request.
    pub const fn request_bytes(&self) -> usize {
        self.request_bytes as usize
    }

    /// Bytes of the map of used pages. A server keeps it twice in memory.
    pub const fn map_bytes(&self) -> usize {
        map_bytes(self.pages, self.zone_pages)
    }

    /// Blocks that the store takes.
    pub const fn blocks(&self) -> u64 {
        self.page(self.pages)
    }

    /// Bytes of pages above which puts are refused.
    pub const fn capacity_bytes(&self) -> u64 {
        self.used_max() as u64 * BLOCK_BYTES as u64
    }

    pub(super) fn is_valid(&self) -> bool {
        (SMALL_REQUEST_BYTES..=REQUEST_BYTES_LIMIT).contains(&self.request_bytes())
            && (ZONE_PAGES_MIN..=ZONE_PAGES_MAX).contains(&self.zone_pages)
            && (self.ring_blocks_min()..=RING_BLOCKS_MAX).contains(&self.ring_blocks)
            && (8 * self.zone_pages + 4 * self.record_blocks()..=PAGES_LIMIT).contains(&self.pages)
    }

    const fn record_blocks(&self) -> u32 {
        (RecordHead::BYTES + self.request_bytes()).div_ceil(LOG_BYTES) as u32
    }

    const fn ring_blocks_min(&self) -> u32 {
        2 * self.record_blocks() + 12
    }

    /// The most pages that the tree can have. The rest is for the zones, and for the pages that the
    /// next checkpoint frees.
    pub(in crate::store) const fn room(&self) -> u32 {
        self.pages
            .saturating_sub((TURNS as u32 + 1) * self.zone_pages + 1)
    }

    /// Above this many pages, puts are refused. Deletions need the rest for their history.
    pub(in crate::store) const fn used_max(&self) -> u32 {
        self.room() / 5 * 4
    }

    /// The most log blocks in one write.
    pub(super) fn batch_blocks(&self) -> u64 {
        (self.ring_blocks / 8).clamp(2, 64).into()
    }

    /// A checkpoint begins when a recovery would have to read this many log blocks.
    pub(super) fn tail_blocks(&self) -> u64 {
        (self.ring_blocks / 2).min(256).into()
    }

    pub(super) const fn map_blocks(&self) -> u64 {
        self.map_bytes().div_ceil(MAP_BYTES) as u64
    }

    /// The first block of the map that belongs to a root slot.
    pub(super) const fn map(&self, turn: u64, slot: u64) -> u64 {
        MAPS + (turn * SLOTS + slot) * self.map_blocks()
    }

    /// The place of a log block, and the number of blocks from there to the end of its ring.
    pub(super) const fn log(&self, turn: u64, number: u64) -> (u64, u64) {
        let ring = self.ring_blocks as u64;
        (
            self.map(TURNS, 0) + turn * ring + number % ring,
            ring - number % ring,
        )
    }

    pub(in crate::store) const fn page(&self, place: u32) -> u64 {
        self.log(TURNS, 0).0 + place as u64
    }
}

/// The first copy of a root.
pub(super) const fn root(turn: u64, slot: u64) -> u64 {
    ROOTS + (turn * SLOTS + slot) * COPIES
}

/// The layout for this many blocks, or the fewest blocks that have one. These are some thousand.
fn or_needed(blocks: u64, fit: impl Fn(u64) -> Option<Layout>) -> Result<Layout, u64> {
    fit(blocks).ok_or_else(|| {
        (blocks..u64::MAX)
            .find(|&more| fit(more).is_some())
            .unwrap_or(u64::MAX)
    })
}
