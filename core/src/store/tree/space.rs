//! The B+tree's page allocator. Each checkpoint saves its *allocation map* together with the tree, so
//! recovery finds both in the same state.
//!
//! A deposed leader's page writes may still land after its successor has started. So a leader cannot take
//! just any free page. It allocates only from its *allocation zone*: a list of free pages that a checkpoint
//! has already reserved for it. Successors see that list, and leave those pages alone (S1).
//!
//! Leaders rotate through four sets of per-leader blocks (*block sets*, [`TURNS`]), and the map starts with
//! one zone for each. Page 0 stands for an empty entry. A bitmap follows, which marks the pages in the tree
//! or in a zone.

use super::{Meter, Retired};
use crate::format::ids::Rid;
use crate::store::large_only::LargeOnly;
use crate::store::rules::TURNS;

const ENTRY_BYTES: usize = 4;

/// Bytes of the map of a store.
pub(in crate::store) const fn map_bytes(pages: u32, zone_pages: u32) -> usize {
    TURNS as usize * zone_pages as usize * ENTRY_BYTES + pages.div_ceil(8) as usize
}

/// Byte `index` of `map` after growing its zones from `old` to `new` entries. The added entries are
/// empty, and the added pages are free.
pub(in crate::store) fn grown_map_byte(map: &[u8], [old, new]: [u32; 2], index: usize) -> u8 {
    let [old_zone, new_zone] = [old, new].map(|entries| entries as usize * ENTRY_BYTES);
    // `map_bytes(0, ..)` is the size of the zones alone, and so the offset of the bitmap.
    let source = match index.checked_sub(map_bytes(0, new)) {
        Some(in_bits) => Some(map_bytes(0, old) + in_bits),
        None => (index % new_zone < old_zone).then(|| index / new_zone * old_zone + index % new_zone),
    };
    source.and_then(|source| map.get(source).copied()).unwrap_or(0)
}

/// The end of the zone to allocate from. MVCC history is freed in write order, so it uses the high end,
/// apart from other pages, and leaves long free runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum ZoneEnd {
    Low,
    High,
}

#[derive(Clone, Debug)]
pub(in crate::store) struct SpaceState {
    /// The valid page numbers are `first..pages`.
    first: u32,
    pages: u32,
    zone_pages: u32,
    retired: Retired,
    /// The unused entries of this leader's zone.
    left: core::ops::Range<usize>,
    /// Where the search for free pages continues.
    cursor: u32,
    /// Pages of the tree.
    pub(in crate::store) used: u32,
    /// The sum of the rows' *charges* (estimated packed sizes, for the quota) in format 4, and whether it
    /// covers all rows yet.
    pub(in crate::store) charged_bytes: u64,
    pub(in crate::store) is_counted: bool,
    pub(in crate::store) young_revisions_dropped: u64,
    /// The usage in pages when the last put was refused.
    pub(in crate::store) refused_at: Option<u32>,
    /// The client that is restoring a backup, and may exceed the quota.
    pub(in crate::store) restorer: LargeOnly<Rid>,
    /// How many more leaves packing may scan without freeing a page. Splits and removals add to it.
    pub(super) pack_budget: u32,
    /// A change has stalled because the zone is too small, and no checkpoint can refill it.
    pub(super) is_exhausted: bool,
}

impl SpaceState {
    pub(in crate::store) const fn new(
        valid: core::ops::Range<u32>,
        zone_pages: u32,
        retired: Retired,
    ) -> Self {
        Self {
            first: valid.start,
            pages: valid.end,
            zone_pages,
            retired,
            left: 0..0,
            cursor: 0,
            used: 0,
            charged_bytes: 0,
            is_counted: false,
            young_revisions_dropped: 0,
            refused_at: None,
            restorer: LargeOnly::NONE,
            pack_budget: u32::MAX,
            is_exhausted: false,
        }
    }
}

pub(in crate::store) struct Space<'a> {
    pub(in crate::store) state: &'a mut SpaceState,
    pub(in crate::store) map: &'a mut [u8],
    pub(in crate::store) meter: LargeOnly<Meter<'a>>,
}

