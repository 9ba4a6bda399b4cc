//! Carries replication messages over an encrypted stream, using core's handshake and frames. The platform
//! creates one `Tunnel` for each connection.
//!
//! Both hosts derive the listener's key pair from the volume key, so the handshake proves only that the
//! peer knows that key and the mirror id.

use alloc::vec::Vec;

use ostrakon_core::bounds::MESSAGE_BYTES_MAX as FRAME_BYTES_MAX;
use ostrakon_core::format::hello::Offer;
use ostrakon_core::format::wire::{FRAME_BYTES, LENGTH_BYTES, TAG_BYTES};
pub use ostrakon_core::session::handshake::Broken;
use ostrakon_core::session::handshake::{Arrived, Entropy, Heard, Initiator, KeyPair, Responder, Secret};
use ostrakon_core::{SEED_BYTES, VolumeId, VolumeKey};

use crate::io::Settings;
use crate::message::{MESSAGE_BYTES_MAX, Message};
use crate::report::Refusal;

/// A frame starts with its own length and the payload length. They differ because short frames are padded.
const FRAME_HEADER_BYTES: usize = LENGTH_BYTES + 2;
const PAYLOAD_BYTES_MAX: usize = FRAME_BYTES_MAX - FRAME_HEADER_BYTES - TAG_BYTES;

/// Each message in the stream has a length prefix.
const PREFIX_BYTES: usize = 4;

#[derive(Debug)]
enum Side {
    Initiator(Initiator),
    Responder(Responder),
}

/// One end of one connection.
#[derive(Debug)]
pub struct Tunnel {
    side: Side,
    mirror: VolumeId,
    key: VolumeKey,
    identity: KeyPair,
    entropy: Entropy,
    /// Decrypted bytes, of which the first `taken` have been decoded.
    incoming: Vec<u8>,
    taken: usize,
    /// Messages that are not encrypted yet.
    outgoing: Vec<u8>,
    refusal: Option<Refusal>,
}

impl Tunnel {
    /// Creates the connecting end. `seed` must be fresh and random.
    pub fn connected(settings: &Settings, seed: [u8; SEED_BYTES]) -> Self {
        Self::new(Side::Initiator(Initiator::new(Offer::OURS)), settings, seed)
    }

    /// Creates the accepting end. `seed` must be fresh and random.
    pub fn accepted(settings: &Settings, seed: [u8; SEED_BYTES]) -> Self {
        Self::new(Side::Responder(Responder::default()), settings, seed)
    }

    fn new(side: Side, settings: &Settings, seed: [u8; SEED_BYTES]) -> Self {
        Self {
            side,
            mirror: VolumeId(settings.codec.identity.mirror),
            key: settings.state.key,
            // Seeded with the volume key, so that both hosts derive the same pair.
            identity: KeyPair::draw(&mut Entropy::new(settings.state.key.0)),
            entropy: Entropy::new(seed),
            incoming: Vec::new(),
            taken: 0,
            outgoing: Vec::new(),
            refusal: None,
        }
    }

    /// Why the peer is refused, although it knows the key. The platform then closes the connection, after a last
    /// [`transmit`](Self::transmit) that tells the peer this release's offer.
    pub const fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    /// Whether the handshake has succeeded, and the peer is not refused.
    pub const fn is_open(&self) -> bool {
        self.refusal.is_none()
            && match &self.side {
                Side::Initiator(initiator) => initiator.is_open(),
                Side::Responder(responder) => matches!(responder, Responder::Open(..)),
            }
    }

    /// Takes received bytes, and returns how many it has consumed.
    ///
    /// # Errors
    /// The peer does not know the key, breaks the protocol, or is [refused](Self::refusal).
    pub fn receive(&mut self, bytes: &mut [u8]) -> Result<usize, Broken> {
        self.incoming.drain(..core::mem::take(&mut self.taken));
        let secret = Secret {
            volume: self.mirror,
            key: &self.key,
            server: self.identity.fingerprint(),
        };

        let mut consumed = 0;
        loop {
            let rest = &mut bytes[consumed..];
            let (frame, length) = match &mut self.side {
                Side::Initiator(initiator) => match initiator.take(&secret, &self.identity, rest)? {
                    (Heard::Frame(frame), length) => (Some(frame), length),
                    (Heard::Reply(offer), _) if Offer::OURS.agree(offer).is_none() => {
                        self.refusal = Some(Refusal::Offer(offer));
                        return Err(Broken);
                    }
                    (_, length) => (None, length),
                },
                Side::Responder(responder) => match responder.take(&secret, rest)? {
                    (Arrived::Frame(frame), length) => (Some(frame), length),
                    (_, length) => (None, length),
                },
            };
            if length == 0 {
                return Ok(consumed);
            }

            consumed += length;
            if let Some(frame) = frame {
                let (used, payload) = frame[LENGTH_BYTES..].split_first_chunk().ok_or(Broken)?;
                let payload = payload.get(..u16::from_le_bytes(*used).into()).ok_or(Broken)?;
                self.incoming.extend_from_slice(payload);
            }
        }
    }

