//! An application's identity and limits, and the memory and disk space that follow from them.

use core::fmt;

use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{blocks, image, slots};

/// The longest name of an application.
pub const NAME_BYTES_MAX: usize = 32;

/// The largest state. Every commit writes all of it twice.
pub const STATE_BYTES_MAX: usize = 64 * 1024;

/// The longest request or response. Each takes one frame.
pub const MESSAGE_BYTES_MAX: usize = 896;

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
        })
    }

    /// The name and version.
    pub const fn label(&self) -> Label {
        Label(self.label)
    }

    /// The memory that a [`Server`](super::Server) needs on a volume that is formatted for `clients`.
    pub const fn memory_bytes(&self, clients: u32) -> usize {
        let slots = (slots::HEAD_BYTES + self.message_bytes).saturating_mul(clients as usize);
        slots
            .saturating_add(self.image_bytes(clients))
            .saturating_add(self.state_bytes + self.message_bytes)
    }

    /// The [reserved blocks](crate::Geometry::reserved_blocks) that such a volume needs.
    pub const fn disk_blocks(&self, clients: u32) -> u64 {
        blocks::position(1, self.image_bytes(clients).div_ceil(blocks::PAYLOAD_BYTES)) + 1
    }

    pub(super) const fn image_bytes(&self, clients: u32) -> usize {
        let sessions = (image::SESSION_BYTES + self.message_bytes).saturating_mul(clients as usize);
        sessions.saturating_add(image::EMPTY_BYTES + self.state_bytes)
    }
}
