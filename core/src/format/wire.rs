//! The messages between clients and the server.
//!
//! A message is a frame header, then a body. A frame says its own length, so core consumes whole
//! frames only. Between two nodes, everything after the length is encrypted (see
//! [`crate::session::handshake`]). Within one node, frames are not encrypted.

use core::fmt;
use core::mem::offset_of;
use core::net::SocketAddr;

use zerocopy::little_endian::{U16, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute, transmute_ref};

use super::Field;
use super::field::{self, AddrBytes, BadField, BallotBytes, check, zero};
use super::hello::HANDSHAKE;
use super::ids::{Ballot, BootId, HostId, Rid, VolumeId};
use crate::bounds::MESSAGE_BYTES_MAX;

/// Wire version that this build speaks.
pub(crate) const WIRE_VERSION: u16 = 1;

/// Bytes of the frame header.
pub const FRAME_BYTES: usize = 24;

/// Bytes of the length at the beginning of a frame, which is never encrypted.
pub const LENGTH_BYTES: usize = 2;

/// Bytes at the end of an encrypted frame that authenticate it.
pub const TAG_BYTES: usize = 16;

/// Maximum length of a message body, encrypted or not.
pub const BODY_BYTES_MAX: usize = MESSAGE_BYTES_MAX - FRAME_BYTES - TAG_BYTES;

/// `oS` in a hex dump: how a hello begins.
pub(super) const MAGIC: u16 = u16::from_le_bytes(*b"oS");

const _: () = assert!(FRAME_BYTES.is_multiple_of(8), "bodies begin aligned");
const _: () = assert!(Greeting::BYTES <= BODY_BYTES_MAX);
const _: () = assert!(MESSAGE_BYTES_MAX <= u16::MAX as usize, "two bytes say the length");

/// Number of a request within its session, counted from 1. Messages outside a request have 0.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct RequestId(pub u64);

/// The kind of a message. Values from [`Command::SERVICE`] belong to services.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Command(pub u16);

impl Command {
    /// The join request, which is a connection's first message, and its response.
    pub const GREETING: Self = Self(1);
    /// The leave request: the client unmounts.
    pub const FAREWELL: Self = Self(2);
    /// Checks that the peer is alive. Unlike a request, a ping is answered at once and never resent.
    pub const PING: Self = Self(3);
    /// The server is about to stop on purpose.
    pub const RESIGNING: Self = Self(4);
    /// A frame of the stream between a client and the server's backend. It is never resent.
    pub const STREAM: Self = Self(5);
    /// Replaces an admin command for a server that has none, which responds without calling its service.
    #[cfg(feature = "store")]
    pub(crate) const UNSUPPORTED: Self = Self(6);
    /// First command of the services.
    pub const SERVICE: Self = Self(0x100);
}

/// How a request ended.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
#[repr(u16)]
pub enum Status {
    /// Done.
    Ok = 0,
    /// The server has another volume.
    WrongVolume = 1,
    /// A wire or format version that this server does not speak.
    WrongVersion = 2,
    /// The client table is full.
    Full = 3,
    /// The client was evicted, and must remount.
    Evicted = 4,
    /// The message is invalid.
    Malformed = 5,
    /// No service knows this command.
    UnknownCommand = 6,
    /// Services have statuses of their own, carried in the body.
    ServiceError = 7,
    /// A node with another key has this rid, or an earlier boot had it. The client must remount.
    Taken = 8,
    /// All clients have left, and the server stops. The next server admits newcomers.
    Stopping = 9,
}

/// A frame, in either direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    /// The kind of the message.
    pub command: Command,
    /// Whether this is the response to request `id`.
    pub answer: bool,
    /// The request's result. Only a response can have a status other than `Ok`.
    pub status: Status,
    /// The request.
    pub id: RequestId,
    /// From a client: it has the responses to all requests below this one, so the server may drop them.
    pub released: RequestId,
    /// The bytes after the header.
    pub body: &'a [u8],
}

/// Why a message is invalid. The connection is then closed, because the next frame cannot be found.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum WireError {
    /// A hello that does not begin with the magic.
    Magic(u16),
    /// A handshake that this build does not speak.
    Handshake(u16),
    /// A frame is longer than [`crate::bounds::MESSAGE_BYTES_MAX`] or shorter than its header, or a
    /// body has the wrong length.
    Length(u32),
    /// A field with an impossible value.
    Field(Field),
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Magic(found) => write!(
                f,
                "not an ostrakon message (magic {found:04x}, expected {MAGIC:04x})"
            ),
            Self::Handshake(found) => write!(f, "handshake version {found}, expected {HANDSHAKE}"),
            Self::Length(found) => {
                write!(
                    f,
                    "invalid length {found} (a frame has {FRAME_BYTES} to {MESSAGE_BYTES_MAX} bytes)"
                )
            }
            Self::Field(name) => write!(f, "field {name} has an invalid value"),
        }
    }
}

