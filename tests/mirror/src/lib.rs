//! Runs the real election, store and mirror on two simulated replicas and a witness, in virtual time. One
//! seed determines a run.
//!
//! - `run`: the *episodes* (fault scenarios) of a run, and their expected outcomes.
//! - `faults`: transient faults.
//! - `promotion`, `maintenance`: episodes with the real offline tools, which run on `images` of the disks.
//! - `histories`: what a promotion may lose, and what it must not.
//! - `operator`, `losses`: a careless operator, and what a resync must not destroy even then.
//! - `damage`: what the tools must report if that operator's replica is corrupt.
//! - `tails`: a replica loses the end of its log.
//! - `half_written`: hosts crash in the middle of a record.
//! - `clients`: what the clients at each host must see even then.
//! - `world`: time, the hosts, and the checks after each step.
//! - `process`: a node with its mirror, and their platform.
//! - `disk`, `net`: the devices and the connections.
//! - `volume`: what `ostrakon mirror` leaves on the devices.

#![forbid(unsafe_code)]

mod clients;
mod damage;
mod disk;
mod faults;
mod growth;
mod half_written;
mod histories;
mod images;
mod losses;
mod maintenance;
mod net;
mod operator;
mod process;
mod promotion;
mod resync;
mod run;
mod stats;
mod tails;
mod undo_damage;
mod volume;
mod world;

pub use run::{Episode, RunConfig, run};
pub use stats::Stats;
