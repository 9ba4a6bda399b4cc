//! Notices a resync that makes no progress.

use ostrakon_core::{Duration, Instant};

use crate::report::Stall;

/// A resync is stalled after so many setbacks without progress between them.
const SETBACKS_MIN: u32 = 3;

/// A setback counts this long. That exceeds the longest pause between two invitations.
const SETBACK_TIME: Duration = Duration::from_secs(30);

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