impl core::error::Error for WireError {}

const FLAG_ANSWER: u16 = 1;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct FrameBytes {
    length: U16,
    command: U16,
    status: U16,
    flags: U16,
    id: U64,
    released: U64,
}

const _: () = assert!(size_of::<FrameBytes>() == FRAME_BYTES);
const _: () = assert!(offset_of!(FrameBytes, command) == LENGTH_BYTES);
const _: () = assert!(offset_of!(FrameBytes, status) == 4);
const _: () = assert!(offset_of!(FrameBytes, flags) == 6);
const _: () = assert!(offset_of!(FrameBytes, id) == 8);
const _: () = assert!(offset_of!(FrameBytes, released) == 16);

impl Status {
    const ALL: [Self; 10] = [
        Self::Ok,
        Self::WrongVolume,
        Self::WrongVersion,
        Self::Full,
        Self::Evicted,
        Self::Malformed,
        Self::UnknownCommand,
        Self::ServiceError,
        Self::Taken,
        Self::Stopping,
    ];

    fn read(stored: U16) -> Result<Self, BadField> {
        Self::ALL
            .iter()
            .copied()
            .find(|&status| status as u16 == stored.get())
            .ok_or(BadField {
                name: Field::Status,
                found: u64::from(stored.get()),
            })
    }
}

/// The length of the first frame in `bytes`, header and tag included; `Ok(None)` while it is not
/// complete. An invalid length is refused as soon as it arrives.
///
/// # Errors
/// An impossible length.
pub fn frame_length(bytes: &[u8]) -> Result<Option<usize>, WireError> {
    let Some(&[low, high]) = bytes.first_chunk::<LENGTH_BYTES>() else {
        return Ok(None);
    };
    let length = usize::from(u16::from_le_bytes([low, high]));
    if !(FRAME_BYTES..=MESSAGE_BYTES_MAX).contains(&length) {
        return Err(WireError::Length(length as u32));
    }
    Ok((bytes.len() >= length).then_some(length))
}

/// Writes the length of a frame, header and tag included.
pub(crate) fn put_length(frame: &mut [u8], length: usize) {
    // Frames are no longer than MESSAGE_BYTES_MAX, which fits.
    frame[..LENGTH_BYTES].copy_from_slice(&(length as u16).to_le_bytes());
}

impl<'a> Message<'a> {
    /// Reads a whole frame without its tag. Its length was checked by [`frame_length`].
    ///
    /// # Errors
    /// A field with an impossible value, or a body longer than [`BODY_BYTES_MAX`].
    pub fn decode(frame: &'a [u8]) -> Result<Self, WireError> {
        let Ok((head, body)) = FrameBytes::ref_from_prefix(frame) else {
            return Err(WireError::Length(frame.len() as u32));
        };
        if body.len() > BODY_BYTES_MAX {
            return Err(WireError::Length(frame.len() as u32));
        }

        field::flags(Field::Flags, u64::from(head.flags.get()), u64::from(FLAG_ANSWER))?;
        let answer = head.flags.get() & FLAG_ANSWER != 0;
        let status = Status::read(head.status)?;
        check(answer || status == Status::Ok, Field::Status, status as u64)?;

        Ok(Self {
            command: Command(head.command.get()),
            answer,
            status,
            id: RequestId(head.id.get()),
            released: RequestId(head.released.get()),
            body,
        })
    }

    /// Writes the message into `out`, without a tag, and returns its length; `None` if `out` is too
    /// short or the body longer than [`BODY_BYTES_MAX`].
    ///
    /// # Panics
    /// If a message that is not an answer has a status other than `Ok`.
    pub fn encode(&self, out: &mut [u8]) -> Option<usize> {
        assert!(
            self.answer || self.status == Status::Ok,
            "only answers have a status"
        );
        if self.body.len() > BODY_BYTES_MAX {
            return None;
        }

        let length = FRAME_BYTES + self.body.len();
        let whole = out.get_mut(..length)?;
        let head = FrameBytes {
            length: (length as u16).into(),
            command: self.command.0.into(),
            status: (self.status as u16).into(),
            flags: if self.answer { FLAG_ANSWER } else { 0 }.into(),
            id: self.id.0.into(),
            released: self.released.0.into(),
        };

        let (header, body) = whole.split_at_mut(FRAME_BYTES);
        header.copy_from_slice(head.as_bytes());
        body.copy_from_slice(self.body);
        Some(length)
    }
}

