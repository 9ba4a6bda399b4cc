//! Makes a voter's event loop share its CPU during long work, such as a compaction.
//!
//! The loop has real-time priority, so nothing else runs on its CPU until it sleeps. That includes the kernel
//! threads that complete its own writes, and so every put would wait for the end of that work.

use ostrakon_core::{Duration, Instant};

/// How long the loop runs without a pause, and the length of that pause.
const SLICE: Duration = Duration::from_millis(1);
const PAUSE: Duration = Duration(50);

#[derive(Debug, Default)]
pub(super) struct CpuShare {
    busy_since: Option<Instant>,
}

impl CpuShare {
    /// The pause that is due, given that the loop would now wait for input for at most `wait`.
    pub(super) fn pause_before(&mut self, now: Instant, wait: Duration) -> Option<Duration> {
        if wait > Duration::ZERO {
            self.busy_since = None;
            return None;
        }

        let since = *self.busy_since.get_or_insert(now);
        if now.since(since) < SLICE {
            return None;
        }
        self.busy_since = Some(now + PAUSE);
        Some(PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loop_that_never_waits_is_paused() {
        let pauses = |wait: fn(u64) -> Duration| {
            let mut share = CpuShare::default();
            let turns = (0..=100).filter_map(|turn| share.pause_before(Instant(100 * turn), wait(turn)));
            turns.count()
        };

        assert_eq!(pauses(|_| Duration::ZERO), 9);
        assert_eq!(pauses(|turn| Duration(u64::from(turn % 8 == 0))), 0);
    }
}
