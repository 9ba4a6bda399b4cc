//! When a voter queries a fence device, and when it believes a failure. All periodic queries follow this rule.
//!
//! Several hosts may share a power switch that admits one login at a time. Their queries then collide, and
//! the loser cannot tell that from a wrong password. So each pause is random, which keeps two hosts from
//! colliding again, and a failure counts only once it has outlasted the other hosts' logins.
//!
//! A voter sends an agent one query at a time, and none while it has no leader. A fence never waits for a query.

use ostrakon_core::{Duration, Instant};
use ostrakon_linux_shim::entropy;

/// The shortest and the longest pause between two queries.
const INTERVAL: [Duration; 2] = [Duration::from_secs(45), Duration::from_secs(60)];

/// The shortest and the longest pause after a failure that is not confirmed yet.
const RETRY_INTERVAL: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(5)];

/// A failure is confirmed once all queries have failed for this long.
const CONFIRM_TIME: Duration = Duration::from_secs(20);

/// What to do with the result of a query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Confidence {
    /// The device has answered, or its failure is confirmed. Report the result.
    Certain,
    /// The failure may be a collision. Keep the earlier result.
    InDoubt,
}

/// The schedule of one host's queries about one device. The first query is due at once.
#[derive(Default, Debug)]
pub struct QuerySchedule {
    due: Option<Instant>,
    failing_since: Option<Instant>,
}

impl QuerySchedule {
    /// Whether a query may start. Without a leader it may not, because its login could lock out a fence.
    pub fn is_due(&mut self, now: Instant, has_leader: bool) -> bool {
        if !has_leader {
            // Time without queries confirms nothing.
            self.failing_since = None;
        }
        has_leader && self.due.is_none_or(|due| due <= now)
    }

    /// Records the end of a query, and schedules the next one.
    pub fn record(&mut self, now: Instant, has_failed: bool) -> Confidence {
        self.record_with(now, has_failed, u32::from_le_bytes(entropy::bytes()))
    }

    fn record_with(&mut self, now: Instant, has_failed: bool, random: u32) -> Confidence {
        self.failing_since = has_failed.then(|| self.failing_since.unwrap_or(now));
        let (confidence, [shortest, longest]) = match self.failing_since {
            Some(since) if now.since(since) < CONFIRM_TIME => (Confidence::InDoubt, RETRY_INTERVAL),
            _ => (Confidence::Certain, INTERVAL),
        };

        self.due = Some(now + shortest + (longest - shortest).drawn(random));
        confidence
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_harness::rng::Rng;

    use super::*;

    const STEP: Duration = Duration::from_millis(250);
    const QUERY_TIME: Duration = Duration::from_secs(3);

    /// Runs the schedules of hosts that start together and share a switch. Each host has the given number of
    /// schedules, and sends one query at a time. Returns when each certain result came, and whether it was a
    /// failure.
    fn results(seed: u64, hosts: &[usize], has_password: bool, seconds: u64) -> Vec<(Instant, bool)> {
        let mut rng = Rng::new(seed);
        let mut schedules = Vec::new();
        for (host, &count) in hosts.iter().enumerate() {
            schedules.extend((0..count).map(|_| (host, QuerySchedule::default())));
        }

        // The host that is logged in, its schedule, and when it logs out.
        let mut session: Option<(usize, usize, Instant)> = None;
        let mut results = Vec::new();
        for step in 0..Duration::from_secs(seconds).0 / STEP.0 {
            let now = Instant(step * STEP.0);
            for (index, (host, schedule)) in schedules.iter_mut().enumerate() {
                let has_failed = match session {
                    Some((_, own, end)) if own == index && end <= now => {
                        session = None;
                        false
                    }
                    Some((user, ..)) if user == *host => continue,
                    _ if !schedule.is_due(now, true) => continue,
                    None if has_password => {
                        session = Some((*host, index, now + QUERY_TIME));
                        continue;
                    }
                    _ => true,
                };
                let random = (rng.below(1 << 16) << 16) as u32;
                if schedule.record_with(now, has_failed, random) == Confidence::Certain {
                    results.push((now, has_failed));
                }
            }
        }
        results
    }

    #[test]
    fn hosts_that_share_a_switch_report_no_failure() {
        for seed in ostrakon_seeds::seeds(0..20) {
            for hosts in [&[2, 2][..], &[3, 2, 2]] {
                let results = results(seed, hosts, true, 600);

                let queries: usize = hosts.iter().sum();
                assert!(results.len() >= 8 * queries, "seed {seed}: {results:?}");
                assert!(results.iter().all(|result| !result.1), "seed {seed}: {results:?}");
            }
        }
    }

    #[test]
    fn wrong_password_is_reported_after_20_to_25_seconds_and_then_queried_once_a_minute() {
        for seed in ostrakon_seeds::seeds(0..20) {
            let results = results(seed, &[1], false, 100);

            let [(first, true), (second, true)] = results[..] else {
                panic!("seed {seed}: {results:?}");
            };
            assert!((20_000_000..=25_000_000).contains(&first.0), "seed {seed}");
            assert!(second.since(first) >= INTERVAL[0], "seed {seed}");
        }
    }

    #[test]
    fn time_without_a_leader_starts_no_query_and_confirms_no_failure() {
        let mut schedule = QuerySchedule::default();
        let later = Instant(0) + CONFIRM_TIME;
        schedule.record(Instant(0), true);

        assert!(!schedule.is_due(later, false));
        assert!(schedule.is_due(later, true));
        assert_eq!(schedule.record(later, true), Confidence::InDoubt);
    }
}
