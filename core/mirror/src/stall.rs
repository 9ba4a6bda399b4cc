//! Tracks a resync's progress and failures across sessions.
//!
//! The health report uses them to show a percentage, or why the resync has stalled.

use ostrakon_core::{Duration, Instant};

use crate::report::Stall;

/// A resync is stalled after this many failures without progress in between.
const STALL_FAILURES: u32 = 3;

/// A failure is forgotten after this time, which exceeds the longest pause between resync attempts.
const FAILURE_WINDOW: Duration = Duration::from_secs(30);

/// The number of regions left to compare, with its extremes since the replicas were last in sync.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    most: usize,
    fewest: Option<usize>,
    left: usize,
}

impl Progress {
    /// Returns whether the resync has got further than before.
    pub(crate) fn update(&mut self, left: usize) -> bool {
        let before = self.fewest.unwrap_or(left);
        *self = Self {
            most: self.most.max(left),
            fewest: Some(before.min(left)),
            left,
        };
        left < before
    }

    /// At most 99, because the replicas must still record that they are in sync.
    pub(crate) fn percent(self) -> u8 {
        ((self.most - self.left) * 99 / self.most.max(1)) as u8
    }
}

/// The failed sessions and lost connections since the last progress.
#[derive(Debug, Default)]
pub(crate) struct ResyncFailures {
    count: u32,
    last: Option<(Stall, Instant)>,
}

impl ResyncFailures {
    pub(crate) fn add(&mut self, now: Instant, cause: Stall) {
        self.count = self.recent(now).map_or(1, |_| self.count.saturating_add(1));
        self.last = Some((cause, now));
    }

    pub(crate) const fn clear(&mut self) {
        self.last = None;
    }

    /// The cause of the last failure, unless it has expired or there was progress since.
    pub(crate) fn recent(&self, now: Instant) -> Option<Stall> {
        let (cause, at) = self.last?;
        (now.since(at) < FAILURE_WINDOW).then_some(cause)
    }

    pub(crate) fn stall(&self, now: Instant) -> Option<Stall> {
        if self.count < STALL_FAILURES {
            return None;
        }
        self.recent(now)
    }
}
