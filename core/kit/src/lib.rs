//! Adapters that run ostrakon in firmware. The crate is `no_std`, and allocates nothing.
//!
//! A [`Kit`] joins a [`Clock`], a [`Disk`], your [`Board`] and, for a mount, a network. It is the
//! platform that `ostrakon-core` needs. `docs/firmware/kit.md` is the guide.
//!
//! | feature | adds | you give |
//! |---|---|---|
//! | none | [`Kit`], for an elector | a [`Board`] |
//! | `client`, `voter`, `store` | Mounts, with core's features of these names | a network |
//! | `kv` | `kv::Node`: the store of a pair as plain calls. See `docs/firmware/store.md` | a network |
//! | `blocking` | `BlockingDisk` | a driver with `read`, `write` and `flush` |
//! | `virtio` | `virtio::VirtioDisk` | a transport of `virtio-drivers` |
//! | `counter` | `CounterClock` | a counter that wraps, and its frequency |
//! | `tcp`, `ipv6` | `tcp::Tcp`, `tcp::SharedTcp` | a `phy::Device` of smoltcp, or your own interface |
//! | `link` | `link::Link` | a byte stream of `embedded-io` to the other controller |
//! | `async` | `asynch::AsyncDisk`, `Kit::run_elector_async` | an async driver, and a timer |
//! | `async-link` | `asynch::AsyncPort`, `Kit::run_mount_async` | a byte stream of `embedded-io-async` |
//! | `sdmmc` | `sdmmc::Sdmmc`, a driver | a `BlockDevice` of `embedded-sdmmc` |
//! | `rand_core` | `WithRng` | a generator of `rand_core` |
//! | `defmt` | `defmt::Format` for errors, orders, states and counters | |

#![no_std]

#[cfg(feature = "async")]
pub mod asynch;
#[cfg(feature = "blocking")]
mod blocking;
#[cfg(feature = "counter")]
mod counter;
mod elector;
mod error;
mod kit;
#[cfg(feature = "kv")]
pub mod kv;
#[cfg(feature = "link")]
pub mod link;
#[cfg(feature = "client")]
mod mount;
mod parts;
#[cfg(feature = "rand_core")]
mod rng;
#[cfg(feature = "sdmmc")]
pub mod sdmmc;
#[cfg(any(feature = "blocking", feature = "async"))]
mod sectors;
#[cfg(feature = "tcp")]
pub mod tcp;
mod ticks;
#[cfg(feature = "virtio")]
pub mod virtio;

#[cfg(feature = "blocking")]
pub use blocking::{BlockingDisk, Driver};
#[cfg(feature = "counter")]
pub use counter::CounterClock;
pub use error::Error;
pub use kit::Kit;
#[cfg(feature = "client")]
pub use mount::Network;
pub use parts::{Board, Clock, Disk, LinkState, Order};
/// The version of `rand_core` whose traits a generator must implement.
#[cfg(feature = "rand_core")]
pub use rand_core;
#[cfg(feature = "rand_core")]
pub use rng::WithRng;
pub use ticks::TickRate;

/// The guide's examples are compiled with the other documentation tests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/kit.md")]
struct Guide;

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/store.md")]
struct Store;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/fitting-in.md")]
struct FittingIn;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/firmware/failover.md")]
struct Failover;
