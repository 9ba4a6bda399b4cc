//! ostrakon on Linux: the services that core needs from a platform, and a loop that drives one
//! mount.
//!
//! - [`disk`]: a block device or image file, read and written without a cache. Threads do the I/O,
//!   because it may hang.
//! - [`net`]: TCP without blocking.
//! - [`clock`], [`entropy`], [`machine`]: time, randomness and the identity of this host.
//! - [`runtime`]: locks that show the processes of a host which mounts have died.
//! - [`fence`]: fence agents, and fences that a host can confirm without one.
//! - [`program`]: runs a program only while this host leads.
//! - [`placement`]: decides on which host that program runs.
//! - [`host`]: the loop that polls a mount and carries out its requests.
//! - [`kv`]: a client of the key-value store.
//! - [`offline`]: reads and changes a volume without a mount.
//! - [`untrusted`]: makes text from others safe to print.
//! - [`cli`]: the `ostrakon` command.
//!
//! `examples/follow_leader.rs` mounts a volume from a program of your own.

// Denied and not forbidden, because sys/kernel.rs needs it.
#![deny(unsafe_code)]

pub mod cli;
pub mod fence;
pub mod host;
pub mod kv;
mod node;
pub mod offline;
pub mod placement;
pub mod program;
mod remains;
mod report;
pub mod runtime;
mod setup;
mod shim;
mod sys;
mod text_file;

#[cfg(test)]
use ostrakon_harness::aborts;
#[doc(inline)]
pub use ostrakon_linux_shim::{clock, entropy};
use shim::complain;
pub use shim::{disk, machine, net, untrusted};
