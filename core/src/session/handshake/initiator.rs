//! The client's side of the Noise handshake, and of the encrypted connection that follows.
//!
//! It receives a challenge, sends a hello, and checks the server's reply against the expected fingerprint.

use super::channel::{Channel, first_frame};
use super::frame_cipher::FrameCipher;
use super::suite::{KeyPair, Keys, fingerprint, split};
use super::{Broken, Challenge, Entropy, Secret, read, write};
use crate::format::hello::{
    CHALLENGE_BYTES, HANDSHAKE, HELLO_BYTES, HELLO_HEAD_BYTES, Offer, REPLY_BYTES, SHAKE_BYTES, hello_head,
};
use crate::format::wire::{FRAME_BYTES, frame_length};

/// The client's side of a connection, from its first byte on.
#[derive(Clone, Debug)]
pub struct Initiator {
    state: State,
    offer: Offer,
}

#[derive(Clone, Debug)]
enum State {
    /// A connection within one node, which is not encrypted.
    Plain,
    AwaitingChallenge,
    /// The hello is due.
    Challenged(Challenge),
    AwaitingReply {
        challenge: Challenge,
        ephemeral: KeyPair,
    },
    Open(Channel),
}

/// What the client has received.
#[doc(alias = "received")]
#[derive(Debug)]
pub enum Heard<'a> {
    /// The message is not complete yet.
    Nothing,
    /// A challenge: the hello is due.
    Challenge,
    /// The server proved that it is the one that the superblock names, and made this offer.
    Reply(Offer),
    /// A decrypted frame, without its tag.
    Frame(&'a [u8]),
    /// The server's process has died.
    Death,
}

impl Initiator {
    /// A connection to another node. The hello will contain `offer`.
    pub const fn new(offer: Offer) -> Self {
        Self {
            state: State::AwaitingChallenge,
            offer,
        }
    }

    /// The connection to this node's own server.
    pub(crate) const fn plain() -> Self {
        Self {
            state: State::Plain,
            offer: Offer::OURS,
        }
    }

    /// Whether frames may be sent.
    pub const fn is_open(&self) -> bool {
        matches!(self.state, State::Plain | State::Open(_))
    }

    /// Writes the hello if it is due, and returns its length.
    pub fn hello(
        &mut self,
        secret: &Secret<'_>,
        identity: &KeyPair,
        entropy: &mut Entropy,
        out: &mut [u8],
    ) -> Option<usize> {
        let State::Challenged(challenge) = self.state else {
            return None;
        };
        let hello = out.get_mut(..HELLO_BYTES)?;

        let ephemeral = KeyPair::draw(entropy);
        let (head, shake) = hello.split_at_mut(HELLO_HEAD_BYTES);
        head.copy_from_slice(&hello_head(HANDSHAKE));
        let keys = Keys {
            ephemeral: Some(&ephemeral),
            identity: Some(identity),
        };
        write(&mut secret.handshake(true, &challenge, &keys), self.offer, shake).ok()?;

        self.state = State::AwaitingReply { challenge, ephemeral };
        Some(HELLO_BYTES)
    }

    /// Decrypts the first message in `bytes` in place, and returns it with its length. `identity`
    /// must be the key pair that wrote the hello.
    ///
    /// # Errors
    /// The peer does not know the key, is not the server, or breaks the protocol.
    pub fn take<'a>(
        &mut self,
        secret: &Secret<'_>,
        identity: &KeyPair,
        bytes: &'a mut [u8],
    ) -> Result<(Heard<'a>, usize), Broken> {
        match &mut self.state {
            State::AwaitingChallenge => Ok(self.handle_challenge(bytes)),
            // The server must wait for the hello before it sends more.
            State::Challenged(_) if !bytes.is_empty() => Err(Broken),
            State::Challenged(_) => Ok((Heard::Nothing, 0)),
            State::AwaitingReply { challenge, ephemeral } => {
                let challenge = *challenge;
                let ephemeral = ephemeral.clone();
                let keys = Keys {
                    ephemeral: Some(&ephemeral),
                    identity: Some(identity),
                };
                self.handle_reply(secret, &challenge, &keys, bytes)
            }
            State::Plain => first(None, bytes),
            // An encrypted frame always has a tag after its header. So a frame that is only as long
            // as a header can only be the notice that the server's process has died.
            State::Open(channel) if frame_length(bytes) == Ok(Some(FRAME_BYTES)) => channel
                .verify_proof_of_death(bytes)
                .map(|()| (Heard::Death, FRAME_BYTES)),
            State::Open(channel) => first(Some(channel), bytes),
        }
    }

    fn handle_challenge<'a>(&mut self, bytes: &[u8]) -> (Heard<'a>, usize) {
        match bytes.first_chunk() {
            Some(&challenge) => {
                self.state = State::Challenged(challenge);
                (Heard::Challenge, CHALLENGE_BYTES)
            }
            None => (Heard::Nothing, 0),
        }
    }

    fn handle_reply<'a>(
        &mut self,
        secret: &Secret<'_>,
        challenge: &Challenge,
        keys: &Keys<'_>,
        bytes: &[u8],
    ) -> Result<(Heard<'a>, usize), Broken> {
        let Some(shake) = bytes.first_chunk::<REPLY_BYTES>() else {
            return Ok((Heard::Nothing, 0));
        };

        // Replay the handshake from its start. That costs some hashing, and saves half a kilobyte
        // of state.
        let mut handshake = secret.handshake(true, challenge, keys);
        write(&mut handshake, self.offer, &mut [0; SHAKE_BYTES])?;
        let offer = read(&mut handshake, shake)?;
        if handshake.get_rs().map(|key| fingerprint(&key)) != Some(secret.server) {
            return Err(Broken);
        }

        let (outgoing, incoming) = split(&handshake);
        self.state = State::Open(Channel::new(
            FrameCipher::agreed(self.offer, offer),
            outgoing,
            incoming,
        ));
        Ok((Heard::Reply(offer), REPLY_BYTES))
    }

    /// Uses up the keys, as four billion frames would.
    #[cfg(test)]
    pub(crate) fn wear_out(&mut self) {
        if let State::Open(channel) = &mut self.state {
            channel.wear_out();
        }
    }

    /// Encrypts the frame of this length at the beginning of `buffer` and returns its new length.
    /// `None` if the connection is not open, or if its keys are used up. A new connection is needed
    /// then.
    pub fn encrypt(&mut self, buffer: &mut [u8], length: usize) -> Option<usize> {
        match &mut self.state {
            State::Plain => Some(length),
            State::Open(channel) => channel.encrypt(buffer, length),
            State::AwaitingChallenge | State::Challenged(_) | State::AwaitingReply { .. } => None,
        }
    }
}

fn first<'a>(channel: Option<&mut Channel>, bytes: &'a mut [u8]) -> Result<(Heard<'a>, usize), Broken> {
    Ok(match first_frame(channel, bytes)? {
        Some((frame, length)) => (Heard::Frame(frame), length),
        None => (Heard::Nothing, 0),
    })
}
