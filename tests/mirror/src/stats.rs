//! What the runs have exercised.

use std::ops::AddAssign;

use ostrakon_simulator::terms::TermCounts;

/// Statistics over several runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Steps of the simulator.
    pub steps: u64,
    /// Faults and losses.
    pub faults: u64,
    /// Leaders whose store has recovered.
    pub leaders: u64,
    /// Successful responses to clients.
    pub responses: u64,
    /// Blocks repaired from the other replica.
    pub repaired_blocks: u64,
    /// Writes that a disk has dropped.
    pub lost_writes: u64,
    /// Logs that have lost their end.
    pub lost_log_tails: u64,
    /// Large puts during which the leader has crashed.
    pub interrupted_puts: u64,
    /// Replicas that were checked for a promotion in the middle of a resync.
    pub interrupted_resyncs: u64,
    /// Promotions that were tried with a damaged undo file.
    pub damaged_undo_files: u64,
    /// Acknowledged puts.
    pub puts: u64,
    /// Completed promotions.
    pub promotions: u64,
    /// Offline upgrades that have changed the format.
    pub upgrades: u64,
    /// Offline repairs that have found corruption.
    pub repairs: u64,
    /// Offline growths.
    pub growths: u64,
    /// Offline commands that were interrupted.
    pub interrupted_commands: u64,
    /// Split brains that a careless operator has caused and resolved.
    pub split_brains: u64,
    /// Single group commits that a restored disk has cost.
    pub commits_lost_to_restores: u64,
    /// Exports of a replica that a promotion gave up.
    pub exports: u64,
    /// Promotions that have lost keys to corruption.
    pub corrupt_promotions: u64,
    /// The elections.
    pub terms: TermCounts,
}

impl AddAssign for Stats {
    fn add_assign(&mut self, other: Self) {
        self.steps += other.steps;
        self.faults += other.faults;
        self.leaders += other.leaders;
        self.responses += other.responses;
        self.repaired_blocks += other.repaired_blocks;
        self.lost_writes += other.lost_writes;
        self.lost_log_tails += other.lost_log_tails;
        self.interrupted_puts += other.interrupted_puts;
        self.interrupted_resyncs += other.interrupted_resyncs;
        self.damaged_undo_files += other.damaged_undo_files;
        self.puts += other.puts;
        self.promotions += other.promotions;
        self.upgrades += other.upgrades;
        self.repairs += other.repairs;
        self.growths += other.growths;
        self.interrupted_commands += other.interrupted_commands;
        self.split_brains += other.split_brains;
        self.commits_lost_to_restores += other.commits_lost_to_restores;
        self.exports += other.exports;
        self.corrupt_promotions += other.corrupt_promotions;
        self.terms += other.terms;
    }
}
