//! CPU and board support for QEMU's x86_64 `microvm`, on which the rest of the image runs.
//!
//! - [`boot`]: from the entry point to Rust.
//! - [`start_info`]: the kernel command line.
//! - [`port`], [`mmio`]: device registers.
//! - [`interrupts`]: exceptions are fatal. Interrupts only wake the CPU from
//!   [`sleep`](interrupts::sleep_until).
//! - [`pci`], [`watchdog`]: reset the machine if the main loop hangs.
//! - [`clock`]: microseconds since boot, from the time stamp counter.
//! - [`exit`]: ends the image with an exit code.

pub(crate) mod boot;
pub(crate) mod clock;
pub(crate) mod exit;
pub(crate) mod interrupts;
pub(crate) mod mmio;
mod pci;
pub(crate) mod port;
pub(crate) mod start_info;
pub(crate) mod watchdog;
