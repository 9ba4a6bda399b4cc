//! Encodes `Retired` for labels and checkpoint records: the page number ranges that online growth has
//! taken out of use, because they held the old allocation maps and log rings.
//!
//! An earlier leader's delayed write may still land in those blocks, and would destroy a page stored there
//! (G2). So the list is persistent, and every later leader avoids them too.

use crate::store::limits::SERVES_LARGE;
use crate::store::protocol::bytes::{Input, Output};
use crate::store::tree::Retired;

impl Retired {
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
