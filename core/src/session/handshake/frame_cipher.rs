//! Selects the ChaCha20-Poly1305 implementation for `Channel`, by the `ring` feature.
//!
//! Both produce the same bytes. *Seal* has its AEAD meaning here, unrelated to the election's seal.

pub(super) use chosen::{open, seal};

use super::Broken;
use super::suite::Key;
use crate::format::wire::TAG_BYTES;

#[cfg(not(feature = "ring"))]
mod chosen {
    use noise_protocol::Cipher;

    use super::super::suite::ChaChaPoly;
    use super::{Broken, Key, TAG_BYTES};

    /// Encrypts a text in place. The tag goes into the last bytes.
    pub(in super::super) fn seal(key: &Key, number: u64, text_and_tag: &mut [u8]) {
        ChaChaPoly::encrypt_in_place(key, number, &[], text_and_tag, text_and_tag.len() - TAG_BYTES);
    }

    /// Verifies the tag, and decrypts the text in place.
    pub(in super::super) fn open(key: &Key, number: u64, text_and_tag: &mut [u8]) -> Result<(), Broken> {
        ChaChaPoly::decrypt_in_place(key, number, &[], text_and_tag, text_and_tag.len())
            .map_or(Err(Broken), |_| Ok(()))
    }
}

#[cfg(feature = "ring")]
mod chosen {
    use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

    use super::super::suite::nonce;
    use super::{Broken, Key, TAG_BYTES};

    /// ring's key has over 500 bytes, so no connection keeps one.
    fn cipher(key: &Key) -> LessSafeKey {
        match UnboundKey::new(&CHACHA20_POLY1305, &key.0) {
            Ok(key) => LessSafeKey::new(key),
            Err(_) => unreachable!("the key has the length of this cipher"),
        }
    }

    pub(in super::super) fn seal(key: &Key, number: u64, text_and_tag: &mut [u8]) {
        let (text, tag) = text_and_tag.split_at_mut(text_and_tag.len() - TAG_BYTES);
        let nonce = Nonce::assume_unique_for_key(nonce(number));
        match cipher(key).seal_in_place_separate_tag(nonce, Aad::empty(), text) {
            Ok(made) => tag.copy_from_slice(made.as_ref()),
            Err(_) => unreachable!("only texts of 256 GiB are too long"),
        }
    }

    pub(in super::super) fn open(key: &Key, number: u64, text_and_tag: &mut [u8]) -> Result<(), Broken> {
        let nonce = Nonce::assume_unique_for_key(nonce(number));
        let opened = cipher(key).open_in_place(nonce, Aad::empty(), text_and_tag);
        opened.map_or(Err(Broken), |_| Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use noise_protocol::Cipher;

    use super::super::suite::{ChaChaPoly, Sensitive};
    use super::*;
    use crate::bounds::MESSAGE_BYTES_MAX;

    #[test]
    fn matches_portable_cipher_and_rejects_tampering() {
        let plain: [u8; MESSAGE_BYTES_MAX] = core::array::from_fn(|at| (at * 7) as u8);
        for length in TAG_BYTES..=MESSAGE_BYTES_MAX {
            let key = Sensitive(core::array::from_fn(|at| (at + length) as u8));
            let number = u64::MAX / length as u64;
            let mut chosen = plain;
            let mut portable = plain;
            seal(&key, number, &mut chosen[..length]);
            ChaChaPoly::encrypt_in_place(&key, number, &[], &mut portable, length - TAG_BYTES);
            assert_eq!(chosen, portable, "{length}");
            for at in [0, length / 2, length - 1] {
                let mut changed = portable;
                changed[at] ^= 1;
                assert!(open(&key, number, &mut changed[..length]).is_err());
            }
            assert!(open(&key, number + 1, &mut portable[..length]).is_err());
            assert!(open(&key, number, &mut chosen[..length]).is_ok());
            assert_eq!(chosen[..length - TAG_BYTES], plain[..length - TAG_BYTES]);
        }
    }
}
