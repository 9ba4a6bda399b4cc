//! All that a port reads: requests that the platform carries out, values that it passes in, and
//! events that it is told. The trait that a port implements is [`Platform`](crate::Platform). It is
//! defined beside the loop that calls it, in `mount/run.rs`.
//!
//! - [`disk`], [`net`], [`fence`]: requests of core, and how the platform answers them.
//! - [`leadership`]: when the platform leads, and when it steps down.
//! - [`time`], [`config`]: what the platform passes in.
//! - `detection`: the failure-detection time, and hardware signals about the peer.
//! - [`event`]: what core tells the platform; `logging` hands it to the crates `log` and `defmt`.
//! - [`checksum`]: CRC-32C, which a platform can replace with a faster routine.
//! - [`debounce`]: decides when a dead or flapping link counts as lost.
//! - [`read_mark`]: detects a read that leaves its buffer unfilled.
//! - [`conformance`]: tests whether a disk meets the assumptions of the election.

pub mod config;
pub mod conformance;
pub mod debounce;
pub(crate) mod detection;
pub mod disk;
pub mod event;
pub mod fence;
pub mod leadership;
pub(crate) mod logging;
pub mod net;
pub mod read_mark;
pub(crate) mod request_ids;
pub(crate) mod spares;

pub use crate::base::{checksum, time};
