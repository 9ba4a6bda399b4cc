//! Episodes about the resync, lost writes, shutdowns and split brain.

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::is_whole;
use ostrakon_core::store::Block;
use ostrakon_mirror::blocks::{Label, UNDO_HEADER, store};
use ostrakon_mirror::rules::Standing;
use ostrakon_mirror::{Device, Obstacle, Redundancy, UndoPolicy};

use crate::disk::{Disk, PathState};
use crate::faults::Fault;
use crate::process::Input;
use crate::run::is_healthy;
use crate::volume::{self, CODEC};
use crate::world::{MS, SECOND, SimEvent, World, trace};

/// All corrupt blocks are alike to the store.
fn intact_or_empty(at: u64, block: Block) -> Block {
    if is_whole(&block, BlockNo(at), &CODEC.identity.volume, CODEC.checksum) {
        block
    } else {
        [0; BLOCK_BYTES]
    }
}

impl World {
    pub(crate) fn cut_power(&mut self, host: usize) -> Fault {
        let fault = Fault::Crash {
            host,
            loses_power: true,
        };
        self.inject(fault);
        fault
    }

    fn replicas_differ(&self, at: u64) -> bool {
        let [one, other] = [0, 1].map(|host| self.hosts[host].replica.block(at));
        one != other && intact_or_empty(at, *one) != intact_or_empty(at, *other)
    }

    /// Finds a block that a resync has skipped, before the scrub hides that. Writes in flight may end first.
    pub(crate) fn check_equal(&mut self) {
        let mut suspects: Vec<u64> = self.store_blocks().collect();
        let end = self.now + 500 * MS;
        let repaired_blocks = self.stats.repaired_blocks;
        while !self.has_corruption
            && self.violation.is_none()
            && (0..2).all(|host| self.report(host).is_some_and(is_healthy))
        {
            if self.now > end && self.pending_io.is_empty() || self.stats.repaired_blocks > repaired_blocks {
                self.report_violation(format!("in-sync replicas differ in {suspects:?}"));
            }
            suspects.retain(|&at| self.replicas_differ(at));
            if suspects.is_empty() {
                return;
            }
            self.run_for(MS);
        }
    }

    /// A promotion must find the state from before the resync, or the label of an in-sync replica.
    pub(crate) fn check_promotable(&mut self, host: usize, before: &Disk) {
        let replica = &self.hosts[host].replica;
        let undo = &self.hosts[host].undo;
        let Some(Label::Copy(label)) = volume::label(replica) else {
            return self.report_violation("the replica has lost its label".to_owned());
        };
        let id = label
            .undo
            .filter(|&id| self.codec.is_undo_header_of(id, undo.block(UNDO_HEADER.0)));
        let is_unchanged = |at: u64| {
            let saved = id.and_then(|id| {
                self.codec
                    .read_undo_entry(id, BlockNo(at), undo.block(at), || *replica.block(at))
            });
            intact_or_empty(at, saved.unwrap_or(*replica.block(at))) == intact_or_empty(at, *before.block(at))
        };
        let is_promotable = (label.is_consistent || id.is_some()) && self.store_blocks().all(is_unchanged);
        if !is_promotable {
            self.report_violation(format!(
                "the replica of host {host} cannot be promoted: {label:?}"
            ));
        }
    }

    /// Runs until a random step of the next resync from `leader`, or until `has_ended` holds.
    pub(crate) fn run_into_resync(&mut self, leader: usize, has_ended: impl Fn(&Self) -> bool) {
        self.run_until(20 * SECOND, |world| {
            world
                .report(leader)
                .is_some_and(|report| matches!(report.replicas, Redundancy::Resyncing(_)))
        });
        let last_step = self.stats.steps + self.dice.below(300);
        self.run_until(SECOND, |world| world.stats.steps >= last_step || has_ended(world));
    }

    /// Interrupts a resync up to three times. The leader's disk could be lost at each of these moments.
    pub(crate) fn interrupt_resync(&mut self, host: usize) {
        let mut outage = self.cut_power(host);
        let before = self.hosts[host].replica.clone();
        let epoch = self.header(host).epoch;
        self.expect_failover();
        let time = self.dice.scattered(100 * MS, 6 * SECOND);
        self.run_for(time);
        let has_paired = |world: &Self| {
            world.header(1 - host).epoch > epoch && world.header(host).standing == Standing::Paired
        };
        for _ in 0..self.dice.between(1, 3) {
            self.clear_fault(outage);
            self.run_into_resync(1 - host, has_paired);
            outage = self.cut_power(host);
            if has_paired(self) {
                break;
            }
            self.stats.interrupted_resyncs += 1;
            self.check_promotable(host, &before);
            self.run_for(SECOND);
        }
        self.clear_fault(outage);
    }

    /// The target's undo disk is full, or fills up during the resync. Then the source's disk is lost, and the
    /// target must still have all that it had acknowledged.
    pub(crate) fn lose_source_with_full_undo_disk(&mut self, host: usize) {
        self.track_histories();
        let outage = self.cut_power(host);
        self.hosts[host].undo_policy = UndoPolicy::Required;
        let epoch = self.header(host).epoch;
        self.expect_failover();
        let time = self.dice.scattered(100 * MS, 3 * SECOND);
        self.run_for(time);

        self.clear_fault(outage);
        if self.dice.one_in(2) {
            self.run_into_resync(1 - host, |world| world.header(host).epoch > epoch);
        }
        let full_disk = Fault::Path(host, Device::Undo, PathState::Fails);
        self.inject(full_disk);
        let time = self.dice.scattered(500 * MS, 8 * SECOND);
        self.run_until(time, |world| !world.is_promotable(host));

        self.replace_replica(1 - host, volume::blank());
        self.clear_fault(full_disk);
        if !self.recover_from_permanent_loss(host) {
            self.report_violation("a resync without its undo file leaves no usable replica".to_owned());
        }
    }

