//! The answer to a request, as the caller reads it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::store::{Failure, LeaseId, Role, Usage};

use super::Error;
use super::connection::Link;

/// The server holds an answer back when this many bytes of it are unread. It goes on below the
/// second number.
const HOLD_BYTES: usize = 1 << 20;
const GO_ON_BYTES: usize = HOLD_BYTES / 2;

/// A version of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The whole value. It is empty if it was not asked for.
    pub value: Vec<u8>,
    /// The revision that created the key.
    pub created: u64,
    /// The revision that made this version.
    pub modified: u64,
    /// The number of puts since the key was created. A deletion has 0.
    pub version: u64,
    /// The lease of the key.
    pub lease: LeaseId,
}

/// A lease that was granted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// The name of the lease.
    pub id: LeaseId,
    /// The time that each keep-alive gives.
    pub time_ms: u64,
    /// The time until the lease ends.
    pub left_ms: u64,
}

/// A part of an answer. The parts come in the order of the
/// [`Piece`](ostrakon_core::store::Piece)s, but each value is whole.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Part {
    /// The request was carried out.
    Outcome {
        /// The revision of the store after the request.
        revision: u64,
        /// Whether all compares held.
        succeeded: bool,
    },
    /// A version of a key, and why the answer has it.
    Entry(Role, Entry),
    /// The end of an operation or a list.
    Done {
        /// Keys that were read, put or deleted.
        count: u64,
        /// Whether a limit has cut the list short.
        more: bool,
    },
    /// A range that salvages has left out a damaged block.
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
    /// The use of space.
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

/// What the loop sends to the reader of an answer.
pub(super) enum News {
    Part(Part),
    Ended(Result<(), Failure>),
}

/// What the reader of an answer tells the loop.
#[derive(Debug, Default)]
pub(super) struct Reading {
    pub(super) unread_bytes: AtomicUsize,
    pub(super) is_dropped: AtomicBool,
}

impl Reading {
    /// Whether the server should hold the answer back. `holds` says whether it does now.
    pub(super) fn is_behind(&self, holds: bool) -> bool {
        self.unread_bytes.load(Ordering::SeqCst) >= if holds { GO_ON_BYTES } else { HOLD_BYTES }
    }
}

/// The parts of an answer. `next` waits for the next one, and an error is the last item.
///
/// The server holds the answer back while the reader is slow. A request is cancelled when its
/// answer is dropped, but may still be carried out.
#[derive(Debug)]
#[must_use = "a request is cancelled when its answer is dropped"]
pub struct Answer {
    /// `None` after the end.
    pub(super) news: Option<Receiver<News>>,
    pub(super) reading: Arc<Reading>,
    pub(super) link: Arc<Link>,
}

impl Iterator for Answer {
    type Item = Result<Part, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let ended = match self.news.as_ref()?.recv() {
            Ok(News::Part(part)) => {
                let before = self
                    .reading
                    .unread_bytes
                    .fetch_sub(part.bytes(), Ordering::SeqCst);
                if before >= GO_ON_BYTES && before - part.bytes() < GO_ON_BYTES {
                    self.link.orders.wake_up();
                }
                return Some(Ok(part));
            }
            Ok(News::Ended(result)) => result.map_err(Error::Store),
            Err(_) => Err(self.link.why_ended()),
        };
        self.news = None;
        ended.err().map(Err)
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if self.news.is_some() {
            self.reading.is_dropped.store(true, Ordering::SeqCst);
            self.link.orders.wake_up();
        }
    }
}
