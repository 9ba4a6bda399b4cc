//! Per-run statistics, for the summary of many runs.

use ostrakon_core::BlockNo;
use ostrakon_core::format::Kind;

use super::clock::Time;

/// Statistics of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RunStats {
    /// The block that wore out.
    pub worn_out: Option<(Kind, BlockNo)>,
    /// Leaders that began to serve before the faults stopped.
    pub served_in_chaos: u64,
    /// Leaders that began to serve after that, and had been evicted before. Each stops at once, and mounts
    /// again.
    pub served_evicted: u64,
    /// Leaders that began to serve from then until the world became stable.
    pub served_after: u64,
    /// Fences of healthy hosts in this time.
    pub healthy_fenced_after: u64,
    /// More votes are needed than there are voters. So there can be no leader, and the run ends
    /// with the faults.
    pub no_quorum_possible: bool,
    /// When faults stop, too few voters want to stay, and no host is free for another one. The
    /// others are leaving, and are replaced after that.
    pub voters_leave: bool,
    /// Faults stopped for one quorum first.
    pub quorum_first: bool,
    /// Voters that stayed cut off from the network until faults stopped for all.
    pub cut_off: u64,
    /// Time from the stop of its faults until the recovered quorum had a leader.
    pub quorum_to_leader: Option<Time>,
    /// Time from the same moment until all of the recovered quorum was connected to it.
    pub quorum_to_connect: Option<Time>,
    /// When faults stopped for all.
    pub healed_at: Time,
    /// Time from then until there was a leader.
    pub to_leader: Option<Time>,
    /// Time from then until everybody was connected to it.
    pub to_connect: Option<Time>,
}

/// The longest time of many runs, and the seed of that run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Longest {
    /// The time.
    pub time: Time,
    /// The seed.
    pub seed: u64,
}

impl Longest {
    fn see(&mut self, seed: u64, time: Option<Time>) {
        if time.is_some_and(|time| time > self.time) {
            *self = Self {
                time: time.unwrap_or_default(),
                seed,
            };
        }
    }
}

/// Aggregated statistics of many runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SearchStats {
    /// Runs in which at least two leaders served before the faults stopped.
    pub contested: u64,
    /// Runs in which nobody served before the faults stopped.
    pub unserved: u64,
    /// Runs that ended with the faults, because more votes are needed than there are voters.
    pub no_quorum_possible: u64,
    /// Runs in which too few voters wanted to stay when the faults stopped.
    pub voters_leave: u64,
    /// Runs in which faults stopped for one quorum first.
    pub quorum_first: u64,
    /// The longest time from the end of the faults to a leader.
    pub to_leader: Longest,
    /// The longest time from the end of the faults until everybody was connected to it.
    pub to_connect: Longest,
}

impl SearchStats {
    /// Adds the statistics of another run.
    pub fn add(&mut self, seed: u64, stats: &RunStats) {
        self.contested += u64::from(stats.served_in_chaos > 1);
        self.unserved += u64::from(stats.served_in_chaos == 0);
        self.no_quorum_possible += u64::from(stats.no_quorum_possible);
        self.voters_leave += u64::from(stats.voters_leave);
        self.quorum_first += u64::from(stats.quorum_first);
        for (server, all) in [
            (stats.quorum_to_leader, stats.quorum_to_connect),
            (stats.to_leader, stats.to_connect),
        ] {
            self.to_leader.see(seed, server);
            self.to_connect.see(seed, all);
        }
    }
}
