//! Common devices of ostrakon's bare programs: virtio devices in memory-mapped slots, as the parts
//! of the kit.
//!
//! The code needs no operating system, and does not depend on a processor or board. The program's
//! memory must lie below 4 GiB, with equal physical and virtual addresses.
//!
//! - [`Devices`]: the devices in the slots.
//! - [`IdentityMapped`]: memory that devices share with the program.
//! - [`Entropy`]: random bytes.
//! - `Card`, `Place`: a network card for smoltcp, and its addresses. They need the feature
//!   `network`.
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
mod once;
#[cfg(feature = "network")]
mod place;
mod slots;

#[cfg(feature = "network")]
pub use card::Card;
pub use entropy::Entropy;
pub use exit::Exit;
pub use hal::IdentityMapped;
pub use once::TakeOnce;
#[cfg(feature = "network")]
pub use place::Place;
pub use slots::{Cable, Devices, Slot};

/// The shared disk.
pub type Disk =
    ostrakon_kit::virtio::VirtioDisk<IdentityMapped, virtio_drivers::transport::mmio::MmioTransport<'static>>;