impl Space<'_> {
    /// The zone entries and the bitmap.
    fn split(&mut self) -> (&mut [[u8; ENTRY_BYTES]], &mut [u8]) {
        let (zones, bits) = self.map.split_at_mut(map_bytes(0, self.state.zone_pages));
        (zones.as_chunks_mut().0, bits)
    }

    pub(super) fn is_in_range(&self, page_no: u32) -> bool {
        (self.state.first..self.state.pages).contains(&page_no)
    }

    /// Whether this page is in the tree or in a zone.
    pub(in crate::store) fn is_taken(&mut self, page_no: u32) -> bool {
        self.is_in_range(page_no) && self.split().1[page_no as usize / 8] & 1 << (page_no % 8) != 0
    }

    /// Whether this page is allocated to the tree, and not to a zone.
    pub(in crate::store) fn is_of_tree(&mut self, page_no: u32) -> bool {
        self.is_taken(page_no) && !self.split().0.contains(&page_no.to_le_bytes())
    }

    /// Marks a page as used, while the map is being rebuilt.
    pub(in crate::store) fn restore(&mut self, page_no: u32) {
        self.split().1[page_no as usize / 8] |= 1 << (page_no % 8);
    }

    /// How many pages can be allocated before the next checkpoint.
    pub(super) fn left(&self) -> usize {
        self.state.left.len()
    }

    /// Returns and clears `is_exhausted`.
    pub(in crate::store) fn take_exhaustion(&mut self) -> bool {
        core::mem::take(&mut self.state.is_exhausted)
    }

    /// Allocates a page from this leader's zone.
    pub(super) fn allocate(&mut self, end: ZoneEnd) -> u32 {
        let entry = match end {
            ZoneEnd::Low => self.state.left.next(),
            ZoneEnd::High => self.state.left.next_back(),
        };
        let entry = entry.expect("a change checks its room first");
        self.state.used += 1;
        // The page's bit is already set, so clearing the entry moves it from the zone to the tree. After a
        // crash before the next checkpoint, the saved map still has it in the zone, and nothing leaks.
        u32::from_le_bytes(core::mem::take(&mut self.split().0[entry]))
    }

    /// Frees a page. The last checkpoint's tree may still need its block, so it cannot be allocated until
    /// the next checkpoint adds it to a zone.
    pub(super) fn release(&mut self, page_no: u32) {
        self.state.used = self.state.used.saturating_sub(1);
        self.split().1[page_no as usize / 8] &= !(1 << (page_no % 8));
    }

    /// Empties all zones. Only a test that leaves out a rule does this.
    pub(in crate::store) fn forget_zones(&mut self) {
        let (zones, bits) = self.split();
        for entry in zones {
            let page_no = u32::from_le_bytes(core::mem::take(entry));
            bits[page_no as usize / 8] &= !(u8::from(page_no != 0) << (page_no % 8));
        }
    }

    /// Continues the free page search where this block set's leader left off. That area was searched
    /// longest ago, so it has the most free pages.
    pub(in crate::store) fn resume_search(&mut self, block_set: u64) {
        // A refill appends the pages in the order found, so a zone's last entry is where it stopped.
        let last = (block_set as usize + 1) * self.state.zone_pages as usize - 1;
        self.state.cursor = u32::from_le_bytes(self.split().0[last]) % self.state.pages;
    }

    /// Refills this block set's zone with free pages. They may be written only after the checkpoint with
    /// this map has settled: until then, recovery may start from the previous one, which may use them (S4).
    pub(super) fn refill(&mut self, block_set: u64) {
        let pages = self.state.pages;
        let size = self.state.zone_pages as usize;
        let mut cursor = self.state.cursor;
        let valid = self.state.first..pages;
        let retired = self.state.retired;
        let (zones, bits) = self.split();

        // The other zones keep their entries and their bits, because their leaders' delayed writes may
        // still land there (S1).
        let zone = &mut zones[block_set as usize * size..][..size];
        let mut filled = 0;
        // Keep the entries that were not allocated, and move them to the front.
        for index in 0..size {
            let entry = core::mem::take(&mut zone[index]);
            if valid.contains(&u32::from_le_bytes(entry)) {
                zone[filled] = entry;
                filled += 1;
            }
        }

        // Search at most one lap of the bitmap. In a nearly full store, the zone stays short.
        let mut unseen = i64::from(pages);
        while filled < size && unseen > 0 {
            let byte = &mut bits[cursor as usize / 8];
            let bit = 1 << (cursor % 8);
            // Skip the rest of a byte whose pages are all taken.
            let step = if *byte == u8::MAX { 8 - cursor % 8 } else { 1 };
            // Retired pages held the maps and log rings before an online growth, and are never reused.
            if *byte & bit == 0 && cursor >= valid.start && !retired.contains(cursor) {
                *byte |= bit;
                zone[filled] = cursor.to_le_bytes();
                filled += 1;
            }
            let step = step.min(pages - cursor);
            cursor = (cursor + step) % pages;
            unseen -= i64::from(step);
        }

        let first = block_set as usize * size;
        self.state.left = first..first + filled;
        self.state.cursor = cursor;
    }
}
