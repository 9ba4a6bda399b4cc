//! The progress of a resync across its sessions, and why it makes none.

use ostrakon_core::{Duration, Instant};

use crate::report::Stall;

/// A resync is stalled after so many setbacks without progress between them.
const SETBACKS_MIN: u32 = 3;

/// A setback counts this long. That exceeds the longest pause between two invitations.
const SETBACK_TIME: Duration = Duration::from_secs(30);

/// The regions that were left to compare since the replicas were last in sync.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    most: usize,
    fewest: Option<usize>,
    left: usize,
}

impl Progress {
    /// Returns whether the resync has got further than before.
    pub(crate) fn update(&mut self, left: usize) -> bool {
        let before: usize = self.fewest.unwrap_or(left);
        *self = Self {
            most: self.most.max(left),
            fewest: Some(before.min(left)),
            left,
        };
        left < before
    }

    /// At most 99, because the pairing follows.
    pub(crate) fn percent(self) -> u8 {
        ((self.most - self.left) * 99 / self.most.max(1)) as u8
    }
}

/// The setbacks since the last progress.
#[derive(Debug, Default)]
pub(crate) struct Setbacks {
    count: u32,
    last: Option<(Stall, Instant)>,
}

impl Setbacks {
    pub(crate) fn add(&mut self, now: Instant, cause: Stall) {
        self.count = self.recent(now).map_or(1, |_| self.count.saturating_add(1));
        self.last = Some((cause, now));
    }

    pub(crate) const fn clear(&mut self) {
        self.last = None;
    }

    /// The cause of the last setback, unless there was progress since.
    pub(crate) fn recent(&self, now: Instant) -> Option<Stall> {
        let (cause, at) = self.last?;
        (now.since(at) < SETBACK_TIME).then_some(cause)
    }

    pub(crate) fn stall(&self, now: Instant) -> Option<Stall> {
        self.recent(now).filter(|_| self.count >= SETBACKS_MIN)
    }
}
