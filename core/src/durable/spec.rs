//! An application's identity and limits, and the memory and disk space that follow from them.

use core::fmt;

use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{blocks, fenced, image, slots};

/// The longest name of an application.
pub const NAME_BYTES_MAX: usize = 32;

/// The largest state. Every commit writes all of it twice.
pub const STATE_BYTES_MAX: usize = 64 * 1024;

/// The longest request or response. Each takes one frame.
pub const MESSAGE_BYTES_MAX: usize = 896;

/// The most fenced clients, including quarantined ones.
pub const FENCED_CLIENTS_MAX: u16 = 1024;

/// The longest name of an application with fenced clients.
pub const FENCED_NAME_BYTES_MAX: usize = NAME_BYTES_MAX - FENCED_SUFFIX.len() - 2;

/// Follows the name, so that a build which would free a lost client's resources sees another application.
const FENCED_SUFFIX: &[u8] = b"+fenced";

/// The last byte of such a name's field. UTF-8 never has it, so no chosen name looks the same.
const FENCED_MARK: u8 = 0xff;

/// An application's name and version. The volume, its leader and the clients must agree on both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Label(pub(super) RawLabel);

/// A label in blocks and frames. It is private, so that its layout and traits are no part of the API.
#[derive(Clone, Copy, PartialEq, Eq, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct RawLabel {
    name: [u8; NAME_BYTES_MAX],
    version: U32,
}

impl RawLabel {
    pub(super) const fn is_fenced(&self) -> bool {
        self.name[NAME_BYTES_MAX - 1] == FENCED_MARK
    }

    fn name(&self) -> &[u8] {
        // The field holds the name, then any `FENCED_SUFFIX`, zero padding, and any `FENCED_MARK`.
        let field = &self.name[..NAME_BYTES_MAX - usize::from(self.is_fenced())];
        let name = &field[..field
            .iter()
            .rposition(|&byte| byte != 0)
            .map_or(0, |last| last + 1)];
        match name.strip_suffix(FENCED_SUFFIX) {
            Some(name) if self.is_fenced() => name,
            _ => name,
        }
    }

    pub(super) fn has_same_name(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Label {
    /// The application's name.
    pub fn name(&self) -> &[u8] {
        self.0.name()
    }

    /// The application's version.
    pub const fn version(&self) -> u32 {
        self.0.version.get()
    }

    /// Whether the application has [fenced clients](Spec::with_fenced_clients).
    pub const fn has_fenced_clients(&self) -> bool {
        self.0.is_fenced()
    }

    /// Whether this is an earlier version of the same application.
    pub fn precedes(&self, other: &Self) -> bool {
        self.0.has_same_name(&other.0) && self.version() < other.version()
    }

    #[doc(hidden)]
    pub fn to_bytes(self) -> [u8; size_of::<RawLabel>()] {
        zerocopy::transmute!(self.0)
    }

    #[doc(hidden)]
    pub fn from_bytes(bytes: [u8; size_of::<RawLabel>()]) -> Self {
        Self(zerocopy::transmute!(bytes))
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.0.name.split(|&byte| byte == 0).next().unwrap_or_default();
        write!(f, "{} version {}", name.escape_ascii(), self.0.version)
    }
}

/// Describes an application. A later build may raise the limits, and keep the stored state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Spec {
    pub(super) label: RawLabel,
    pub(super) state_bytes: usize,
    pub(super) message_bytes: usize,
    pub(super) fenced_clients: u16,
}

impl Spec {
    /// `state_bytes` limits the state, and `message_bytes` each request and response.
    ///
    /// # Panics
    /// If [`try_new`](Self::try_new) returns `None`. In a constant, that is a compile error.
    pub const fn new(name: &str, version: u32, state_bytes: usize, message_bytes: usize) -> Self {
        Self::try_new(name, version, state_bytes, message_bytes)
            .expect("a name of 1 to 32 bytes, a state of at most 64 KiB, and messages of at most 896 bytes")
    }

