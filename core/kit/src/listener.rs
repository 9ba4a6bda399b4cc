//! Lets a store node lead although its network cannot listen, because its own calls need no socket.
//!
//! Core does not learn of the failure. The node counts as unreachable instead, so it hands over to a
//! reachable peer. It stays unreachable as a standby, until a trial succeeds. Otherwise two nodes that
//! cannot listen would hand over to each other forever.

use core::net::SocketAddr;

use ostrakon_core::{Closed, Event, Fault, NetRequest};

use crate::{Board, Error, Kit, Network};

/// The result of the last attempt to listen.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Succeeded,
    Failed,
    /// The board knows of the current series of failures.
    FailedAndReported,
}

pub(crate) struct Listener {
    /// Set for a store node. Any other leader steps down if it cannot listen.
    pub(crate) is_optional: bool,
    /// Core has asked for the listener, and has not closed it.
    pub(crate) is_wanted: bool,
    attempt: Attempt,
}

impl Listener {
    pub(crate) const REQUIRED: Self = Self {
        is_optional: false,
        is_wanted: false,
        attempt: Attempt::Succeeded,
    };

    pub(crate) fn has_failed(&self) -> bool {
        self.attempt != Attempt::Succeeded
    }

    /// Records the result of any network request, and returns the result for core.
    pub(crate) fn filter(&mut self, request: NetRequest, result: Result<(), Closed>) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(_) if self.is_optional => {
                self.is_wanted = true;
                if result.is_ok() {
                    self.attempt = Attempt::Succeeded;
                } else if self.attempt == Attempt::Succeeded {
                    self.attempt = Attempt::Failed;
                }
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
        let result = self.network.request(NetRequest::Listen(addr));
        if !listener.is_wanted {
            let _ = self.network.request(NetRequest::Unlisten);
        }

        if result.is_ok() {
            listener.attempt = Attempt::Succeeded;
        } else if listener.attempt != Attempt::FailedAndReported {
            listener.attempt = Attempt::FailedAndReported;
            self.board.tell(&Event::Fault(Fault::CannotListen(addr)));
            self.board.warn(Error::CannotListen);
        }
    }
}
