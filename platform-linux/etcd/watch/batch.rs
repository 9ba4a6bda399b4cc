//! The events that a watch reads at once, within its size and the memory that is free.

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
    pub(crate) const USUAL: Self = Self {
        revisions: 1_000,
        bytes: 1 << 20,
    };
}

/// All events of a watch from its position on, up to a revision.
pub(crate) struct Batch {
    pub(crate) events: Vec<Event>,
    pub(crate) through: u64,
    left: BatchSize,
    /// The size of all events that were offered, also of those that found no memory.
    bytes: usize,
    claim: Claim,
    /// The watch has waited for memory, so its first revision may pass the limits.
    has_waited: bool,
    is_short: bool,
}

impl Batch {
    /// `claim` is empty, or was reserved after a batch that lacked memory.
    pub(super) const fn new(horizon: u64, size: BatchSize, claim: Claim) -> Self {
        Self {
            events: Vec::new(),
            through: horizon,
            left: size,
            bytes: 0,
            has_waited: claim.amount() > 0,
            claim,
            is_short: false,
        }
    }

    /// Returns whether the batch takes more. The events come in order.
    pub(super) fn add(&mut self, event: Event) -> Result<bool> {
        let revision = event.revision();
        if self.events.last().is_none_or(|last| last.revision() < revision) {
            if self.left.revisions == 0 || self.left.bytes == 0 || revision > self.through {
                self.through = self.through.min(revision - 1);
                return Ok(false);
            }
            self.left.revisions -= 1;
        }
        self.bytes += event.bytes();
        let more = self.bytes.saturating_sub(self.claim.amount());
        if more > 0 && self.claim.grow(more).is_err() {
            let whole = self.events.partition_point(|taken| taken.revision() < revision);
            if whole > 0 || !self.has_waited {
                self.events.truncate(whole);
                (self.through, self.is_short) = (revision - 1, whole == 0);
                return Ok(false);
            } else if self.bytes > REVISION_BYTES_MAX {
                return Err(Error::TooManyRequests);
            }
            self.claim.overdraw(more);
        }
        self.left.bytes = self.left.bytes.saturating_sub(event.bytes());
        self.events.push(event);
        Ok(true)
    }

    /// The bytes to wait for, if there was no memory for the first revision.
    pub(super) fn lacked_bytes(&self) -> Option<usize> {
        self.is_short.then_some(self.bytes)
    }
}
