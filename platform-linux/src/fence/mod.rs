//! Fencing: makes sure that no write of a victim can reach the device any more.
//!
//! - `known`: what this host knows by itself: a dead process, or a silent earlier boot.
//! - [`FenceAgent`]: a ClusterLabs fence agent, or a script of the operator.
//! - [`FenceMap`]: the operator's parameters for each victim.
//! - `Chain`: the agents in their order, each with its section of the map.
//! - [`Fencer`]: carries out requests in threads.
//! - [`coverage`]: the failures that each way of silencing covers.
//! - [`Reservation`]: persistent reservations. The disks accept writes from registrants only.
//! - [`Trial`]: asks the agents for the status of this host when a mount starts.
//! - [`kill`]: our own agent, which kills a process of this host.

mod agent;
#[cfg(test)]
mod bench;
mod chain;
pub mod coverage;
mod fencer;
mod keys;
pub mod kill;
mod known;
mod map;
mod params;
mod reservation;
mod trial;

pub use agent::{AgentError, FenceAgent};
pub(crate) use agent::{Power, Reach};
pub(crate) use chain::{Chain, HostStatus, TIME_DEFAULT, host_at};
pub use fencer::{FenceReport, Fencer, How, Means};
pub use map::FenceMap;
pub use params::{fence_param, published};
pub(crate) use reservation::stall::check as check_stall;
pub use reservation::{Covered, Reservation, Victims, Volatile};
pub use trial::Trial;
