//! The page numbers whose blocks held allocation maps and log rings before an online growth.
//!
//! A paused former leader may still write there, so the page allocator never uses them (G2): such
//! a write would destroy a page of the tree.

use core::ops::Range;

use crate::store::limits::{ONLINE_GROWTHS_MAX, SERVES_LARGE};

const RANGES: usize = if SERVES_LARGE { ONLINE_GROWTHS_MAX } else { 0 };
const UNUSED: [u32; 2] = [0; 2];

/// One range per online growth, in ascending order. Zero-sized in firmware builds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::store) struct Retired([[u32; 2]; RANGES]);

impl Retired {
    pub(in crate::store) const NONE: Self = Self([UNUSED; _]);

    pub(in crate::store) fn growths(&self) -> usize {
        self.ranges().count()
    }

    pub(in crate::store) fn ranges(&self) -> impl Iterator<Item = Range<u32>> {
        let used = self.0.iter().take_while(|&&range| range != UNUSED);
        used.map(|&[start, end]| start..end)
    }

    pub(in crate::store) const fn page_count(&self) -> u32 {
        let mut sum: u32 = 0;
        let mut rest: &[[u32; 2]] = &self.0;
        while let [[start, end @ 1..=u32::MAX], others @ ..] = rest {
            sum = sum + (*end - *start);
            rest = others;
        }
        sum
    }

    pub(super) fn contains(&self, page_no: u32) -> bool {
        SERVES_LARGE && self.ranges().any(|range| range.contains(&page_no))
    }

    /// `None` if the list is full, or the range does not follow the others. It may be empty.
    pub(in crate::store) fn with(mut self, range: Range<u32>) -> Option<Self> {
        let index = self.growths();
        let lowest = self.ranges().last().map_or(1, |last| last.end);
        *self.0.get_mut(index)? = [range.start, range.end];
        (lowest <= range.start && range.start <= range.end).then_some(self)
    }
}
