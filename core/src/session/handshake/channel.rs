//! Encrypts and decrypts a connection's frames after the handshake.
//!
//! Everything after a frame's length is encrypted, and the trailing tag authenticates the frame and its
//! sequence number. The *proof of death* is a frame that the server encrypts in advance, for the platform
//! to send if the server's process dies.

use super::Broken;
use super::frame_cipher::FrameCipher;
use super::suite::{Key, Sensitive};
use crate::bounds::MESSAGE_BYTES_MAX;
use crate::format::wire::{FRAME_BYTES, LENGTH_BYTES, TAG_BYTES, frame_length, put_length};
use crate::platform::net::ProofOfDeath;

/// The frame number of the proof of death. All other frames have lower numbers, and Noise reserves
/// `u64::MAX`.
const PROOF_OF_DEATH_NUMBER: u64 = u64::MAX - 1;

/// The keys of one connection, and how many frames were encrypted with each.
pub(crate) struct Channel {
    cipher: FrameCipher,
    outgoing: Key,
    incoming: Key,
    sent: u32,
    received: u32,
}

impl Clone for Channel {
    fn clone(&self) -> Self {
        Self {
            outgoing: Sensitive(self.outgoing.0),
            incoming: Sensitive(self.incoming.0),
            ..*self
        }
    }
}

impl core::fmt::Debug for Channel {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Channel({} sent, {} received)", self.sent, self.received)
    }
}

impl Channel {
    pub(super) const fn new(cipher: FrameCipher, outgoing: Key, incoming: Key) -> Self {
        Self {
            cipher,
            outgoing,
            incoming,
            sent: 0,
            received: 0,
        }
    }

    /// Encrypts the frame of this length at the beginning of `buffer`, and returns its new length.
    /// `None` if the tag does not fit, or if the key has encrypted as many frames as the cipher
    /// allows. A new connection is needed then.
    pub(super) fn encrypt(&mut self, buffer: &mut [u8], length: usize) -> Option<usize> {
        let encrypted = length + TAG_BYTES;
        if self.sent == self.cipher.frames_per_key()
            || encrypted > MESSAGE_BYTES_MAX
            || buffer.len() < encrypted
        {
            return None;
        }

        put_length(buffer, encrypted);
        let text = &mut buffer[LENGTH_BYTES..encrypted];
        self.cipher.seal(&self.outgoing, self.sent.into(), text);
        self.sent += 1;
        Some(encrypted)
    }

    /// Encrypts the proof of this process's death. No other frame has its length or its number.
    pub(super) fn proof_of_death(&self) -> ProofOfDeath {
        let mut frame = [0; FRAME_BYTES];
        put_length(&mut frame, FRAME_BYTES);
        self.cipher
            .seal(&self.outgoing, PROOF_OF_DEATH_NUMBER, &mut frame[LENGTH_BYTES..]);
        ProofOfDeath(frame)
    }

    /// Verifies the proof that the peer's process has died.
    pub(super) fn verify_proof_of_death(&self, frame: &mut [u8]) -> Result<(), Broken> {
        self.cipher.open(
            &self.incoming,
            PROOF_OF_DEATH_NUMBER,
            &mut frame[LENGTH_BYTES..FRAME_BYTES],
        )
    }

    /// Decrypts a complete frame in place, and returns it without its tag.
    fn open<'a>(&mut self, frame: &'a mut [u8]) -> Result<&'a [u8], Broken> {
        let length = frame.len().saturating_sub(TAG_BYTES);
        if length < FRAME_BYTES || self.received == self.cipher.frames_per_key() {
            return Err(Broken);
        }

        self.cipher
            .open(&self.incoming, self.received.into(), &mut frame[LENGTH_BYTES..])?;
        self.received += 1;
        Ok(&frame[..length])
    }

    #[cfg(test)]
    pub(super) const fn wear_out(&mut self) {
        self.sent = self.cipher.frames_per_key();
        self.received = self.cipher.frames_per_key();
    }
}

/// The first frame in `bytes` and its length; `Ok(None)` while it is incomplete. With a `channel`,
/// the frame is decrypted in place.
pub(super) fn first_frame<'a>(
    channel: Option<&mut Channel>,
    bytes: &'a mut [u8],
) -> Result<Option<(&'a [u8], usize)>, Broken> {
    let Some(length) = frame_length(bytes).map_err(|_| Broken)? else {
        return Ok(None);
    };
    let frame = &mut bytes[..length];
    let opened = match channel {
        Some(channel) => channel.open(frame)?,
        None => frame,
    };
    Ok(Some((opened, length)))
}
