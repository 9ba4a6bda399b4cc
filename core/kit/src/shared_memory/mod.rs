//! Failover and shared settings for two boards whose only common storage is a 32 KiB FRAM or MRAM.
//!
//! Implement [`SharedMemory`], and give a [`MemoryDisk`] to the [`Kit`](crate::Kit). It runs an ordinary
//! elector, and also offers [`load`](crate::Kit::load) and [`save`](crate::Kit::save) for one settings
//! record. The guide is `docs/firmware/shared-memory.md`.
//!
//! # Bus errors
//!
//! A write is read back, and repeated if it differs. A read counts only if its checksum is right, or if repeated
//! reads agree. A failed transfer is retried seven times at once. The elector then retries every 5 ms until W
//! (`Config::write_time_max`) has passed.
//!
//! | fault | result, with the default `silence_max` |
//! |---|---|
//! | 10 % of transfers fail, or one bit in 10,000 flips | The leader stays, but data is at risk |
//! | The bus fails for less than W | The leader stays |
//! | The bus fails for longer | The leader steps down after about 2 s if W is 200 ms. An election follows when the bus works again |
//! | Only the leader loses the bus | After `silence_max`, the standby fences it and takes over |
//! | The bus fails for 4 s, or for W if that is longer | The run ends with `DiskLost` |
//! | The chip becomes write-protected | `Fault::WriteProtected`, once a minute. The leader stays, but saves fail with `Unwritable`, and no failover is possible until writes work again |
//! | An SPI chip's status register protects a part of the area | Also `Fault::BlockProtection`, with the bits. The kit never clears them |
//!
//! A leader that knows its [peer](crate::Board::peer) keeps working in all these cases, until that peer fences it. It
//! reports `Fault::DiskTrouble`, and saves fail with [`Error::Bus`] until the chip works again.
//!
//! The log also shows a refused write as a `Medium` error, and can show a dead bus as `TimedOut`. On a
//! write-protected chip, `Elector::resign` leaves no leader until writes work again.
//!
//! # Repair
//!
//! The leader checks the chip between its heartbeats. Each load on the leader also checks the settings, and loads
//! that keep failing postpone the other checks.
//!
//! | damaged part | repair |
//! |---|---|
//! | A copy of the settings, or its header | Rewritten from the other copy, which is not touched |
//! | In layout 1, the end of the first copy and the start of the second | Each rewritten from the other |
//! | Both headers | Rewritten from the leader's RAM, if it has loaded, saved or checked the settings |
//! | A superblock copy | Rewritten with the leader's claim |
//! | A vote block | Overwritten by a vote of the leader, one per pass |
//! | A label | Rewritten only if a complete stray frame of ostrakon covers the damage |
//!
//! A chip still opens with one of its two labels and up to eight blocks destroyed.
//!
//! # Cost of the settings
//!
//! A load transfers the record once, or twice on the leader. A save transfers it seven times, and a leader's first
//! save also reads the unused part of both copies. The elector runs after every 128 bytes. If the chip was lost
//! during the call, the next poll returns `DiskLost`.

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
mod settings_check;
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
