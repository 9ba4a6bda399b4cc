//! What the search explores: the size of the world, its faults, and the rules that hold.

use std::fmt;

/// The rules. Each can be switched off by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// R2: a write that follows a probe goes to the probed block.
    pub probe_target: bool,
    /// R4: another's block counts for the seal only if it was the same in two consecutive collects.
    pub second_collect: bool,
    /// R5: a higher live ballot ends a candidacy.
    pub abort: bool,
    /// R6 and R8: a process gives up a ballot that `silent_up_to` covers.
    pub check_silent: bool,
    /// R8: a candidate reads the superblock again after the fences.
    pub read_again: bool,
    /// R7 and A4: a fence stops writes that are in flight.
    pub fence_stops_writes: bool,
    /// R7: a candidate silences all lower ballots, not only the highest of them.
    pub fence_all: bool,
    /// R5: a higher ballot ends a candidacy even if its fence was confirmed.
    pub abort_for_fenced: bool,
    /// R8: of two states, the one with the higher ballot is newer.
    pub ballot_before_number: bool,
    /// R7: the server that the superblock names is a predecessor.
    pub silence_named: bool,
    /// R7: the log names a fence as confirmed only after that is true.
    pub fence_confirmed: bool,
    /// R10: an invalid block is not empty.
    pub invalid_is_not_empty: bool,
    /// R11: a fenced ballot leaves the log only when its writes cannot land any more.
    pub purge_waits: bool,
    /// R12: a process continues after a partial collect.
    pub overflow_recovery: bool,
    /// R12: a write after a partial collect goes to a block whose entries were all merged.
    pub merged_blocks_only: bool,
    /// R12: no seal rests on a partial collect.
    pub no_partial_seal: bool,
    /// R3: a process does not run for election again after an unclean stop.
    pub one_ballot: bool,
    /// R3: after a failed claim, a process waits W before it reads the superblock.
    pub wait_for_failed_claim: bool,
    /// R3: a process does not declare a ballot void after its claim was issued.
    pub no_void_after_claim: bool,
    /// R8: an update goes first to the copy that does not hold the newest state.
    pub copy_order: bool,
    /// R7: a clean stop counts only if both copies say so.
    pub stop_in_both: bool,
    /// R10: a single valid copy counts only if two readings agree.
    pub two_passes: bool,
    /// Read lease: a renewal ends with a read of the superblock.
    pub look_ends_with_super: bool,
    /// Read lease: a leader writes its clean stop only while it may act.
    pub stop_within_right: bool,
    /// R1: logs are merged whatever the term of their blocks.
    pub merge_all_terms: bool,
    /// R4: the seal counts blocks, not cycles.
    pub count_blocks: bool,
    /// R1: void ballots are dropped first, and then the highest ballot of each rid is kept.
    pub void_before_highest: bool,
}

macro_rules! names {
    ($($name:ident),* $(,)?) => {
        impl Rules {
            /// All rules hold.
            pub const ALL: Self = Self { $($name: true),* };
            /// Names of the rules.
            pub const NAMES: &'static [&'static str] = &[$(stringify!($name)),*];

            /// Names of the rules that do not hold.
            #[must_use]
            pub fn left_out(&self) -> Vec<String> {
                let all = [$((self.$name, stringify!($name))),*];
                let off = all.iter().filter(|(holds, _)| !holds);
                off.map(|(_, name)| name.replace('_', " ")).collect()
            }

            /// The same rules without this one. `None` if no rule has this name.
            #[must_use]
            pub fn without(mut self, name: &str) -> Option<Self> {
                match name {
                    $(stringify!($name) => self.$name = false,)*
                    _ => return None,
                }
                Some(self)
            }
        }
    };
}

names! {
    second_collect, abort, abort_for_fenced, ballot_before_number, silence_named, check_silent, read_again, fence_stops_writes, fence_all, fence_confirmed, invalid_is_not_empty,
    one_ballot, wait_for_failed_claim, no_void_after_claim, copy_order, stop_in_both, two_passes, look_ends_with_super,
    stop_within_right, merge_all_terms, count_blocks, void_before_highest, purge_waits, probe_target,
    overflow_recovery, merged_blocks_only, no_partial_seal,
}

