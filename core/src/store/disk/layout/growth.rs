//! Plans the layout for offline and online growth. B+tree pages stay where they are, and the allocation
//! maps and log rings move to the end of the enlarged page area.
//!
//! Online, an earlier leader's writes may still land in the old maps and rings. Those blocks are therefore
//! *retired* instead of becoming pages (G2). Offline, no such write exists, and they are reused.

use super::{CORRUPT_EXTENT_BLOCKS, Layout};
use crate::store::limits::{PAGES_LIMIT, SERVES_LARGE};
use crate::store::tree::Retired;

impl Layout {
    /// This layout grown to `blocks`, with the allocation zone, log ring and request sizes of `like`.
    /// Pages contain their own address, so they stay, and the maps and rings move after them. `None` if
    /// that adds no capacity.
    pub fn grown(&self, blocks: u64, like: &Self) -> Option<Self> {
        self.grown_around(Retired::NONE, blocks, like)
    }

    /// Like [`grown`](Self::grown), for [`Store::grow`](crate::store::Store::grow). The present maps
    /// and rings stay reserved, so this needs more blocks. Only format 4 grows online.
    pub fn grown_online(&self, blocks: u64, like: &Self) -> Option<Self> {
        // Allocation zones must not shrink: an earlier leader's writes may still land in its zone (S1).
        let zone_pages = like.zone_pages.max(self.zone_pages);
        self.grown_around(self.retiring()?, blocks, &Self { zone_pages, ..*like })
            .filter(|grown| grown.can_follow(self))
    }

    /// The same blocks with a higher request limit, if the rings hold it.
    pub fn with_longer_requests(self, bytes: usize) -> Option<Self> {
        (self.request_bytes() < bytes && bytes <= self.request_bytes_in_place()).then_some(Self {
            request_bytes: bytes as u32,
            ..self
        })
    }

    /// The online growths since the store was created, or last grew offline.
    pub fn online_growths(&self) -> usize {
        self.retired.growths()
    }

    /// Whether a volume with these reserved blocks can have this store. An online growth leaves the
    /// superblock alone, because a late write could undo the change.
    pub(in crate::store) fn fits(&self, reserved_blocks: u64) -> bool {
        self.blocks() <= reserved_blocks
            || (SERVES_LARGE && self.online_growths() > 0)
            || !self.is_supported()
    }

    /// Whether both layouts keep checkpoint records, epoch records and pages at the same addresses.
    pub(in crate::store) fn is_same_store(&self, other: &Self) -> bool {
        self.is_large()
            && other.is_large()
            && (self.pages_from, self.has_seats) == (other.pages_from, other.has_seats)
    }

    /// Whether an online growth leads here from `old`: no block changes its role (G2), and each
    /// request that a client may send again still fits.
    pub(in crate::store) fn can_follow(&self, old: &Self) -> bool {
        self.is_same_store(old)
            && old.retiring() == Some(self.retired)
            && self.page(self.pages) > old.blocks()
            && self.maps_from > self.pages_from
            && self.zone_pages >= old.zone_pages
            && self.request_bytes >= old.request_bytes
    }

    /// The retired ranges, plus everything after the page area, which is empty until the first growth.
    fn retiring(&self) -> Option<Retired> {
        let end = u32::try_from(self.blocks() - self.page(0)).ok()?;
        self.retired.with(self.pages..end)
    }

    fn grown_around(&self, retired: Retired, blocks: u64, like: &Self) -> Option<Self> {
        // Repair needs the map to recover from a corrupt inner page, so one corrupt extent must not hit both.
        let gap = if self.has_distant_copies() {
            CORRUPT_EXTENT_BLOCKS
        } else {
            0
        };
        let left = blocks.checked_sub(u64::from(self.pages_from) + gap)?;

        let mut grown = Self {
            pages: left.min(PAGES_LIMIT.into()) as u32,
            maps_from: 0,
            retired,
            pages_from: self.pages_from,
            has_seats: self.has_seats,
            key_bytes: self.key_bytes,
            list_length: self.list_length,
            has_elastic_history: self.has_elastic_history,
            ..like.in_format(self.format)
        };

        grown.pages = left.checked_sub(grown.rings_end())?.min(PAGES_LIMIT.into()) as u32;
        grown.maps_from = grown.pages_from.checked_add(grown.pages + gap as u32)?;
        grown.history_bytes = if self.has_default_history() {
            grown.default_history_bytes()
        } else {
            self.history_bytes
        };

        (grown.is_valid() && grown.pages >= self.pages && grown.tree_capacity() > self.tree_capacity())
            .then_some(grown)
    }
}
