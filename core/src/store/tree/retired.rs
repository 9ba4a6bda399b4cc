//! The places that held maps and rings before an online growth. A paused leader may still write
//! there, so they never take a page (G2).

use core::ops::Range;

use crate::store::limits::{ONLINE_GROWTHS_MAX, SERVES_LARGE};
use crate::store::protocol::bytes::{Input, Output};

const RANGES: usize = if SERVES_LARGE { ONLINE_GROWTHS_MAX } else { 0 };
const UNUSED: [u32; 2] = [0; 2];

/// One range for each online growth, in ascending order. Firmware has room for none.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::store) struct Retired([[u32; 2]; RANGES]);

impl Retired {
    pub(in crate::store) const NONE: Self = Self([UNUSED; _]);

    pub(in crate::store) fn growths(&self) -> usize {
        self.ranges().count()
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u32>> {
        let used = self.0.iter().take_while(|&&range| range != UNUSED);
        used.map(|&[start, end]| start..end)
    }

    pub(in crate::store) const fn places(&self) -> u32 {
        let (mut sum, mut rest): (u32, &[[u32; 2]]) = (0, &self.0);
        while let [[start, end @ 1..=u32::MAX], others @ ..] = rest {
            (sum, rest) = (sum + (*end - *start), others);
        }
        sum
    }

    pub(super) fn contains(&self, place: u32) -> bool {
        SERVES_LARGE && self.ranges().any(|range| range.contains(&place))
    }

    /// `None` if the list is full, or the range does not follow the others. It may be empty.
    pub(in crate::store) fn with(mut self, range: Range<u32>) -> Option<Self> {
        let (index, lowest) = (self.growths(), self.ranges().last().map_or(1, |last| last.end));
        *self.0.get_mut(index)? = [range.start, range.end];
        (lowest <= range.start && range.start <= range.end).then_some(self)
    }

    pub(in crate::store) fn encode(&self, out: &mut Output<'_>) {
        if !SERVES_LARGE {
            return;
        }
        out.u8(self.growths() as u8);
        for range in self.ranges() {
            out.u32(range.start).u32(range.end);
        }
    }

    pub(in crate::store) fn decode(input: &mut Input<'_>, pages: u32) -> Option<Self> {
        if !SERVES_LARGE {
            // Firmware needs the label only to refuse the store.
            input.0 = &[];
            return Some(Self::NONE);
        }
        (0..input.u8()?).try_fold(Self::NONE, |retired, _| {
            retired.with(input.u32()?..input.u32().filter(|&end| end <= pages)?)
        })
    }
}
