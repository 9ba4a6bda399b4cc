//! What a port must guarantee, and helpers for writing one.
//!
//! A port implements [`Platform`](crate::Platform), or [`ElectorPlatform`](crate::ElectorPlatform) if it has
//! no network. It passes in a [`Config`](crate::Config), executes core's requests, and receives
//! [`Event`](crate::Event)s. Core reads no clock: the platform passes the current
//! [`Instant`](crate::Instant) in, and asks for the next deadline.
//!
//! # Disk
//!
//! For each [`DiskRequest`](crate::DiskRequest), a platform must guarantee the following (assumptions A1 to
//! A3 in [`safety`](crate::safety)):
//!
//! - A read returns the last completed write of a block, whichever host wrote it. Nothing is cached.
//! - A write completes only when it is durable and every other host reads it. Only a write with
//!   `durable: false` may wait for the next [`Flush`](crate::DiskRequest::Flush).
//! - Every request completes within its `limit`, with [`TimedOut`](crate::DiskError::TimedOut) if it hangs.
//!   A write may then still take effect until W (`Config::write_time_max`) has passed.
//! - While a write of the store hangs beyond its limit, no further write begins. The node then cannot stop
//!   cleanly, and its successor fences it.
//!
//! Requests may complete in any order.
//!
//! # Fencing
//!
//! With a [`FenceRequest`](crate::FenceRequest), a new leader asks its platform to stop a former leader, the
//! *victim*, from writing (STONITH). [`Done`](crate::FenceOutcome::Done) guarantees that the victim's process
//! issues no write any more (assumption A4). No later candidate fences this victim again. Core may repeat a
//! request. Answer every request: with [`Failed`](crate::FenceOutcome::Failed) if the fence takes too long.
//!
//! # Leadership
//!
//! Start and stop your service as [`Leadership`](crate::Leadership) changes, and not on events. Only the
//! platform knows when a leader's processes, filesystems and addresses are gone. So core records a clean
//! stop, which saves this host from being fenced, only after [`Remains::Nothing`](crate::Remains::Nothing).
//!
//! # Network
//!
//! Core has no buffers for connections. The platform offers all bytes that have arrived, and core consumes
//! only complete messages. The platform keeps the rest, and offers it again with the next bytes.
//!
//! - Provide ordered byte streams, such as TCP with Nagle's algorithm disabled. Messages are at most 1 KiB.
//! - Apply backpressure: withhold a connection's input while more than 1 KiB of its output is queued. Never
//!   withhold input on `ConnId::CLIENT`.
//! - Core reuses the `ConnId` of a closed connection. After `Close`, still send the queued bytes.
//! - If a peer could flood you, limit the bytes passed to core per `wait`, and serve connections round-robin.
//! - Deliver input only in `wait` or between turns. Interrupt handlers must queue it instead of calling core.
//! - Core cannot detect a lost link. Feed a `debounce::LinkDebouncer`, and pass its result to
//!   `Mount::set_reachable`. Without the debouncer, as in C, report a loss at once on a standby, and about 2 s
//!   later on the leader.

pub(crate) mod config;
pub mod conformance;
pub mod debounce;
pub(crate) mod detection;
pub(crate) mod disk;
pub(crate) mod event;
pub(crate) mod fence;
#[doc(hidden)]
pub mod handover;
pub(crate) mod leadership;
pub(crate) mod logging;
#[cfg(feature = "client")]
pub(crate) mod net;
pub mod read_mark;
pub(crate) mod request_ids;
pub(crate) mod standbys;

pub use crate::base::checksum;
pub(crate) use crate::base::time;
#[doc(hidden)]
pub use crate::base::time::earliest;
