//! ChaCha20-Poly1305 (RFC 8439) of one frame, for processors with vector registers.
//!
//! They make four blocks of the key stream in the time of one. `chacha20poly1305` asks for the key
//! of the tag and for the last blocks one by one. This module asks for all blocks in one call.

use core::hint::black_box;

use chacha20::cipher::StreamCipher;
use chacha20::{ChaCha20, KeyIvInit};

use super::Broken;
use super::suite::{Key, nonce};
use super::tag::Poly1305;
use crate::bounds::MESSAGE_BYTES_MAX;
use crate::format::wire::TAG_BYTES;

/// A block of the key stream. The first one begins with the key of the tag.
const STREAM_BLOCK_BYTES: usize = 64;

/// The blocks that are made at once.
const STRIDE_BYTES: usize = 4 * STREAM_BLOCK_BYTES;

const STREAM_BYTES_MAX: usize = (STREAM_BLOCK_BYTES + MESSAGE_BYTES_MAX).next_multiple_of(STRIDE_BYTES);

struct KeyStream([u8; STREAM_BYTES_MAX]);

impl KeyStream {
    fn fill(&mut self, key: &Key, number: u64, text_bytes: usize) {
        let length = (STREAM_BLOCK_BYTES + text_bytes).next_multiple_of(STRIDE_BYTES);
        ChaCha20::new(key.into(), &nonce(number).into()).write_keystream(&mut self.0[..length]);
    }

    fn mask(&self, text: &mut [u8]) {
        let masks = &self.0[STREAM_BLOCK_BYTES..][..text.len()];
        text.iter_mut().zip(masks).for_each(|(byte, mask)| *byte ^= mask);
    }

    /// A frame has no associated data, so the first of the two lengths is 0.
    fn tag(&self, encrypted: &[u8]) -> [u8; TAG_BYTES] {
        let (halves, _) = self.0.as_chunks();
        let mut mac = Poly1305::new([halves[0], halves[1]]);
        mac.add_padded(encrypted);
        mac.add((encrypted.len() as u128) << u64::BITS);
        mac.tag()
    }
}

/// Encrypts a text in place. The tag goes into the last bytes.
pub(super) fn seal(key: &Key, number: u64, text_and_tag: &mut [u8]) {
    let (text, tag) = text_and_tag.split_at_mut(text_and_tag.len() - TAG_BYTES);
    let mut stream = KeyStream([0; _]);
    stream.fill(key, number, text.len());
    stream.mask(text);
    tag.copy_from_slice(&stream.tag(text));
}

/// Verifies the tag in constant time, and only then decrypts the text in place.
pub(super) fn open(key: &Key, number: u64, text_and_tag: &mut [u8]) -> Result<(), Broken> {
    let (text, tag) = text_and_tag.split_last_chunk_mut::<TAG_BYTES>().ok_or(Broken)?;
    let mut stream = KeyStream([0; _]);
    stream.fill(key, number, text.len());
    // All bytes go into one word before anything is decided.
    let difference = u128::from_le_bytes(stream.tag(text)) ^ u128::from_le_bytes(*tag);
    if black_box(difference as u64 | (difference >> u64::BITS) as u64) != 0 {
        return Err(Broken);
    }
    stream.mask(text);
    Ok(())
}

#[cfg(test)]
mod tests {
    use noise_protocol::Cipher;

    use super::super::suite::ChaChaPoly;
    use super::*;

    #[test]
    fn each_length_has_the_bytes_of_the_library_and_no_changed_frame_opens() {
        let plain: [u8; MESSAGE_BYTES_MAX] = core::array::from_fn(|at| (at * 7) as u8);
        for length in TAG_BYTES..=MESSAGE_BYTES_MAX {
            let key: Key = core::array::from_fn(|at| (at + length) as u8);
            let number = u64::MAX / length as u64;
            let (mut ours, mut theirs) = (plain, plain);
            seal(&key, number, &mut ours[..length]);
            ChaChaPoly::encrypt_in_place(&key, number, &[], &mut theirs, length - TAG_BYTES);
            assert_eq!(ours, theirs, "{length}");
            for at in [0, length / 2, length - 1] {
                let mut changed = theirs;
                changed[at] ^= 1;
                assert!(open(&key, number, &mut changed[..length]).is_err());
            }
            assert!(open(&key, number + 1, &mut ours[..length]).is_err());
            assert!(open(&key, number, &mut ours[..length]).is_ok());
            assert_eq!(ours[..length - TAG_BYTES], plain[..length - TAG_BYTES]);
        }
    }
}
