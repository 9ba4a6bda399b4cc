//! The store and its clients, without an election: the test decides when a leader dies.
//!
//! - `device`: a disk that tears, loses and delays writes.
//! - `world`: servers, clients and their streams.
//! - `oracle`: a plain map that every answer is compared with.
//! - `random`: random requests under random faults.
//! - `differential`: the same random operations on the store and on redb.
//! - The other modules: single properties.

mod calls;
mod damage;
mod device;
mod differential;
mod image;
mod leases;
mod load;
mod log_copies;
mod oracle;
mod patrol;
mod random;
mod read_ahead;
mod scenarios;
mod sessions;
mod watches;
mod world;
