//! Cluster membership on the leader: the on-disk client table, and how clients join and leave.
//!
//! - `table`, `load`, `commit`: the durable records, and how they are read and written.
//! - `index`: finds a client by its random id (*rid*).
//! - `greeting`, `farewell`: decide on requests to join and to leave, without side effects.
//! - `arrivals`, `departures`, `timeouts`: admit, release and evict clients.
//! - `recovery`: the wait for the previous leader's clients.
//! - `evicted_voters`: reclaims their voter slots.
//! - `reach`: counts the voters that can reach this leader.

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
pub(crate) mod table;
pub(crate) mod timeouts;
