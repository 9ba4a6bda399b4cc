//! The porting interface: the requests that a platform executes, the values that it passes in, and the
//! events that it receives. A port implements [`Platform`](crate::Platform), or
//! [`ElectorPlatform`](crate::ElectorPlatform) if it has no network.
//!
//! - [`disk`], [`net`], [`fence`]: core's requests, and what the platform must guarantee for each.
//! - [`leadership`]: when the platform leads, and when it steps down.
//! - [`time`], [`config`]: what the platform passes in.
//! - `detection`: the failure-detection time, and hardware signals about the peer.
//! - [`event`]: what core reports to the platform.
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
pub(crate) mod standbys;

pub use crate::base::{checksum, time};
