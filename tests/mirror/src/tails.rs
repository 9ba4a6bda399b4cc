//! One replica loses the end of its log, and the other one stays intact (C10).

use std::collections::BTreeSet;
use std::convert::Infallible;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::tools::{Codec, Origin, Root};
use ostrakon_mirror::Device;

use crate::disk::{Disk, PathState};
use crate::faults::Fault;
use crate::losses::group_commit;
use crate::volume::CODEC;
use crate::world::{MS, SECOND, World, trace};

/// A generation, and a group commit in it.
type Commit = (u64, u64);

impl World {
    fn newest_checkpoint(&self, host: usize) -> Option<Root> {
        let block = |at: u64| {
            &self.hosts[host]
                .replica
                .block(self.state.geometry.reserved.0 + at)[..]
        };
        let (codec, _) = Codec::of_label(&self.state, CODEC.checksum, block(0), 0)?;
        let Ok(codec) = codec.following_roots(|at| Ok::<_, Infallible>(block(at)));
        let checkpoints = codec
            .root_blocks()
            .filter_map(|at| codec.read_root(block(at), at));
        checkpoints.max_by_key(|checkpoint| (checkpoint.name.generation.number, checkpoint.name.seq))
    }

    /// The log blocks that were written after the newest checkpoint, each with its address.
    pub(crate) fn log_tail(&self, host: usize) -> Vec<(Commit, u64)> {
        let Some(checkpoint) = self.newest_checkpoint(host) else {
            return Vec::new();
        };
        let in_tail = |at: u64| {
            let block = self.hosts[host].replica.block(at);
            let Origin::Log(name) = Origin::of(block)? else {
                return None;
            };
            let commit = (name.generation.number, group_commit(block));
            (name.generation == checkpoint.name.generation && commit.1 >= checkpoint.log_until)
                .then_some((commit, at))
        };
        self.store_blocks().filter_map(in_tail).collect()
    }

    /// Runs until a moment at which this host's log has a tail. Returns its disk from before that.
    fn run_to_log_tail(&mut self, host: usize) -> Disk {
        // A ring has stale blocks only after its first lap.
        let time = self.dice.scattered(200 * MS, 15 * SECOND);
        self.run_for(time);
        let before = self.hosts[host].replica.clone();

        let time = self.dice.scattered(200 * MS, 3 * SECOND);
        self.run_for(time);
        self.expect_on_disks("a log record", 20 * SECOND, |world| {
            !world.log_tail(host).is_empty()
        });
        before
    }

    /// Reverts the last group commit, or several, to zeros or to the blocks from `before`. Returns the commits.
    pub(crate) fn erase_log_tail(&mut self, host: usize, before: &Disk) -> BTreeSet<Commit> {
        let tail = self.log_tail(host);
        let commits: BTreeSet<Commit> = tail.iter().map(|&(commit, _)| commit).collect();
        let count = if self.dice.one_in(2) {
            1
        } else {
            self.dice.between(2, 12)
        };
        let lost: BTreeSet<Commit> = commits.into_iter().rev().take(count as usize).collect();

        trace!(self, "FAULT: host {host} loses the commits {lost:?}");
        for (_, at) in tail.iter().filter(|(commit, _)| lost.contains(commit)) {
            let replica = &mut self.hosts[host].replica;
            let is_stale = before.block(*at) != replica.block(*at);
            replica.write(
                *at,
                if is_stale {
                    before.block(*at)
                } else {
                    &[0; BLOCK_BYTES]
                },
                true,
            );
        }
        self.stats.lost_log_tails += u64::from(!lost.is_empty());
        // A write in flight can land behind the gap, which the store reports as corruption.
        self.has_corruption = true;
        lost
    }

    /// At most one host crashes. So no client may miss a write, and no operator or export may be needed.
    pub(crate) fn lose_log_tail(&mut self, host: usize) {
        let before = self.run_to_log_tail(host);
        self.erase_log_tail(host, &before);
        if self.dice.one_in(4) {
            // Later commits turn the loss into a gap.
            let time = self.dice.scattered(MS, 500 * MS);
            self.run_for(time);
        }

        let fault = match self.dice.below(5) {
            0 => Fault::Switchover,
            choice => Fault::Crash {
                host: if choice == 1 { host } else { 1 - host },
                loses_power: self.dice.one_in(2),
            },
        };
        self.inject_transient(fault);
        self.run_until(10 * SECOND, |world| !world.has_faults());
        self.expect_healthy();

        // The next leader must find all in the log or in a checkpoint.
        self.run_for(if self.has_store_seen_corruption {
            11 * SECOND
        } else {
            0
        });
        self.inject(Fault::Switchover);
        self.run_for(100 * MS);
    }

    /// Both hosts crash, at once or the intact one first. The damaged replica may then serve without the writes
    /// that it has lost, so `losses` checks that no resync destroys them on the other one.
    pub(crate) fn lose_log_tail_in_outage(&mut self, host: usize) {
        (self.checks_responses, self.has_restored_replica) = (false, true);
        let before = self.run_to_log_tail(host);
        self.power_off(1 - host);
        if !self.dice.one_in(3) {
            let time = self.dice.scattered(100 * MS, 3 * SECOND);
            self.run_for(time);
        }
        self.power_off(host);

        let lost = self.erase_log_tail(host, &before);
        let contents = &mut self.hosts[host].replica.contents;
        contents.lose(|generation, commit| lost.contains(&(generation, commit)));
        // A commit that the crash has interrupted was never acknowledged, so the one before it was the last.
        let acknowledged: Vec<Commit> = (lost.into_iter())
            .filter(|&commit| self.losses.is_acknowledged(commit))
            .collect();
        if let [last] = acknowledged[..] {
            self.note_lost_commit(host, last);
        }

        if self.dice.one_in(2) {
            for host in 0..2 {
                self.inject_transient(Fault::Path(host, Device::Witness, PathState::Fails));
            }
        }
        let first = self.dice.below(2) as usize;
        self.enable(first);
        let time = self.dice.scattered(MS, 5 * SECOND);
        self.run_for(time);
        self.recover_as_advised();
    }
}
