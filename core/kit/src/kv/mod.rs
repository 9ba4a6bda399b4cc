//! The key-value store of a controller pair, as plain calls. `docs/firmware/store.md` is the guide.
//!
//! Declare the [`memory!`], and give it to a [`Node`] together with your [`Kit`](crate::Kit). The
//! node formats a blank disk, takes part in the election, and serves the store while it leads. Its
//! calls work on the active controller and on the standby, and continue across a failover.

mod engine;
mod error;
#[cfg(feature = "async-link")]
mod handle;
mod job;
mod jobs;
mod memory;
mod node;
mod options;
mod queue;
mod results;

#[doc(inline)]
pub use crate::__kv_memory as memory;
pub use error::Error;
#[cfg(feature = "async-link")]
pub use handle::{AsyncWatch, Handle, Runner, WAITING_CALLS_MAX};
pub use memory::Memory;
pub use node::{Node, Watch};
pub use options::Options;
pub use ostrakon_core::volume::{OpenError, Slot};

/// For [`memory!`] and the C interface. These items may change in any release.
#[doc(hidden)]
pub mod raw {
    pub use super::engine::Engine;
    pub use super::job::Progress;
    pub use super::jobs::{CALL, Call};
    pub use super::memory::{Fixed, Parts, Sizes};
}

/// The longest key or prefix that a call accepts.
pub const KEY_BYTES_MAX: usize = 128;

/// The largest `value_bytes` of a [`memory!`] declaration.
pub const VALUE_BYTES_MAX: usize = 16 * 1024;

/// The most `watches` of a [`memory!`] declaration.
pub const WATCHES_MAX: usize = 4;

/// What a watch reports. Applying each change in order keeps a copy of the watched keys.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Change<'a> {
    /// Discard the copy: a `Put` for each existing key follows, and then `Synced`. This comes first,
    /// and again whenever the watch cannot resume, as after a factory reset.
    Reset,
    /// A key has this value.
    Put {
        /// The whole key, with the prefix.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// A key was deleted.
    Delete {
        /// The whole key, with the prefix.
        key: &'a [u8],
    },
    /// The copy is complete. Live changes follow.
    Synced,
}

/// What [`Node::verify`] or [`Node::repair`] has found.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Damage<'a> {
    /// This disk block of 4096 bytes is corrupt or unreadable.
    Block(u64),
    /// The keys in this range are lost.
    Keys {
        /// The start of the range, inclusive.
        from: &'a [u8],
        /// The end of the range, exclusive. `None` if the range has no end.
        below: Option<&'a [u8]>,
    },
    /// This key is lost.
    Key(&'a [u8]),
    /// There is more damage than was listed: findings came too fast, concern data other than keys, or
    /// belong to an earlier repair that was interrupted.
    Unlisted,
}
