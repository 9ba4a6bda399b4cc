//! Common devices of ostrakon's bare programs: virtio devices in memory-mapped slots, and core's
//! connections over smoltcp.
//!
//! The code needs no operating system, and does not depend on a processor or board. The program's
//! memory must lie below 4 GiB, with equal physical and virtual addresses.
//!
//! - [`IdentityMapped`], [`Plain`]: memory that devices share with the program, and the transport
//!   of a slot.
//! - [`Medium`]: which blocks of a disk are bad.
//! - [`fill_random`]: random bytes.
//! - `Card`, `Net`: a network card for smoltcp, and core's connections as its sockets. Both need
//!   the feature `network`.
//! - [`Exit`]: exit codes.
//! - [`TakeOnce`]: statics that can be taken once.

#![no_std]
#![warn(missing_docs, unreachable_pub, rust_2018_idioms)]
#![warn(clippy::undocumented_unsafe_blocks, clippy::missing_safety_doc)]

#[cfg(feature = "network")]
mod card;
mod entropy;
mod exit;
mod hal;
mod medium;
#[cfg(feature = "network")]
mod net;
mod once;
mod transport;

#[cfg(feature = "network")]
pub use card::Card;
pub use entropy::fill_random;
pub use exit::Exit;
pub use hal::IdentityMapped;
pub use medium::Medium;
#[cfg(feature = "network")]
pub use net::{Net, Place, Room};
pub use once::TakeOnce;
pub use transport::{Link, Plain};