/// The body of a client's join request.
#[doc(alias = "join request")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Greeting {
    /// The volume.
    pub volume: VolumeId,
    /// Disk format version of the client.
    pub format: u16,
    /// The client.
    pub rid: Rid,
    /// Wants to take part in elections.
    pub voter: bool,
    /// The client is unmounting. It will send [`Command::FAREWELL`], and its record may already be gone.
    pub farewell: bool,
    /// The server that last answered its greeting; `None` at first contact.
    pub server: Option<Ballot>,
    /// The client's machine.
    pub host: HostId,
    /// The boot of its machine.
    pub boot: BootId,
    /// Where a voter would serve.
    pub addr: Option<SocketAddr>,
}

/// The body of the server's response to a [`Greeting`].
#[doc(alias = "join response")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Welcome {
    /// The server's ballot.
    pub server: Ballot,
    /// The unmount barrier that the client's record carries.
    pub barrier: u64,
    /// Admitted as a voter. When all voter slots are taken, a voter becomes a plain client.
    pub voter: bool,
    /// The client was known already.
    pub known: bool,
    /// How long the client may be idle before it pings, in milliseconds; not 0.
    pub ping_ms: u16,
}

const GREETING_VOTER: u16 = 1;
const GREETING_FAREWELL: u16 = 2;
const GREETING_KNOWN: u16 = GREETING_VOTER | GREETING_FAREWELL;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct GreetingBytes {
    volume: [u8; 16],
    format: U16,
    flags: U16,
    reserved_20: [u8; 4],
    rid: U64,
    server: BallotBytes,
    host: U64,
    boot: [u8; 16],
    addr: AddrBytes,
}

const _: () = assert!(size_of::<GreetingBytes>() == Greeting::BYTES);
const _: () = assert!(offset_of!(GreetingBytes, format) == 16);
const _: () = assert!(offset_of!(GreetingBytes, flags) == 18);
const _: () = assert!(offset_of!(GreetingBytes, rid) == 24);
const _: () = assert!(offset_of!(GreetingBytes, server) == 32);
const _: () = assert!(offset_of!(GreetingBytes, host) == 48);
const _: () = assert!(offset_of!(GreetingBytes, boot) == 56);
const _: () = assert!(offset_of!(GreetingBytes, addr) == 72);

const WELCOME_VOTER: u16 = 1;
const WELCOME_REMEMBERED: u16 = 2;
const WELCOME_KNOWN: u16 = WELCOME_VOTER | WELCOME_REMEMBERED;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct WelcomeBytes {
    server: BallotBytes,
    barrier: U64,
    flags: U16,
    ping_ms: U16,
    reserved_28: [u8; 4],
}

const _: () = assert!(size_of::<WelcomeBytes>() == Welcome::BYTES);
const _: () = assert!(offset_of!(WelcomeBytes, barrier) == 16);
const _: () = assert!(offset_of!(WelcomeBytes, flags) == 24);
const _: () = assert!(offset_of!(WelcomeBytes, ping_ms) == 26);

/// Checks that a body has exactly `BYTES` bytes.
fn whole_body<const BYTES: usize>(body: &[u8]) -> Result<&[u8; BYTES], WireError> {
    // A body is never longer than a message, but a caller may pass any slice.
    <&[u8; BYTES]>::try_from(body)
        .map_err(|_| WireError::Length(u32::try_from(body.len()).unwrap_or(u32::MAX)))
}

impl Greeting {
    /// Bytes of the body.
    pub const BYTES: usize = 96;

    /// Writes the body.
    pub fn encode(&self, out: &mut [u8; Self::BYTES]) {
        let mut flags = 0;
        if self.voter {
            flags |= GREETING_VOTER;
        }
        if self.farewell {
            flags |= GREETING_FAREWELL;
        }
        *out = transmute!(GreetingBytes {
            volume: self.volume.0,
            format: self.format.into(),
            flags: flags.into(),
            reserved_20: [0; 4],
            rid: self.rid.value().into(),
            server: self.server.into(),
            host: self.host.0.into(),
            boot: self.boot.0,
            addr: self.addr.into(),
        });
    }

    /// Reads the body. The server checks the volume and the format version, and answers with a
    /// status.
    ///
    /// # Errors
    /// A body of another length, or a field with an impossible value.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let bytes: &GreetingBytes = transmute_ref!(whole_body::<{ Self::BYTES }>(body)?);
        zero(Field::Reserved20, &bytes.reserved_20)?;
        let flags = bytes.flags.get();
        field::flags(Field::Flags, u64::from(flags), u64::from(GREETING_KNOWN))?;
        let rid = field::rid(Field::Rid, bytes.rid)?;
        field::ballot(Field::Server, &bytes.server)?;
        bytes.addr.validate()?;