/// A world: its size, its faults and its rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Config {
    /// Name of the world.
    pub name: &'static str,
    /// Number of processes. Each may crash and come back as a new node any number of times.
    pub processes: usize,
    /// Q: number of region blocks. With 0 the region is perfect, to explore only the superblock.
    pub blocks: usize,
    /// Number of candidacies in all.
    pub ballots: u8,
    /// N: number of blocks that make a seal.
    pub seal: usize,
    /// T: number of region writes that may tear.
    pub torn: u8,
    /// D: number of region writes of dead processes that may land late.
    pub late: u8,
    /// K: number of blocks that a collect may leave out.
    pub left_out: u8,
    /// Copies of the superblock. 1 is an atomic register, 2 is a real device.
    pub copies: u8,
    /// Number of superblock writes that may tear when their process crashes or is fenced.
    pub torn_updates: u8,
    /// Whether reads may overlap region writes.
    pub overlap: bool,
    /// With `overlap`: whether a region write may land any number of times before it completes, as the
    /// kit's retries on shared memory do.
    pub retries: bool,
    /// Number of superblock writes that may fail or outlive their process.
    pub failing_updates: u8,
    /// Whether candidates that fence, and leaders, keep writing to the region.
    pub keeps_writing: bool,
    /// Whether a process without a sealed ballot may skip the superblock before a collect. It then assumes
    /// the oldest state.
    pub region_only: bool,
    /// Whether a sealing candidate may probe one block instead of collecting (R2), and counts all
    /// its own writes for the seal (R4). It may also collect each time, as release 0.5.0 does.
    pub probes: bool,
    /// Whether the log names confirmed fences. A candidate that fences may then give up.
    pub confirmed: bool,
    /// Whether a process without a ballot may have others fenced, as a winner does while the log is
    /// crowded.
    pub fences_first: bool,
    /// Whether a process without a ballot may take fenced ballots out of its log (R11).
    pub purges: bool,
    /// Number of entries that a process can merge (R12). With a limit, it is a violation if no
    /// election can follow from a state.
    pub log_limit: Option<u32>,
    /// Whether a superblock write that a fenced process had in flight may land at any later time, or never.
    pub outlives_fence: bool,
    /// Whether the whole region may be lost once, while only a leader has a ballot.
    pub loses_region: bool,
    /// Whether leaders have a lease and no process can fence.
    pub lease: bool,
    /// Whether all ballots have one term and are ordered by rid.
    pub one_term: bool,
    /// Whether it is a violation if fewer than K + 1 blocks carry a live, sealed ballot. The proof
    /// excludes this at every moment after a seal. It happens long before two ballots act.
    pub watch_seals: bool,
    /// Whether to explore fewer interleavings, to find a violation sooner. Processes then do not crash or
    /// give up without a reason, and read the superblock at once after a write. Every run of this world is
    /// also a run of the world without this option.
    pub calm: bool,
    /// The search ends after this many states.
    pub states_max: u64,
    /// Rules that hold.
    pub rules: Rules,
}

impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {} processes, {} ballots, {} blocks of which {} seal, {} of the superblock",
            self.name,
            self.processes,
            self.ballots,
            self.blocks,
            self.seal,
            if self.copies == 1 {
                "one copy".to_owned()
            } else {
                format!("{} copies", self.copies)
            }
        )?;
        let counted = [
            (self.torn, "torn writes"),
            (self.late, "late writes"),
            (self.left_out, "blocks that a collect may leave out"),
            (self.torn_updates, "torn updates of the superblock"),
            (self.log_limit.unwrap_or(0) as u8, "entries that a log holds"),
            (self.failing_updates, "failing updates of the superblock"),
        ];
        for (count, what) in counted.iter().filter(|(count, _)| *count > 0) {
            write!(f, ", {what}: {count}")?;
        }
        let said = [
            (self.overlap, "reads overlap writes"),
            (self.retries, "region writes are retried"),
            (self.keeps_writing, "leaders keep writing"),
            (self.region_only, "sealing candidates may read only the region"),
            (self.probes, "candidates may probe"),
            (self.confirmed, "the log names confirmed fences"),
            (self.fences_first, "others are fenced before the seal"),
            (self.purges, "fenced ballots leave the log"),
            (self.outlives_fence, "a write lands after the fence"),
            (self.loses_region, "the region is lost"),
            (self.lease, "leases instead of fences"),
            (self.one_term, "all ballots of one term"),
            (self.watch_seals, "a seal in too few blocks is a violation"),
            (self.calm, "no spontaneous crashes"),
        ];
        for (_, what) in said.iter().filter(|(holds, _)| *holds) {
            write!(f, ", {what}")?;
        }
        let left_out = self.rules.left_out();
        if !left_out.is_empty() {
            write!(f, "; disabled: {}", left_out.join(", "))?;
        }
        Ok(())
    }
}

impl Config {
    /// Two processes, two ballots, and a seal of two among three blocks. The only faults are
    /// crashes.
    pub const BASE: Self = Self {
        name: "base",
        processes: 2,
        blocks: 3,
        ballots: 2,
        seal: 2,
        torn: 0,
        late: 0,
        left_out: 0,
        copies: 1,
        torn_updates: 0,
        overlap: false,
        retries: false,
        failing_updates: 0,
        keeps_writing: false,
        region_only: false,
        probes: false,
        confirmed: false,
        fences_first: false,
        purges: false,
        log_limit: None,
        outlives_fence: false,
        loses_region: false,
        lease: false,
        one_term: false,
        watch_seals: false,
        calm: false,
        states_max: 200_000_000,
        rules: Rules::ALL,
    };

    /// The same world without one rule.
    ///
    /// # Panics
    /// If no rule has this name.
    #[must_use]
    pub fn without(mut self, rule: &str) -> Self {
        self.rules = self.rules.without(rule).expect("a rule of this name");
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_has_readable_description() {
        let world = Config {
            torn: 1,
            calm: true,
            ..Config::BASE
        };
        assert_eq!(
            world.without("second_collect").to_string(),
            "base: 2 processes, 2 ballots, 3 blocks of which 2 seal, one copy of the superblock, torn writes: 1, \
             no spontaneous crashes; disabled: second collect"
        );
    }
}
