//! Failover and shared settings for two boards whose only common storage is a 32 KiB FRAM or MRAM.
//!
//! Implement [`SharedMemory`], and give a [`MemoryDisk`] to the [`Kit`](crate::Kit). It runs an ordinary
//! elector, and also offers [`load`](crate::Kit::load) and [`save`](crate::Kit::save) for one settings
//! record. The guide is `docs/firmware/shared-memory.md`.

#![allow(
    clippy::manual_async_fn,
    reason = "an async block stores its arguments once, which takes less code"
)]

// The layout and its rules are in docs/internals/formats.md#shared-memory. The election's rules and
// assumptions, such as R2 and A2, are in docs/internals/design.md. All I/O is written once, as async
// functions. With a blocking driver they finish in their first poll.
#[cfg(feature = "async")]
mod asynch;
mod blocks;
mod borrowed;
mod bus;
#[cfg(feature = "embedded-hal")]
mod convert;
mod disk;
mod erase;
mod error;
mod format;
mod frame;
mod hash;
mod header;
mod layout;
mod packing;
mod repair;
mod scrub;
mod settings;
mod swap;
mod verify;

#[cfg(all(feature = "async", feature = "embedded-hal"))]
pub use asynch::convert_area_async;
#[cfg(feature = "async")]
pub use asynch::{Async, AsyncSharedMemory, erase_area_async};
pub use borrowed::Borrowed;
pub use bus::SharedMemory;
#[cfg(feature = "embedded-hal")]
pub use convert::convert_area;
pub use disk::{BUFFER_BYTES, MemoryDisk};
pub use erase::erase_area;
pub use error::Error;
pub use layout::{AREA_BYTES_MIN, Area, FENCE_PARAM_BYTES_MAX, SETTINGS_BYTES_MAX, TRANSFER_BYTES_MAX};
