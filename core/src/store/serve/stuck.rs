//! The retry policy for a *stuck* store: one that cannot recover or apply its log, because of a corrupt block
//! or a lack of free pages. Skipping the record could lose an acknowledged write, so the store accepts no
//! further writes.
//!
//! The fault may be transient, so the scheduler retries with backoff. If the device returns read errors,
//! the leader eventually steps down, because another host may be able to read the block.

use super::{Engine, Mode, RunState};
use crate::format::ids::BlockNo;
use crate::platform::time::{Duration, Instant};
use crate::store::{Failure, Notice};

/// Bounds of the exponential backoff. Each retry can stall the disk.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(64);

/// How long a leader retries before stepping down. Every election disrupts the cluster, so it waits
/// longer if it cannot tell whether it is the first to try, and longest if others have tried.
const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const UNKNOWN_LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const LATER_LEADER_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Stuck {
    block: BlockNo,
    since: Instant,
    pause: Duration,
    /// `None` during a retry.
    pub(super) retry_at: Option<Instant>,
    steps_down: bool,
}

impl Stuck {
    /// The unreadable block, if the leader must step down.
    pub(super) fn steps_down(self) -> Option<BlockNo> {
        self.steps_down.then_some(self.block)
    }
}

impl RunState {
    /// Why the store is stuck. That lasts through the retries, until one succeeds.
    pub(in crate::store) fn stuck_failure(&self) -> Option<Failure> {
        let block = self.work.stuck?.block;
        let revision = self.counters.revision;
        Some(Failure::Stuck { block, revision })
    }

    /// The block of the tree's root, if it is known to be corrupt.
    pub(in crate::store) fn corrupt_root(&self) -> Option<BlockNo> {
        let page = self.checkpoint.corrupt_page;
        (page != 0 && page == self.tree.root.place).then(|| self.context.page_block(page))
    }
}

impl Engine<'_> {
    pub(in crate::store) fn has_cached_root(&self) -> bool {
        self.disk.tree.cache.holds(*self.disk.tree.root)
    }

    /// Halts the store at this block, and schedules a retry or decides to step down.
    pub(super) fn mark_stuck(&mut self, block: BlockNo) {
        let now = self.work.times.now;
        let before = self.work.stuck;
        if before.is_none_or(|before| before.block != block) {
            let revision = self.counters.revision;
            self.emit(Notice::Stuck { block, revision });
        }

        let (since, pause) = before.map_or((now, PAUSE_MIN), |before| {
            (before.since, before.pause.times(2).min(PAUSE_MAX))
        });
        let timeout = match self.disk.is_old_corruption(block) {
            Some(false) => FIRST_LEADER_TIMEOUT,
            None => UNKNOWN_LEADER_TIMEOUT,
            Some(true) => LATER_LEADER_TIMEOUT,
        };

        self.work.mode = Mode::Stuck(block);
        self.work.stuck = Some(Stuck {
            block,
            since,
            pause,
            retry_at: Some(now + pause),
            // Only after read errors: another host would probably find the same wrong bytes or full store.
            steps_down: self.disk.reads.has_failed && now >= since + timeout,
        });
    }

    pub(super) fn retry_if_due(&mut self) {
        let now = self.work.times.now;
        if let Some(stuck) = &mut self.work.stuck
            && stuck.retry_at.take_if(|at| now >= *at).is_some()
        {
            self.pause_clock();
            self.disk.retry();
            self.work.mode = if self.disk.is_recovered() {
                Mode::Serving
            } else {
                Mode::Recovering
            };
        }
    }
}
