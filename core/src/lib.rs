//! Elects a leader among hosts that share one block device, through that device alone.
//!
//! This crate is the whole protocol: block formats, election, client and server, as state machines
//! that a platform polls. It is `no_std`, allocates nothing, has no `unsafe`, and reads neither a
//! clock nor random bytes by itself.
//!
//! A port implements [`Platform`] and calls [`Mount::run`]. Nearly everything that it needs is at
//! the root of this crate. [`platform`] has the rest: checksums, and the test of a disk.
//! `examples/two_controllers.rs` is a complete port to files, sockets and threads; `PORTING.md`
//! says what a platform must guarantee.
//!
//! # Where things are
//!
//! | folder | what it does |
//! |---|---|
//! | [`platform`] | All that a port reads: disk, network, fence, time, configuration, events |
//! | [`format`](mod@format) | The bytes of blocks and messages |
//! | `superblock` | Reads and writes the super block in its two copies |
//! | `election` | Elects a leader; `election::rules` has the decisions, without I/O |
//! | `session` | The handshake; requests and answers that outlive a connection |
//! | `client` | Finds a server, joins, keeps in touch, leaves |
//! | [`server`] | Admits clients, keeps their records, evicts, lets them leave |
//! | [`mount`] | Puts these together; `mount::leadership` says when to lead and when to step down |
//!
//! [`bounds`] has the fixed limits. [`safety`] names the rules that safety rests on.

#![no_std]
#![forbid(unsafe_code)]

pub mod bounds;
pub mod format;
pub mod mount;
pub mod platform;
pub mod safety;
pub mod server;

// Public only for the project's own simulator, model and benchmarks.
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod election;
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod superblock;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;

pub use format::ids::{Ballot, BlockNo, Rid, VolumeId, VolumeKey};
pub use format::{FenceParam, Geometry, NewVolume, SuperBlock};
pub use mount::{Leadership, Mount, Platform, Remains};
pub use platform::config::{Config, ConfigError, VoterConfig};
pub use platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
pub use platform::event::{Event, Unmounted};
pub use platform::fence::{FenceOutcome, FenceRequest};
pub use platform::net::{Closed, ConnId, NetRequest, ProofOfDeath};
pub use platform::time::{Duration, Instant};
pub use server::service::{NoService, Service};
pub use server::{FixedMemory, Memory};
pub use session::handshake::SEED_BYTES;

/// The porting guide's examples are compiled with the other documentation tests.
#[cfg(doctest)]
#[doc = include_str!("../PORTING.md")]
struct PortingGuide;
