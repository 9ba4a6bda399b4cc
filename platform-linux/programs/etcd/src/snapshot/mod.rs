//! etcd's snapshot format, for backups and migration: a bbolt database followed by its SHA-256.
//!
//! - `bolt`: bbolt's page format.
//! - `schema`: etcd's buckets and records.
//! - `save`: writes a snapshot of the store.
//! - `load`: validates a snapshot, and reads the latest version of each key.

mod bolt;
mod load;
mod save;
mod schema;

pub(crate) use load::{Loaded, load};
pub(crate) use save::{Capture, SaveError};
