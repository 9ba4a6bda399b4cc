//! A run is one or two *episodes*, or fault scenarios. Each begins and ends with in-sync replicas and an
//! available store.
//!
//! In the episode `careless-operator`, any replica is promoted at any time, and earlier disks and witnesses
//! return. The simulator follows each log block from disk to disk: no resync may destroy an acknowledged
//! one that no promotion abandoned, apart from one group commit after a restore, and an abandoned one must
//! have been exported. Hosts also boot before their network, and clocks stop. The operator corrupts pages
//! or the log before a tool runs, and no key may be lost in silence. The clients at each host must lose no
//! write that they have seen, unless the operator gave it up or an assumption is broken, and their
//! revisions and terms must rise through promotions. The real advice of `status` must then lead to a
//! healthy pair. `--without RULE` disables a rule.
//!
//! - In `corrupt-source`, a standalone replica's pages are damaged before its peer returns, which must be
//!   exported exactly if the resync corrupts it. Both undo policies and undo faults are included.
//! - In `lost-log-tail`, one replica loses its last group commits. Unless both hosts crash, no client may
//!   miss a write, and no operator is needed. If both do, a resync may destroy only what was exported, or a
//!   single last commit.
//! - In `full-undo-disk`, the source is lost while the target's undo file fails.
//! - In `corrupt-undo-file`, entries are corrupted or zeroed, or the file is truncated. A promotion must keep all keys, report its
//!   loss, or refuse.
//! - In `half-written-put`, hosts crash in the middle of a record, which must need no operator, or a
//!   replica loses the end of an acknowledged one.
//! - In `mixed-releases`, a host without histories shares only the witness with its peer, and replicas
//!   without a history are migrated.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::is_whole;
use ostrakon_mirror::blocks::{LABELS, store};
use ostrakon_mirror::rules::{Rules, WitnessId};
use ostrakon_mirror::{Device, Redundancy, Report};
use ostrakon_simulator::store::Operation;
use ostrakon_simulator::store::ledger::KEYS;

use crate::disk::{Disk, PathState};
use crate::faults::Fault;
use crate::histories::Histories;
use crate::process::{Process, Release};
use crate::stats::Stats;
use crate::volume::{self, CODEC};
use crate::world::{HOSTS, MS, SECOND, SimEvent, Time, World, trace};

/// After one component fails, the store must respond within this time plus the I/O timeout.
const FAILOVER_TIME: Time = 8 * SECOND;

/// After the last fault, the replicas must be in sync within this time.
pub(crate) const RECOVERY_TIME: Time = 60 * SECOND;

/// A fault scenario, which begins and ends with a healthy pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Episode {
    /// Overlapping transient faults.
    #[value(alias = "storm")]
    FaultBurst,
    /// A host is lost. It returns with its replica, with a blank one, or with an old one.
    LostHost,
    /// A replica fails, hangs or is wiped while its host runs.
    #[value(alias = "lost-copy")]
    LostReplica,
    /// The witness is lost, and the leader changes. The witness returns, is new, or is old.
    LostWitness,
    /// One host loses its network, or the hosts are partitioned.
    #[value(alias = "cut")]
    NetworkFailure,
    /// Blocks of one replica are corrupted.
    #[value(alias = "damage")]
    Corruption,
    /// Devices are destroyed during a fault burst. The store may stop until a promotion, but never responds
    /// incorrectly.
    #[value(alias = "ruin")]
    PermanentLoss,
    /// A resync is interrupted at any step, and its target must be promotable without the leader's disk.
    InterruptedResync,
    /// The disk of either in-sync replica drops a write.
    LostWrite,
    /// Both hosts restart in turn, with or without the witness. That returns only after the leader has died.
    RollingRestart,
    /// The witness is restored while a host is standalone. Then one replica is promoted.
    SplitBrain,
    /// The store grows twice: during a fault burst or promotions, and while a host is down. Then a resync
    /// is interrupted.
    Growth,
    /// Either replica is promoted, several times, with or without the witness and with interruptions.
    Promotion,
    /// The stopped store is upgraded, repaired or grown, up to three times and with interruptions.
    Maintenance,
    /// One or both hosts run a release without histories, and are upgraded between fault bursts. While their
    /// releases differ, they share only the witness.
    MixedReleases,
    /// An operator promotes, damages, restores and swaps at random, and then follows the advice of `status`. Hosts
    /// boot before their network, and clocks stop.
    CarelessOperator,
    /// Pages of a standalone replica are corrupted before its peer returns. The run ends with that resync.
    CorruptSource,
    /// One replica loses the end of its log, and one or both hosts crash.
    LostLogTail,
    /// The source of a resync is lost while the target's undo disk is full.
    FullUndoDisk,
    /// The source of a resync is lost, and the target's undo file is damaged. The run ends with the promotion.
    CorruptUndoFile,
    /// One or both hosts crash in the middle of a record. The next leader crashes before any other write.
    /// Or a replica loses the end of an acknowledged record.
    HalfWrittenPut,
}

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct RunConfig {
    /// Determines everything that the other fields leave open.
    pub seed: u64,
    /// The rules of the mirror.
    pub rules: Rules,
    /// Only episodes of this kind.
    pub episode: Option<Episode>,
    /// Whether each event is printed.
    pub is_tracing: bool,
}

