//! A key-value store shared by a controller pair, with get, put, compare-and-swap and watch.
//!
//! Declare the [`memory!`], and pass it to a [`Node`] together with your [`Kit`](crate::Kit). The node
//! formats a blank disk, takes part in the election, and serves the store while it leads. Calls work on
//! both the active controller and the standby, and continue across a failover.
//!
//! ```
//! use ostrakon_kit::kv::{self, Node, Options, Slot};
//! use ostrakon_kit::{Board, Clock, Disk, Duration, Kit, Network};
//! use static_cell::ConstStaticCell;
//!
//! static MEMORY: ConstStaticCell<kv::memory!(volume_bytes: 4 << 20)> =
//!     ConstStaticCell::new(kv::Memory::EMPTY);
//!
//! // `slot` is `Slot::First` on one controller and `Slot::Second` on the other.
//! fn run(kit: Kit<impl Clock, impl Disk, impl Board, impl Network>, slot: Slot) -> Result<(), kv::Error> {
//!     let mut store = Node::new(kit, MEMORY.take(), Options::serial(slot))?;
//!     store.put(b"cfg/fan", b"auto")?;
//!     let mut buffer = [0; 16];
//!     assert_eq!(store.get(b"cfg/fan", &mut buffer)?, Some(&b"auto"[..]));
//!     loop {
//!         // The node runs only inside its methods, so keep calling it.
//!         store.wait(Duration::from_millis(100))?;
//!     }
//! }
//! ```
//!
//! For async tasks, enable the `async-link` feature and call `Node::split`. For the tasks of an RTOS,
//! call [`Node::share`]. A superloop that must not block uses [`Node::begin`].

mod callers;
mod engine;
mod error;
#[cfg(feature = "async-link")]
mod handle;
mod job;
mod jobs;
mod memory;
mod node;
mod options;
mod polled;
mod pool;
mod queue;
mod results;
mod tasks;
mod update;

#[doc(inline)]
pub use crate::__kv_memory as memory;
pub use engine::pair::{PairState, Role};
pub use error::Error;
#[cfg(feature = "async-link")]
pub use handle::{AsyncWatch, Handle, Runner, WAITING_CALLS_MAX};
pub use memory::Memory;
pub use node::{Node, Watch};
pub use options::Options;
pub use ostrakon_core::volume::{OpenError, Slot};
pub use polled::{Found, Request};
pub use tasks::{Client, NodeTask, Rtos, SharedNode};
pub use update::{STEPS_MAX, Step};

/// For [`memory!`] and the C interface. These items may change in any release.
#[doc(hidden)]
pub mod raw {
    pub use super::callers::{CallerHooks, call_in_order};
    pub use super::engine::Engine;
    pub use super::engine::servicing::Procedure;
    pub use super::job::Progress;
    pub use super::jobs::{CALL, Call, Jobs};
    pub use super::memory::{Fixed, Parts, Sizes};
    pub use super::update::{PutIfChanged, Transaction, Update};
}

/// The longest key or prefix that a call accepts.
pub const KEY_BYTES_MAX: usize = 128;

/// The largest `value_bytes` of a [`memory!`] declaration.
pub const VALUE_BYTES_MAX: usize = 16 * 1024;

/// The largest `watches` of a [`memory!`] declaration.
pub const WATCHES_MAX: usize = 4;

/// A watch event. Apply the events in order to a staged copy of the watched keys, and put that copy into
/// effect at each `Synced` and `Committed`.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Change<'a> {
    /// Discard the copy: a `Put` for each existing key follows, and then `Synced`. This comes first,
    /// and again whenever the watch cannot resume, as after a factory reset.
    Reset,
    /// A key has this value.
    Put {
        /// The full key, including the prefix.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// A key was deleted.
    Delete {
        /// The full key, including the prefix.
        key: &'a [u8],
    },
    /// The copy is complete. Live changes follow.
    Synced,
    /// The changes since the last `Synced` or `Committed` are one whole write, such as a put or a transaction.
    Committed,
}

/// How full the store is, from [`Node::usage`].
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Usage {
    /// The 4 KiB pages in use, with history and fragmentation.
    pub used_bytes: u64,
    /// The limit of `used_bytes`. A put that reaches it compacts the history, and otherwise fails with
    /// [`Error::Full`].
    pub capacity_bytes: u64,
    /// The part of `used_bytes` that holds the history of changes, for watches and listings.
    pub history_bytes: u64,
}

/// Corruption found by [`Node::verify`] or [`Node::repair`].
#[doc(alias = "corruption")]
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
    /// The list is incomplete: some findings overflowed the buffer, concern data other than keys, or
    /// belong to an earlier, interrupted repair.
    Unlisted,
}
