//! The client of a durable application, which `durable` exports.
//!
//! - [`Connection`]: the handle of the program's threads.
//! - `dispatcher`: its event loop's side.
//! - `shutdown`: ends the connections of a voter's own process when that voter stops.

mod connection;
mod dispatcher;
pub(crate) mod shutdown;

pub use connection::{CallError, Connection};
