//! A deterministic simulator for the store and its clients. It has no election: the test decides when a
//! leader dies. The store's tests use it, and so does the random test of the offline tools.
//!
//! - [`world`]: servers, clients and their streams.
//! - [`device`]: a disk that tears, loses, misdirects and delays writes, and fails reads.
//! - [`machine`], [`responses`]: a server's memory, and the responses that a client has received.
//! - [`holders`]: the seats of a store without a fence.

pub mod device;
pub mod holders;
pub mod machine;
pub mod responses;
pub mod world;
