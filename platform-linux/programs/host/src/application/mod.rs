//! The client of a durable application, which `durable` exports.
//!
//! - [`Connection`]: the handle of the program's threads.
//! - `data_disks`: a fenced client's reads and writes.
//! - `dispatcher`: the side of the connection's event loop.
//! - `ended`: the evidence that a fenced client of this host needs no fence.
//! - `reports`: passes that evidence on to the leader.
//! - `shutdown`: ends the connections of a voter's own process when that voter stops.

mod connection;
mod data_disks;
mod dispatcher;
mod ended;
mod error;
mod reports;
pub mod shutdown;

pub use connection::Connection;
pub use error::CallError;
pub use reports::report_as_voter;
pub use reports::report_before_refusal;
