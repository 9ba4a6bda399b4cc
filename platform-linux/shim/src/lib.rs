//! The Linux platform layer for [`ostrakon_core`]: disk, network, clock and entropy.
//!
//! Core does no I/O. To run it on Linux, implement [`Platform`](ostrakon_core::Platform) by forwarding
//! its requests to these modules. `examples/voter.rs` is a complete voter.
//!
//! | step | use | provides |
//! |---|---|---|
//! | 1. Identify the node | [`entropy::rid`], [`machine::host_id`], [`machine::boot_id`] | The IDs in core's `Config` |
//! | 2. Open the disk | [`disk::DeviceFile::open`], [`disk::Pool::start`] | Direct I/O on a block device or image file, with a timeout for every request |
//! | 3. Create the network | [`net::Net::new`] | Non-blocking TCP, driven by a [`mio::Poll`] |
//! | 4. Create and run a [`Mount`](ostrakon_core::Mount) | [`clock::now`], [`entropy::bytes`] | A monotonic clock that keeps running during suspend, and the seed |
//! | 5. Pass it input in `Platform::wait` | [`disk::Pool::next_completed`], [`net::Net::turn`] | Disk completions and network events |
//!
//! Before you print text that came from a disk or a peer, escape it with [`untrusted`].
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