    /// The next completely received message.
    ///
    /// # Errors
    /// The peer breaks the protocol, or is [refused](Self::refusal).
    pub fn next_message(&mut self) -> Result<Option<Message>, Broken> {
        let Some((prefix, rest)) = self.incoming[self.taken..].split_first_chunk() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*prefix) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(Broken);
        }
        let Some(bytes) = rest.get(..length) else {
            return Ok(None);
        };

        self.taken += PREFIX_BYTES + length;
        Message::decode(bytes).map(Some).map_err(|refusal| {
            self.refusal = Some(refusal);
            Broken
        })
    }

    /// Queues a message for the next [`transmit`](Self::transmit).
    pub fn send(&mut self, message: &Message) {
        let begin = self.outgoing.len();
        self.outgoing.extend([0; PREFIX_BYTES]);
        postcard::to_extend(message, &mut self.outgoing).expect("a vector takes each message");
        let length = (self.outgoing.len() - begin - PREFIX_BYTES) as u32;
        self.outgoing[begin..][..PREFIX_BYTES].copy_from_slice(&length.to_le_bytes());
    }

    /// Appends the next handshake message, or all queued messages, to `wire`.
    ///
    /// # Errors
    /// The session keys have reached their frame limit.
    pub fn transmit(&mut self, wire: &mut Vec<u8>) -> Result<(), Broken> {
        let mut frame = [0; FRAME_BYTES_MAX];
        if !self.is_open() {
            let length = self.write_handshake(&mut frame);
            wire.extend_from_slice(&frame[..length.unwrap_or(0)]);
            return Ok(());
        }

        for payload in self.outgoing.chunks(PAYLOAD_BYTES_MAX) {
            // A short frame is padded to `FRAME_BYTES`, and the padding must not hold the previous frame.
            frame[..FRAME_BYTES].fill(0);
            frame[LENGTH_BYTES..FRAME_HEADER_BYTES].copy_from_slice(&(payload.len() as u16).to_le_bytes());
            frame[FRAME_HEADER_BYTES..][..payload.len()].copy_from_slice(payload);
            let length = FRAME_BYTES.max(FRAME_HEADER_BYTES + payload.len());
            let length = match &mut self.side {
                Side::Initiator(initiator) => initiator.encrypt(&mut frame, length),
                Side::Responder(responder) => responder.encrypt(&mut frame, length),
            };
            wire.extend_from_slice(&frame[..length.ok_or(Broken)?]);
        }
        self.outgoing.clear();
        Ok(())
    }

    fn write_handshake(&mut self, out: &mut [u8]) -> Option<usize> {
        let identity = &self.identity;
        let entropy = &mut self.entropy;
        let secret = Secret {
            volume: self.mirror,
            key: &self.key,
            server: identity.fingerprint(),
        };

        match &mut self.side {
            Side::Initiator(initiator) => initiator.hello(&secret, identity, entropy, out),
            Side::Responder(responder) => responder.challenge(entropy, out).or_else(|| {
                let (length, mismatch) = responder.reply(&secret, identity, Offer::OURS, entropy, out)?;
                self.refusal = mismatch.map(Refusal::Offer);
                Some(length)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use ostrakon_core::platform::checksum::portable;
    use ostrakon_core::store::SeatNumber;
    use ostrakon_core::{Duration, Geometry, SuperBlock};

    use super::*;
    use crate::blocks::{Codec, Identity};
    use crate::message::{Body, ShadowWrite, UndoPolicy};
    use crate::rules::Rules;

    fn settings(key: u8, mirror: u8) -> Settings {
        let volume = VolumeId([1; 16]);
        let mirror = [mirror; 16];
        let geometry = Geometry::plan(1024, 8).unwrap();
        Settings {
            codec: Codec {
                identity: Identity { volume, mirror },
                checksum: portable,
            },
            state: SuperBlock::of_new_volume(volume, VolumeKey([key; 32]), 1, geometry),
            seat: SeatNumber::One,
            addr: ([10, 0, 0, 1], 341).into(),
            write_time_max: Duration::from_secs(4),
            silence_max: Duration::from_millis(1_500),
            cut_off_delay: Duration::ZERO,
            scrub_period: Duration::from_secs(60),
            undo_policy: UndoPolicy::Optional,
            rules: Rules::ALL,
        }
    }

    /// Returns the bytes on the wire. They arrive in two parts.
    fn deliver(from: &mut Tunnel, to: &mut Tunnel) -> Result<Vec<u8>, Broken> {
        let mut wire = Vec::new();
        from.transmit(&mut wire)?;
        let mut received = wire.clone();
        let consumed = to.receive(&mut received[..wire.len() / 2])?;
        assert_eq!(consumed + to.receive(&mut received[consumed..])?, wire.len());
        Ok(wire)
    }

    fn open(theirs: &Settings) -> Result<(Tunnel, Tunnel), Broken> {
        let mut listener = Tunnel::accepted(&settings(1, 1), [1; 32]);
        let mut caller = Tunnel::connected(theirs, [2; 32]);
        deliver(&mut listener, &mut caller)?;
        deliver(&mut caller, &mut listener)?;
        deliver(&mut listener, &mut caller).map(|_| (listener, caller))
    }

    #[test]
    fn messages_of_each_length_arrive_in_order_and_encrypted() {
        let (mut listener, mut caller) = open(&settings(1, 1)).unwrap();
        for length in [0, 1, PAYLOAD_BYTES_MAX - 9, PAYLOAD_BYTES_MAX, 128 << 12] {
            let sent = b"ab".map(|letter| vec![letter; length]);
            for bytes in sent.clone() {
                caller.send(&Message(Body::ShadowWrite(ShadowWrite {
                    ticket: None,
                    first: 0,
                    bytes,
                    is_on_witness: false,
                })));
            }
            let wire = deliver(&mut caller, &mut listener).unwrap();
            assert!(!wire.windows(8).any(|bytes| bytes == b"aaaaaaaa"));
            for bytes in sent {
                let found = listener.next_message().unwrap();
                assert!(matches!(found, Some(Message(Body::ShadowWrite(write))) if write.bytes == bytes));
            }
            assert!(listener.next_message().unwrap().is_none());
        }
    }

    const NEWER: Offer = Offer {
        oldest: 8,
        newest: 9,
        ..Offer::OURS
    };

    #[test]
    fn listener_reports_a_mismatched_offer() {
        let ours = settings(1, 1);
        let mut listener = Tunnel::accepted(&ours, [1; 32]);
        let mut caller = Tunnel::new(Side::Initiator(Initiator::new(NEWER)), &ours, [2; 32]);
        deliver(&mut listener, &mut caller).unwrap();
        deliver(&mut caller, &mut listener).unwrap();

        let mut reply = Vec::new();
        listener.transmit(&mut reply).unwrap();
        assert!(!reply.is_empty() && !listener.is_open());
        assert_eq!(listener.refusal(), Some(Refusal::Offer(NEWER)));
    }

    #[test]
    fn caller_reports_a_mismatched_offer() {
        let ours = settings(1, 1);
        let mut listener = Tunnel::accepted(&ours, [1; 32]);
        let mut caller = Tunnel::connected(&ours, [2; 32]);
        deliver(&mut listener, &mut caller).unwrap();
        deliver(&mut caller, &mut listener).unwrap();

        let Tunnel {
            side: Side::Responder(responder),
            mirror,
            key,
            identity,
            entropy,
            ..
        } = &mut listener
        else {
            panic!("a listener responds");
        };
        let secret = Secret {
            volume: *mirror,
            key,
            server: identity.fingerprint(),
        };
        let mut reply = [0; FRAME_BYTES_MAX];
        let (length, _) = responder
            .reply(&secret, identity, NEWER, entropy, &mut reply)
            .unwrap();

        assert!(caller.receive(&mut reply[..length]).is_err() && !caller.is_open());
        assert_eq!(caller.refusal(), Some(Refusal::Offer(NEWER)));
    }

    #[test]
    fn short_status_is_reported_as_an_older_release() {
        let (mut listener, mut caller) = open(&settings(1, 1)).unwrap();
        let status = [0, 0, 10, 0, 0, 1, 99, 0, 0, 5, 1, 0, 1, 1, 0, 1, 0, 0, 77, 1];
        caller.outgoing.extend((status.len() as u32).to_le_bytes());
        caller.outgoing.extend(status);
        deliver(&mut caller, &mut listener).unwrap();

        assert!(listener.next_message().is_err());
        assert_eq!(listener.refusal(), Some(Refusal::OlderRelease));
    }

    #[test]
    fn rejects_wrong_key_or_mirror_id() {
        assert!(open(&settings(2, 1)).is_err());
        assert!(open(&settings(1, 2)).is_err());
    }
}
