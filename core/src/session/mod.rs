//! Sessions: requests between a client and the leader that survive reconnects and failovers.
//!
//! A client numbers its requests from 1 for as long as it is mounted. Each of its frames carries a
//! *released* number: it has the responses to all lower ones. At most [`REQUESTS_IN_FLIGHT_MAX`] requests
//! from that number on may be in flight, so both sides keep them in a ring indexed by number.
//!
//! `Requests` keeps what the client may have to send again. `Window` keeps what the server must not
//! execute again.

pub mod handshake;
pub(crate) mod ping_times;
mod requests;
mod window;

pub(crate) use requests::Requests;
pub(crate) use window::{Arrival, Due, Window};

use crate::bounds::REQUESTS_IN_FLIGHT_MAX;
use crate::format::wire::RequestId;

/// The peer violated the protocol. The only consequence is that its connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Violation;

/// A request's position in the ring.
const fn ring_index(id: RequestId) -> usize {
    (id.0 % REQUESTS_IN_FLIGHT_MAX as u64) as usize
}
