//! Adapts the functions of `25519_ChaChaPoly_BLAKE2s` to the traits of `noise-protocol`.

use blake2::{Blake2s256, Digest};
use chacha20poly1305::aead::AeadInOut;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit};
use noise_protocol::{Cipher, Hash};
#[cfg(not(ostrakon_sim))]
use x25519_dalek::x25519;
use zeroize::Zeroize;

use super::Entropy;
use crate::format::ids::Fingerprint;
use crate::format::wire::TAG_BYTES;

/// Key of one direction of a session.
pub(super) type Key = [u8; 32];

/// A public key.
pub(super) type Public = [u8; 32];

/// A secret key, followed by its public key. The pair is overwritten when dropped, and is never
/// printed.
#[derive(Clone)]
pub struct KeyPair([u8; 64]);

impl KeyPair {
    /// Draws a new pair.
    pub fn draw(entropy: &mut Entropy) -> Self {
        Self::of(entropy.draw())
    }

    /// The pair in `place`. Draws one if `place` is empty.
    pub(crate) fn kept<'a>(place: &'a mut Option<Self>, entropy: &mut Entropy) -> &'a Self {
        place.get_or_insert_with(|| Self::draw(entropy))
    }

    /// The pair that belongs to a secret key.
    pub(super) fn of(secret: [u8; 32]) -> Self {
        Self::new(secret, public_key(secret))
    }

    /// The public half of another mount's pair. It is enough to encode that mount's hello.
    pub(super) fn of_peer(public: Public) -> Self {
        Self::new([0; 32], public)
    }

    fn new(secret: [u8; 32], public: Public) -> Self {
        let mut pair = [0; 64];
        let (first, second) = pair.split_at_mut(32);
        first.copy_from_slice(&secret);
        second.copy_from_slice(&public);
        Self(pair)
    }

    /// The fingerprint of the public key.
    pub fn fingerprint(&self) -> Fingerprint {
        fingerprint(self.public())
    }

    pub(super) fn public(&self) -> &Public {
        &self.0.as_chunks().0[1]
    }

    /// The secret that this pair shares with the peer's pair.
    pub(super) fn agree(&self, peer: &Public) -> [u8; 32] {
        x25519(self.0.as_chunks().0[0], *peer)
    }
}

impl Drop for KeyPair {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl core::fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("KeyPair(..)")
    }
}

/// The beginning of the public key's hash.
pub(super) fn fingerprint(public: &Public) -> Fingerprint {
    let mut fingerprint = Fingerprint::default();
    let length = fingerprint.0.len();
    fingerprint
        .0
        .copy_from_slice(&Blake2s256::digest(public)[..length]);
    fingerprint
}

/// An insecure XOR in place of X25519, only for `cargo xtask sim`. Real keys would take a quarter
/// of its time.
#[cfg(ostrakon_sim)]
fn x25519(secret: [u8; 32], peer: Public) -> [u8; 32] {
    core::array::from_fn(|at| secret[at] ^ peer[at])
}

fn public_key(secret: [u8; 32]) -> [u8; 32] {
    #[cfg(any(ostrakon_sim, not(feature = "key-table")))]
    let public = x25519(secret, x25519_dalek::X25519_BASEPOINT_BYTES);
    #[cfg(all(not(ostrakon_sim), feature = "key-table"))]
    let public = x25519_dalek::PublicKey::from(&x25519_dalek::StaticSecret::from(secret)).to_bytes();
    public
}

/// The key pairs of one side: one for this connection, and one that identifies the mount.
#[derive(Clone, Copy)]
pub(super) struct Keys<'a> {
    pub(super) ephemeral: Option<&'a KeyPair>,
    pub(super) identity: Option<&'a KeyPair>,
}

pub(super) enum ChaChaPoly {}

pub(super) fn nonce(number: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_le_bytes());
    nonce
}

impl Cipher for ChaChaPoly {
    type Key = Key;

    fn name() -> &'static str {
        "ChaChaPoly"
    }

    fn encrypt(key: &Key, number: u64, ad: &[u8], plain: &[u8], out: &mut [u8]) {
        out[..plain.len()].copy_from_slice(plain);
        Self::encrypt_in_place(key, number, ad, out, plain.len());
    }

    fn encrypt_in_place(key: &Key, number: u64, ad: &[u8], in_out: &mut [u8], length: usize) -> usize {
        let (text, tag) = in_out[..length + TAG_BYTES].split_at_mut(length);
        let made = ChaCha20Poly1305::new(&(*key).into()).encrypt_inout_detached(
            &nonce(number).into(),
            ad,
            text.into(),
        );
        match made {
            Ok(made) => tag.copy_from_slice(&made),
            Err(_) => unreachable!("only texts of 256 GiB are too long"),
        }
        length + TAG_BYTES
    }

    fn decrypt(key: &Key, number: u64, ad: &[u8], encrypted: &[u8], out: &mut [u8]) -> Result<(), ()> {
        let (text, tag) = encrypted.split_at(out.len());
        out.copy_from_slice(text);
        decrypt(key, number, ad, out, tag)
    }

    fn decrypt_in_place(
        key: &Key,
        number: u64,
        ad: &[u8],
        in_out: &mut [u8],
        length: usize,
    ) -> Result<usize, ()> {
        let (text, tag) = in_out[..length].split_at_mut(length - TAG_BYTES);
        decrypt(key, number, ad, text, tag).map(|()| text.len())
    }
}

fn decrypt(key: &Key, number: u64, ad: &[u8], text: &mut [u8], tag: &[u8]) -> Result<(), ()> {
    let mut expected = [0; TAG_BYTES];
    expected.copy_from_slice(tag);
    ChaCha20Poly1305::new(&(*key).into())
        .decrypt_inout_detached(&nonce(number).into(), ad, text.into(), &expected.into())
        .map_err(|_| ())
}

#[derive(Default)]
pub(super) struct Blake2s(Blake2s256);

impl Hash for Blake2s {
    type Block = [u8; 64];
    type Output = [u8; 32];

    fn name() -> &'static str {
        "BLAKE2s"
    }

    fn input(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn result(&mut self) -> [u8; 32] {
        core::mem::take(&mut self.0).finalize().into()
    }
}
