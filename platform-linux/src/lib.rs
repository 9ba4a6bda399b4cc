//! ostrakon on Linux: the library behind the `ostrakon` command. Service failover and the etcd gateway need
//! only that command. Use the library to take part in a cluster from your own program.
//!
//! # Start here
//!
//! First create a volume, with `ostrakon format` or [`offline::format::format_with`].
//!
//! | you want | use, in this order |
//! |---|---|
//! | to use the key-value store | [`kv::Connection::open`], then [`put`](kv::Connection::put), [`get`](kv::Connection::get) and [`txn`](kv::Connection::txn) |
//! | your own server on the leader | Implement [`durable::Application`], describe it in a [`durable::Spec`], and call [`durable::run_voter`] on each voter |
//! | to call that server | [`durable::Connection::open`], then [`call`](durable::Connection::call) |
//! | to know which host leads | [`offline::Volume::open`], [`host::HostOptions::client`], [`host::Host::start`], then [`run`](host::Host::run) |
//! | your own event loop and fence | Only [`ostrakon_core`] and [`ostrakon_linux_shim`] |
//!
//! [`kv`] begins with an example, and `docs/README.md#examples` in the repository lists complete programs.
//!
//! [`disk`], [`net`], [`clock`], [`entropy`], [`machine`] and [`untrusted`] are re-exported from the shim,
//! which gives core its I/O.
//!
//! This crate only selects from the crates in `platform-linux/programs`, which `ARCHITECTURE.md` in the repository
//! maps. What it does not show here may change in any release.

#![forbid(unsafe_code)]

pub mod durable;
pub mod host;
pub mod kv;
pub mod offline;
pub mod placement;
mod shim;

#[doc(no_inline)]
pub use ostrakon_linux_shim::{clock, entropy};
pub use shim::{disk, machine, net, untrusted};
