//! Synchronous replication of the store: two *replicas*, one on each host, and a passive *witness* device
//! that breaks ties.
//!
//! A [`Mirror`] sits between a node's `Mount` and its disks, so that the store sees a single disk. It
//! does no I/O, so Linux and the simulator run the same code. Numbers such as C3 name the safety rules C1
//! to C21 of `docs/internals/two-copies.md`.
//!
//! This crate is a part of `ostrakon-linux`. Its interface may change in any release. To replicate a store,
//! use the `ostrakon` command as `docs/two-copies.md` describes. To read the code, start with [`Settings`]
//! and [`Mirror`], then the [`Output`] that it requests and the [`Report`] that it gives.
//!
//! | module | responsibility |
//! |---|---|
//! | `mirror`, `node`, `stall` | this host's role, whether it may lead, and its [`Report`] |
//! | `leader`, `follower` | the two ends of a replication session |
//! | `shadow` | a local copy of the election blocks, for use without the witness |
//! | `replica` | the local disk, with its write-intent bitmap and undo file |
//! | `export` | saving the writes that a promotion or corruption has lost |
//! | `witness`, `link` | checking and claiming the witness; the connection to the peer |
//! | [`blocks`], `message`, `tunnel` | disk formats, wire format and encryption |
//! | `regions`, `version` | the bitmap's granularity; which of two blocks is newer |
//! | `io` | settings, and requests to the platform |
//! | [`rules`], [`history`], `verdict` | the safety-critical decisions; which replica a resync may overwrite |
//! | [`rank`] | the order of stored replicas that have no history |
//!
//! Some public names differ from the terms of the manual:
//!
//! | name | term |
//! |---|---|
//! | `Copy` | replica |
//! | `Head` | replica header |
//! | `Standing`: `Alone`, `Paired`, `Behind` | replica state: standalone, paired, out of date |
//! | `Occasion` | the reason for a header write |

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod blocks;
mod export;
mod follower;
pub mod history;
mod io;
mod leader;
mod link;
mod message;
mod mirror;
mod node;
pub mod rank;
mod regions;
mod replica;
mod report;
pub mod rules;
mod shadow;
mod stall;
mod tunnel;
mod verdict;
mod version;
mod witness;

pub use io::{Device, ExportName, Output, Settings, Verification};
pub use message::{Message, UndoPolicy};
pub use mirror::Mirror;
pub use report::{
    Degraded, Fallback, Obstacle, Redundancy, Refusal, ReplicaTrouble, Report, Stall, WitnessTrouble,
};
pub use tunnel::{Broken, Tunnel};
pub use verdict::Verdict;
