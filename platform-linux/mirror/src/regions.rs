//! The store's blocks, divided into the regions of the write-intent bitmap.

use alloc::collections::BTreeSet;
use core::ops::Range;

/// The index of a region.
pub(crate) type Region = u16;

pub(crate) type Regions = BTreeSet<Region>;

/// The bitmap fits into one block.
pub(crate) const REGIONS_MAX: u64 = 30_720;

/// A region has 1 MiB, unless that would give fewer than these, or more than [`REGIONS_MAX`].
const REGIONS_WANTED: u64 = 128;
const REGION_BLOCKS_MIN: u64 = 4;
const REGION_BLOCKS_USUAL: u64 = 256;

/// Maps blocks to regions. It is a part of the stored format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grid {
    first: u64,
    end: u64,
    region_blocks: u64,
}

impl Grid {
    pub(crate) fn of(store: Range<u64>) -> Self {
        let blocks: u64 = store.end - store.start;
        let wanted: u64 = (blocks / REGIONS_WANTED).clamp(REGION_BLOCKS_MIN, REGION_BLOCKS_USUAL);
        Self {
            first: store.start,
            end: store.end,
            region_blocks: wanted.max(blocks.div_ceil(REGIONS_MAX)).next_power_of_two(),
        }
    }

    pub(crate) fn all(self) -> Range<Region> {
        self.covering(&(self.first..self.end))
    }

    /// The regions that hold any of these blocks.
    pub(crate) fn covering(self, blocks: &Range<u64>) -> Range<Region> {
        let [start, end] = [blocks.start, blocks.end].map(|at| at.clamp(self.first, self.end) - self.first);
        match start < end {
            true => (start / self.region_blocks) as Region..end.div_ceil(self.region_blocks) as Region,
            false => 0..0,
        }
    }

    pub(crate) fn blocks(self, region: Region) -> Range<u64> {
        let start: u64 = self.first + u64::from(region) * self.region_blocks;
        start..self.end.min(start + self.region_blocks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_tile_a_store_of_any_size() {
        for (blocks, region_blocks) in [(9, 4), (4_001, 32), (1 << 19, 256), ((8 << 20) + 1, 512)] {
            let (grid, mut next) = (Grid::of(100..100 + blocks), 100);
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