impl RunConfig {
    /// The kind of all episodes of the run, if that is not drawn. Two kinds need a store with another layout.
    pub(crate) fn sole_episode(&self) -> Option<Episode> {
        self.episode.or(match self.seed % 16 {
            14 => Some(Episode::HalfWrittenPut),
            15 => Some(Episode::Growth),
            _ => None,
        })
    }
}

/// Executes one run.
///
/// # Errors
/// The first incorrect response or violated guarantee.
pub fn run(config: &RunConfig) -> Result<Stats, String> {
    use Episode::*;
    let mut world = World::new(config);
    world.expect_healthy();
    let snapshot = |world: &World| {
        (
            world.hosts.each_ref().map(|host| host.replica.clone()),
            world.witness.clone(),
        )
    };
    let mut old = snapshot(&world);
    for _ in 0..1 + u8::from(world.dice.one_in(4)) {
        let drawn = world.dice.pick(&[
            FaultBurst,
            FaultBurst,
            FaultBurst,
            FaultBurst,
            PermanentLoss,
            LostHost,
            LostReplica,
            LostWitness,
            NetworkFailure,
            Corruption,
            InterruptedResync,
            LostWrite,
            RollingRestart,
            SplitBrain,
            Promotion,
            Promotion,
            Maintenance,
            MixedReleases,
            CarelessOperator,
            CarelessOperator,
            CorruptSource,
            LostLogTail,
            LostLogTail,
            FullUndoDisk,
            CorruptUndoFile,
        ]);
        let episode = config.sole_episode().or(drawn).unwrap_or(FaultBurst);
        let host = world.dice.below(2) as usize;
        trace!(world, "EPISODE {episode:?}");
        match episode {
            FaultBurst => world.fault_burst(false),
            Growth => world.grow(host, &old.0[host]),
            LostHost => world.lose_host(host, &old.0[host]),
            LostReplica => world.lose_replica(host),
            LostWitness => world.lose_witness(&old.1),
            NetworkFailure => world.fail_network(host),
            Corruption => world.corrupt_blocks(host),
            InterruptedResync => world.interrupt_resync(host),
            LostWrite => world.lose_write(host),
            RollingRestart => world.rolling_restart(host),
            SplitBrain => world.split_brain(host),
            Promotion => world.promote_repeatedly(host),
            Maintenance => world.maintain(host),
            MixedReleases => world.mix_releases(host),
            CarelessOperator => {
                world.operate_carelessly();
                return world.violation.map_or(Ok(world.stats), Err);
            }
            CorruptSource => {
                world.resync_from_corrupt(host);
                return world.violation.map_or(Ok(world.stats), Err);
            }
            FullUndoDisk => world.lose_source_with_full_undo_disk(host),
            CorruptUndoFile => {
                world.promote_with_corrupt_undo_file(host);
                return world.violation.map_or(Ok(world.stats), Err);
            }
            HalfWrittenPut if world.dice.one_in(4) => {
                world.lose_end_of_record();
                return world.violation.map_or(Ok(world.stats), Err);
            }
            HalfWrittenPut => world.crash_during_put(),
            LostLogTail if world.dice.one_in(2) => world.lose_log_tail(host),
            LostLogTail => {
                world.lose_log_tail_in_outage(host);
                return world.violation.map_or(Ok(world.stats), Err);
            }
            PermanentLoss => {
                world.track_histories();
                if world.dice.one_in(4) {
                    world.lose_standalone_host_and_witness(host);
                } else {
                    world.fault_burst(true);
                }
                if !world.recover_from_permanent_loss(host) {
                    return world.violation.map_or(Ok(world.stats), Err);
                }
            }
        }
        world.expect_healthy();
        world.histories = Histories::default();
        if matches!(episode, Maintenance | MixedReleases) {
            // The old devices may belong to an earlier conversion or migration.
            old = snapshot(&world);
        }
    }
    let puts = world.stats.puts;
    world.expect("a leader and an acknowledged put", RECOVERY_TIME, |world| {
        world.stats.puts > puts && world.leader().is_some()
    });
    world.expect_all_keys();
    world.violation.map_or(Ok(world.stats), Err)
}

