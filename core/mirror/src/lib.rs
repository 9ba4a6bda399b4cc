//! Synchronous replication of the store: two *replicas*, one on each host, and a passive *witness* device
//! that breaks ties.
//!
//! A [`Mirror`] sits between a node's `Mount` and its disks, so that the store sees a single disk. It
//! does no I/O, so Linux and the simulator run the same code. Numbers such as C3 name the safety rules C1
//! to C18 of `docs/internals/two-copies.md`.
//!
//! This crate is a part of `ostrakon-linux`. Its interface may change in any release.
//!
//! | module | responsibility |
//! |---|---|
//! | `mirror`, `node`, `stall` | this host's role, whether it may lead, and its [`Report`] |
//! | `leader`, `follower` | the two ends of a replication session |
//! | `shadow` | a local copy of the election blocks, for use without the witness |
//! | `replica` | the local disk, with its write-intent bitmap and undo file |
//! | `witness`, `link` | probing and claiming the witness; the connection to the peer |
//! | [`blocks`], `message`, `tunnel` | disk formats, wire format and encryption |
//! | `regions`, `version` | the bitmap's granularity; which of two blocks is newer |
//! | `io` | settings, and requests to the platform |
//! | [`rules`], [`promotion`] | the safety-critical decisions; conflicts between forced promotions |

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
pub mod promotion;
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
