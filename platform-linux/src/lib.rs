//! ostrakon on Linux: the platform services that core needs, the event loop that drives a *mount* (one
//! node's membership in a volume's cluster), and the `ostrakon` command.
//!
//! - [`disk`]: direct I/O on a block device or image file. It runs in threads, because it may hang.
//! - [`net`]: non-blocking TCP.
//! - [`clock`], [`entropy`], [`machine`]: time, randomness and host identity.
//! - [`runtime`]: host-local locks, from which other processes can detect that a mount has died.
//! - [`fence`]: fence agents, and fences that a host can confirm without an agent.
//! - [`program`]: runs a program only while this host is the leader.
//! - [`placement`]: decides on which host that program runs.
//! - [`host`]: the event loop, which polls a mount and executes its requests.
//! - [`kv`]: the key-value store client.
//! - [`offline`]: reads and changes a volume without mounting it.
//! - [`untrusted`]: escapes untrusted text for printing.
//! - [`cli`]: the `ostrakon` command.
//!
//! `examples/follow_leader.rs` mounts a volume from a program of your own.

// Denied and not forbidden, because sys/kernel.rs needs it.
#![deny(unsafe_code)]

pub mod cli;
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
use shim::stderr_log;
pub use shim::{disk, machine, net, untrusted};
