//! Packs a 4 KiB election block by leaving out its zeros, so that all blocks fit a 32 KiB chip.
//!
//! Each 64-byte group becomes a bitmap of its nonzero 8-byte words. Each such word follows as a bitmap of
//! its nonzero bytes, and those bytes. Zeroing a byte never lengthens the result, so the block with every
//! field at its maximum bounds all others.

const WORD_BYTES: usize = 8;
const GROUP_WORDS: usize = 8;

type Word = [u8; WORD_BYTES];

/// Returns the packed length, or `None` if `packed` is too short.
pub(super) fn pack(block: &[u8], packed: &mut [u8]) -> Option<usize> {
    let words: &[Word] = block.as_chunks().0;
    let used = words
        .iter()
        .rposition(|word| *word != [0; _])
        .map_or(0, |last| last + 1);

    let mut length: usize = 0;
    let mut group_map: usize = 0;
    let mut push = |packed: &mut [u8], byte: u8| -> Option<usize> {
        *packed.get_mut(length)? = byte;
        length += 1;
        Some(length - 1)
    };

    for (index, word) in words[..used].iter().enumerate() {
        if index % GROUP_WORDS == 0 {
            group_map = push(packed, 0)?;
        }
        if *word == [0; _] {
            continue;
        }

        packed[group_map] |= 1 << (index % GROUP_WORDS);
        let word_map = push(packed, 0)?;
        for (bit, &byte) in word.iter().enumerate() {
            if byte != 0 {
                packed[word_map] |= 1 << bit;
                push(packed, byte)?;
            }
        }
    }
    Some(length)
}

/// Returns `None` if `packed` is malformed.
pub(super) fn unpack(packed: &[u8], block: &mut [u8]) -> Option<()> {
    block.fill(0);
    let mut input: core::slice::Iter<'_, u8> = packed.iter();
    let mut at: usize = 0;
    while let Some(group_map) = input.next() {
        for word in 0..GROUP_WORDS {
            let mut word_map = if group_map >> word & 1 == 1 {
                *input.next()?
            } else {
                0
            };
            while word_map != 0 {
                *block.get_mut(at + word_map.trailing_zeros() as usize)? = *input.next()?;
                word_map &= word_map - 1;
            }
            at += WORD_BYTES;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use ostrakon_core::bounds::BLOCK_BYTES;

    use super::super::frame::PAYLOAD_AT;
    use super::super::layout::{
        DOORBELL_FRAME_BYTES, FENCE_PARAM_BYTES_MAX, LOG_ENTRIES_MAX, REGION_FRAME_BYTES, SMALL_FRAME_BYTES,
    };
    use super::*;

    /// The offset and length of bytes that can be nonzero, from `docs/internals/formats.md`. A term has at
    /// most 7 such bytes.
    type Fields = [(usize, usize)];

    const HEADER: &Fields = &[(0, 9), (10, 1), (32, 1)];
    const ENTRY: &Fields = &[(0, 7), (8, 8), (40, 1), (67, 1), (68, FENCE_PARAM_BYTES_MAX)];

    fn longest_frame(fields: &Fields, log_at: usize, entries: u8) -> usize {
        let mut block: [u8; BLOCK_BYTES] = [0; _];
        let mut fill = |base: usize, fields: &Fields| {
            for &(at, length) in fields {
                block[base + at..][..length].fill(0xff);
            }
        };
        fill(0, HEADER);
        fill(0, fields);
        for entry in 0..usize::from(entries) {
            fill(log_at + 108 * entry, ENTRY);
        }
        let [mut packed, mut unpacked]: [[u8; BLOCK_BYTES]; 2] = [[1; _]; _];
        let length = pack(&block, &mut packed).unwrap();
        assert_eq!(unpack(&packed[..length - 1], &mut unpacked), None);
        assert_eq!(unpack(&packed[..length], &mut unpacked), Some(()));
        assert_eq!(unpacked, block);
        assert_eq!(pack(&block, &mut packed[..length - 1]), None);
        PAYLOAD_AT + length
    }

    #[test]
    fn longest_block_of_each_kind_fits_its_frame() {
        let vote: &Fields = &[(64, 8), (96, 67)];
        assert!(longest_frame(vote, 208, LOG_ENTRIES_MAX) <= REGION_FRAME_BYTES);
        assert!(longest_frame(vote, 208, LOG_ENTRIES_MAX + 1) > REGION_FRAME_BYTES);
        let superblock: &Fields = &[(64, 49), (136, 4), (144, 1), (152, 1), (160, 1), (184, 1)];
        assert!(longest_frame(superblock, 232, 1) <= SMALL_FRAME_BYTES);
        assert!(longest_frame(&[(64, 24)], 0, 0) <= DOORBELL_FRAME_BYTES);
    }
}