    /// `None` if the name is empty, or a value exceeds [`NAME_BYTES_MAX`], [`STATE_BYTES_MAX`] or
    /// [`MESSAGE_BYTES_MAX`].
    pub const fn try_new(name: &str, version: u32, state_bytes: usize, message_bytes: usize) -> Option<Self> {
        if name.is_empty()
            || name.len() > NAME_BYTES_MAX
            || state_bytes > STATE_BYTES_MAX
            || message_bytes > MESSAGE_BYTES_MAX
        {
            return None;
        }

        let mut label = RawLabel {
            name: [0; _],
            version: U32::new(version),
        };
        label
            .name
            .split_at_mut(name.len())
            .0
            .copy_from_slice(name.as_bytes());
        Some(Self {
            label,
            state_bytes,
            message_bytes,
            fenced_clients: 0,
        })
    }

    /// For clients that write to the shared disk themselves. Each must [register](super::Client::register).
    /// One that is lost is *quarantined*: it keeps what it holds until its fence is confirmed. `count` limits
    /// the registered and quarantined clients together. On an existing volume, this needs a new version.
    ///
    /// Fenced clients are **experimental**: keep backups.
    ///
    /// # Panics
    /// If [`try_with_fenced_clients`](Self::try_with_fenced_clients) returns `None`.
    #[must_use]
    pub const fn with_fenced_clients(self, count: u16) -> Self {
        self.try_with_fenced_clients(count)
            .expect("1 to 1024 fenced clients, and a name of at most 23 bytes")
    }

    /// `None` if `count` is 0 or exceeds [`FENCED_CLIENTS_MAX`], or the name exceeds
    /// [`FENCED_NAME_BYTES_MAX`].
    pub const fn try_with_fenced_clients(mut self, count: u16) -> Option<Self> {
        if count == 0 || count > FENCED_CLIENTS_MAX {
            return None;
        }

        if !self.label.is_fenced() {
            let mut length = NAME_BYTES_MAX;
            while length > 0 && self.label.name[length - 1] == 0 {
                length -= 1;
            }
            if length > FENCED_NAME_BYTES_MAX {
                return None;
            }

            let padding = self.label.name.split_at_mut(length).1;
            padding
                .split_at_mut(FENCED_SUFFIX.len())
                .0
                .copy_from_slice(FENCED_SUFFIX);
            self.label.name[NAME_BYTES_MAX - 1] = FENCED_MARK;
        }

        self.fenced_clients = count;
        Some(self)
    }

    /// For a tool, which sends no requests to the application itself.
    #[doc(hidden)]
    pub const fn of_label(label: Label) -> Self {
        Self {
            label: label.0,
            state_bytes: 0,
            message_bytes: 0,
            fenced_clients: 0,
        }
    }

    /// The name and version.
    pub const fn label(&self) -> Label {
        Label(self.label)
    }

    /// The memory that a [`Server`](super::Server) needs on a volume that is formatted for `clients`.
    pub const fn memory_bytes(&self, clients: u32) -> usize {
        let slots = self.slot_bytes().saturating_mul(clients as usize);
        slots
            .saturating_add(self.image_bytes(clients))
            .saturating_add(self.state_bytes + self.message_bytes)
    }

    /// The [reserved blocks](crate::Geometry::reserved_blocks) that such a volume needs.
    pub const fn disk_blocks(&self, clients: u32) -> u64 {
        blocks::area_blocks(self.image_bytes(clients))
    }

    pub(super) const fn slot_bytes(&self) -> usize {
        // A slot holds one request, which may also be an entry for the table of fenced clients.
        if self.label.is_fenced() && self.message_bytes < fenced::ENTRY_BYTES {
            slots::HEAD_BYTES + fenced::ENTRY_BYTES
        } else {
            slots::HEAD_BYTES + self.message_bytes
        }
    }

    pub(super) const fn image_bytes(&self, clients: u32) -> usize {
        let sessions = (image::SESSION_BYTES + self.message_bytes).saturating_mul(clients as usize);
        let table = if self.label.is_fenced() {
            image::table_bytes(self.fenced_clients)
        } else {
            0
        };
        sessions.saturating_add(image::EMPTY_BYTES + table + self.state_bytes)
    }
}
