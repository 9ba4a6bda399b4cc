//! The server's connections. `slots` assigns and queues them. `transmit` writes their messages, and
//! calls the service.

pub(crate) mod slots;
pub(super) mod transmit;
