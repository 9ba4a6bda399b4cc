//! Keeps the store in two *replicas*, one on each host, with a passive *witness*.
//!
//! A [`Mirror`] stands between a mount and its disks. It does no I/O, so Linux and the simulator
//! run the same code. `docs/internals/two-copies.md` has the rules C1 to C17.
//!
//! This crate is a part of `ostrakon-linux`. Its interface may change in any release.
//!
//! | module | owns |
//! |---|---|
//! | `mirror`, `node`, `stall` | the role of this host; whether it may lead, and its [`Report`] |
//! | `leader`, `follower` | the two ends of a session |
//! | `shadow` | the blocks of the election, with and without the witness |
//! | `replica`, `witness`, `link` | the local disk with its bitmap and undo file; claims and cards; the other host |
//! | [`blocks`], `message`, `tunnel` | the bytes on the devices and on the wire |
//! | `regions`, `version` | the units of the bitmap; which of two blocks is newer |
//! | `io` | what the platform is asked for |
//! | [`rules`] | the decisions that safety rests on |

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod blocks;
mod follower;
mod io;
mod leader;
mod link;
mod message;
mod mirror;
mod node;
mod regions;
mod replica;
mod report;
pub mod rules;
mod shadow;
mod stall;
mod tunnel;
mod version;
mod witness;

pub use io::{Device, Output, Settings};
pub use message::Message;
pub use mirror::Mirror;
pub use report::{Degraded, Fallback, Obstacle, Redundancy, ReplicaTrouble, Report, Stall, WitnessTrouble};
pub use tunnel::{Broken, Tunnel};
