//! Accumulates one watch's next events, within a size limit and the client's memory quota.
//!
//! A batch holds only complete revisions. If memory runs out, it ends at the last complete one. If not
//! even one fits, the reader waits for memory, and retries with an *overdraft*: permission to exceed the
//! quota.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::error::{Error, Result};
use crate::limits::{Claim, REVISION_BYTES_MAX};
use crate::proto::Event;

/// A batch ends with the revision that reaches one of these.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSize {
    pub(crate) revisions: usize,
    pub(crate) bytes: usize,
}

impl BatchSize {
    pub(crate) const DEFAULT: Self = Self {
        revisions: 1_000,
        bytes: 1 << 20,
    };

    const SHARE_BYTES_MIN: usize = 16 << 10;

    /// One watch's share, so that a round over many lagging watches does not keep the others waiting.
    pub(super) fn shared_by(self, watches: usize) -> Self {
        Self {
            bytes: (self.bytes / watches).max(Self::SHARE_BYTES_MIN),
            ..self
        }
    }
}

/// The shared budget for one stream's background reads. Together they get the size of one batch, so that
/// a slow client holds no more memory with many watches than with one.
#[derive(Clone, Default)]
pub(super) struct Backlog {
    /// Separate totals for default-sized batches and for larger ones, which would starve them.
    bytes: [Arc<AtomicUsize>; 2],
    overdraft: Arc<Mutex<()>>,
}

impl Backlog {
    /// Only one batch of a stream may exceed the memory limits.
    pub(super) async fn overdraft(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.overdraft).lock_owned().await
    }
}

/// A batch's part of its [`Backlog`].
struct Share {
    total: Arc<AtomicUsize>,
    total_max: usize,
    bytes: usize,
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// All of a watch's events from its position up to revision `through`.
pub(crate) struct Batch {
    pub(crate) events: Vec<Event>,
    pub(crate) through: u64,
    /// What remains of the size limit.
    left: BatchSize,
    /// The size of all offered events, including those for which there was no memory.
    bytes: usize,
    claim: Claim,
    /// Set after the watch has waited for memory. Its first revision may then exceed the quota.
    pub(super) overdraft: Option<OwnedMutexGuard<()>>,
    share: Option<Share>,
    /// There was no memory even for the first revision.
    is_out_of_memory: bool,
}

impl Batch {
    /// `claim` is empty, or was reserved after a batch that lacked memory.
    pub(super) const fn new(horizon: u64, size: BatchSize, claim: Claim) -> Self {
        Self {
            events: Vec::new(),
            through: horizon,
            left: size,
            bytes: 0,
            overdraft: None,
            share: None,
            claim,
            is_out_of_memory: false,
        }
    }

    /// Charges this batch to the stream's budget. The batch must still be empty.
    pub(super) fn charge_to(&mut self, backlog: &Backlog) {
        debug_assert!(
            self.events.is_empty(),
            "only an empty batch is charged to a backlog"
        );
        self.share = Some(Share {
            // The batch is empty, so `left` is still its full size, which selects one of the two totals.
            total: Arc::clone(&backlog.bytes[usize::from(self.left.bytes > BatchSize::DEFAULT.bytes)]),
            total_max: self.left.bytes,
            bytes: 0,
        });
    }

    fn is_full(&self) -> bool {
        let is_used_up = |share: &Share| share.total.load(Ordering::Relaxed) >= share.total_max;
        self.left.revisions == 0 || self.left.bytes == 0 || self.share.as_ref().is_some_and(is_used_up)
    }

    /// Drops the events from `revision` on, which may be incomplete and will be read again.
    pub(super) fn drop_from(&mut self, revision: u64) {
        let whole = self.events.partition_point(|event| event.revision() < revision);
        let bytes: usize = self.events.drain(whole..).map(|event| event.bytes()).sum();
        // Only the last revision can be incomplete, so at most one is given back.
        self.left.revisions += usize::from(bytes > 0);
        self.left.bytes += bytes;
        self.bytes -= bytes;
    }

    /// Offers the next event, in revision order. Returns `false` if the batch has ended without it.
    pub(super) fn add(&mut self, event: &Event, previous: bool) -> Result<bool> {
        let revision = event.revision();
        // The size limit applies only between revisions.
        if self.events.last().is_none_or(|last| last.revision() < revision) {
            if self.is_full() || revision > self.through {
                self.through = self.through.min(revision - 1);
                return Ok(false);
            }
            self.left.revisions -= 1;
        }

        let event = Event {
            kind: event.kind,
            kv: event.kv.clone(),
            prev_kv: if previous { event.prev_kv.clone() } else { None },
        };
        self.bytes += event.bytes();
        let more = self.bytes.saturating_sub(self.claim.amount());
        if more > 0 && self.claim.grow(more).is_err() {
            // End at the last complete revision. Only a first revision with an overdraft continues.
            let whole = self.events.partition_point(|taken| taken.revision() < revision);
            if whole > 0 || self.overdraft.is_none() {
                self.events.truncate(whole);
                self.through = revision - 1;
                self.is_out_of_memory = whole == 0;
                return Ok(false);
            } else if self.bytes > REVISION_BYTES_MAX {
                return Err(Error::TooManyRequests);
            }
            self.claim.overdraw(more);
        }

        self.left.bytes = self.left.bytes.saturating_sub(event.bytes());
        if let Some(share) = &mut self.share {
            share.bytes += event.bytes();
            share.total.fetch_add(event.bytes(), Ordering::Relaxed);
        }
        self.events.push(event);
        Ok(true)
    }

    /// The bytes to wait for, if there was no memory for the first revision.
    pub(super) fn needed_bytes(&self) -> Option<usize> {
        self.is_out_of_memory.then_some(self.bytes)
    }
}
