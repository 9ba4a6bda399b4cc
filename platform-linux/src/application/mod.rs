//! The client of a durable application, which `durable` exports.
//!
//! - [`Connection`]: the handle of the program's threads.
//! - `dispatcher`: its event loop's side.
//! - `ended`: finds this host's fenced clients that need no fence.
//! - `shutdown`: ends the connections of a voter's own process when that voter stops.

mod connection;
mod dispatcher;
mod ended;
pub(crate) mod shutdown;

pub use connection::{CallError, Connection};
pub(crate) use ended::report_ended_clients;