        Ok(Self {
            volume: VolumeId(bytes.volume),
            format: bytes.format.get(),
            rid,
            voter: flags & GREETING_VOTER != 0,
            farewell: flags & GREETING_FAREWELL != 0,
            server: bytes.server.get(),
            host: HostId(bytes.host.get()),
            boot: BootId(bytes.boot),
            addr: bytes.addr.get(),
        })
    }
}

impl Welcome {
    /// Bytes of the body.
    pub const BYTES: usize = 32;

    /// Writes the body.
    pub fn encode(&self, out: &mut [u8; Self::BYTES]) {
        let mut flags = 0;
        if self.voter {
            flags |= WELCOME_VOTER;
        }
        if self.known {
            flags |= WELCOME_REMEMBERED;
        }
        *out = transmute!(WelcomeBytes {
            server: Some(self.server).into(),
            barrier: self.barrier.into(),
            flags: flags.into(),
            ping_ms: self.ping_ms.into(),
            reserved_28: [0; 4],
        });
    }

    /// Reads the body.
    ///
    /// # Errors
    /// A body of another length, or a field with an impossible value.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let bytes: &WelcomeBytes = transmute_ref!(whole_body::<{ Self::BYTES }>(body)?);
        zero(Field::Reserved28, &bytes.reserved_28)?;
        let flags = bytes.flags.get();
        field::flags(Field::Flags, u64::from(flags), u64::from(WELCOME_KNOWN))?;
        field::ballot(Field::Server, &bytes.server)?;
        Ok(Self {
            server: bytes.server.get().ok_or(WireError::Field(Field::Server))?,
            barrier: bytes.barrier.get(),
            voter: flags & WELCOME_VOTER != 0,
            known: flags & WELCOME_REMEMBERED != 0,
            ping_ms: decode_pong(&bytes.ping_ms.to_bytes())?,
        })
    }
}

/// Bytes of the body of a server's answer to a ping.
pub const PONG_BYTES: usize = 2;

/// The body of a server's answer to a ping: how long the client may be idle before it pings again,
/// in milliseconds.
pub const fn encode_pong(ping_ms: u16) -> [u8; PONG_BYTES] {
    ping_ms.to_le_bytes()
}

/// Reads the body.
///
/// # Errors
/// A body of another length, or a time of 0.
pub fn decode_pong(body: &[u8]) -> Result<u16, WireError> {
    let ping_ms = u16::from_le_bytes(*whole_body(body)?);
    (ping_ms != 0)
        .then_some(ping_ms)
        .ok_or(WireError::Field(Field::PingMs))
}

/// The body of a server's ping that promises the first fence.
pub(crate) const SERVER_PROMISE: &[u8] = &[1];

/// What a voter could do if its leader died. Sent as the body of its pings.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[repr(u8)]
pub(crate) enum Readiness {
    /// The voter's disk fails, or the voter has not seen a write of the server.
    #[default]
    Unfit = 0,
    /// The voter could vote, but would not lead.
    Votes = 1,
    /// The voter could take over.
    Leads = 2,
    /// The ping has another body, as that of a release before 0.4.
    Unknown = 3,
    /// The voter could take over, and has a backend that the cluster needs. `Leads` to releases before 0.8.
    Serves = 4,
}

impl Readiness {
    /// The body of a voter's ping. Its third byte promises the first fence.
    pub(crate) fn encode(self, promises: bool) -> &'static [u8] {
        let (body, length): (&[u8; 3], usize) = match self {
            Self::Unfit => (&[0, 0, 1], 1),
            Self::Votes => (&[1, 0, 1], 1),
            Self::Leads => (&[2, 0, 1], 1),
            Self::Unknown => return &[],
            Self::Serves => (&[2, 1, 1], 2),
        };
        if promises { body } else { &body[..length] }
    }

    pub(crate) const fn has_promise(body: &[u8]) -> bool {
        matches!(body, [_, _, 1, ..])
    }

    pub(crate) const fn decode(body: &[u8]) -> Self {
        match body {
            [0, ..] => Self::Unfit,
            [1, ..] => Self::Votes,
            // This arm must precede `[2, ..]`, which is how older releases read the same bytes.
            [2, 1, ..] => Self::Serves,
            [2, ..] => Self::Leads,
            _ => Self::Unknown,
        }
    }
}
