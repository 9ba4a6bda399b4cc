//! Runs ostrakon's leader election and key-value store in firmware. The crate is `no_std`, does not allocate,
//! and re-exports the types of `ostrakon-core` that it uses, so it is the only dependency that you need.
//!
//! 1. Provide a [`Clock`], or use `CounterClock` for a hardware counter.
//! 2. Provide the shared [`Disk`]: implement `Driver` for a `BlockingDisk`, or use `shared_memory::MemoryDisk`
//!    on an FRAM.
//! 3. Implement [`Board`]. The kit calls [`follow`](Board::follow) to start and stop the leader's work, and
//!    [`fence`](Board::fence) to cut off a failed leader.
//! 4. Combine them in a [`Kit`], whose page compares the ways to [drive a node](Kit#driving-a-node).
//!
//! This is an active/standby pair of *electors*, which need no network. A blank disk is formatted first.
//!
//! ```
//! use core::mem::MaybeUninit;
//! use ostrakon_kit::{Board, Clock, Disk, Kit, StartError, Unmounted, volume::Slot};
//!
//! fn run(clock: impl Clock, disk: impl Disk, board: impl Board, slot: Slot) -> Result<Unmounted, StartError> {
//!     let mut kit = Kit::new(clock, disk, board, ());
//!     kit.open_or_format(slot, |_config| {})?;
//!     let mut memory = MaybeUninit::uninit(); // Over 8 KiB: use a static if the stack is small.
//!     loop {
//!         let elector = kit.start_elector(&mut memory, |_config| {})?;
//!         match kit.run_elector(elector)? {
//!             Unmounted::Superseded => {} // Deposed, so rejoin as a standby.
//!             how => return Ok(how),
//!         }
//!     }
//! }
//! ```
//!
//! For a key-value store, give the kit a network such as `link::Link`, and declare a `kv::memory!`. Pass both
//! to `kv::Node::new`, and call its `get`, `put`, `watch` and `wait`. `docs/README.md#examples` in the repository
//! lists complete programs.
//!
//! # Features
//!
//! No feature is enabled by default, and `Cargo.toml` describes each. The kit re-exports the crates whose traits
//! it uses, such as `tcp::smoltcp`. If you also depend on core, enable `client`, `voter` and `store` on the kit,
//! not just on core.
//!
//! | for | features |
//! |---|---|
//! | nodes with a network | `client`, `voter`, `store`, `kv`, and `small` for less code |
//! | the disk | `blocking`, `shared-memory`, `sdmmc`, `virtio` |
//! | the network | `link` (serial), `tcp` (smoltcp), `ipv6` |
//! | an async executor | `async`, `async-link`, `embedded-hal-async` |
//! | the board | `counter`, `embedded-hal`, `rand_core`, `defmt` |

#![no_std]
// On docs.rs, each item shows the features that it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(all(feature = "testkit", unix))]
extern crate std;

/// Whether a rule of `ostrakon_core::safety` holds. Only test builds name the kit's rules, and can disable them.
#[cfg(any(feature = "shared-memory", feature = "embedded-hal"))]
macro_rules! holds {
    ($rule:ident) => {{
        #[cfg(feature = "rules-off")]
        let holds = ostrakon_core::safety::holds(ostrakon_core::safety::Rule::$rule);
        #[cfg(not(feature = "rules-off"))]
        let holds = true;
        holds
    }};
}

