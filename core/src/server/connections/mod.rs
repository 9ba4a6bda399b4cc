//! The server's client connections. The platform owns the sockets.
//!
//! `slots` allocates and queues the connections. `transmit` encodes their messages, and calls the service.

pub(crate) mod slots;
pub(super) mod transmit;
