//! Poly1305 (RFC 8439) with words of 64 bits. The crate `poly1305` has only words of 32 bits, and
//! vector code that is slower still for one frame. No branch and no index depends on a secret.

use crate::format::wire::TAG_BYTES;

const BLOCK_BYTES: usize = 16;

/// The bits of `r` that the RFC keeps. They keep the products below from overflowing.
const CLAMP: u128 = 0x0fff_fffc_0fff_fffc_0fff_fffc_0fff_ffff;

pub(super) struct Poly1305 {
    r: u128,
    s: u128,
    /// The sum modulo 2^130 - 5 is `high * 2^128 + low`. Between two blocks, `high` is at most 4.
    low: u128,
    high: u64,
}

const fn times(one: u64, other: u64) -> u128 {
    one as u128 * other as u128
}

const fn words(number: u128) -> (u64, u64) {
    (number as u64, (number >> u64::BITS) as u64)
}

impl Poly1305 {
    pub(super) const fn new([r, s]: [[u8; BLOCK_BYTES]; 2]) -> Self {
        Self {
            r: u128::from_le_bytes(r) & CLAMP,
            s: u128::from_le_bytes(s),
            low: 0,
            high: 0,
        }
    }

    /// Takes a text, and zeros up to the end of its last block.
    pub(super) fn add_padded(&mut self, text: &[u8]) {
        let (blocks, rest) = text.as_chunks::<BLOCK_BYTES>();
        blocks
            .iter()
            .for_each(|block| self.add(u128::from_le_bytes(*block)));
        if !rest.is_empty() {
            let mut block = [0; BLOCK_BYTES];
            block[..rest.len()].copy_from_slice(rest);
            self.add(u128::from_le_bytes(block));
        }
    }

    /// Adds a block with bit 128 set, and multiplies the sum by `r`.
    #[inline]
    pub(super) fn add(&mut self, block: u128) {
        let (low, carry) = self.low.overflowing_add(block);
        let ((h0, h1), h2) = (words(low), self.high + 1 + u64::from(carry));
        let (r0, r1) = words(self.r);
        // 2^130 is 5, and 4 divides r1. So r1 * 2^128 is r1 * 5 / 4.
        let folded = r1 + (r1 >> 2);
        let (d0, carry) = words(times(h0, r0) + times(h1, folded));
        let (d1, carry) = words(times(h0, r1) + times(h1, r0) + u128::from(h2 * folded) + u128::from(carry));
        let d2 = h2 * r0 + carry;
        let product = u128::from(d1) << u64::BITS | u128::from(d0);
        let (low, carry) = product.overflowing_add(((d2 >> 2) * 5).into());
        (self.low, self.high) = (low, (d2 & 3) + u64::from(carry));
    }

    pub(super) fn tag(self) -> [u8; TAG_BYTES] {
        // The sum is below twice the prime. It has reached the prime if 5 more reach bit 130.
        let (_, carry) = self.low.overflowing_add(5);
        let excess = core::hint::black_box((self.high + u64::from(carry)) >> 2);
        self.low
            .wrapping_add((excess * 5).into())
            .wrapping_add(self.s)
            .to_le_bytes()
    }
}

#[cfg(test)]
mod tests {
    use poly1305::universal_hash::{KeyInit, UniversalHash};

    use super::*;

    fn assert_agrees(key: [[u8; BLOCK_BYTES]; 2], text: &[u8]) {
        let mut ours = Poly1305::new(key);
        let mut theirs = poly1305::Poly1305::new_from_slice(key.as_flattened()).unwrap();
        ours.add_padded(text);
        theirs.update_padded(text);
        assert_eq!(ours.tag()[..], theirs.finalize()[..], "{key:x?} {text:x?}");
    }

    #[test]
    fn any_text_has_the_tag_of_the_library() {
        arbtest::arbtest(|random| {
            assert_agrees(random.arbitrary()?, random.arbitrary()?);
            Ok(())
        });
    }

    /// Random texts almost never make a long carry, or a sum near the prime.
    #[test]
    fn extreme_numbers_have_the_tag_of_the_library() {
        const WORD: u128 = 1 << u64::BITS;
        let small = [0, 1, 2, 3, 4, 5, 6, WORD - 1, WORD, u128::MAX / 2];
        let both = small.map(|number| [number, !number].map(u128::to_le_bytes));
        let edges = both.as_flattened();
        for r in [
            0,
            1,
            2,
            4,
            4 * WORD,
            4 * WORD + 1,
            WORD - 1,
            !(WORD - 1),
            u128::MAX,
        ] {
            for choice in 0..edges.len().pow(3) {
                let blocks = [0, 1, 2].map(|at| edges[choice / edges.len().pow(at) % edges.len()]);
                for count in 1..=blocks.len() {
                    assert_agrees([r.to_le_bytes(), blocks[2]], blocks[..count].as_flattened());
                }
            }
        }
    }
}
