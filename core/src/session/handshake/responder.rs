//! The server's side of the Noise handshake, and of the encrypted connection that follows.
//!
//! It sends a challenge, verifies the client's hello, and replies. Public-key operations wait until the
//! hello has proved that the client knows the volume key.

use super::channel::{Channel, first_frame};
use super::frame_cipher::FrameCipher;
use super::suite::{KeyPair, Keys, Public, fingerprint, split};
use super::{Broken, Challenge, Entropy, Secret, read, write};
use crate::format::hello::{CHALLENGE_BYTES, HELLO_BYTES, Offer, REPLY_BYTES, hello};
use crate::format::ids::Fingerprint;
use crate::platform::net::ProofOfDeath;

/// The server's side of a connection. A handshake needs no more memory than an open connection.
#[derive(Clone, Debug, Default)]
#[allow(private_interfaces, reason = "only this module makes or uses a channel")]
pub enum Responder {
    /// An unencrypted connection within the node that has this fingerprint.
    Plain(Fingerprint),
    /// The initial state: the challenge has not been sent yet.
    #[default]
    Silent,
    /// Waiting for the hello.
    Challenged(Challenge),
    /// The peer knows the key; the reply is due.
    Proven(Hello),
    /// Incompatible: the peer knows the key, but its offer does not match this server's.
    #[doc(alias = "incompatible")]
    Strange,
    /// Frames may be sent. The peer claims this fingerprint.
    Open(Channel, Fingerprint),
}

/// The content of a hello, and the challenge that it answers. This is enough to encode it again.
#[derive(Clone, Debug)]
pub struct Hello {
    challenge: Challenge,
    ephemeral: Public,
    identity: Public,
    offer: Offer,
}

impl Hello {
    /// Encodes the hello as the client did. That costs some hashing, and saves 32 bytes for each
    /// connection.
    // Not inlined: two handshakes at once take more stack than a firmware has.
    #[inline(never)]
    fn write(&self, secret: &Secret<'_>, shake: &mut [u8]) -> Result<(), Broken> {
        let ephemeral = KeyPair::of_peer(self.ephemeral);
        let identity = KeyPair::of_peer(self.identity);
        let theirs = Keys {
            ephemeral: Some(&ephemeral),
            identity: Some(&identity),
        };
        write(
            &mut secret.handshake(true, &self.challenge, &theirs),
            self.offer,
            shake,
        )
    }
}

/// What the server has received.
#[derive(Debug)]
pub enum Arrived<'a> {
    /// The message is not complete yet.
    Nothing,
    /// The peer showed that it knows the key: the reply is due.
    Hello,
    /// A decrypted frame, without its tag.
    Frame(&'a [u8]),
}

impl Responder {
    /// Writes the challenge, if it is due, and returns its length.
    pub fn challenge(&mut self, entropy: &mut Entropy, out: &mut [u8]) -> Option<usize> {
        let Self::Silent = self else { return None };
        let challenge = out.first_chunk_mut::<CHALLENGE_BYTES>()?;
        let drawn = entropy.draw();
        challenge.copy_from_slice(&drawn[..CHALLENGE_BYTES]);
        *self = Self::Challenged(*challenge);
        Some(CHALLENGE_BYTES)
    }

