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

pub use ostrakon_host::kv::{
    Answer, Compare, Connection, Control, Detail, Entry, Error, Extension, Failure, Field, Keys, Lease,
    LeaseId, Lock, Op, Outcome, PRIVATE_SLOTS, Part, PolledMount, Range, Relation, Request, Role,
    StoreStatus, Tenure, Usage, Watch,
};
