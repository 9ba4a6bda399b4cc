//! virtio-mmio devices for `ostrakon-kit`, shared by the bare-metal x86_64 image and the RISC-V example
//! firmware.
//!
//! The code needs no operating system, and does not depend on a processor or board. The program's
//! memory must lie below 4 GiB, with equal physical and virtual addresses.
//!
//! - [`Devices`]: device discovery.
//! - [`IdentityMapped`]: DMA memory.
//! - [`Entropy`]: random bytes.
//! - `Nic`, `NetConfig`: a smoltcp network device and its addresses, with the `network` feature.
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
