//! The host: a loop that polls a mount and carries out its requests.
//!
//! - [`Host`]: the loop. It drives core's `Mount` through the trait `Platform`.
//! - `guest`: a plain client in another program.
//! - `system`: the disk, network, fences and duties that the loop serves.
//! - `mirror`: the devices and the link of a volume with two copies.
//! - [`Steer`]: decides whether a host that leads runs its duties.
//! - [`Orders`]: orders of other threads, such as those for signals.
//! - [`HostEvent`]: events of the host.
//! - [`Part`]: what can fail while the host lives.
//! - [`Hooks`]: commands that run when something happens to the mount.
//! - `duties`: what this host runs while it leads.
//! - [`Guard`], [`Watchdog`]: end this process or reset this host before it acts after its lease.
//! - [`HeapMemory`]: memory for the clients of a server.
//! - [`with_store`]: the key-value store of a server, and its memory.

mod driver;
mod duties;
mod events;
mod guard;
mod guest;
pub(crate) mod hooks;
mod keeper;
mod memory;
mod mirror;
mod orders;
mod part;
mod rejoin;
mod steer;
mod store;
mod system;
mod waits;
mod watchdog;

pub use driver::{Heartbeat, Host, HostOptions, StartError};
pub use events::{HostEvent, Notice};
pub use guard::Guard;
pub(crate) use guest::Guest;
pub use hooks::{HookCommands, HookReport, Hooks, Occasion};
pub use memory::HeapMemory;
pub(crate) use mirror::{Liaison, MirrorOptions};
pub use orders::{Order, Orders};
pub use part::{Copies, CopyStanding, Fill, Part};
pub(crate) use steer::Both;
pub use steer::{Course, Steer, Steering};
pub(crate) use store::CacheSize;
pub use store::{StoreHeap, StoreNews, WithStore, with_store};
pub use waits::{Wait, Waiting};
pub use watchdog::{Watchdog, WatchdogError};
