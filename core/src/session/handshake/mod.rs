//! The connection handshake. Client and server prove their identities, and that they know the volume key.
//! All later messages are encrypted.
//!
//! The pattern is `Noise_IXpsk0_25519_ChaChaPoly_BLAKE2s` of the [Noise protocol
//! framework](https://noiseprotocol.org), revision 34. The pre-shared key combines the volume key with
//! the server's fingerprint from the superblock, so a disk image taken under an earlier leader is
//! useless. The client is the initiator:
//!
//! 1. The server sends a challenge, 16 random bytes. It goes into the prologue, so that a hello is
//!    valid on one connection only.
//! 2. The client sends a hello: `psk, e, s`, with its [`Offer`]. This proves that the client knows
//!    the key. Up to here the server has only computed hashes.
//! 3. The server sends a reply: `e, ee, se, s, es`, with its offer. This proves that it knows the
//!    key, and that it is the server whose fingerprint is in the superblock.
//! 4. Both send encrypted frames. The first frame that the server can decrypt proves that the
//!    client has the private key for `s`, its node's [`KeyPair`]. The session keys are erased when
//!    the connection closes.
//!
//! - `suite`: the cryptographic functions, from other crates; `entropy`: the random generator.
//! - `initiator`, `responder`: the two sides; `channel`: encrypted frames; `frame_cipher`: their cipher.

mod channel;
mod entropy;
mod frame_cipher;
mod initiator;
mod responder;
mod suite;
#[cfg(test)]
mod tests;

pub use entropy::{Entropy, SEED_BYTES};
pub(crate) use frame_cipher::Ciphers;
pub use initiator::{Heard, Initiator};
pub use responder::{Arrived, Responder};
pub use suite::KeyPair;

use zerocopy::{Immutable, IntoBytes};
use zeroize::Zeroizing;

use crate::format::SuperBlock;
use crate::format::hello::{CHALLENGE_BYTES, HANDSHAKE, HELLO_HEAD_BYTES, Offer, hello_head};
use crate::format::ids::{Fingerprint, VolumeId, VolumeKey};
use suite::{Handshake, Keys};

/// The secrets that both sides read from the superblock.
#[derive(Clone, Copy, Debug)]
pub struct Secret<'a> {
    /// The volume.
    pub volume: VolumeId,
    /// The volume's key.
    pub key: &'a VolumeKey,
    /// The fingerprint of the server's public key.
    pub server: Fingerprint,
}

impl<'a> From<&'a SuperBlock> for Secret<'a> {
    fn from(state: &'a SuperBlock) -> Self {
        Self {
            volume: state.volume,
            key: &state.key,
            server: state.server_fingerprint,
        }
    }
}

/// The peer did not prove that it knows the volume's key, or broke the protocol. The connection
/// must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[doc(alias = "protocol error")]
pub struct Broken;

type Challenge = [u8; CHALLENGE_BYTES];

/// The bytes that both sides mix into a handshake before its first message.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct Prologue {
    volume: [u8; 16],
    challenge: Challenge,
    head: [u8; HELLO_HEAD_BYTES],
}

impl Secret<'_> {
    fn handshake(&self, initiates: bool, challenge: &Challenge, keys: &Keys<'_>) -> Handshake {
        let prologue = Prologue {
            volume: self.volume.0,
            challenge: *challenge,
            head: hello_head(HANDSHAKE),
        };
        let mut psk = Zeroizing::new(self.key.0);
        for (byte, server) in psk.iter_mut().zip(self.server.0) {
            *byte ^= server;
        }
        suite::handshake(initiates, prologue.as_bytes(), &psk, keys)
    }
}

/// Reads what the peer offers in a message of the handshake.
fn read(handshake: &mut Handshake, shake: &[u8]) -> Result<Offer, Broken> {
    let mut offer = [0; Offer::BYTES];
    handshake.read_message(shake, &mut offer).map_err(|_| Broken)?;
    Ok(Offer::decode(&offer))
}

/// Writes a message of the handshake.
fn write(handshake: &mut Handshake, offer: Offer, shake: &mut [u8]) -> Result<(), Broken> {
    handshake
        .write_message(&offer.encode(), shake)
        .map_err(|_| Broken)
}
