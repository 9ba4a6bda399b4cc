//! The C interface of ostrakon's core: one opaque mount in the caller's memory, and a structure of
//! functions that a port provides.
//!
//! The header `include/ostrakon.h` is generated from this crate and compared in a test. The
//! functions of a port mirror [`ostrakon_core::Platform`], and the others [`ostrakon_core::Mount`].
//! Nothing allocates or keeps a global state.
//!
//! Misuse returns an [`ostrakon_error`] where it can be detected:
//!
//! - null or misaligned pointers, short buffers and unknown enumerators;
//! - memory that holds no mount, or a mount that was moved or released;
//! - a call from a callback.
//!
//! The caller must avoid pointers to too little memory, and calls from two threads at once.
//!
//! - `error`: error codes. `types`, `convert`: the structures of the interface, and their checks.
//! - `guard`: the checks in front of every call. `memory`: a mount in the caller's memory.
//! - `elector`: the same interface for the election alone.
//! - `platform`: the functions of a port, and the loop that calls them. `leadership`, `event`: what
//!   they are told. `event_text`: its texts.
//! - `lifecycle`: from the configuration to the end. `input`: what came in. `status`: what a mount
//!   knows.
//! - `service`: callbacks of a service. `volume`: laying a volume out. `conformance`: testing a
//!   disk.
//! - `kit`: a ready platform from a counter, a blocking disk and a serial port, with the feature of
//!   that name.
//! - `store`: the client of the key-value store, with the feature of that name.

#![no_std]
#![allow(unsafe_code, reason = "C passes raw pointers")]
#![allow(non_camel_case_types, reason = "the names are C's")]

mod conformance;
mod convert;
mod detection;
mod elector;
mod error;
mod event;
mod event_text;
mod guard;
mod input;
#[cfg(feature = "kit")]
mod kit;
mod leadership;
mod lifecycle;
mod memory;
#[cfg(feature = "panic-handler")]
mod panic;
mod platform;
mod service;
mod status;
#[cfg(feature = "store")]
mod store;
mod types;
mod volume;

const _: () = assert!(
    !ostrakon_core::safety::FOR_TESTS_ONLY,
    "core was built for the simulator, with rules that can be left out: no real device may meet it"
);

pub use conformance::*;
pub use detection::*;
pub use elector::*;
pub use error::{ostrakon_error, ostrakon_error_text};
pub use event::*;
pub use event_text::*;
pub use input::*;
#[cfg(feature = "kit")]
pub use kit::*;
pub use leadership::*;
pub use lifecycle::*;
pub use memory::{
    OSTRAKON_MOUNT_ALIGN, OSTRAKON_MOUNT_BASE_BYTES, OSTRAKON_MOUNT_CLIENT_BYTES, OSTRAKON_MOUNT_STORE_BYTES,
    OSTRAKON_SPARE_CONNS, ostrakon_mount,
};
pub use platform::*;
pub use service::{ostrakon_request, ostrakon_service};
pub use status::*;
#[cfg(feature = "store")]
pub use store::*;
pub use types::*;
pub use volume::{ostrakon_format, ostrakon_new_volume};

use ostrakon_core::bounds;

/// Version of this interface. The configuration's `size` detects a mismatch with the library.
pub const OSTRAKON_VERSION_MAJOR: u32 = 0;

/// See `OSTRAKON_VERSION_MAJOR`.
pub const OSTRAKON_VERSION_MINOR: u32 = 7;

/// See `OSTRAKON_VERSION_MAJOR`.
pub const OSTRAKON_VERSION_PATCH: u32 = 0;

/// Bytes of a block: the unit of every read and write.
pub const OSTRAKON_BLOCK_BYTES: usize = 4096;

/// Bytes of the longest message.
pub const OSTRAKON_MESSAGE_BYTES: usize = 1024;
/// Length of the proof that `entrust` receives.
pub const OSTRAKON_PROOF_BYTES: usize = 24;

/// Bytes of the parameter by which others fence a voter.
pub const OSTRAKON_FENCE_PARAM_BYTES: usize = 40;

/// Name of the client's connection. Those of the server are named from 0 to below `OSTRAKON_CONNS`.
/// A name is used again after its connection was closed.
pub const OSTRAKON_CONN_CLIENT: u32 = 0xffff_fffe;

/// First command that belongs to services.
pub const OSTRAKON_COMMAND_SERVICE: u16 = 0x100;

/// Longest body of a request.
pub const OSTRAKON_REQUEST_BYTES: usize = 48;

const fn number(text: &str) -> u32 {
    match u32::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => panic!("a version is a number"),
    }
}
const _: () = assert!(OSTRAKON_VERSION_MAJOR == number(env!("CARGO_PKG_VERSION_MAJOR")));
const _: () = assert!(OSTRAKON_VERSION_MINOR == number(env!("CARGO_PKG_VERSION_MINOR")));
const _: () = assert!(OSTRAKON_VERSION_PATCH == number(env!("CARGO_PKG_VERSION_PATCH")));

// The header needs literal numbers. These assertions keep them equal to core's.
const _: () = assert!(OSTRAKON_BLOCK_BYTES == bounds::BLOCK_BYTES);
const _: () = assert!(OSTRAKON_MESSAGE_BYTES == bounds::MESSAGE_BYTES_MAX);
const _: () = assert!(OSTRAKON_PROOF_BYTES == size_of::<ostrakon_core::ProofOfDeath>());
const _: () = assert!(OSTRAKON_FENCE_PARAM_BYTES == bounds::FENCE_PARAM_BYTES);
const _: () = assert!(OSTRAKON_CONN_CLIENT == ostrakon_core::platform::net::ConnId::CLIENT.0);
const _: () = assert!(OSTRAKON_COMMAND_SERVICE == ostrakon_core::format::wire::Command::SERVICE.0);
const _: () = assert!(OSTRAKON_REQUEST_BYTES == bounds::REQUEST_KEPT_BYTES);
