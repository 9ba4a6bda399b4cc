//! ostrakon's C API. It keeps all state in caller-provided memory, and never allocates.
//!
//! `include/ostrakon.h` is generated from this crate, and begins with the recommended calls. Use the first
//! level that fits:
//!
//! | you want | features | calls, in the order of use |
//! |---|---|---|
//! | a key-value store for a controller pair | `kit`, `store` | Fill in an `ostrakon_board`. Then `ostrakon_kv_start_serial` or `ostrakon_kv_start_tcp`, `ostrakon_kv_put`, `ostrakon_kv_get`, `ostrakon_kv_wait` |
//! | leader election on a counter and a blocking disk | `kit` | Fill in an `ostrakon_board`. Then `ostrakon_kit_init_formatting_elector`, [`ostrakon_elector_config_default`], `ostrakon_kit_start`, and `ostrakon_kit_run` or `ostrakon_kit_turn` |
//! | your own I/O, as with [`ostrakon_core::Platform`] | none; `store` for `ostrakon_store_...`, `durable` for `ostrakon_durable_...` | Fill in an [`ostrakon_platform`]. Then [`ostrakon_config_default`], [`ostrakon_start`], [`ostrakon_run`], [`ostrakon_release`] |
//!
//! `docs/README.md#examples` in the repository lists complete programs.
//!
//! A *mount* is a node with a network, and an *elector* is a voter without one. The *server* is the
//! leader. A *rid* is a node's random ID. A *turn* is one event loop iteration. *W* is
//! `write_time_max_us`.
//!
//! Misuse returns an [`ostrakon_error`] where it can be detected:
//!
//! - null or misaligned pointers, short buffers and unknown enumerators;
//! - memory that holds no mount, or a mount that was moved or released;
//! - a reentrant call from a callback.
//!
//! Pointers to undersized memory and concurrent calls from two threads cannot be detected.

#![no_std]
// On docs.rs, each item shows the features that it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(unsafe_code, reason = "C passes raw pointers")]
#![allow(non_camel_case_types, reason = "the names are C's")]

/// The symbol of a call that initializes memory. It has the version in it, as does the header's macro of that name,
/// so a program links only with the library of its header.
macro_rules! link_name {
    ($name:literal) => {
        concat!(
            $name,
            "_",
            env!("CARGO_PKG_VERSION_MAJOR"),
            "_",
            env!("CARGO_PKG_VERSION_MINOR"),
            "_",
            env!("CARGO_PKG_VERSION_PATCH")
        )
    };
}

mod conformance;
mod convert;
#[cfg(feature = "durable")]
mod durable;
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
mod peer_signal;
mod platform;
mod service;
mod status;
#[cfg(feature = "store")]
mod store;
mod types;
mod volume;

const _: () = assert!(
    !ostrakon_core::safety::FOR_TESTS_ONLY,
    "core was built for the simulator, where safety rules can be disabled: never use it on a real device"
);

pub use conformance::*;
#[cfg(feature = "durable")]
pub use durable::*;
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
pub use peer_signal::*;
pub use platform::*;
pub use service::{ostrakon_request, ostrakon_service, ostrakon_tolerate_late_writes};
pub use status::*;
#[cfg(feature = "store")]
pub use store::*;
pub use types::*;
pub use volume::{ostrakon_expand_blocks, ostrakon_format, ostrakon_new_volume};

use ostrakon_core::bounds;

/// Version of this header. A program links only with the library of the same version.
pub const OSTRAKON_VERSION_MAJOR: u32 = 0;

/// See `OSTRAKON_VERSION_MAJOR`.
pub const OSTRAKON_VERSION_MINOR: u32 = 11;

/// See `OSTRAKON_VERSION_MAJOR`.
pub const OSTRAKON_VERSION_PATCH: u32 = 0;

/// Block size in bytes: the unit of all disk I/O.
pub const OSTRAKON_BLOCK_BYTES: usize = 4096;

/// Maximum size of a network message.
pub const OSTRAKON_MESSAGE_BYTES: usize = 1024;
/// Length of the proof that `entrust` receives.
pub const OSTRAKON_PROOF_BYTES: usize = 24;

/// Size of the fence parameter, which identifies a voter to those that fence it.
pub const OSTRAKON_FENCE_PARAM_BYTES: usize = 40;

/// ID of this node's outgoing connection to the leader. Incoming connections have IDs from 0 to
/// `OSTRAKON_CONNS(clients) - 1`. An ID is reused after its connection closes.
pub const OSTRAKON_CONN_CLIENT: u32 = 0xffff_fffe;

/// Lowest command number available to an `ostrakon_service`.
pub const OSTRAKON_COMMAND_SERVICE: u16 = 0x100;

/// Maximum size of a service request's body.
pub const OSTRAKON_REQUEST_BYTES: usize = 48;

/// Maximum size of a service response's body.
pub const OSTRAKON_RESPONSE_BYTES: usize = 48;

const _: () = assert!(OSTRAKON_RESPONSE_BYTES == ostrakon_core::server::RESPONSE_BYTES_MAX);

const fn parse_version(text: &str) -> u32 {
    match u32::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => panic!("a version is a number"),
    }
}
const _: () = assert!(OSTRAKON_VERSION_MAJOR == parse_version(env!("CARGO_PKG_VERSION_MAJOR")));
const _: () = assert!(OSTRAKON_VERSION_MINOR == parse_version(env!("CARGO_PKG_VERSION_MINOR")));
const _: () = assert!(OSTRAKON_VERSION_PATCH == parse_version(env!("CARGO_PKG_VERSION_PATCH")));

// The header needs literal numbers. These assertions keep them equal to core's.
const _: () = assert!(OSTRAKON_BLOCK_BYTES == bounds::BLOCK_BYTES);
const _: () = assert!(OSTRAKON_MESSAGE_BYTES == bounds::MESSAGE_BYTES_MAX);
const _: () = assert!(OSTRAKON_PROOF_BYTES == size_of::<ostrakon_core::ProofOfDeath>());
const _: () = assert!(OSTRAKON_FENCE_PARAM_BYTES == bounds::FENCE_PARAM_BYTES);
const _: () = assert!(OSTRAKON_CONN_CLIENT == ostrakon_core::ConnId::CLIENT.0);
const _: () = assert!(OSTRAKON_COMMAND_SERVICE == ostrakon_core::format::wire::Command::SERVICE.0);
const _: () = assert!(OSTRAKON_REQUEST_BYTES == bounds::REQUEST_KEPT_BYTES);
