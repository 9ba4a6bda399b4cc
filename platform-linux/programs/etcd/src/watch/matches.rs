//! Where one watch's unread events are in the ring buffer. The feed notes them as they arrive, so that the
//! watch need not scan the events of all other keys.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Bounds the memory of a slow watch. Beyond this, its last run also covers events that do not match.
const RUNS_MAX: usize = 64;

/// Ascending runs of ring positions, which include all of the watch's unread events.
#[derive(Clone, Debug, Default)]
pub(super) struct Matches(Arc<Mutex<VecDeque<Range<u64>>>>);

impl Matches {
    fn runs(&self) -> MutexGuard<'_, VecDeque<Range<u64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, position: u64) {
        let mut runs: MutexGuard<'_, VecDeque<Range<u64>>> = self.runs();
        // The ring reuses the positions of a revision that it has received only in part.
        while runs.back().is_some_and(|run| run.start > position) {
            runs.pop_back();
        }

        let is_full = runs.len() == RUNS_MAX;
        match runs.back_mut() {
            Some(last) if last.end >= position || is_full => last.end = position + 1,
            _ => runs.push_back(position..position + 1),
        }
    }

    /// Forgets the positions below `read_until`. Returns the next one.
    pub(super) fn advance(&self, read_until: u64) -> Option<u64> {
        let mut runs: MutexGuard<'_, VecDeque<Range<u64>>> = self.runs();
        while runs.front().is_some_and(|run| run.end <= read_until) {
            runs.pop_front();
        }
        runs.front().map(|run| run.start.max(read_until))
    }

    /// The positions that lie within `bounds`.
    pub(super) fn within(&self, bounds: Range<u64>) -> impl Iterator<Item = u64> + use<> {
        let runs = self.runs().clone();
        runs.into_iter()
            .flat_map(move |run| run.start.max(bounds.start)..run.end.min(bounds.end))
    }
}
