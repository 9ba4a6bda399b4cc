//! The store and its clients, without an election: the test decides when a leader dies.
//!
//! - `device`: a disk that tears, loses and delays writes.
//! - `world`: servers, clients and their streams.
//! - `oracle`: a plain map that every answer is compared with.
//! - `random`: random requests under random faults.
//! - `differential`: the same random operations on the store and on redb.
//! - `scenarios`, `calls`, `damage`, `image`, `load`, `patrol`: single properties.

mod calls;
mod damage;
mod device;
mod differential;
mod image;
mod load;
mod oracle;
mod patrol;
mod random;
mod scenarios;
mod world;
