//! The key-value store client, for threads and async tasks. `docs/store.md` is the guide.
//!
//! A [`Connection`] joins the cluster as a non-voting node (its *mount*), with an event loop in its own
//! thread. Each request is applied exactly once, across any number of failovers.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use ostrakon_linux::kv::{Compare, Connection, Field, Keys, Op, Relation};
//!
//! let store = Connection::open("volume.img".as_ref(), Duration::from_secs(30))?;
//! store.put(b"town", b"Delphi")?;
//! let town = store.get(b"town")?.expect("nobody deletes it");
//! let is_unchanged = Compare {
//!     keys: Keys::One(b"town"),
//!     relation: Relation::Equal,
//!     field: Field::Modified(town.modified),
//! };
//! let outcome = store.txn(&[is_unchanged], &[Op::put(b"town", b"Athens")], &[])?;
//! println!("changed: {}", outcome.succeeded);
//! # Ok::<(), ostrakon_linux::kv::Error>(())
//! ```
//!
//! Those methods block. [`Connection::send`] never does, and a task can await its response:
//!
//! ```no_run
//! use ostrakon_linux::kv::{Connection, Entry, Error, Op, Part, Request};
//!
//! async fn town(store: &Connection) -> Result<Option<Entry>, Error> {
//!     let mut answer = store.send(&Request::of(&[Op::get(b"town")]));
//!     while let Some(part) = answer.next_part().await {
//!         if let Part::Entry(_, entry) = part? {
//!             return Ok(Some(entry));
//!         }
//!     }
//!     Ok(None)
//! }
//! ```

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
pub(crate) use dispatcher::PartialKeys;
pub use error::Error;
pub use lock::{Lock, Tenure};
#[doc(hidden)]
pub use ostrakon_core::store::IMPORT_SLOT;
pub use ostrakon_core::store::{
    Compare, Control, Detail, Extension, Failure, Field, Keys, LeaseId, Op, PRIVATE_SLOTS, Range, Relation,
    Request, Role, StoreStatus, Usage, Watch,
};
pub use polled::PolledMount;
pub use requests::Outcome;
#[doc(hidden)]
pub use users::read_users;
pub(crate) use users::write_users;

/// The private value (store metadata outside the key space) that holds the etcd gateway's users. Backups
/// include only this slot.
#[doc(hidden)]
pub const USERS_SLOT: u8 = ostrakon_offline::archive::USERS_SLOT;

/// The private value that holds the etcd gateway's token signing key. Clearing it invalidates all tokens.
#[doc(hidden)]
pub const TOKENS_SLOT: u8 = 2;

/// What an unfinished import means, and what to do.
#[doc(hidden)]
pub const UNFINISHED_IMPORT: &str = "an import has not finished, so the store may lack keys. If it is no longer \
    running, repeat it. To serve the imported part instead, run `ostrakon kv accept-import`";
