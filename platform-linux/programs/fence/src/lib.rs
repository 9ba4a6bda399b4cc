//! Fencing: ensures that no write of a former leader, the *victim*, can still reach the device.
//! Core requests this before a new leader serves (R7), and the event loop hands the request to a [`Fencer`].
//! It is built on `ostrakon-sys` and `ostrakon-offline`.
//!
//! - `local_victim`: victims that ran on this host, as a process or in an earlier boot.
//! - [`FenceAgent`]: a ClusterLabs fence agent, or an operator's script.
//! - [`FenceMap`]: the operator's agent parameters for each victim.
//! - `Chain`: the ordered list of agents, each with its section of the map.
//! - [`Fencer`]: executes fence requests in threads.
//! - `attempt`: lets the event loop skip or cancel a request's agents.
//! - `clients`: the hosts that may be fenced as an application's clients.
//! - [`coverage`]: which failures each fencing method covers.
//! - [`Reservation`]: persistent reservations. The disks accept writes from registrants only.
//! - [`Trial`]: a periodic self-test that queries this host's power status.
//! - [`QuerySchedule`]: when that test and the other periodic queries run.
//! - [`kill`]: the built-in agent, which kills a local process.

#![allow(missing_docs, reason = "only our own crates use this interface")]

mod agent;
mod attempt;
mod chain;
mod clients;
pub mod coverage;
mod fencer;
#[cfg(test)]
mod fixtures;
mod keys;
pub mod kill;
mod local_victim;
mod map;
mod params;
mod reservation;
mod schedule;
mod secrets;
mod trial;

pub use agent::FenceAgent;
pub use agent::{FenceEffect, Power};
pub use chain::host_at;
pub use chain::{Chain, HostStatus, Slowness, TIME_DEFAULT};
pub use clients::is_address_of_this_host;
pub use clients::{ClientHosts, client_as_victim};
pub use fencer::{FenceConfig, FenceReport, Fencer, How};
pub use map::FenceMap;
pub use params::fence_param;
pub use params::published;
pub use reservation::stall::{check as check_stall, lacks_keep_alive, longest_stall};
pub use reservation::{Covered, Reservation, Victims, Volatile};
pub use schedule::{Confidence, QuerySchedule};
pub use trial::Fenceability;
pub use trial::Trial;
