//! Atomic counters and latency histograms, which `http/metrics.rs` exports to Prometheus.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// As in etcd, bucket bounds start at 1 ms, and double each time.
const BUCKETS: usize = 14;

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: usize) {
        self.0.fetch_add(amount as u64, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) sent_bytes: Counter,
    pub(crate) received_bytes: Counter,
}

#[derive(Debug, Default)]
pub(crate) struct Histogram {
    /// The last bucket is unbounded.
    buckets: [Counter; BUCKETS + 1],
    sum_micros: Counter,
}

const fn upper_bound(bucket: usize) -> Duration {
    Duration::from_millis(1 << bucket)
}

impl Histogram {
    pub(crate) fn observe(&self, time: Duration) {
        let bucket = (0..BUCKETS).find(|&bucket| time <= upper_bound(bucket));
        self.buckets[bucket.unwrap_or(BUCKETS)].add(1);
        (self.sum_micros.0).fetch_add(time.as_micros() as u64, Ordering::Relaxed);
    }

    /// Each bucket's upper bound in seconds, with the cumulative count. `None` is `+Inf`.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (Option<f64>, u64)> {
        self.buckets
            .iter()
            .enumerate()
            .scan(0, |count, (bucket, counter)| {
                *count += counter.get();
                Some((
                    (bucket < BUCKETS).then(|| upper_bound(bucket).as_millis() as f64 / 1e3),
                    *count,
                ))
            })
    }

    pub(crate) fn sum_seconds(&self) -> f64 {
        self.sum_micros.get() as f64 / 1e6
    }
}
