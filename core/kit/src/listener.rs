//! Lets a store node lead although its network cannot listen, because its own calls need no socket.
//!
//! Core does not learn of the failure. The node counts as unreachable instead, so it hands over to a
//! reachable peer. It stays unreachable as a standby, until a trial succeeds. Otherwise two nodes that
//! cannot listen would hand over to each other forever.

use core::net::SocketAddr;

use ostrakon_core::platform::event::Fault;
use ostrakon_core::{Closed, Event, NetRequest};

use crate::{Board, Error, Kit, Network};

pub(crate) struct Listener {
    /// Set for a store node. Any other leader steps down if it cannot listen.
    pub(crate) is_optional: bool,
    /// Core has asked for the listener, and has not closed it.
    pub(crate) is_wanted: bool,
    /// The last attempt has failed.
    pub(crate) has_failed: bool,
    /// The board knows of the current series of failures.
    is_reported: bool,
}

impl Listener {
    pub(crate) const REQUIRED: Self = Self {
        is_optional: false,
        is_wanted: false,
        has_failed: false,
        is_reported: false,
    };

    /// Records the result of any network request, and returns the result for core.
    pub(crate) fn filter(&mut self, request: NetRequest, result: Result<(), Closed>) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(_) if self.is_optional => {
                (self.is_wanted, self.has_failed) = (true, result.is_err());
                self.is_reported &= self.has_failed;
                return Ok(());
            }
            NetRequest::Unlisten => self.is_wanted = false,
            _ => {}
        }
        result
    }
}

impl<C, D, B: Board, N: Network> Kit<C, D, B, N> {
    /// Tries again after a failure, and warns if that is the first retry to fail too.
    pub(crate) fn retry_listen(&mut self, addr: SocketAddr) {
        let listener = &mut self.listener;
        listener.has_failed = self.network.request(NetRequest::Listen(addr)).is_err();
        if !listener.is_wanted {
            let _ = self.network.request(NetRequest::Unlisten);
        }
        if listener.has_failed && !listener.is_reported {
            self.board.tell(&Event::Fault(Fault::CannotListen(addr)));
            self.board.warn(Error::CannotListen);
        }
        listener.is_reported = listener.has_failed;
    }
}
