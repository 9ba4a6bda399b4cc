//! Chooses the quorum region block that a voter overwrites next. Voters have no assigned blocks, because
//! the volume has no member list.
//!
//! A voter writes a random block that does not carry the highest ballot, and avoids blocks where its writes
//! have failed. Every second write goes to a corrupt block, if any. Because a failed write makes a leader
//! appear dead, the owner of a sealed ballot keeps rewriting the same block while at least N carry the
//! ballot. It repairs corrupt blocks only if there are more than K.

use super::seal::Blocks;

/// Chooses a random block outside `carriers` (those that already list the ballot), or any block if none
/// is left. A lone voter thus seals in about `SEAL_BLOCKS` cycles. Blocks that `refused` a write are
/// avoided.
///
/// Half of the choices prefer a `damaged` block. If all did, a block that no write can repair would
/// get every write.
pub(crate) fn choose(carriers: Blocks, damaged: Blocks, refused: Blocks, random: u32) -> usize {
    let repairs = random >> 31 == 0;
    let candidates = [
        if repairs { damaged } else { Blocks::NONE },
        carriers.complement(),
        Blocks::ALL,
    ];
    let set = candidates
        .iter()
        .map(|set| set.and(refused.complement()))
        .find(|set| set.count() > 0)
        .unwrap_or(Blocks::ALL);
    set.nth(random as usize % set.count()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds::REGION_BLOCKS;

    fn blocks(indices: impl IntoIterator<Item = usize>) -> Blocks {
        let mut set = Blocks::NONE;
        for index in indices {
            set.set(index, true);
        }
        set
    }

    #[test]
    fn prefers_blocks_without_the_ballot() {
        for random in 0..1000 {
            let random = random * 4_294_967;
            assert!(choose(blocks(0..60), Blocks::NONE, Blocks::NONE, random) >= 60);
            assert!(choose(Blocks::ALL, Blocks::NONE, Blocks::NONE, random) < REGION_BLOCKS);
        }
    }

    #[test]
    fn chooses_corrupt_block_half_the_time() {
        let damaged = |random| choose(blocks(0..60), blocks([9]), Blocks::NONE, random) == 9;
        assert!((0..1000).all(damaged));
        assert!(!(0..1000).any(|random| damaged(random | 1 << 31)));
    }

    #[test]
    fn avoids_blocks_that_failed_a_write() {
        for random in [0, 1 << 31]
            .into_iter()
            .flat_map(|high| (0..200).map(move |low| high | low))
        {
            let bad = blocks([9, 10]);
            let refused = blocks([9, 61]);
            assert!([10, 60, 62, 63].contains(&choose(blocks(0..60), bad, refused, random)));
            assert_ne!(
                choose(Blocks::ALL, Blocks::NONE, blocks([random as usize % 64]), random),
                random as usize % 64
            );
            assert!(choose(Blocks::NONE, Blocks::NONE, Blocks::ALL, random) < REGION_BLOCKS);
        }
    }
}
