//! The cipher of a `Channel`. *Seal* has its AEAD meaning here, unrelated to the election's seal.
//!
//! Every build has ChaCha20-Poly1305, and both of its implementations produce the same bytes. The `ring` feature
//! adds AES-256-GCM, which is faster on a processor that has instructions for it.

pub(super) use chosen::FrameCipher;

use super::Broken;
use super::suite::Key;
use crate::bounds::FRAMES_PER_KEY_MAX;
use crate::format::hello::Offer;
use crate::format::wire::TAG_BYTES;

/// The ciphers that a node offers. Only its platform knows whether AES is fast.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Ciphers {
    #[default]
    ChaChaPoly,
    #[cfg(all(feature = "ring", feature = "voter"))]
    WithAesGcm,
}

impl Ciphers {
    pub(crate) const fn offer(self) -> Offer {
        Offer::OURS.with(Offer::AES_GCM, !matches!(self, Self::ChaChaPoly))
    }
}

#[cfg(not(feature = "ring"))]
mod chosen {
    use noise_protocol::Cipher;

    use super::super::suite::ChaChaPoly;
    use super::{Broken, FRAMES_PER_KEY_MAX, Key, Offer, TAG_BYTES};

    #[derive(Clone, Copy, Debug)]
    pub(in super::super) enum FrameCipher {
        ChaChaPoly,
    }

    impl FrameCipher {
        pub(in super::super) const fn agreed(_own: Offer, _peer: Offer) -> Self {
            Self::ChaChaPoly
        }

        pub(in super::super) const fn frames_per_key(self) -> u32 {
            FRAMES_PER_KEY_MAX
        }

        /// Encrypts a text in place. The tag goes into the last bytes.
        pub(in super::super) fn seal(self, key: &Key, number: u64, text_and_tag: &mut [u8]) {
            ChaChaPoly::encrypt_in_place(key, number, &[], text_and_tag, text_and_tag.len() - TAG_BYTES);
        }

        /// Verifies the tag, and decrypts the text in place.
        pub(in super::super) fn open(
            self,
            key: &Key,
            number: u64,
            text_and_tag: &mut [u8],
        ) -> Result<(), Broken> {
            ChaChaPoly::decrypt_in_place(key, number, &[], text_and_tag, text_and_tag.len())
                .map_or(Err(Broken), |_| Ok(()))
        }
    }
}

#[cfg(feature = "ring")]
mod chosen {
    use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

    use super::super::suite::nonce;
    use super::{Broken, FRAMES_PER_KEY_MAX, Key, Offer, TAG_BYTES};

    /// These frames have 2^34 AES blocks at most, which is within TLS 1.3's limit for one key (RFC 8446, 5.5).
    const AES_FRAMES_PER_KEY_MAX: u32 = 1 << 28;

    #[derive(Clone, Copy, Debug)]
    pub(in super::super) enum FrameCipher {
        ChaChaPoly,
        AesGcm,
    }

    impl FrameCipher {
        /// Both offers are part of the handshake, so nobody else can change the choice.
        pub(in super::super) const fn agreed(own: Offer, peer: Offer) -> Self {
            if own.features & peer.features & Offer::AES_GCM == 0 {
                Self::ChaChaPoly
            } else {
                Self::AesGcm
            }
        }

        pub(in super::super) const fn frames_per_key(self) -> u32 {
            match self {
                Self::ChaChaPoly => FRAMES_PER_KEY_MAX,
                Self::AesGcm => AES_FRAMES_PER_KEY_MAX,
            }
        }

        /// ring's key has over 500 bytes, and cannot be erased. So no connection keeps one.
        fn with_key(self, key: &Key) -> LessSafeKey {
            let algorithm = match self {
                Self::ChaChaPoly => &CHACHA20_POLY1305,
                Self::AesGcm => &AES_256_GCM,
            };
            match UnboundKey::new(algorithm, &key.0) {
                Ok(key) => LessSafeKey::new(key),
                Err(_) => unreachable!("the key has the length of both ciphers"),
            }
        }

        pub(in super::super) fn seal(self, key: &Key, number: u64, text_and_tag: &mut [u8]) {
            let (text, tag) = text_and_tag.split_at_mut(text_and_tag.len() - TAG_BYTES);
            let nonce = Nonce::assume_unique_for_key(nonce(number));
            match self
                .with_key(key)
                .seal_in_place_separate_tag(nonce, Aad::empty(), text)
            {
                Ok(made) => tag.copy_from_slice(made.as_ref()),
                Err(_) => unreachable!("only texts of 64 GiB are too long"),
            }
        }

        pub(in super::super) fn open(
            self,
            key: &Key,
            number: u64,
            text_and_tag: &mut [u8],
        ) -> Result<(), Broken> {
            let nonce = Nonce::assume_unique_for_key(nonce(number));
            let opened = self
                .with_key(key)
                .open_in_place(nonce, Aad::empty(), text_and_tag);
            opened.map_or(Err(Broken), |_| Ok(()))
        }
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
        let cipher = FrameCipher::agreed(Offer::OURS.with(Offer::AES_GCM, true), Offer::OURS);
        let plain: [u8; MESSAGE_BYTES_MAX] = core::array::from_fn(|at| (at * 7) as u8);
        for length in TAG_BYTES..=MESSAGE_BYTES_MAX {
            let key = Sensitive(core::array::from_fn(|at| (at + length) as u8));
            let number = u64::MAX / length as u64;
            let mut chosen = plain;
            let mut portable = plain;
            cipher.seal(&key, number, &mut chosen[..length]);
            ChaChaPoly::encrypt_in_place(&key, number, &[], &mut portable, length - TAG_BYTES);
            assert_eq!(chosen, portable, "{length}");
            for at in [0, length / 2, length - 1] {
                let mut changed = portable;
                changed[at] ^= 1;
                assert!(cipher.open(&key, number, &mut changed[..length]).is_err());
            }
            assert!(cipher.open(&key, number + 1, &mut portable[..length]).is_err());
            assert!(cipher.open(&key, number, &mut chosen[..length]).is_ok());
            assert_eq!(chosen[..length - TAG_BYTES], plain[..length - TAG_BYTES]);
        }
    }

    /// Test case 14 of the GCM specification: a key, a nonce and a block of zeros.
    #[test]
    #[cfg(feature = "ring")]
    fn uses_aes_gcm_if_both_sides_offer_it() {
        let offer = Offer::OURS.with(Offer::AES_GCM, true);
        let cipher = FrameCipher::agreed(offer, offer);
        let key = Sensitive([0; 32]);
        let mut frame = [0; 16 + TAG_BYTES];
        cipher.seal(&key, 0, &mut frame);
        assert_eq!(
            frame[..16],
            0xcea7_403d_4d60_6b6e_074e_c5d3_baf3_9d18_u128.to_be_bytes()
        );
        assert_eq!(
            frame[16..],
            0xd0d1_c8a7_9999_6bf0_265b_98b5_d48a_b919_u128.to_be_bytes()
        );

        assert!(cipher.open(&key, 1, &mut frame.clone()).is_err());
        assert!(cipher.open(&key, 0, &mut frame).is_ok());
        assert_eq!(frame[..16], [0; 16]);
    }
}
