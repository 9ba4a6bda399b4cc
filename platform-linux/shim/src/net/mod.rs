//! The platform's network: non-blocking TCP for core's listener and connections, driven by the event loop.
//!
//! - [`Net`]: owns the sockets, executes core's requests, and delivers input and connection events.
//! - [`port`]: reserves a voter's port while it is not the leader.
//! - [`reporter`]: notifies the voters immediately when this process dies.

mod accept_queue;
mod conn;
mod local;
pub mod port;
pub mod reporter;
mod sockets;

pub use sockets::{NET_TOKENS, Net};
