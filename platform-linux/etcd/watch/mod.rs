//! Watches. One watch of all keys, the *feed*, fills a ring, and the watches of all clients read it.
//!
//! A watch is only a position. So a slow client costs no queue: when it has fallen behind the ring,
//! it reads the history of the store.
//!
//! - `changes`: a watch of the store, as etcd's events.
//! - `index`: finds the watches that a key concerns.
//! - `ring`, `feed`: the newest events, and who must read them.
//! - `batch`: what a watch reads at once.
//! - `group`, `history`: one scan of the history for many watches.
//! - `reader`: chooses between ring and history.
//! - `subscription`: the watches of one stream.

mod batch;
mod changes;
mod feed;
mod group;
mod history;
mod index;
mod reader;
mod ring;
mod subscription;

pub(crate) use batch::BatchSize;
pub(crate) use feed::Feed;
pub(crate) use subscription::Subscription;

/// The name of a watch within its stream.
pub(crate) type WatchId = i64;
