//! TCP without blocking, for core's listener and connections. One loop drives it.
//!
//! - [`Net`]: the sockets, and the news for core.
//! - `conn`: one connection.
//! - `lobby`: accepted connections that wait for room in core.
//! - [`port`]: holds the port of a voter that does not serve.
//! - [`reporter`]: tells voters at once when this process dies.

mod conn;
mod lobby;
mod local;
pub mod port;
pub mod reporter;
mod sockets;

pub use sockets::{NET_TOKENS, Net};