pub(crate) fn is_healthy(report: Report) -> bool {
    (report.replicas, report.replica, report.witness, report.obstacle) == (Redundancy::Two, None, None, None)
}

impl World {
    pub(crate) fn expect(&mut self, what: &str, time: Time, holds: impl Fn(&Self) -> bool) {
        if !self.run_until(time, holds) {
            self.report_violation(format!("expected {what} within {} s", time / SECOND));
        }
    }

    /// The same for a condition that takes too long to be checked after each step.
    pub(crate) fn expect_on_disks(&mut self, what: &str, time: Time, holds: impl Fn(&Self) -> bool) {
        let end = self.now + time;
        while self.now < end && self.violation.is_none() && !holds(self) {
            self.run_for(97 * MS);
        }
        self.expect(what, end.saturating_sub(self.now), holds);
    }

    /// Waits for the response to a request that begins from now on.
    pub(crate) fn expect_service(&mut self, time: Time) {
        let from = self.now;
        self.expect("a response", time, |world| world.last_served_request_at > from);
    }

    pub(crate) fn expect_failover(&mut self) {
        self.expect_service(FAILOVER_TIME + self.write_time_max);
    }

    pub(crate) fn expect_healthy(&mut self) {
        let from = self.now;
        self.expect("in-sync replicas and a response", RECOVERY_TIME, |world| {
            let is_connected = |host: usize| {
                world.hosts[host]
                    .process
                    .as_ref()
                    .is_some_and(|process| process.mount.connected_to().is_some())
            };
            let is_ready = |host| world.report(host).is_some_and(is_healthy) && is_connected(host);
            world.last_served_request_at > from && (0..2).all(is_ready) && world.header(0) == world.header(1)
        });
        self.has_restored_replica = false;
        self.check_equal();
    }

    fn expect_warning(&mut self, host: usize) {
        self.expect("a warning", 3 * SECOND + self.write_time_max, |world| {
            !world.report(host).is_some_and(is_healthy)
        });
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        let leads = |process: &Process| process.mount.acting_ballot(process.now(self)).is_some();
        (0..2).find(|&host| self.hosts[host].process.as_deref().is_some_and(leads))
    }

    pub(crate) fn fault_burst(&mut self, destroys_devices: bool) {
        self.is_in_fault_burst = true;
        for _ in 0..self.dice.between(2, 7) {
            let fault = self.draw_fault();
            let host = self.dice.below(2) as usize;
            match self.dice.below(6) {
                0 if destroys_devices => self.replace_replica(host, volume::blank()),
                1 if destroys_devices => self.replace_witness(None),
                _ => self.inject_transient(fault),
            }
            let pause = self.dice.scattered(2 * MS, 1_500 * MS);
            self.run_for(pause);
        }
        self.is_in_fault_burst = false;
        // The last fault has ended by then, and the last late write has landed.
        self.run_until(10 * SECOND, |world| !world.has_faults());
    }

    pub(crate) fn has_one_release(&self) -> bool {
        self.hosts[0].release == self.hosts[1].release
    }

