//! The Linux platform layer for [`ostrakon_core`]: disk, network, clock and entropy.
//!
//! Core does no I/O. To run it on Linux, implement [`Platform`](ostrakon_core::Platform) by forwarding
//! its requests to these modules. `examples/voter.rs` is a complete voter.
//!
//! | module | provides |
//! |---|---|
//! | [`disk`] | Direct I/O on a block device or image file, with a timeout for every request |
//! | [`net`] | Non-blocking TCP, driven by a [`mio::Poll`] |
//! | [`clock`] | A monotonic clock that keeps running during suspend |
//! | [`entropy`] | Random identifiers, keys and seeds |
//! | [`machine`] | Host and boot identifiers |
//! | [`untrusted`] | Escaping for text that came from a disk or a peer |
//!
//! You supply the event loop and the fence. The crate `ostrakon-linux` builds the `ostrakon` program on
//! this one, and adds an event loop, fence agents, a watchdog and service supervision.
//!
//! Items hidden from this documentation exist for that program, and may change in any release.

pub mod clock;
pub mod disk;
pub mod entropy;
pub mod machine;
pub mod net;
#[doc(hidden)]
pub mod stderr_log;
#[doc(hidden)]
pub mod sys;
pub mod untrusted;

/// The version of `mio` whose types appear in [`net::Net`] and [`disk::Pool`].
pub use mio;
#[cfg(test)]
use ostrakon_harness::aborts;

// Refuses a test build of core, which can disable safety rules or has insecure keys.
const _: () = assert!(
    !ostrakon_core::safety::FOR_TESTS_ONLY,
    "core was built for the simulator (feature `rules-off`, or `--cfg ostrakon_sim`): never use it on a real \
     device"
);