#[cfg(feature = "async")]
pub mod asynch;
#[cfg(feature = "blocking")]
mod blocking;
#[cfg(feature = "counter")]
mod counter;
#[cfg(any(feature = "blocking", feature = "async", feature = "shared-memory"))]
mod diagnosis;
mod elector;
mod error;
#[cfg(all(feature = "embedded-hal", feature = "shared-memory"))]
pub mod fram;
mod kit;
#[cfg(feature = "kv")]
pub mod kv;
#[cfg(feature = "link")]
pub mod link;
#[cfg(feature = "kv")]
mod listener;
#[cfg(feature = "client")]
mod mount;
mod open;
mod peer;
#[cfg(feature = "embedded-hal")]
pub mod pins;
#[cfg(any(feature = "blocking", feature = "async", feature = "shared-memory"))]
mod retry;
#[cfg(any(feature = "blocking", feature = "async", feature = "shared-memory"))]
#[cfg_attr(
    not(any(feature = "blocking", feature = "async")),
    allow(dead_code, reason = "shared memory repeats its own writes")
)]
mod rewrite;
#[cfg(feature = "rand_core")]
mod rng;
#[cfg(feature = "sdmmc")]
pub mod sdmmc;
#[cfg(any(feature = "blocking", feature = "async", feature = "shared-memory"))]
#[cfg_attr(
    not(any(feature = "blocking", feature = "async")),
    allow(dead_code, reason = "shared memory has no sectors")
)]
mod sectors;
mod servicing;
#[cfg(feature = "shared-memory")]
pub mod shared_memory;
#[cfg(any(feature = "blocking", feature = "async"))]
mod swap_guard;
#[cfg(feature = "tcp")]
pub mod tcp;
mod ticks;
mod trace;
mod traits;
#[cfg(feature = "virtio")]
pub mod virtio;
mod wire;

#[cfg(feature = "blocking")]
pub use blocking::{BlockingDisk, Driver};
#[cfg(feature = "counter")]
pub use counter::CounterClock;
/// The version of `embedded-hal` whose traits pins and buses must implement.
#[cfg(feature = "embedded-hal")]
pub use embedded_hal;
/// The version of `embedded-hal-async` whose traits async buses must implement.
#[cfg(feature = "embedded-hal-async")]
pub use embedded_hal_async;
pub use error::Error;
pub use kit::Kit;
#[cfg(feature = "client")]
pub use mount::Network;
pub use open::StartError;
pub use peer::Peer;
/// The version of `rand_core` whose traits a generator must implement.
#[cfg(feature = "rand_core")]
pub use rand_core;
#[cfg(feature = "rand_core")]
pub use rng::{RngFn, WithRng};
pub use servicing::HandoverError;
pub use ticks::TickRate;
#[doc(hidden)]
pub use trace::Trace;
pub use traits::{Board, Clock, Disk, LinkState, Order};
pub use wire::{WireStatus, WireTurn};

// The types of core that the kit's signatures use, and those inside them.
pub use ostrakon_core::format::{Mark, Offer};
pub use ostrakon_core::{
    Ballot, BlockNo, BootId, ChipPart, Config, ConfigError, Copies, DiskError, DiskOutcome, DiskRequest,
    DiskTrouble, Duration, Eagerness, Elector, ElectorPlatform, Event, Fault, FenceOutcome, FenceParam,
    FenceRequest, FenceStatus, GaveUp, Geometry, HostId, Instant, IoId, Leadership, LogEntry, NewVolume,
    PeerSignal, Remains, Rid, Silenced, Spares, SuperBlock, SuperError, SuperView, Term, Unmounted, VolumeId,
    VolumeKey, VoterConfig,
};
#[cfg(feature = "client")]
pub use ostrakon_core::{
    Closed, ConnId, FixedMemory, Memory, Mount, NetRequest, NetSink, NoService, Platform, ProofOfDeath,
    Service,
};

// Core's modules, whose pages are in its own documentation.
#[cfg(feature = "client")]
#[doc(no_inline)]
pub use ostrakon_core::server;
#[doc(no_inline)]
pub use ostrakon_core::{bounds, platform::checksum, safety, volume};
#[cfg(feature = "store")]
#[doc(no_inline)]
pub use ostrakon_core::{durable, store};

/// Compiles the examples in the user guides as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/kit.md")]
struct Guide;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/voters.md")]
struct Voters;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/shared-memory.md")]
struct SharedMemory;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/adapters.md")]
struct Adapters;

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/store.md")]
struct Store;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/fitting-in.md")]
struct FittingIn;