    /// No step needs the operator, and the pair ends up migrated.
    fn mix_releases(&mut self, first: usize) {
        let second = (self.dice.below(2) as usize, self.dice.one_in(2));
        for (host, is_old) in [(first, true), second, (1 - first, false), (first, false)] {
            self.hosts[host].release = if is_old { Release::V0_7 } else { Release::Current };
            self.inject_transient(Fault::Crash {
                host,
                loses_power: false,
            });
            if self.dice.one_in(3) {
                self.fault_burst(false);
            }
            if self.has_one_release() {
                self.expect_healthy();
            } else {
                let time = self.dice.scattered(SECOND, 15 * SECOND);
                self.run_for(time);
            }
        }
        if !(0..2).all(|host| self.history(host).is_some()) {
            self.report_violation("an upgraded pair has not migrated".to_owned());
        }
    }

    fn grow(&mut self, host: usize, old: &Disk) {
        for is_in_fault_burst in [true, false] {
            self.request_growth();
            let pause = self.dice.scattered(MS, SECOND);
            self.run_for(pause);
            if !is_in_fault_burst {
                self.lose_host(host, old);
            } else if self.dice.one_in(4) {
                self.promote_repeatedly(host);
            } else {
                self.fault_burst(false);
            }
            self.expect("a grown store", RECOVERY_TIME, Self::has_grown);
            self.expect_healthy();
            self.histories = Histories::default();
        }
        self.interrupt_resync(1 - host);
    }

    pub(crate) fn has_faults(&self) -> bool {
        self.transient_faults > 0 || self.pending_io.values().any(|io| io.is_hung)
    }

    pub(crate) fn replace_replica(&mut self, host: usize, replica: Disk) {
        self.inject(Fault::Crash {
            host,
            loses_power: true,
        });
        self.hosts[host].replica = replica;
        self.schedule(50 * MS, SimEvent::Start(host));
    }

    /// Recreates the witness in place, or restores it, without notifying the hosts.
    pub(crate) fn replace_witness(&mut self, old: Option<&Disk>) {
        trace!(
            self,
            "FAULT: the witness is {}",
            if old.is_some() { "restored" } else { "new" }
        );
        let id = WitnessId::new(self.next_id()).expect("it is not 0");
        self.stats.faults += 1;
        self.witness = old
            .cloned()
            .unwrap_or_else(|| volume::witness(self.codec, self.state, id));
    }

    fn lose_host(&mut self, host: usize, old: &Disk) {
        let loses_power = self.dice.one_in(2);
        let fault = self
            .dice
            .pick(&[Fault::Crash { host, loses_power }, Fault::Freeze(host)])
            .expect("two");
        self.inject(fault);
        self.expect_failover();
        self.expect_warning(1 - host);
        match self.dice.below(3) {
            0 => self.clear_fault(fault),
            1 => self.replace_replica(host, volume::blank()),
            _ => {
                // The stale replica can reach only the witness, or only its peer.
                self.run_for(SECOND);
                let fault = self.dice.pick(&[
                    Fault::Partition,
                    Fault::Path(host, Device::Witness, PathState::Fails),
                ]);
                fault.inspect(|&fault| self.inject_transient(fault));
                self.has_restored_replica = true;
                self.replace_replica(host, old.clone());
            }
        }
    }

    fn lose_replica(&mut self, host: usize) {
        let path = self
            .dice
            .pick(&[PathState::Fails, PathState::Hangs, PathState::Healthy])
            .expect("three");
        let fault = Fault::Path(host, Device::Copy, path);
        self.inject(fault);
        if path == PathState::Healthy {
            self.hosts[host].replica = volume::blank();
        }
        self.expect_warning(host);
        self.expect_failover();
        self.clear_fault(fault);
    }

    fn lose_witness(&mut self, old: &Disk) {
        let path = self.draw_path();
        let fault = match self.dice.below(4) {
            host @ 0..2 => Fault::Path(host as usize, Device::Witness, path),
            _ => Fault::Witness(path),
        };
        self.inject(fault);
        self.expect_service(2 * SECOND);
        let before = self.leader();
        let from = self.now;
        let has_leader_changed = |world: &Self| {
            world.last_served_request_at > from && world.leader().is_some_and(|leader| Some(leader) != before)
        };
        // The other host may still wait for a failed write of its last leadership.
        for time in [FAILOVER_TIME + self.write_time_max, 0] {
            if !has_leader_changed(self) {
                self.inject(Fault::Switchover);
                self.run_until(time, has_leader_changed);
            }
        }
        self.expect(
            "another leader",
            FAILOVER_TIME + self.write_time_max,
            has_leader_changed,
        );
        self.expect_failover();
        match self.dice.below(3) {
            0 => {}
            1 => self.replace_witness(None),
            _ => self.replace_witness(Some(old)),
        }
        self.clear_fault(fault);
        // The next probe finds the new witness.
        self.run_for(2_500 * MS);
    }

