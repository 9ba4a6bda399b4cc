//! Runs ostrakon's leader election and key-value store in firmware. The crate is `no_std` and does not
//! allocate.
//!
//! `ostrakon-core` does no I/O. A [`Kit`] does it on core's behalf, using a [`Clock`], a shared [`Disk`],
//! your [`Board`] and an optional network.
//!
//! # Start here
//!
//! Every controller of a pair takes these steps. Names without a link need the [feature](#features) shown.
//!
//! | step | use |
//! |---|---|
//! | 1. Provide the time | [`Clock`], or `CounterClock::new` for a hardware counter (`counter`) |
//! | 2. Provide the disk | Implement `Driver`, and pass it to `BlockingDisk::new` (`blocking`). For an FRAM, use `shared_memory::MemoryDisk` (`shared-memory`) |
//! | 3. Implement [`Board`] | [`random`](Board::random), [`fence_param`](Board::fence_param), [`fence`](Board::fence), and [`follow`](Board::follow), which starts and stops the leader's work |
//! | 4. Combine them | [`Kit::new`] |
//!
//! For an election alone, continue with [`Kit::open_or_format`], [`Kit::start_elector`] and
//! [`Kit::run_elector`], as in the example below.
//!
//! For a key-value store (`kv`), give the kit a network such as `link::Link` (`link`), and declare a
//! `kv::memory!`. Pass both to `kv::Node::new`, and call its `get`, `put`, `watch` and `wait`.
//!
//! `docs/examples.md` in the repository lists complete programs.
//!
//! # Example
//!
//! Active/standby election over a shared disk, without a network. A blank disk is formatted
//! first. The kit calls [`Board::follow`] to start and stop the leader's work, and
//! [`Board::fence`] to cut off a failed leader.
//!
//! ```
//! use core::mem::MaybeUninit;
//! use ostrakon_core::Unmounted;
//! use ostrakon_core::volume::Slot;
//! use ostrakon_kit::{Board, Clock, Disk, Kit, StartError};
//!
//! fn run(clock: impl Clock, disk: impl Disk, board: impl Board, slot: Slot) -> Result<Unmounted, StartError> {
//!     let mut kit = Kit::new(clock, disk, board, ());
//!     kit.open_or_format(slot, |_config| {})?;
//!     let mut memory = MaybeUninit::uninit(); // About 11 KiB: use a static if the stack is small.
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
//! # Driving a node
//!
//! Choose by who owns the main loop. All four ways run the same election, and end with the same result.
//!
//! | your firmware | elector | mount | who sleeps |
//! |---|---|---|---|
//! | has a task or a main loop to spare. **Start with this** | [`Kit::run_elector`] | `run_mount` | the kit, in [`Board::sleep`] |
//! | has a superloop with other work, and lets the kit wait | [`Kit::turn_elector`], then [`wait`](ostrakon_core::ElectorPlatform::wait) | `turn_mount`, then `wait` | the kit, in [`Board::sleep`] |
//! | has a superloop or a scheduler that sleeps by itself | [`Kit::poll_elector`] | `poll_mount` | you, for at most the returned time |
//! | has an async executor | `run_elector_async`; on an FRAM `poll_elector_async` | `run_mount_async` | the executor |
//!
//! Core's `Elector::run` and `Elector::turn`, and those of `Mount`, are for a port without the kit. Do not
//! pass them a `Kit`: they do not detect a lost disk or clock. A `kv::Node` drives its own mount.
//!
//! # Formatting the volume
//!
//! A `kv::Node` formats a blank disk by itself, and a pair of electors calls [`Kit::open_or_format`].
//! Otherwise, use one of these first:
//!
//! - On Linux, run `ostrakon format DEVICE --clients-max 0 --quorum-count 1`.
//! - In firmware, run an [`Opener`](ostrakon_core::volume::Opener). It formats a blank disk, and is safe
//!   while the other controller does the same.
//!
//! Electors need a volume for 0 clients. For mounts, give the maximum number of nodes, voters included.
//!
//! # Terms
//!
//! - A *mount* is a node with a network: a voter, or a plain client that does not vote. An *elector* is a
//!   voter without a network.
//! - A *rid* is a node's random ID, new at every start.
//! - A *turn* is one iteration of the event loop.
//! - *W* is `Config::write_time_max`, the longest that a disk write may stay in flight (default 4 s).
//!
//! # Features
//!
//! No feature is enabled by default.
//!
//! | feature | adds | you provide | implies |
//! |---|---|---|---|
//! | none | [`Kit`], for an elector | a [`Board`], a [`Clock`] and a [`Disk`] | |
//! | `client` | Mounts, as plain clients | a `Network` | |
//! | `voter` | Mounts that take part in elections | | `client` |
//! | `store` | Core's low-level store API, with flow control | | `client` |
//! | `kv` | `kv::Node`: get, put and watch for a controller pair | | `voter`, `store` |
//! | `blocking` | `BlockingDisk` | a driver with `read`, `write` and `flush` | |
//! | `shared-memory` | `shared_memory::MemoryDisk`: electors and settings on a 32 KiB FRAM | `read` and `write` at a byte offset | |
//! | `sdmmc` | `sdmmc::Sdmmc`, a disk driver | an `embedded-sdmmc` block device | `blocking` |
//! | `virtio` | `virtio::VirtioDisk` | a `virtio-drivers` transport | |
//! | `counter` | `CounterClock` | a wrapping counter and its frequency | |
//! | `tcp` | `tcp::Tcp`, `tcp::SharedTcp`. Needs Rust 1.91 | a smoltcp device or interface | `client` |
//! | `ipv6` | Connections to IPv6 addresses | | `tcp` |
//! | `link` | `link::Link`, a serial network for a pair | an `embedded-io` byte stream | `client` |
//! | `async` | `asynch::AsyncDisk`, `Kit::run_elector_async` | an async driver and a timer | |
//! | `async-link` | `asynch::AsyncPort`, `Kit::run_mount_async`, and with `kv` also `kv::Handle` | an `embedded-io-async` byte stream | `async`, `link` |
//! | `embedded-hal` | `pins::Arbiter`, `pins::PinBoard`, and with `shared-memory` also `fram::I2cFram`, `fram::SpiFram` | `embedded-hal` 1.0 pins and buses | |
//! | `embedded-hal-async` | The same as async drivers | `embedded-hal-async` 1.0 buses | `async`, `embedded-hal` |
//! | `rand_core` | `WithRng` | a `rand_core` generator or a closure | |
//! | `defmt` | Event logging, and `defmt::Format` for errors, commands, states and counters | | |
//! | `rules-off` | Lets tests disable safety rules. Never use it with a real device | | |

#![no_std]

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
#[cfg(feature = "embedded-hal")]
pub mod pins;
#[cfg(any(feature = "blocking", feature = "async", feature = "shared-memory"))]
mod retry;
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
#[cfg(feature = "shared-memory")]
pub mod shared_memory;
#[cfg(all(feature = "kv", any(feature = "blocking", feature = "async")))]
mod swap_guard;
#[cfg(feature = "tcp")]
pub mod tcp;
mod ticks;
mod traits;
#[cfg(feature = "virtio")]
pub mod virtio;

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
/// The version of `rand_core` whose traits a generator must implement.
#[cfg(feature = "rand_core")]
pub use rand_core;
#[cfg(feature = "rand_core")]
pub use rng::{RngFn, WithRng};
pub use ticks::TickRate;
pub use traits::{Board, Clock, Disk, LinkState, Order};

/// Compiles the examples in the user guides as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/kit.md")]
struct Guide;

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
#[doc = include_str!("../../../docs/firmware/tasks.md")]
struct Tasks;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/fitting-in.md")]
struct FittingIn;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/failover.md")]
struct Failover;
