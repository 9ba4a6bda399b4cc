//! The handshake messages: the server's challenge, the client's hello and the server's reply. The last
//! two each carry an *offer* of protocol versions and features.
//!
//! This module has only the layout. [`crate::session::handshake`] authenticates the messages.

use core::fmt;
use core::mem::offset_of;

use zerocopy::little_endian::U16;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute, transmute_ref};

use super::wire::{MAGIC, WIRE_VERSION, WireError};

/// The version of the handshake. A client sends only this and the magic number in clear text.
pub const HANDSHAKE: u16 = 1;

/// Bytes of a challenge. They are random, and reveal nothing about the server.
pub const CHALLENGE_BYTES: usize = 16;

/// Bytes of a handshake message: the ephemeral public key, the node's public key with a tag, and
/// an [`Offer`] with a tag.
pub(crate) const SHAKE_BYTES: usize = 32 + 32 + 16 + Offer::BYTES + 16;

/// Bytes in clear text before the hello's part of the handshake.
pub const HELLO_HEAD_BYTES: usize = 4;

/// Bytes of a hello.
pub const HELLO_BYTES: usize = HELLO_HEAD_BYTES + SHAKE_BYTES;

/// Bytes of a reply.
pub const REPLY_BYTES: usize = SHAKE_BYTES;

/// The clear text of a hello.
pub const fn hello_head(handshake: u16) -> [u8; HELLO_HEAD_BYTES] {
    let magic = MAGIC.to_le_bytes();
    let handshake = handshake.to_le_bytes();
    [magic[0], magic[1], handshake[0], handshake[1]]
}

/// The first hello in `bytes` without its head; `Ok(None)` while it is not complete.
///
/// # Errors
/// A wrong magic number or handshake version, as soon as its bytes have arrived.
pub fn hello(bytes: &[u8]) -> Result<Option<&[u8; SHAKE_BYTES]>, WireError> {
    let number = |at: usize| Some(u16::from_le_bytes([*bytes.get(at)?, *bytes.get(at + 1)?]));
    match (number(0), number(2)) {
        (Some(magic), _) if magic != MAGIC => Err(WireError::Magic(magic)),
        (_, Some(handshake)) if handshake != HANDSHAKE => Err(WireError::Handshake(handshake)),
        _ => Ok(bytes
            .get(HELLO_HEAD_BYTES..HELLO_BYTES)
            .and_then(|shake| shake.try_into().ok())),
    }
}

/// The versions and features that one side of a connection speaks. Both sides send theirs,
/// authenticated, and draw the same conclusion.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Offer {
    /// Oldest wire version that it speaks.
    pub oldest: u16,
    /// Newest wire version that it speaks.
    pub newest: u16,
    /// Features that it has, a bit each.
    pub features: u16,
    /// Features that the peer must have.
    pub needed: u16,
}

/// The version and the features that both sides speak.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Agreement {
    /// The newest wire version that both speak.
    pub version: u16,
    /// The features that both have.
    pub features: u16,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct OfferBytes {
    oldest: U16,
    newest: U16,
    features: U16,
    needed: U16,
}

const _: () = assert!(size_of::<OfferBytes>() == Offer::BYTES);
const _: () = assert!(offset_of!(OfferBytes, newest) == 2);
const _: () = assert!(offset_of!(OfferBytes, features) == 4);
const _: () = assert!(offset_of!(OfferBytes, needed) == 6);

impl Offer {
    /// Bytes of an offer.
    pub const BYTES: usize = 8;

    /// The offer of this build.
    pub const OURS: Self = Self {
        oldest: WIRE_VERSION,
        newest: WIRE_VERSION,
        features: 0,
        needed: 0,
    };

    /// A server's feature bit: its service commands belong to an application, and are not admin commands.
    pub(crate) const NO_ADMIN: u16 = 1;

    /// A server's feature bit: its store has more than 64 request slots for each client.
    pub(crate) const WIDE_LANES: u16 = 2;

    /// A feature bit: if both sides have it, frames are encrypted with AES-256-GCM.
    pub(crate) const AES_GCM: u16 = 4;

    /// This offer, with these features if `has_them`.
    pub(crate) const fn with(self, features: u16, has_them: bool) -> Self {
        Self {
            features: self.features | if has_them { features } else { 0 },
            ..self
        }
    }

    /// The version and features that both speak; `None` if the two cannot talk.
    #[doc(hidden)]
    pub fn agree(self, other: Self) -> Option<Agreement> {
        let version = self.newest.min(other.newest);
        let features = self.features & other.features;
        let spoken = version >= self.oldest.max(other.oldest);
        // Every feature that either side needs must be among those that both have.
        let enough = (self.needed | other.needed) & !features == 0;
        (spoken && enough).then_some(Agreement { version, features })
    }

    /// Encodes the offer.
    pub fn encode(self) -> [u8; Self::BYTES] {
        transmute!(OfferBytes {
            oldest: self.oldest.into(),
            newest: self.newest.into(),
            features: self.features.into(),
            needed: self.needed.into(),
        })
    }

    /// Reads an offer without checking it. An invalid offer agrees with no other.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let bytes: &OfferBytes = transmute_ref!(bytes);
        Self {
            oldest: bytes.oldest.get(),
            newest: bytes.newest.get(),
            features: bytes.features.get(),
            needed: bytes.needed.get(),
        }
    }
}

impl fmt::Display for Offer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            oldest,
            newest,
            features,
            needed,
        } = *self;
        if oldest == newest {
            write!(f, "wire version {newest}")?;
        } else {
            write!(f, "wire versions {oldest} to {newest}")?;
        }
        if features != 0 || needed != 0 {
            write!(f, " with features {features:#06x} (required: {needed:#06x})")?;
        }
        Ok(())
    }
}