    /// One disk drops a write. The leader may change before the scrub finds that.
    pub(crate) fn lose_write(&mut self, host: usize) {
        // Until then, most writes go to empty blocks.
        self.run_for(2 * SECOND);
        let excludes_log = !self.dice.one_in(4);
        (self.hosts[host].drops_write, self.has_corruption) = (Some(excludes_log), true);
        self.run_until(15 * SECOND, |world| world.hosts[host].drops_write.is_none());
        self.hosts[host].drops_write = None;
        let time = self.dice.scattered(10 * MS, 2 * SECOND);
        self.run_for(time);
        let follow_up = self.dice.below(4);
        match follow_up {
            0 => {}
            1 => {
                for host in 0..2 {
                    self.inject_transient(Fault::Crash {
                        host,
                        loses_power: false,
                    });
                }
            }
            _ => self.inject(Fault::Switchover),
        }
        self.run_for(SECOND);
        self.expect_healthy();
        let blocks: Vec<u64> = store(&self.state.geometry)
            .filter(|&at| self.replicas_differ(at))
            .collect();
        self.expect_on_disks("that the lost write is repaired", 20 * SECOND, |world| {
            !blocks.iter().any(|&at| world.replicas_differ(at))
        });
        // The store remembers a corrupt page for 10 s.
        self.run_for(100 * MS);
        self.run_for(if self.has_store_seen_corruption {
            11 * SECOND
        } else {
            0
        });
        // A resync may revert a write that the store no longer needs, but the scrub never does.
        let is_on_both =
            |(at, old): &(u64, Block)| (0..2).all(|host| self.hosts[host].replica.block(*at) == old);
        if follow_up == 0 && self.stale_block.as_ref().is_some_and(is_on_both) {
            self.report_violation("the stale block has replaced the good one".to_owned());
        }
        // The next leader has no cache, and must find each page.
        (
            self.has_corruption,
            self.has_store_seen_corruption,
            self.stale_block,
        ) = (false, false, None);
        self.inject(Fault::Switchover);
        self.run_for(100 * MS);
    }

    /// Both hosts restart in turn, and the second one does not wait for the resync.
    pub(crate) fn rolling_restart(&mut self, first: usize) {
        let outage = self.dice.one_in(2).then_some(Fault::Witness(PathState::Fails));
        outage.inspect(|&fault| self.inject(fault));
        for host in [first, 1 - first] {
            trace!(self, "host {host} is asked to shut down");

            self.queue_input(host, Input::Shutdown);
            self.expect("a clean stop", 60 * SECOND, |world| {
                world.hosts[host].process.is_none()
            });
            self.expect_failover();

            self.clear_fault(Fault::Crash {
                host,
                loses_power: false,
            });
            self.expect("a restart", 30 * SECOND, |world| {
                world.hosts[host]
                    .process
                    .as_ref()
                    .is_some_and(|process| process.mount.connected_to().is_some())
            });
        }
        outage.inspect(|&fault| self.return_witness_to_survivor(fault));
    }

    /// The replicas resync without the witness, the leader dies, and only then does the witness return.
    fn return_witness_to_survivor(&mut self, outage: Fault) {
        self.expect("a resync without the witness", 60 * SECOND, |world| {
            let is_in_sync = |host| {
                world
                    .report(host)
                    .is_some_and(|it| it.replicas == Redundancy::Two)
            };
            (0..2).all(is_in_sync) && world.leader().is_some()
        });
        let power_cut = self.leader().map(|leader| self.cut_power(leader));
        let pause = self.dice.scattered(100 * MS, 10 * SECOND);
        self.run_for(pause);
        self.clear_fault(outage);
        self.expect_service(20 * SECOND);
        power_cut.inspect(|&fault| self.clear_fault(fault));
    }

    /// The witness forgets a claim, and both hosts go standalone. Once they know, neither takes over,
    /// until one is promoted.
    pub(crate) fn split_brain(&mut self, host: usize) {
        self.track_histories();
        self.histories.is_tracking = false;
        (
            self.is_workload_enabled,
            self.has_restored_replica,
            self.checks_responses,
        ) = (false, true, false);
        let witness = self.witness.clone();
        let first = self.cut_power(1 - host);
        self.expect("a standalone host", 20 * SECOND, |world| {
            world.header(host).standing == Standing::Alone
        });
        let second = self.cut_power(host);
        self.abort_io(|io| io.device == Device::Witness);
        self.witness = witness;
        self.clear_fault(first);
        self.expect("split brain", 20 * SECOND, |world| {
            world.header(1 - host).standing == Standing::Alone
        });
        self.run_for(SECOND);
        self.clear_fault(second);
        self.expect("that both hosts report split brain", 5 * SECOND, |world| {
            (0..2).all(|host| {
                world
                    .report(host)
                    .is_some_and(|report| report.obstacle == Some(Obstacle::Split))
            })
        });
        let leaders = self.stats.leaders;
        self.cut_power(1 - host);
        if self.run_until(6 * SECOND, |world| world.stats.leaders > leaders) {
            self.report_violation("a host has taken over after split brain".to_owned());
        }
        let kept = self.dice.below(2) as usize;
        self.stop_all();
        (self.is_workload_enabled, self.checks_responses) = (true, true);
        self.schedule(0, SimEvent::IssueRequests);
        self.recover_by_promotion(kept);
    }
}
