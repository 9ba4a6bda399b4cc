//! The mounted clients: their records, how they arrive, and how they leave.
//!
//! - `table`, `load`, `commit`: the durable records, and how they are read and written.
//! - `index`: finds a client by its rid.
//! - `greeting`, `farewell`: pure decisions. `arrivals`, `departures` and `sweep` act on them.
//! - `recovery`: the wait for the clients of the previous server.
//! - `evicted_voters`: the places that they keep.
//! - `reach`: how many voters reach this server.

mod arrivals;
pub(crate) mod commit;
pub(crate) mod departures;
mod evicted_voters;
mod farewell;
mod greeting;
pub(crate) mod index;
pub(crate) mod load;
pub(crate) mod reach;
pub(crate) mod recovery;
pub(crate) mod sweep;
pub(crate) mod table;
