//! Decides when a gateway compacts, and to which revision. The intervals are etcd's.
//!
//! Every gateway samples the revision, so any of them can continue after a failover. A gateway skips its
//! turn if the store was compacted beyond its previous target. So only one of them compacts in each
//! interval, without an election among them.

use std::collections::VecDeque;
use std::time::Duration;

use ostrakon_cli::front::Retention;

const PERIODIC_INTERVAL_MAX: Duration = Duration::from_secs(3600);
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

const SAMPLES_PER_INTERVAL: u32 = 10;

/// A shorter retention does not poll the leader faster.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The state of the store, at or before `time`. Times count from the gateway's start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) time: Duration,
    pub(super) revision: u64,
    /// The compaction revision.
    pub(super) oldest: u64,
}

#[derive(Debug)]
pub(super) struct Schedule {
    retention: Retention,
    /// The newest sample that is older than the retention time, and all later ones.
    samples: VecDeque<Sample>,
    next_turn: Duration,
    /// The target of the last turn. Before the first, the compaction revision at the start.
    last_target: u64,
}

impl Schedule {
    pub(super) const fn new(retention: Retention) -> Self {
        Self {
            retention,
            samples: VecDeque::new(),
            next_turn: Duration::ZERO,
            last_target: 0,
        }
    }

    fn interval(&self) -> Duration {
        match self.retention {
            Retention::Time(time) => time.min(PERIODIC_INTERVAL_MAX),
            _ => REVISION_INTERVAL,
        }
    }

    pub(super) fn sample_interval(&self) -> Duration {
        (self.interval() / SAMPLES_PER_INTERVAL).max(SAMPLE_INTERVAL_MIN)
    }

    /// Records a sample. Returns the revision to compact to, if a compaction is due.
    pub(super) fn observe(&mut self, now: Sample) -> Option<u64> {
        // A lower revision means a restored store, of which the old samples say nothing.
        if self
            .samples
            .back()
            .is_none_or(|last| now.revision < last.revision)
        {
            self.samples.clear();
            self.next_turn = now.time + self.interval();
            self.last_target = now.oldest;
        }
        self.samples.push_back(now);

        let target = self.target(now)?;
        if now.time < self.next_turn {
            return None;
        }

        self.next_turn = now.time + self.interval();
        let previous = std::mem::replace(&mut self.last_target, target.max(now.oldest));
        // A compaction beyond our previous target shows that someone else compacts, so skip this turn.
        (now.oldest <= previous && now.oldest < target).then_some(target)
    }

    /// The newest revision that the retention allows. Drops the samples that are no longer needed.
    fn target(&mut self, now: Sample) -> Option<u64> {
        // Both kinds of retention mean: take the newest sample that is `time` old, and go back `revisions`.
        let (time, revisions) = match self.retention {
            Retention::Time(time) => (time, 0),
            Retention::Revisions(count) => (Duration::ZERO, count),
            _ => return None,
        };

        let expired = self
            .samples
            .partition_point(|sample| now.time - sample.time >= time);
        // Keep the newest expired sample, which gives the target. If none has expired, there is no target.
        self.samples.drain(..expired.checked_sub(1)?);
        Some(self.samples.front()?.revision.saturating_sub(revisions))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// The compactions of one gateway, as minute and revision, with one write per minute.
    fn compactions(retention: Retention, minutes: u32) -> Vec<(u32, u64)> {
        let mut schedule = Schedule::new(retention);
        let mut oldest: u64 = 1;
        let turn = |minute: u32| -> Option<(u32, u64)> {
            oldest = schedule.observe(Sample {
                time: minute * MINUTE,
                revision: 100 + u64::from(minute),
                oldest,
            })?;
            Some((minute, oldest))
        };
        (0..=minutes).filter_map(turn).collect()
    }

    #[test]
    fn compaction_intervals_match_etcd_in_both_modes() {
        assert_eq!(
            compactions(Retention::Time(30 * MINUTE), 90),
            [(30, 100), (60, 130), (90, 160)]
        );
        assert_eq!(
            compactions(Retention::Time(600 * MINUTE), 720),
            [(600, 100), (660, 160), (720, 220)]
        );
        assert_eq!(compactions(Retention::Revisions(106), 15), [(10, 4), (15, 9)]);
    }

    #[test]
    fn restored_store_keeps_its_history_for_the_full_retention() {
        let mut schedule = Schedule::new(Retention::Time(2 * MINUTE));
        let targets = [(0, 50), (1, 10), (2, 60), (3, 70)].map(|(minute, revision): (u32, u64)| {
            schedule.observe(Sample {
                time: minute * MINUTE,
                revision,
                oldest: 1,
            })
        });
        assert_eq!(targets, [None, None, None, Some(10)]);
    }

    /// A seeded search: three gateways restart at random, one at a time, and the leader is sometimes lost.
    #[test]
    fn cluster_compacts_once_per_interval_and_never_within_retention() {
        const INTERVAL: u64 = 300;
        const END: u64 = 100 * INTERVAL;
        for seed in 0..40 {
            let mut random = fastrand::Rng::with_seed(seed);
            let retention = match seed % 2 {
                0 => Retention::Time(Duration::from_secs(INTERVAL)),
                _ => Retention::Revisions(INTERVAL),
            };
            let mut gateways = [(); 3].map(|()| Schedule::new(retention));
            let phases = [(); 3].map(|()| random.u64(..30));
            let mut oldest: u64 = 1;
            let mut count: u64 = 0;
            let mut outage_until: u64 = 0;
            // One write per second, so that both retentions keep the same revisions.
            for second in 1..END {
                if second % (5 * INTERVAL) == 0 {
                    gateways[random.usize(..3)] = Schedule::new(retention);
                    outage_until = second + random.u64(..40);
                }
                for (gateway, phase) in gateways.iter_mut().zip(phases) {
                    let sample = Sample {
                        time: Duration::from_secs(second),
                        revision: second,
                        oldest,
                    };
                    if second >= outage_until
                        && second % gateway.sample_interval().as_secs() == phase
                        && let Some(target) = gateway.observe(sample)
                    {
                        assert!(target > oldest && target + INTERVAL <= second, "seed {seed}");
                        (oldest, count) = (target, count + 1);
                    }
                }
                assert!(second - oldest < 4 * INTERVAL, "seed {seed}, second {second}");
            }
            assert!((80..=END / INTERVAL).contains(&count), "seed {seed}: {count}");
        }
    }
}
