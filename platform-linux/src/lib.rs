//! ostrakon on Linux: the `ostrakon` command, and the event loop that drives a *mount* (one node's
//! membership in a volume's cluster).
//!
//! It builds on the *shim*, [`ostrakon_linux_shim`], which gives core its disk, network and clock. A
//! program with its own event loop and fence needs only core and the shim. These modules are re-exported
//! from it:
//!
//! - [`disk`]: direct I/O on a block device or image file, with a timeout for every request.
//! - [`net`]: non-blocking TCP.
//! - [`clock`], [`entropy`], [`machine`]: time, randomness and host identity.
//! - [`untrusted`]: escapes untrusted text for printing.
//!
//! This crate adds:
//!
//! - [`runtime`]: host-local locks, from which other processes can detect that a mount has died.
//! - [`fence`]: fence agents, and fences that a host can confirm without an agent.
//! - [`program`]: runs a program only while this host is the leader.
//! - [`placement`]: decides on which host that program runs.
//! - [`host`]: the event loop, which polls a mount and executes its requests.
//! - [`kv`]: the key-value store client.
//! - [`durable`]: your own server on the leader, and its client.
//! - [`offline`]: reads and changes a volume without mounting it.
//! - [`cli`]: the `ostrakon` command.
//!
//! `examples/follow_leader.rs` mounts a volume from a program of your own.

// Denied and not forbidden, because sys/kernel.rs and fence/reservation/passthrough.rs need it.
#![deny(unsafe_code)]

mod application;
pub mod cli;
pub mod durable;
pub mod fence;
pub mod host;
pub mod kv;
mod leftovers;
mod node;
pub mod offline;
pub mod placement;
pub mod program;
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
#[doc(hidden)]
pub use setup::recovery::simulated_advice;
use shim::stderr_log;
pub use shim::{disk, machine, net, untrusted};
