//! The event loop of a node. Core's state machine, the *mount*, does no I/O: this crate feeds it the
//! time and completions, and executes its disk, network and fence requests. It is built on `ostrakon-sys`,
//! `ostrakon-offline`, `ostrakon-supervisor` and `ostrakon-fence`.
//!
//! - [`Host`] (in `driver`): the loop. It drives core's `Mount` through the `Platform` trait.
//! - `embedded`: a plain (non-voting) client that another program's event loop drives.
//! - `system`, `voter_parts`: what the loop of every node has, and what only a voter's has.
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
//! - [`kv`], [`application`]: the clients of the store and of a durable application.

#![allow(missing_docs, reason = "only our own crates use this interface")]

pub mod application;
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
pub mod kv;
mod leader_tasks;
mod memory;
mod mirror;
mod options;
mod paced;
mod rejoin;
mod store;
mod system;
mod voter_parts;
mod waits;
mod watchdog;

pub use boot_wait::BootWait;
pub use boot_wait::last_leader;
pub use commands::{Order, Orders};
pub use component::CopyStanding;
pub use component::{Copies, Fill, Part};
pub use device_handle::DeviceHandle;
pub use driver::Heartbeat;
pub use driver::SUCCESSION_TIME;
pub use driver::{Host, StartError};
pub use embedded::EmbeddedClient;
pub use events::HostEvent;
pub use events::Notice;
pub use extension::ExtensionPair;
pub use extension::{LoopExtension, ServicePolicy, Steering};
pub use fence_log::AwaitedRequest;
pub use fence_log::CANDIDATE_REPORT_DELAY;
pub use guard::Guard;
pub use hooks::HookCommands;
pub(crate) use hooks::Hooks;
pub use hooks::{HookReport, Occasion};
pub use memory::HeapMemory;
pub use mirror::MirrorHealthChannel;
pub use mirror::MirrorOptions;
pub use options::HostOptions;
pub use paced::Paced;
pub use store::CacheSize;
pub use store::with_store;
pub use store::{StoreHeap, StoreNews, WithStore};
pub use waits::{Wait, Waiting};
pub use watchdog::{Watchdog, WatchdogError};
