//! Metrics of the gateway's store requests. Their latencies are exported as disk and network latencies,
//! so a request that spans a failover is not sampled.

use std::time::Instant;

use ostrakon_core::Ballot;

use super::Link;
use crate::meters::{Counter, Histogram, Traffic};

#[derive(Debug, Default)]
pub(crate) struct Meters {
    /// The latency of transactions that write.
    pub(crate) changes: Histogram,
    /// The latency of status requests, which read no key.
    pub(crate) round_trips: Histogram,
    pub(crate) changes_begun: Counter,
    pub(crate) changes_ended: Counter,
    pub(crate) changes_failed: Counter,
    pub(crate) history_scans: Counter,
    pub(crate) counted_keys: Counter,
    pub(crate) traffic: Traffic,
}

pub(super) struct Stopwatch {
    began: Instant,
    leader: Option<Ballot>,
}

impl Stopwatch {
    pub(super) fn start(link: &Link) -> Self {
        Self {
            began: Instant::now(),
            leader: link.leader(),
        }
    }

    pub(super) fn stop(&self, link: &Link, times: &Histogram) {
        if self.leader.is_some() && self.leader == link.leader() {
            times.observe(self.began.elapsed());
        }
    }
}

/// Counts a write transaction for etcd's proposal metrics. It has failed if it gets no response.
pub(super) struct Proposal<'a> {
    meters: &'a Meters,
    pub(super) is_answered: bool,
}

impl<'a> Proposal<'a> {
    pub(super) fn begin(meters: &'a Meters) -> Self {
        meters.changes_begun.add(1);
        Self {
            meters,
            is_answered: false,
        }
    }
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        self.meters.changes_ended.add(1);
        self.meters.changes_failed.add((!self.is_answered).into());
    }
}
