//! Election and failure-detection timeouts that scale with measured disk latency.
//!
//! The unit is the *cycle*: one read of the quorum region and one write. Voters publish their cycle
//! times, so that others can allow for a slow disk.

use crate::bounds::{
    ANSWER_INTERVAL_MIN, DEAD_CYCLES, ELECTION_TIMEOUT_CYCLES, ELECTION_TIMEOUT_MIN, SEAL_BLOCKS,
};
use crate::platform::time::{Duration, Instant};

/// The longest I/O is kept for each period of this length. The last two periods are "recent".
const BUCKET: Duration = Duration::from_secs(10);

/// A published cycle of this length adds a fifth of a second to a failover.
pub(crate) const HIGH_LATENCY: Duration = Duration::from_millis(100);

/// Measured times of this node's cycles and I/Os.
///
/// Each sample is capped at the write timeout W. The clock jumps after a suspend, and a timeout derived
/// from that jump could last for hours.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Pace {
    write_time_max: Duration,
    /// The estimated time of a cycle.
    cycle: Duration,
    /// The longest I/O of the current [`BUCKET`], and that of the previous one.
    longest: [Duration; 2],
    /// When the current one began.
    bucket: Instant,
}

/// A cycle has four I/Os one after the other, and may read some of them twice.
const IOS_PER_CYCLE: u64 = 8;

impl Pace {
    /// Nothing was measured yet.
    pub(crate) const fn new(write_time_max: Duration) -> Self {
        Self {
            write_time_max,
            cycle: Duration::ZERO,
            longest: [Duration::ZERO; 2],
            bucket: Instant(0),
        }
    }

    /// Records the time of a cycle, without pauses. The estimate rises at once and falls slowly.
    pub(crate) fn cycle_took(&mut self, span: Duration) {
        let span = span.min(self.write_time_max.times(IOS_PER_CYCLE));
        // One fast cycle lowers the estimate by at most an eighth.
        self.cycle = span.max(Duration(self.cycle.0 / 8 * 7));
    }

    /// One I/O took this long.
    pub(crate) fn io_took(&mut self, now: Instant, span: Duration) {
        if now.since(self.bucket) > BUCKET.times(2) {
            // This voter was idle, so its measurements are stale.
            self.cycle = Duration::ZERO;
            self.longest[0] = Duration::ZERO;
        }
        if now.since(self.bucket) > BUCKET {
            self.longest = [Duration::ZERO, self.longest[0]];
            self.bucket = now;
        }
        self.longest[0] = self.longest[0].max(span.min(self.write_time_max));
    }

    /// Forgets the time of a cycle, so that the next cycles alone decide it.
    pub(crate) const fn forget_cycle(&mut self) {
        self.cycle = Duration::ZERO;
    }

    /// Whether the times that this voter publishes would delay a failover noticeably.
    pub(crate) fn is_stretched(&self) -> bool {
        self.cycle.max(self.longest_io()) > HIGH_LATENCY
    }

    /// Time of a cycle.
    pub(crate) const fn cycle(&self) -> Duration {
        self.cycle
    }

    /// Longest recent I/O.
    pub(crate) fn longest_io(&self) -> Duration {
        self.longest[0].max(self.longest[1])
    }

    /// The slower of this node's cycle and a published one. Both have the same upper limit.
    fn slower(&self, published: Duration) -> Duration {
        self.cycle
            .max(published.min(self.write_time_max.times(IOS_PER_CYCLE)))
    }

    /// An election timeout, drawn with `random`. `slowest` is the longest cycle that other voters
    /// publish.
    pub(crate) fn election_timeout(&self, slowest: Duration, random: u32) -> Duration {
        let base = ELECTION_TIMEOUT_MIN.max(self.slower(slowest).times(ELECTION_TIMEOUT_CYCLES));
        base + base.drawn(random)
    }

    /// How long a beaten candidate waits: at least twice the expected time of a *seal*, in which the winner
    /// writes its ballot to `SEAL_BLOCKS` blocks, one per cycle.
    pub(crate) fn stand_back(&self, slowest: Duration, random: u32) -> Duration {
        let seal = self.slower(slowest).times(SEAL_BLOCKS as u64);
        self.election_timeout(slowest, random) + seal.times(2) + seal.drawn(random)
    }

    /// The time within which a leader promises to answer the *doorbell* again. That is the block that a
    /// voter writes to ask whether the leader is alive.
    pub(crate) fn answer_interval(&self) -> Duration {
        ANSWER_INTERVAL_MIN.max(self.longest_io().times(4))
    }

    /// Limits a published interval to what a correct leader can publish.
    fn clamp_published(&self, interval: Option<Duration>) -> Duration {
        interval
            .unwrap_or(Duration::ZERO)
            .min(ANSWER_INTERVAL_MIN.max(self.write_time_max.times(4)))
    }

