//! Keeps the store in two *copies*, one on each host, with a passive *witness*.
//!
//! A [`Mirror`] stands between a mount and its disks. It does no I/O, so Linux and the simulator
//! run the same code. `docs/internals/two-copies.md` has the rules C1 to C10.
//!
//! This crate is a part of `ostrakon-linux`. Its interface may change in any release.
//!
//! | module | owns |
//! |---|---|
//! | `mirror`, `outlook` | the role of this host; whether it may lead, and its [`Report`] |
//! | `leader`, `follower` | the two ends of a session |
//! | `shadow` | the blocks of the election, with and without the witness |
//! | `copy`, `witness`, `link` | the own disk; claims and cards; the other host |
//! | [`blocks`], `message`, `tunnel` | the bytes on the devices and on the wire |
//! | `io` | what the platform is asked for |
//! | [`rules`] | the decisions that safety rests on |

#![forbid(unsafe_code)]

pub mod blocks;
mod copy;
mod follower;
mod io;
mod leader;
mod link;
mod message;
mod mirror;
mod outlook;
mod report;
pub mod rules;
mod shadow;
mod tunnel;
mod witness;

pub use io::{Device, Output, Settings};
pub use message::Message;
pub use mirror::Mirror;
pub use report::{Copies, CopyTrouble, Lack, Obstacle, Report, WitnessTrouble};
pub use tunnel::{Broken, Tunnel};
