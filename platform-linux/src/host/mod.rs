//! The event loop of a node. Core's state machine, the *mount*, does no I/O: this module feeds it the
//! time and completions, and executes its disk, network and fence requests.
//!
//! To follow the leader as a plain client, pass [`HostOptions::client`] to [`Host::start`], and call
//! [`Host::run`]. For a voter, use [`run_voter`](crate::durable::run_voter).
//!
//! # Source map
//!
//! - [`Host`] (in `driver`): the loop. It drives core's `Mount` through the `Platform` trait.
//! - `embedded`: a plain (non-voting) client that another program's event loop drives.
//! - `system`: the loop's I/O resources and state.
//! - `BootWait`: lets the last leader go first after a power failure.
//! - `cpu_share`: short pauses during long work at real-time priority.
//! - `DeviceHandle`: the mount's device, for other threads.
//! - `mirror`: the devices and the replication link in replicated mode.
//! - `LoopExtension`: an extension of the loop, which decides whether a leader runs its service.
//! - [`Orders`]: commands from other threads, such as the signal handler.
//! - [`HostEvent`]: the events that the loop reports.
//! - `Part`: components that can fail while the host stays up.
//! - `Hooks`: shell commands that run on election, step-down and connection.
//! - `leader_tasks`: sequences the hooks and the service.
//! - `Guard`, `Watchdog`: abort this process or reset this host before it acts on an expired lease.
//! - `HeapMemory`: memory for a leader's clients.
//! - `with_store`: the leader's key-value store, and its memory.

mod boot_wait;
mod cipher;
mod commands;
mod component;
mod cpu_share;
mod device_handle;
mod driver;
mod embedded;
mod events;
mod extension;
pub(crate) mod fence_log;
mod guard;
mod hooks;
mod keeper;
mod leader_tasks;
mod memory;
mod mirror;
mod options;
mod paced;
mod rejoin;
mod store;
mod system;
mod waits;
mod watchdog;

pub(crate) use boot_wait::{BootWait, last_leader};
pub use commands::{Order, Orders};
pub(crate) use component::{Copies, CopyStanding, Fill, Part};
pub(crate) use device_handle::DeviceHandle;
pub(crate) use driver::Heartbeat;
pub(crate) use driver::SUCCESSION_TIME;
pub use driver::{Host, StartError};
pub(crate) use embedded::EmbeddedClient;
pub use events::HostEvent;
pub(crate) use events::Notice;
pub(crate) use extension::ExtensionPair;
pub(crate) use extension::{LoopExtension, ServicePolicy, Steering};
pub use fence_log::AwaitedRequest;
pub(crate) use fence_log::CANDIDATE_REPORT_DELAY;
pub(crate) use guard::Guard;
pub(crate) use hooks::{HookCommands, HookReport, Hooks, Occasion};
#[doc(hidden)]
pub use memory::HeapMemory;
pub(crate) use mirror::{MirrorHealthChannel, MirrorOptions};
pub use options::HostOptions;
pub(crate) use paced::Paced;
pub(crate) use store::CacheSize;
pub(crate) use store::{StoreHeap, StoreNews, WithStore, with_store};
pub(crate) use waits::{Wait, Waiting};
pub(crate) use watchdog::{Watchdog, WatchdogError};