    fn fail_network(&mut self, host: usize) {
        // A witness on NFS uses the same cable.
        let faults = [
            Fault::Partition,
            Fault::NetworkDown(host),
            Fault::Path(host, Device::Witness, PathState::Hangs),
        ];
        let faults = &faults[self
            .dice
            .pick(&[[0, 1], [1, 2], [1, 3]])
            .map(|[from, to]| from..to)
            .expect("three")];
        for &fault in faults {
            self.inject(fault);
        }
        self.expect_warning(host);
        self.expect_failover();
        if faults[0] != Fault::Partition {
            let other = 1 - host;
            self.expect("that the host with a network serves", FAILOVER_TIME, |world| {
                world.leader() == Some(other)
            });
            self.expect_failover();
        }
        for &fault in faults {
            self.clear_fault(fault);
        }
    }

    fn is_intact(&self, host: usize, at: u64) -> bool {
        let replica = &self.hosts[host].replica;
        let volume = &CODEC.identity.volume;
        !replica.bad.contains(&at)
            && is_whole(
                replica.block(at),
                ostrakon_core::BlockNo(at),
                volume,
                CODEC.checksum,
            )
    }

    /// Clients must not notice the corruption, unless the standby takes over before its one corrupt block
    /// is repaired.
    fn corrupt_blocks(&mut self, host: usize) {
        let mut blocks: Vec<_> = store(&self.state.geometry)
            .filter(|&at| self.is_intact(host, at))
            .collect();
        self.dice.shuffle(&mut blocks);
        let changes_leader = self.leader() != Some(host) && self.dice.one_in(2);
        blocks.truncate(if changes_leader {
            1
        } else {
            self.dice.scattered(1, 64) as usize
        });
        trace!(self, "FAULT: host {host} has corrupt blocks {blocks:?}");
        for &at in blocks.iter().chain([&LABELS[self.dice.below(2) as usize].0]) {
            let mut block = [0; BLOCK_BYTES];
            match self.dice.below(3) {
                0 => drop(self.hosts[host].replica.bad.insert(at)),
                kind => {
                    self.dice.fill(&mut block[..kind as usize - 1]);
                    self.hosts[host].replica.write(at, &block, true);
                }
            }
        }
        self.stats.faults += 1;
        self.has_corruption |= changes_leader;
        if changes_leader {
            self.inject(Fault::Switchover);
        }
        self.expect_on_disks("that the corrupt blocks are repaired", 20 * SECOND, |world| {
            blocks
                .iter()
                .all(|&at| world.is_intact(host, at) && world.is_intact(1 - host, at))
        });
        // The store reads a corrupt page again after 10 s, and a label is written within 10 s.
        self.run_for(if changes_leader { 11 * SECOND } else { 0 });
        self.expect_on_disks("intact labels", 12 * SECOND, |world| {
            let replica = &world.hosts[host].replica;
            replica.bad.is_empty()
                && LABELS
                    .iter()
                    .all(|&at| world.codec.read_label(at, replica.block(at.0)).is_some())
        });
    }

    /// Reads each key, and compares the replicas.
    fn expect_all_keys(&mut self) {
        self.is_workload_enabled = false;
        for key in 0..KEYS {
            let host = usize::from(key % 2);
            self.expect("all responses", RECOVERY_TIME, |world| {
                world.has_all_responses(host)
            });
            self.begin_request(host, Operation::Read(key));
        }
        let is_client_done =
            |world: &Self| world.hosts[HOSTS - 1].process.is_none() || world.has_all_responses(HOSTS - 1);
        self.expect("all responses", RECOVERY_TIME, |world| {
            (0..2).all(|host| world.has_all_responses(host)) && is_client_done(world)
        });
        self.expect_on_disks("identical replicas", RECOVERY_TIME, |world| {
            let is_equal = |at| world.hosts[0].replica.block(at) == world.hosts[1].replica.block(at);
            world.pending_io.is_empty() && world.store_blocks().all(is_equal)
        });
    }
}
