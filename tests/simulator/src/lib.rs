//! The simulator. One seed decides everything. The same seed gives the same run, byte for byte.
//!
//! Every host runs the real [`Mount`](ostrakon_core::Mount). Everything else is simulated:
//!
//! - [`world`]: virtual time, the queue of future events, the hosts, and the step to the next
//!   event.
//! - [`disk`], [`net`], [`fence`], [`clock`]: the services of a platform, with all faults that
//!   [`fault_model`] allows.
//! - [`agent`]: fence agents on a power switch, which take time, hang and act late.
//! - [`checksum`]: the checksum routines of all hosts, which compute nothing twice.
//! - [`host`]: a machine and its process. It may crash, pause and restart.
//! - `port`: the platform of a process, as the node's own loop sees it.
//! - [`machine`]: the node in the process. It is the real one, or one under scoutfs's rules of 2019
//!   ([`of2019`]) for comparison.
//! - `electors`: runs in which the hosts have no network.
//! - [`store`]: runs in which the volume has a store, with their requests and checks.
//! - [`seats`]: such runs without a fence.
//! - [`durable`]: runs with an application's own server.
//! - [`host_fault`]: persistent faults of one host.
//! - [`program`]: the program that runs while a host leads, and does not always stop in time.
//!
//! Runs and their results:
//!
//! - [`check`]: the invariants that are checked after each step.
//! - [`faults`], [`losses`]: all faults and repairs.
//! - [`options`], [`run`], [`quorum_first`], `leaving`, [`time_limit`]: random runs in two phases, and
//!   their time limits.
//! - [`stability`]: mixed settings and wrong signals; bounded elections and no needless fence.
//! - [`half_dead`]: runs with one persistent fault of one host, and the three promises about it.
//! - [`storm`]: runs in which takeovers fail until the election log overflows.
//! - [`runner`], [`stats`]: many runs on all cores, and their summary.
//! - [`scenario`], [`rule_scenarios`], [`power_cut`]: scripted runs, those that show what each rule is
//!   for, and scripted runs with power cuts.
//! - [`appliance`]: two boards that run the firmware kit, in scenarios and in random runs.
//! - [`recording`], [`draw`]: a run as a space-time diagram.

#![forbid(unsafe_code)]

pub mod agent;
pub mod appliance;
pub mod check;
pub mod checksum;
pub mod clock;
pub mod dice;
mod direct_writers;
pub mod disk;
pub mod draw;
pub mod durable;
mod electors;
pub mod fault_model;
pub mod faults;
pub mod fence;
pub mod format;
pub mod half_dead;
pub mod host;
pub mod host_fault;
mod leaving;
pub mod losses;
pub mod machine;
pub mod net;
pub mod of2019;
pub mod options;
mod port;
pub mod power_cut;
pub mod program;
pub mod quorum_first;
pub mod recording;
pub mod rule_scenarios;
pub mod run;
pub mod runner;
pub mod scenario;
pub mod seats;
pub mod service;
pub mod stability;
pub mod stats;
pub mod store;
pub mod storm;
pub mod terms;
pub mod time_limit;
pub mod trace;
pub mod world;
mod writer_episodes;

#[cfg(test)]
mod tests;

pub use options::Options;
pub use run::{Outcome, random_run};
pub use scenario::{Scenario, voters};

pub use world::World;
