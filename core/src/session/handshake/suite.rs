//! The handshake's cipher suite, `25519_ChaChaPoly_BLAKE2s`, and the nodes' key pairs.
//!
//! The primitives come from other crates. This file adapts them to the traits of `noise-protocol`.

use blake2::{Blake2s256, Digest};
use chacha20poly1305::aead::AeadInOut;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit};
use noise_protocol::patterns::{HandshakePattern, Token};
use noise_protocol::{Cipher, DH, HandshakeState, Hash, U8Array};
#[cfg(not(ostrakon_sim))]
use x25519_dalek::x25519;
use zeroize::Zeroize;

use super::Entropy;
use crate::format::ids::Fingerprint;
use crate::format::wire::TAG_BYTES;

/// A handshake in progress.
pub(super) type Handshake = HandshakeState<X25519, ChaChaPoly, Blake2s>;

/// Key of one direction of a session.
pub(super) type Key = Sensitive<32>;

/// Secret bytes, zeroed on drop. `noise-protocol` keeps all handshake keys in this type, except the
/// pre-shared key, which is on the disk anyway.
#[cfg_attr(test, derive(PartialEq, Debug))]
pub(super) struct Sensitive<const N: usize>(pub(super) [u8; N]);

impl<const N: usize> Drop for Sensitive<N> {
    // Inlining would duplicate the loop wherever a secret is dropped.
    #[inline(never)]
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl<const N: usize> U8Array for Sensitive<N> {
    fn new() -> Self {
        Self([0; N])
    }

    fn new_with(byte: u8) -> Self {
        Self([byte; N])
    }

    fn from_slice(bytes: &[u8]) -> Self {
        let mut secret = Self::new();
        secret.0.copy_from_slice(bytes);
        secret
    }

    fn len() -> usize {
        N
    }

    fn as_slice(&self) -> &[u8] {
        &self.0
    }

    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

/// A public key.
pub(super) type Public = [u8; 32];

/// A secret key, followed by its public key. The pair is overwritten when dropped, and is never
/// printed.
#[derive(Clone)]
pub struct KeyPair([u8; 64]);

impl KeyPair {
    /// Generates a key pair.
    pub fn draw(entropy: &mut Entropy) -> Self {
        Self::of(entropy.draw())
    }

    /// The pair in `slot`, which is generated on first use.
    pub(crate) fn get_or_generate<'a>(slot: &'a mut Option<Self>, entropy: &mut Entropy) -> &'a Self {
        slot.get_or_insert_with(|| Self::draw(entropy))
    }

    /// The pair that belongs to a secret key.
    pub(super) fn of(secret: [u8; 32]) -> Self {
        Self::new(secret, public_key(secret))
    }

    /// A pair with only a peer's public key, which is enough to re-encode that peer's hello.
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
        // The second 32 bytes of the pair are the public key.
        fingerprint(&self.0.as_chunks().0[1])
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

/// The truncated hash of a public key.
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

/// One side's key pairs: one for this connection, and one that identifies the node.
pub(super) struct Keys<'a> {
    pub(super) ephemeral: Option<&'a KeyPair>,
    pub(super) identity: Option<&'a KeyPair>,
}

/// A handshake before its first message.
pub(super) fn handshake(initiates: bool, prologue: &[u8], psk: &[u8; 32], keys: &Keys<'_>) -> Handshake {
    // In Noise's notation, `E` and `S` send the ephemeral and the identity key, and a pair of letters is a
    // Diffie-Hellman operation. The hello has none, so checking it costs the server only hashing.
    let hello: &[_] = &[Token::PSK, Token::E, Token::S];
    let reply: &[_] = &[Token::E, Token::EE, Token::SE, Token::S, Token::ES];
    let pattern = HandshakePattern::new(&[], &[], &[hello, reply], "IXpsk0");
    let identity = keys.identity.map(|pair| Sensitive(pair.0));
    let ephemeral = keys.ephemeral.map(|pair| Sensitive(pair.0));
    let mut handshake = HandshakeState::new(pattern, initiates, prologue, identity, ephemeral, None, None);
    handshake.push_psk(psk);
    handshake
}

/// The keys of a session: first for the frames that the initiator sends, then for those it
/// receives.
pub(super) fn split(handshake: &Handshake) -> (Key, Key) {
    let (first, second) = handshake.get_ciphers();
    (first.extract().0, second.extract().0)
}

fn half(bytes: &[u8]) -> [u8; 32] {
    let mut half = [0; 32];
    half.copy_from_slice(bytes);
    half
}

pub(super) enum X25519 {}

impl DH for X25519 {
    type Key = Sensitive<64>;
    type Pubkey = Public;
    type Output = Sensitive<32>;

    fn name() -> &'static str {
        "25519"
    }

    fn genkey() -> Self::Key {
        unreachable!("every handshake is given its keys: core has no randomness of its own")
    }

    fn pubkey(own: &Self::Key) -> Public {
        half(&own.0[32..])
    }

    fn dh(own: &Self::Key, peer: &Public) -> Result<Self::Output, ()> {
        Ok(Sensitive(x25519(half(&own.0[..32]), *peer)))
    }
}

pub(super) enum ChaChaPoly {}

pub(super) fn nonce(number: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    // Noise specifies four zero bytes, followed by the message number in little-endian order.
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
        let made = ChaCha20Poly1305::new((&key.0).into()).encrypt_inout_detached(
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
    ChaCha20Poly1305::new((&key.0).into())
        .decrypt_inout_detached(&nonce(number).into(), ad, text.into(), &expected.into())
        .map_err(|_| ())
}

#[derive(Default)]
pub(super) struct Blake2s(Blake2s256);

impl Hash for Blake2s {
    type Block = Sensitive<64>;
    type Output = Sensitive<32>;

    fn name() -> &'static str {
        "BLAKE2s"
    }

    fn input(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn result(&mut self) -> Self::Output {
        Sensitive(core::mem::take(&mut self.0).finalize().into())
    }
}

#[cfg(test)]
mod tests {
    use zeroize::ZeroizeOnDrop;

    use super::*;

    /// Safe code cannot look at dropped memory. This fails to compile if a crate loses its feature
    /// `zeroize`.
    #[test]
    fn key_holders_zeroize_on_drop() {
        fn erases<T: ZeroizeOnDrop>() -> bool {
            core::mem::needs_drop::<T>()
        }
        assert!(erases::<ChaCha20Poly1305>() && erases::<chacha20::ChaCha20>());
        assert!(erases::<blake2::Blake2sVarCore>());
        assert!(core::mem::needs_drop::<Handshake>() && core::mem::needs_drop::<Key>());
    }
}
