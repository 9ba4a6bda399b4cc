//! The key-value store client, for threads and async tasks. `ostrakon-linux` re-exports it, with examples.

mod answer;
mod connection;
mod dispatcher;
mod error;
mod lists;
mod local;
mod lock;
mod mailbox;
mod polled;
mod requests;
mod users;

pub use answer::{Answer, Entry, Lease, Part};
pub use connection::Connection;
pub use dispatcher::PartialKeys;
pub use error::Error;
pub use lock::{Lock, Tenure};
pub use ostrakon_core::store::IMPORT_SLOT;
pub use ostrakon_core::store::{
    Compare, Control, Detail, Extension, Failure, Field, Keys, LeaseId, Op, PRIVATE_SLOTS, Range, Relation,
    Request, Role, StoreStatus, Usage, Watch,
};
pub use polled::PolledMount;
pub use requests::Outcome;
pub use users::read_users;
pub use users::write_users;

/// The private value (store metadata outside the key space) that holds the etcd gateway's users. Backups
/// include only this slot.
pub const USERS_SLOT: u8 = ostrakon_offline::archive::USERS_SLOT;

/// The private value that holds the etcd gateway's token signing key. Clearing it invalidates all tokens.
pub const TOKENS_SLOT: u8 = 2;

/// What an unfinished import means, and what to do.
pub const UNFINISHED_IMPORT: &str = "an import has not finished, so the store may lack keys. If it is no longer \
    running, repeat it. To serve the imported part instead, run `ostrakon kv accept-import`";
