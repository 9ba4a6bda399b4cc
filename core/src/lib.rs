//! Leader election and failover for hosts that share a block device, with fencing against split brain.
//!
//! This crate holds the state machines and formats. It is `no_std`, does no I/O, reads no clock, does not
//! allocate, and has no `unsafe`. Most programs use it through another crate: `ostrakon-kit` in firmware,
//! `ostrakon-c` from C, and `ostrakon-linux` on Linux, or `ostrakon-linux-shim` for only the disk, network
//! and clock. Use it directly to port it to another platform.
//!
//! # Porting
//!
//! An [`Elector`] needs the shared disk, a clock and a way to fence: implement [`ElectorPlatform`], and
//! start from [`Config::elector`]. A [`Mount`] also connects to the leader over a network: implement
//! [`Platform`], and pass [`Config::client`], a [`FixedMemory`] and [`NoService`] to [`Mount::new`]. For a
//! voter, add [`VoterConfig::fencing`]. Open or format the volume with [`volume::Opener`], and run the node:
//!
//! ```
//! use ostrakon_core::{Config, Elector, ElectorPlatform, FenceParam, Rid};
//!
//! /// `rid` (the node ID) and `seed` are random, and new at every start.
//! /// `fence_param` tells the other hosts how to fence this one.
//! fn run(port: &mut impl ElectorPlatform, rid: Rid, seed: u64, fence_param: FenceParam) {
//!     let mut elector = Elector::new(port.now(), Config::elector(rid, fence_param), seed);
//!     // Calls `port.follow` to start your service when this host leads, and to stop it.
//!     elector.run(port);
//! }
//! ```
//!
//! In your own loop, call `turn` instead. After `unmount`, the run returns an [`Unmounted`].
//!
//! [`platform`] states what a port must guarantee, [`elector`] has a complete port, and [`safety`] explains
//! the election and its rules. `docs/README.md#examples` in the repository lists all examples.
//!
//! # Features
//!
//! | feature | effect |
//! |---|---|
//! | none | Only [`Elector`] and [`volume`]: no network and no cryptography |
//! | `client` | Adds [`Mount`], as a client that does not vote. `voter`, `store`, `key-table`, `ring` and `testing` imply it |
//! | `voter` (default) | A `Mount` can also vote and lead |
//! | `store` | The modules `store`, a transactional key-value store, and `durable`, which runs your own server on the leader. Without `voter`, only their clients |
//! | `store-large` | Can lead stores of format 4: 4 KiB keys, 1,024 operations, 10 MiB requests. Costs code and stack, so not for firmware. Implies `store` |
//! | `log`, `defmt` | Logs each event to the crate of that name. `defmt` also implements `defmt::Format` |
//! | `small` | A smaller but slower handshake hash |
//! | `key-table` | Generates connection keys three times as fast, with a 30 KiB table |
//! | `ring` | Faster encryption with the `ring` crate, which needs a C compiler and an operating system |
//! | `rules-off`, `testing` | For the project's tests: switches for the safety rules, and an in-memory cluster that needs `std`. Never use them with a real device |

#![no_std]
#![forbid(unsafe_code)]
// On docs.rs, each item shows the features that it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
// The election, formats and bounds have parts that only voting mounts use. The default build finds dead code.
#![cfg_attr(not(feature = "voter"), allow(dead_code))]

mod base;
pub mod bounds;
#[cfg(feature = "client")]
mod client;
#[cfg(feature = "store")]
pub mod durable;
pub mod elector;
pub mod format;
#[cfg(feature = "client")]
mod mount;
pub mod platform;
pub mod safety;
#[doc(alias("leader", "membership"))]
#[cfg(feature = "client")]
pub mod server;
#[cfg(feature = "store")]
pub mod store;
pub mod volume;

// Public only for the project's own tools, simulator, model and benchmarks.
#[doc(hidden)]
pub mod election;
#[cfg(feature = "client")]
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod superblock;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;

#[doc(inline)]
pub use {
    base::time::{Duration, Instant},
    election::Eagerness,
    elector::run::ElectorPlatform,
    elector::state::Elector,
    format::geometry::Geometry,
    format::ids::{Ballot, BlockNo, BootId, HostId, Rid, Term, VolumeId, VolumeKey},
    format::layout::NewVolume,
    format::quorum::{FenceParam, LogEntry},
    format::superblock::SuperBlock,
    platform::config::{Config, ConfigError, VoterConfig},
    platform::detection::PeerSignal,
    platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId},
    platform::event::{ChipPart, DiskTrouble, Event, Fault, GaveUp, Silenced, Spares, Unmounted},
    platform::fence::{FenceOutcome, FenceRequest, FenceStatus},
    platform::leadership::{Leadership, Remains},
    superblock::{Copies, SuperError, SuperView},
};
#[cfg(feature = "client")]
#[doc(inline)]
pub use {
    mount::{Mount, Platform},
    platform::net::{Closed, ConnId, NetRequest, NetSink, ProofOfDeath},
    server::memory::{FixedMemory, Memory},
    server::service::{NoService, Service},
    session::handshake::SEED_BYTES,
};
