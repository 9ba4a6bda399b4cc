//! A `Connection`'s event loop, driven one iteration (*turn*) at a time: by the connection's own thread,
//! or by an async task as in the etcd gateway.

use std::fmt;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::mpsc::{self, Sender};
use std::task::{Context, Poll};

use ostrakon_core::Duration;
use ostrakon_linux_shim::clock;

use super::Error;
use super::dispatcher::{Call, Caller, Dispatcher};
use crate::EmbeddedClient;

/// The event loop of [`Connection::open_polled`](super::Connection::open_polled). It never blocks, except
/// to query the device's size after an I/O error.
///
/// A [turn](Self::turn) is due at the start, and then for any of three reasons:
///
/// - The descriptor is readable. Call [`take_input`](Self::take_input) first.
/// - [`poll_requests`](Self::poll_requests) is ready.
/// - The delay that the last turn returned has elapsed.
///
/// If it is not driven, it looks like a frozen host, and is evicted after the leader's `--recovery-ms`.
#[must_use = "a connection does nothing unless its node is polled"]
pub struct PolledMount {
    event_loop: Box<EmbeddedClient<Caller>>,
    dispatcher: Dispatcher,
    has_failed: bool,
}

impl PolledMount {
    pub(super) fn new(event_loop: EmbeddedClient<Caller>, dispatcher: Dispatcher) -> Self {
        Self {
            event_loop: Box::new(event_loop),
            dispatcher,
            has_failed: false,
        }
    }

    /// Returns the queue of the calls for wide lanes.
    pub(super) fn use_wide_lanes(&mut self) -> Sender<Call> {
        let (calls, waiting) = mpsc::channel();
        self.dispatcher.waiting_wide = Some(waiting);
        calls
    }

    /// Drains the descriptor's pending events. It becomes readable again only when more arrive.
    pub fn take_input(&mut self) {
        self.wait_for_input(Duration::ZERO);
    }

    /// Ready when the application has sent, cancelled or resumed a request.
    pub fn poll_requests(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.dispatcher.shared.is_turn_due(context.waker()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Runs one loop iteration: sends requests, and delivers responses. Returns the delay until the next
    /// one, or `None` when the mount has ended. Drop it then, so that outstanding requests fail.
    #[doc(alias = "tick")]
    pub fn turn(&mut self) -> Option<std::time::Duration> {
        self.take_turn().map(clock::std_duration)
    }

    /// Runs the loop in this thread until the mount ends.
    pub(super) fn run(mut self) {
        while let Some(wait) = self.take_turn() {
            self.wait_for_input(wait);
        }
    }

    fn take_turn(&mut self) -> Option<Duration> {
        if self.has_failed {
            return None;
        }
        self.event_loop.turn(&mut self.dispatcher)
    }

    fn wait_for_input(&mut self, wait: Duration) {
        if let Err(error) = self.event_loop.take_events(wait) {
            self.dispatcher.shared.end(Error::system(error));
            self.has_failed = true;
        }
    }
}

impl Drop for PolledMount {
    fn drop(&mut self) {
        let shared = &self.dispatcher.shared;
        shared.end(shared.end_reason());
    }
}

impl AsRawFd for PolledMount {
    fn as_raw_fd(&self) -> RawFd {
        self.event_loop.as_raw_fd()
    }
}

impl fmt::Debug for PolledMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PolledMount").finish_non_exhaustive()
    }
}
