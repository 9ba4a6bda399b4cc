//! A set of *lanes*, the request slots of one client. Firmware's takes one word.

#![allow(
    clippy::modulo_one,
    reason = "only in firmware, where it removes the bounds checks"
)]

use super::limits::WIDE_LANES_MAX;

const WORD_BITS: usize = u64::BITS as usize;
const WORDS: usize = WIDE_LANES_MAX.div_ceil(WORD_BITS);

#[derive(Clone, Copy, Debug)]
pub(super) struct LaneSet([u64; WORDS]);

impl LaneSet {
    pub(super) const EMPTY: Self = Self([0; _]);

    const fn word_of(lane: u8) -> usize {
        lane as usize / WORD_BITS % WORDS
    }

    const fn bit_of(lane: u8) -> u64 {
        1 << (lane as usize % WORD_BITS)
    }

    pub(super) const fn contains(&self, lane: u8) -> bool {
        self.0[Self::word_of(lane)] & Self::bit_of(lane) != 0
    }

    pub(super) const fn insert(&mut self, lane: u8) {
        self.0[Self::word_of(lane)] |= Self::bit_of(lane);
    }

    pub(super) const fn remove(&mut self, lane: u8) {
        self.0[Self::word_of(lane)] &= !Self::bit_of(lane);
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// The first lane from `start` on, wrapping around.
    pub(super) fn first_from(&self, start: u8) -> Option<u8> {
        let mut word = Self::word_of(start);
        let mut bits = self.0[word] & !(Self::bit_of(start) - 1);

        // The last round sees the lanes of the first word that lie below `start`.
        for _ in 0..WORDS {
            if bits == 0 {
                word = (word + 1) % WORDS;
                bits = self.0[word];
            }
        }
        (bits != 0).then(|| (word * WORD_BITS) as u8 + bits.trailing_zeros() as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_next_lane_from_every_start() {
        let last = WIDE_LANES_MAX as u8 - 1;
        for lanes in [&[][..], &[0], &[last], &[3, 63], &[5, last / 2, last - 1]] {
            let mut set = LaneSet::EMPTY;
            for &lane in lanes {
                set.insert(lane);
            }
            assert_eq!(set.len(), lanes.len());

            for start in 0..=last {
                let expected = lanes.iter().find(|&&lane| lane >= start).or(lanes.first());
                assert_eq!(set.first_from(start), expected.copied(), "{lanes:?}, {start}");
                assert_eq!(set.contains(start), lanes.contains(&start));
            }
        }
    }
}
