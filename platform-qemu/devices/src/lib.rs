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

mod entropy;
mod exit;
mod hal;
#[cfg(feature = "network")]
mod net_config;
#[cfg(feature = "network")]
mod nic;
mod once;
mod slots;

pub use entropy::Entropy;
pub use exit::Exit;
pub use hal::IdentityMapped;
#[cfg(feature = "network")]
pub use net_config::NetConfig;
#[cfg(feature = "network")]
pub use nic::Nic;
pub use once::TakeOnce;
pub use slots::{Devices, LinkStatus, Slot};

/// The shared disk.
pub type Disk =
    ostrakon_kit::virtio::VirtioDisk<IdentityMapped, virtio_drivers::transport::mmio::MmioTransport<'static>>;
