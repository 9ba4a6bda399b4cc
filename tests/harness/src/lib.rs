//! Common parts of the tests with real processes, and of the project's commands.
//!
//! - [`fixture`]: single commands on an image or on loop devices, for tests that assert.
//! - [`cargo`]: builds the programs of this workspace.
//! - [`cluster`]: formats an image, runs its nodes as processes, follows their events, and reads
//!   the device through `ostrakon status` and `ostrakon dump`.
//! - [`failure`]: the error type, a human-readable message.
//! - [`gateways`]: hosts that serve etcd's protocol from one volume, and their failovers.
//! - [`http`]: one plain HTTP request.
//! - [`lan`]: hosts as network namespaces.
//! - [`loop_device`]: a file as a block device.
//! - [`mirrored`]: hosts that keep a store in two replicas.
//! - [`monitor`]: commands to a QEMU machine.
//! - [`processes`]: runs other programs, and finds their children.
//! - [`promises`]: what the previous release promised to programs.
//! - [`released`]: files and sources of earlier releases.
//! - [`rng`]: random numbers from a seed.
//! - [`scratch`]: a temporary directory, in memory if possible.
//! - [`site`]: two hosts that run a service, and its clients.
//! - [`skipped`]: how a test reports that it could not run.
//! - [`wait`]: repeats an attempt until it succeeds.

#![forbid(unsafe_code)]

pub mod aborts;
pub mod cargo;
pub mod cluster;
pub mod failure;
pub mod fixture;
pub mod gateways;
pub mod http;
pub mod lan;
pub mod loop_device;
pub mod mirrored;
pub mod monitor;
pub mod processes;
pub mod promises;
pub mod released;
pub mod rng;
pub mod scratch;
pub mod settings;
pub mod site;
pub mod skipped;
pub mod wait;
