//! Sessions: requests and answers that outlive connections and servers.
//!
//! A client numbers its requests 1, 2, 3… for the life of the mount. Every frame of a client says
//! which requests it has released: all below that number were answered. At most
//! [`REQUESTS_IN_FLIGHT_MAX`] requests from that number on may be under way. So on both sides a
//! request's number decides where it is kept.
//!
//! `Requests` keeps what the client may have to send again. `Window` keeps what the server must not
//! execute again.

pub mod handshake;
pub mod ping_times;
mod requests;
mod window;

pub(crate) use requests::Requests;
pub(crate) use window::{Arrival, Due, Window};

use crate::bounds::REQUESTS_IN_FLIGHT_MAX;
use crate::format::wire::RequestId;

/// The peer broke the protocol. Its connection is closed, and nothing else happens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Violation;

/// Where a request is kept.
const fn place(id: RequestId) -> usize {
    (id.0 % REQUESTS_IN_FLIGHT_MAX as u64) as usize
}
