//! Event delivery for etcd watches, which `api` uses through a `Subscription`.
//!
//! A single store watch on all keys, the change *feed*, fills a ring buffer that all client watches read.
//! A client watch is only a position, so a slow client needs no queue. Once it falls behind the ring, it
//! reads the store's MVCC history, in scans shared with other watches.
//!
//! The ring buffer has 4 MiB. A revision costs time linear in its events plus the delivered ones. A watch
//! notes at most 64 runs of positions in the ring, and reads the history if it starts more than 1,024
//! events in the past. A revision is fragmented only at the client's request.

mod batch;
mod changes;
mod feed;
mod group;
mod history;
mod index;
mod matches;
mod pacing;
mod reader;
mod ring;
mod selection;
mod subscription;

pub(crate) use batch::BatchSize;
pub(crate) use feed::Feed;
pub(crate) use history::Announcement;
pub(crate) use pacing::Pacer;
pub(crate) use selection::Selection;
pub(crate) use subscription::Subscription;

/// A watch's id, unique within its stream.
pub(crate) type WatchId = i64;
