//! Divides the store's blocks into *regions*, each with one bit in the write-intent bitmap (C11).
//!
//! The replica marks a region before writing to it, so that a resync need only compare the marked ones. The
//! leader also plans its scrubs by region. If a block ever moved to another region, stored marks would name
//! the wrong blocks, and a resync would skip a write.

use alloc::collections::BTreeSet;
use core::ops::Range;

/// The index of a region.
pub(crate) type Region = u16;

pub(crate) type Regions = BTreeSet<Region>;

/// The bitmap fits into one block.
pub(crate) const REGIONS_MAX: u64 = 30_720;

/// A region is normally 1 MiB. It shrinks to give a small store about this many, and grows to fit a large
/// store into the bitmap.
const REGIONS_WANTED: u64 = 128;
const REGION_BLOCKS_MIN: u64 = 4;
const REGION_BLOCKS_USUAL: u64 = 256;

/// Regions reserved for blocks that online growth adds.
const ADDED_REGIONS_MIN: u64 = 2_048;

/// The upper bound on a store's size: 33 GiB.
const STORE_BLOCKS_MAX: u64 = 33 << 18;

/// Maps blocks to regions. It is a part of the stored format. No block changes its region when the
/// store grows, so the marks stay valid (C15).
#[derive(Clone, Copy, Debug)]
pub(crate) struct RegionMap {
    first: u64,
    end: u64,
    region_blocks: u64,
    /// The number of regions that cover the size in the superblock. Later ones have `added_blocks` each.
    base_regions: u64,
    added_blocks: u64,
}

impl RegionMap {
    pub(crate) fn of(store: Range<u64>) -> Self {
        let blocks = store.end - store.start;
        let wanted = (blocks / REGIONS_WANTED).clamp(REGION_BLOCKS_MIN, REGION_BLOCKS_USUAL);
        let region_blocks = wanted
            .max(blocks.div_ceil(REGIONS_MAX - ADDED_REGIONS_MIN))
            .next_power_of_two();
        let base_regions = blocks.div_ceil(region_blocks);
        let addable = STORE_BLOCKS_MAX.saturating_sub(blocks);
        Self {
            first: store.start,
            end: store.end,
            region_blocks,
            base_regions,
            added_blocks: addable.div_ceil(REGIONS_MAX - base_regions).next_power_of_two(),
        }
    }

    /// Extends the map to end at block `extent`. Existing blocks keep their regions.
    pub(crate) fn extended(self, extent: u64) -> Self {
        let end = self.end.max(extent.min(self.first + STORE_BLOCKS_MAX));
        Self { end, ..self }
    }

    pub(crate) const fn store(self) -> Range<u64> {
        self.first..self.end
    }

    pub(crate) fn all(self) -> Range<Region> {
        self.covering(&self.store())
    }

    /// The regions that hold any of these blocks.
    pub(crate) fn covering(self, blocks: &Range<u64>) -> Range<Region> {
        let [start, end] = [blocks.start, blocks.end].map(|at| at.clamp(self.first, self.end));
        if start < end {
            self.region_of(start)..self.region_of(end - 1) + 1
        } else {
            0..0
        }
    }

    pub(crate) fn blocks(self, region: Region) -> Range<u64> {
        self.start_of(region.into())..self.end.min(self.start_of(u64::from(region) + 1))
    }

    fn region_of(self, at: u64) -> Region {
        match at.checked_sub(self.start_of(self.base_regions)) {
            None => ((at - self.first) / self.region_blocks) as Region,
            Some(added) => (self.base_regions + added / self.added_blocks) as Region,
        }
    }

    fn start_of(self, region: u64) -> u64 {
        let base = region.min(self.base_regions);
        self.first + base * self.region_blocks + (region - base) * self.added_blocks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_preserves_region_mapping_and_covers_new_blocks() {
        for blocks in [9, 4_001, 1 << 19, 28_672 * 256, 8 << 20] {
            let old = RegionMap::of(100..100 + blocks);
            let grown = old.extended(u64::MAX);
            let mut next = 100;
            assert!(u64::from(grown.all().end) <= REGIONS_MAX);
            assert!(
                old.all()
                    .all(|region| grown.covering(&old.blocks(region)) == (region..region + 1))
            );
            for region in grown.all() {
                assert_eq!(grown.covering(&grown.blocks(region)), region..region + 1);
                assert_eq!(grown.blocks(region).start, next);
                next = grown.blocks(region).end;
            }
            assert_eq!(next, 100 + STORE_BLOCKS_MAX);
        }
    }

    #[test]
    fn regions_tile_a_store_of_any_size() {
        for (blocks, region_blocks) in [(9, 4), (4_001, 32), (1 << 19, 256), ((8 << 20) + 1, 512)] {
            let grid = RegionMap::of(100..100 + blocks);
            let mut next = 100;
            assert_eq!(grid.region_blocks, region_blocks);
            assert!(u64::from(grid.all().end) <= REGIONS_MAX);
            for region in grid.all() {
                assert_eq!(grid.covering(&grid.blocks(region)), region..region + 1);
                assert_eq!(grid.blocks(region).start, next);
                next = grid.blocks(region).end;
            }
            assert_eq!(next, 100 + blocks);
        }
    }
}