    /// Decrypts the first message in `bytes` in place, and returns it with its length. A peer that
    /// does not know the key costs only some hashing.
    ///
    /// # Errors
    /// The peer does not know the key, or breaks the protocol.
    pub fn take<'a>(
        &mut self,
        secret: &Secret<'_>,
        bytes: &'a mut [u8],
    ) -> Result<(Arrived<'a>, usize), Broken> {
        match self {
            &mut Self::Challenged(challenge) => self.handle_hello(secret, challenge, bytes),
            // The peer must wait for the challenge, and later for the reply.
            Self::Silent | Self::Proven(_) | Self::Strange if bytes.is_empty() => Ok((Arrived::Nothing, 0)),
            Self::Silent | Self::Proven(_) | Self::Strange => Err(Broken),
            Self::Plain(_) => first(None, bytes),
            Self::Open(channel, _) => first(Some(channel), bytes),
        }
    }

    fn handle_hello<'a>(
        &mut self,
        secret: &Secret<'_>,
        challenge: Challenge,
        bytes: &[u8],
    ) -> Result<(Arrived<'a>, usize), Broken> {
        let Some(shake) = hello(bytes).map_err(|_| Broken)? else {
            return Ok((Arrived::Nothing, 0));
        };

        // Reading needs no key pair. The server draws one only for a peer that knows the key.
        let none = Keys {
            ephemeral: None,
            identity: None,
        };
        let mut handshake = secret.handshake(false, &challenge, &none);
        let offer = read(&mut handshake, shake)?;

        *self = Self::Proven(Hello {
            challenge,
            ephemeral: handshake.get_re().ok_or(Broken)?,
            identity: handshake.get_rs().ok_or(Broken)?,
            offer,
        });
        Ok((Arrived::Hello, HELLO_BYTES))
    }

    /// Writes the reply if it is due. Returns its length, and the peer's offer if the two offers do
    /// not match.
    pub fn reply(
        &mut self,
        secret: &Secret<'_>,
        identity: &KeyPair,
        offer: Offer,
        entropy: &mut Entropy,
        out: &mut [u8],
    ) -> Option<(usize, Option<Offer>)> {
        let Self::Proven(hello) = self else {
            return None;
        };
        let shake = out.get_mut(..REPLY_BYTES)?;
        let keys = Keys {
            ephemeral: Some(&KeyPair::draw(entropy)),
            identity: Some(identity),
        };

        // Only the hello's content was kept, so replay it to restore the state of the handshake.
        hello.write(secret, shake).ok()?;
        let mut handshake = secret.handshake(false, &hello.challenge, &keys);
        read(&mut handshake, shake).ok()?;
        write(&mut handshake, offer, shake).ok()?;

        let theirs = hello.offer;
        if offer.agree(theirs).is_none() {
            *self = Self::Strange;
            return Some((REPLY_BYTES, Some(theirs)));
        }

        // The first key is for the frames that the client sends, so the server receives with it.
        let (incoming, outgoing) = split(&handshake);
        *self = Self::Open(
            Channel::new(FrameCipher::agreed(offer, theirs), outgoing, incoming),
            fingerprint(&hello.identity),
        );
        Some((REPLY_BYTES, None))
    }

    /// The fingerprint that the peer claims. Trust it only after the first frame, which proves that
    /// the peer has the secret key.
    pub(crate) const fn peer(&self) -> Option<&Fingerprint> {
        match self {
            Self::Plain(peer) | Self::Open(_, peer) => Some(peer),
            Self::Silent | Self::Challenged(_) | Self::Proven(_) | Self::Strange => None,
        }
    }

    /// See [`ProofOfDeath`].
    pub(crate) fn proof_of_death(&self) -> Option<ProofOfDeath> {
        match self {
            Self::Open(channel, _) => Some(channel.proof_of_death()),
            _ => None,
        }
    }

    /// Uses up the keys, as four billion frames would.
    #[cfg(test)]
    pub(crate) const fn wear_out(&mut self) {
        if let Self::Open(channel, _) = self {
            channel.wear_out();
        }
    }

    /// Encrypts the frame of this length at the beginning of `buffer` and returns its new length.
    /// `None` if the connection is not open, or if its keys are used up. The connection must be
    /// closed then.
    pub fn encrypt(&mut self, buffer: &mut [u8], length: usize) -> Option<usize> {
        match self {
            Self::Plain(_) => Some(length),
            Self::Open(channel, _) => channel.encrypt(buffer, length),
            Self::Silent | Self::Challenged(_) | Self::Proven(_) | Self::Strange => None,
        }
    }
}

fn first<'a>(channel: Option<&mut Channel>, bytes: &'a mut [u8]) -> Result<(Arrived<'a>, usize), Broken> {
    Ok(match first_frame(channel, bytes)? {
        Some((frame, length)) => (Arrived::Frame(frame), length),
        None => (Arrived::Nothing, 0),
    })
}
