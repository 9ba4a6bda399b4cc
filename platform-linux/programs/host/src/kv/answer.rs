//! The caller's end of a request: a streamed response, read as an iterator or asynchronously. The
//! connection's event loop delivers its parts through a `Mailbox`.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

use ostrakon_core::BlockNo;
use ostrakon_core::store::{Failure, LeaseId, Role, Usage};

use super::Error;
use super::connection::SharedState;
use super::mailbox::{Delivery, Mailbox, ResponseEnd};

/// A version of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The complete value. Empty if it was not requested.
    pub value: Vec<u8>,
    /// The revision that created the key.
    pub created: u64,
    /// The revision that wrote this version.
    pub modified: u64,
    /// The number of puts since the key was created. A deletion has 0.
    pub version: u64,
    /// The lease of the key.
    pub lease: LeaseId,
}

/// A lease that was granted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// The lease id.
    pub id: LeaseId,
    /// The time to live (TTL), which each keep-alive restarts.
    pub time_ms: u64,
    /// The time until the lease expires.
    pub left_ms: u64,
}

/// A part of a response. Parts correspond to core's [`Piece`](ostrakon_core::store::Piece)s, in the same
/// order, but with values reassembled.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Part {
    /// The request was executed.
    Outcome {
        /// The revision of the store after the request.
        revision: u64,
        /// Whether all compares held.
        succeeded: bool,
    },
    /// A version of a key, and its role in the response.
    Entry(Role, Entry),
    /// The end of an operation or a list.
    Done {
        /// Keys that were read, put or deleted.
        count: u64,
        /// Whether a limit has cut the list short.
        more: bool,
    },
    /// A salvaging range read has skipped a corrupt block.
    Lost {
        /// The block.
        block: BlockNo,
        /// The key whose value is lost. `None` if unknown keys are lost.
        key: Option<Vec<u8>>,
    },
    /// A watch has reported every change up to this revision.
    Through(u64),
    /// A lease.
    Lease(Lease),
    /// The store's space usage.
    Usage(Usage),
}

impl Part {
    /// The memory that this part takes.
    pub(super) fn bytes(&self) -> usize {
        let heap = match self {
            Self::Entry(_, entry) => entry.key.len() + entry.value.len(),
            _ => 0,
        };
        size_of::<Self>() + heap
    }
}

/// A streamed response. `next` blocks for the next part, and an error is always the last item. Async
/// programs await [`next_part`](Self::next_part) instead, under any runtime.
///
/// The leader pauses the response while the reader is slow. Dropping it cancels the request, which may
/// still be applied.
#[doc(alias = "response")]
#[derive(Debug)]
#[must_use = "a request is cancelled when its answer is dropped"]
pub struct Answer {
    /// `None` once the response has ended.
    pub(super) mailbox: Option<Arc<Mailbox>>,
    pub(super) shared: Arc<SharedState>,
}

impl Answer {
    /// Like `next`, but does not block the thread. No part is lost if the future is dropped.
    pub async fn next_part(&mut self) -> Option<Result<Part, Error>> {
        std::future::poll_fn(|context| self.poll_part(context)).await
    }

    /// For the gateway's memory budget: the longest value of 1 MiB or more that has begun to arrive, or 0.
    /// The task that waits in `poll_part` is woken when this grows.
    #[doc(hidden)]
    pub fn longest_value_bytes(&self) -> usize {
        self.mailbox
            .as_ref()
            .map_or(0, |mailbox| mailbox.longest_value_bytes())
    }

    /// Takes the next part, or registers the task of `context` to be woken when it arrives.
    pub fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Part, Error>>> {
        let Some(mailbox) = &self.mailbox else {
            return Poll::Ready(None);
        };

        let error = match std::task::ready!(mailbox.take(context.waker())) {
            Delivery::Part { part, has_caught_up } => {
                // The leader may have paused the response for this reader. Only the event loop can resume it.
                if has_caught_up {
                    self.shared.wake_loop();
                }
                return Poll::Ready(Some(Ok(part)));
            }
            Delivery::End(ResponseEnd::Complete) => None,
            Delivery::End(ResponseEnd::Failed(Failure::UNFINISHED_IMPORT)) => Some(Error::UnfinishedImport),
            Delivery::End(ResponseEnd::Failed(failure)) => Some(Error::Store(failure)),
            Delivery::End(ResponseEnd::Abandoned) => Some(self.shared.end_reason()),
        };

        self.mailbox = None;
        Poll::Ready(error.map(Err))
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// A waker that unparks this thread.
pub(super) fn thread_waker() -> Waker {
    Waker::from(Arc::new(Unpark(std::thread::current())))
}

impl Iterator for Answer {
    type Item = Result<Part, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        // Most parts of a long response are already queued, so try without allocating a waker.
        if let Poll::Ready(part) = self.poll_part(&mut Context::from_waker(Waker::noop())) {
            return part;
        }

        let waker = thread_waker();
        loop {
            match self.poll_part(&mut Context::from_waker(&waker)) {
                Poll::Ready(part) => return part,
                Poll::Pending => std::thread::park(),
            }
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if let Some(mailbox) = &self.mailbox {
            mailbox.cancel();
            self.shared.wake_loop();
        }
    }
}