    /// How long a leader may leave the doorbell unanswered before it is presumed dead. On a fast
    /// disk this is about `least`. `cycle` and `interval` are the times that the leader published.
    pub(crate) fn dead_after(
        &self,
        least: Duration,
        cycle: Duration,
        interval: Option<Duration>,
    ) -> Duration {
        let leaders = self.cycle.max(self.clamp_published(Some(cycle)));
        // An answer takes I/O on both sides: the leader must write it, and this voter must read it.
        (least + (self.cycle + leaders).times(DEAD_CYCLES))
            .max(self.clamp_published(interval).times(2))
            .max(self.longest_io().times(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds::DEAD_AFTER_MIN;

    #[test]
    fn timeouts_scale_with_disk_latency() {
        let mut pace = Pace::new(Duration::from_secs(4));
        let fast = pace.election_timeout(Duration::ZERO, 0);
        assert_eq!(fast, ELECTION_TIMEOUT_MIN);
        pace.cycle_took(Duration::from_millis(120));
        assert_eq!(
            pace.election_timeout(Duration::ZERO, 0),
            Duration::from_millis(720)
        );
        assert!(pace.stand_back(Duration::ZERO, 0) >= Duration::from_millis(2 * 28 * 120));
        assert_eq!(
            pace.election_timeout(Duration::from_secs(1), 0),
            Duration::from_secs(6),
            "the slowest voter counts"
        );
    }

    #[test]
    fn peak_io_latency_expires() {
        let mut pace = Pace::new(Duration::from_secs(4));
        pace.io_took(Instant(0), Duration::from_secs(3));
        pace.io_took(Instant(0) + Duration::from_secs(11), Duration::from_millis(1));
        assert_eq!(pace.longest_io(), Duration::from_secs(3));
        pace.io_took(Instant(0) + Duration::from_secs(22), Duration::from_millis(1));
        assert_eq!(pace.longest_io(), Duration::from_millis(1));
        assert_eq!(pace.answer_interval(), ANSWER_INTERVAL_MIN);
    }

    #[test]
    fn peak_latency_is_kept_for_two_sampling_intervals() {
        let slow = Duration::from_secs(3);
        let quick = Duration::from_millis(1);
        for (times, longest) in [
            (&[1][..], slow),
            (&[1, 2], slow),
            (&[2], slow),
            (&[1, 2, 4], quick),
            (&[3], quick),
        ] {
            let mut pace = Pace::new(Duration::from_secs(4));
            pace.io_took(Instant(0), slow);
            for &buckets in times {
                pace.io_took(Instant(0) + BUCKET.times(buckets), quick);
            }
            assert_eq!(pace.longest_io(), longest, "{times:?}");
        }
    }

    #[test]
    fn cycle_estimate_rises_immediately_and_decays_slowly() {
        let mut pace = Pace::new(Duration::from_secs(4));
        for (took, ms) in [(800, 800), (0, 700), (650, 650), (1, 568)] {
            pace.cycle_took(Duration::from_millis(took));
            assert_eq!(pace.cycle().0 / 1_000, ms);
        }
    }

    #[test]
    fn randomized_timeouts_stay_below_twice_the_minimum() {
        let mut pace = Pace::new(Duration::from_secs(4));
        pace.cycle_took(Duration::from_millis(100));
        let least = pace.election_timeout(Duration::ZERO, 0);
        let most = pace.election_timeout(Duration::ZERO, u32::MAX);
        assert!(most > least + least.divided(2) && most < least.times(2));
        let seal = Duration::from_millis(100).times(SEAL_BLOCKS as u64);
        assert_eq!(pace.stand_back(Duration::ZERO, 0), least + seal.times(2));
        let longest = pace.stand_back(Duration::ZERO, u32::MAX);
        assert!(longest > most + seal.times(2) + seal.divided(2) && longest < most + seal.times(3));
    }

    #[test]
    fn leader_timeout_scales_with_response_time() {
        let mut pace = Pace::new(Duration::from_secs(4));
        pace.cycle_took(Duration::from_millis(2));
        let cycles = Duration::from_millis(4).times(DEAD_CYCLES);
        assert_eq!(
            pace.dead_after(DEAD_AFTER_MIN, Duration::ZERO, None),
            DEAD_AFTER_MIN + cycles
        );
        assert_eq!(
            pace.dead_after(DEAD_AFTER_MIN, Duration::ZERO, Some(Duration::from_secs(3))),
            Duration::from_secs(6)
        );
        let slow = Duration::from_millis(600);
        assert_eq!(
            pace.dead_after(DEAD_AFTER_MIN, slow, None),
            DEAD_AFTER_MIN + (slow + Duration::from_millis(2)).times(DEAD_CYCLES),
            "a leader with a slow disk sees the doorbell later, and answers later"
        );
    }

    #[test]
    fn clock_jump_latency_samples_are_capped() {
        let mut pace = Pace::new(Duration::from_secs(4));
        pace.io_took(Instant(0), Duration::from_secs(3_000));
        pace.cycle_took(Duration::from_secs(3_000));
        assert_eq!(pace.longest_io(), Duration::from_secs(4));
        assert_eq!(pace.cycle(), Duration::from_secs(32));
    }

    #[test]
    fn huge_durations_from_disk_are_clamped() {
        let mut pace = Pace::new(Duration::from_secs(4));
        pace.cycle_took(Duration::from_millis(2));
        let absurd = Duration(u64::MAX);
        assert!(pace.election_timeout(absurd, u32::MAX) <= Duration::from_secs(2 * 6 * 32));
        assert!(pace.stand_back(absurd, u32::MAX) < Duration::from_secs(4_000));
        assert_eq!(
            pace.dead_after(DEAD_AFTER_MIN, Duration::ZERO, Some(absurd)),
            Duration::from_secs(32)
        );
    }
}
