//! Fuzzing of the parsers of core and of the mirror, of whole devices, and of sequences of operations
//! on the state machines.
//!
//! A [`Target`] takes any bytes, and panics if it finds an error. [`TARGETS`] run in two ways:
//!
//! - `cargo test -p ostrakon-fuzz` runs the small corpus, and then random bytes for a limited time.
//!   CI does the same.
//! - `cargo xtask fuzz TARGET` uses libFuzzer, which is guided by coverage, for any time. It prints
//!   each finding as a line for the [`corpus`].
//!
//! Targets that damage a block then correct its checksum. Otherwise the parser behind the checksum
//! would never see the damage.

#![forbid(unsafe_code)]

pub mod blocks;
pub mod cluster;
pub mod corpus;
pub mod durable;
pub mod handshake;
pub mod image;
pub mod messages;
pub mod mirror;
pub mod mutate;
pub mod store;
pub mod volume;

// Generators of core's property tests. They refer to core's modules by the names that core uses.
#[path = "../../../core/src/format/tests/any.rs"]
pub(crate) mod any;
use ostrakon_core::{
    Ballot, BootId, Duration, FenceParam, Geometry, HostId, LogEntry, Rid, SuperBlock, Term, VolumeId,
    VolumeKey, bounds, format,
};

use arbitrary::{Result, Unstructured};

/// A fuzz target.
#[derive(Clone, Copy)]
pub struct Target {
    /// Name on the command line.
    pub name: &'static str,
    /// Short description.
    pub about: &'static str,
    /// Runs the target on these bytes. An error only means that there were too few of them.
    pub run: fn(&mut Unstructured<'_>) -> Result<()>,
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "blocks",
        about: "blocks of each kind: a decoder accepts only what an encoder writes",
        run: blocks::run,
    },
    Target {
        name: "messages",
        about: "hellos, offers, frames in a stream, greetings, welcomes and pongs: a decoder accepts only what a peer sends",
        run: messages::run,
    },
    Target {
        name: "image",
        about: "whole devices, damaged, forged or cut short: a mount ends with an error or serves, and forgets no leader",
        run: image::run,
    },
    Target {
        name: "cluster",
        about: "sequences of operations on two mounts: completions, failures, bytes, time and commands",
        run: cluster::run,
    },
    Target {
        name: "store",
        about: "a store and its client, with forged frames and damaged blocks: neither panics",
        run: store::run,
    },
    Target {
        name: "maintenance",
        about: "the same store while its leader verifies, repairs and resets it",
        run: store::run_maintained,
    },
    Target {
        name: "durable",
        about: "an application's server and client, with forged frames and blocks: it serves or reports a problem",
        run: durable::run,
    },
    Target {
        name: "mirror",
        about: "the blocks and the link of two replicas: unauthenticated peers are rejected, and no message corrupts a replica",
        run: mirror::run,
    },
];

/// The target with this name.
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

impl Target {
    /// Runs the target on these bytes.
    ///
    /// # Panics
    /// If the target finds an error.
    pub fn run(&self, bytes: &[u8]) {
        // Running out of input is not a failure.
        let _ = (self.run)(&mut Unstructured::new(bytes));
    }
}
