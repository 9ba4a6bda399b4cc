//! A careless operator, who promotes at any time, and restores, swaps or returns any earlier device.
//!
//! Clients can get stale responses then, so `losses` and `clients` validate these runs. At the end the
//! operator follows the real advice of `ostrakon status`, which must lead to a healthy pair.

use ostrakon_core::store::SeatNumber;
use ostrakon_daemon::setup::recovery::simulated_advice;
use ostrakon_mirror::blocks::WitnessView;
use ostrakon_mirror::{Device, Obstacle};
use ostrakon_offline::in_process::{self, Failure, Promoted, WriteLimit};

use crate::disk::{Disk, PathState};
use crate::faults::Fault;
use crate::run::{RECOVERY_TIME, is_healthy};
use crate::volume;
use crate::world::{MS, SECOND, SimEvent, Time, World, trace};

/// After this many promotions, the advice counts as circular.
const ADVISED_PROMOTIONS_MAX: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Action {
    Stop,
    Start,
    /// The other host may still serve.
    Promote,
    /// The other host is first cut off from this one, and perhaps from the witness.
    PromoteBehindPartition,
    /// Corrupts this replica, tries the tools that must refuse it, and promotes it.
    PromoteCorrupt,
    /// Promotes the other replica, restores the witness, and then chooses this one.
    ChangeMind,
    /// Plugs in a snapshot, or a disk that was removed earlier.
    RestoreDisk,
    /// Restores a snapshot from a moment ago while both hosts are down, and starts that host first.
    RollBack,
    BlankDisk,
    SwapDisks,
    RestoreWitness,
    NewWitness,
    /// The host reaches its peer and the witness only seconds after its voter has started.
    BootBeforeNetwork,
    /// The other replica is promoted while this host is paused with its clock.
    StopClock,
    FaultBurst,
    EndPartition,
}

const ACTIONS: [Action; 23] = {
    use Action::*;
    [
        Stop,
        Start,
        Start,
        Promote,
        Promote,
        PromoteBehindPartition,
        PromoteCorrupt,
        PromoteCorrupt,
        PromoteCorrupt,
        RestoreDisk,
        RestoreDisk,
        RollBack,
        ChangeMind,
        BlankDisk,
        SwapDisks,
        RestoreWitness,
        NewWitness,
        BootBeforeNetwork,
        BootBeforeNetwork,
        StopClock,
        StopClock,
        FaultBurst,
        EndPartition,
    ]
};

#[derive(Default)]
struct Operator {
    /// By seat: earlier replicas, each with its undo file.
    disks: [Vec<[Disk; 2]>; 2],
    witnesses: Vec<Disk>,
    partition: Vec<Fault>,
    /// The witness may not know of all promotions, and `promote` says that revisions can then go backwards.
    has_bypassed_witness: bool,
}

impl World {
    pub(crate) fn operate_carelessly(&mut self) {
        (self.checks_responses, self.has_restored_replica) = (false, true);
        self.clients.note_promotion(self.now, false);
        self.clients.is_checking = true;
        let mut operator = Operator::default();
        if self.dice.one_in(4) {
            self.return_after_promotion(&mut operator);
            if let Some(violation) = &mut self.violation {
                return violation.insert_str(0, "after a late boot, ");
            }
        }
        for _ in 0..self.dice.between(2, 7) {
            self.take_snapshots(&mut operator);
            let action = self.dice.pick(&ACTIONS).expect("some");
            let host = self.dice.below(2) as usize;
            trace!(self, "OPERATOR: {action:?}, host {host}");
            self.act(&mut operator, action, host);
            let pause = self.dice.scattered(200 * MS, 4 * SECOND);
            self.run_for(pause);
        }
        self.act(&mut operator, Action::EndPartition, 0);
        self.follow_advice(&mut operator);
    }

    /// Starts both voters, and does what `status` advises.
    pub(crate) fn recover_as_advised(&mut self) {
        self.follow_advice(&mut Operator::default());
    }

    fn take_snapshots(&self, operator: &mut Operator) {
        operator.witnesses.push(self.witness.clone());
        for (disks, host) in operator.disks.iter_mut().zip(&self.hosts) {
            disks.push([host.replica.clone(), host.undo.clone()]);
        }
    }

    fn act(&mut self, operator: &mut Operator, action: Action, host: usize) {
        match action {
            Action::Stop => self.disable(host),
            Action::Start => {
                for host in 0..2 {
                    self.enable(host);
                }
            }
            Action::Promote => {
                if self.dice.one_in(2) {
                    self.disable(1 - host);
                }
                self.promote_carelessly(operator, host);
            }
            Action::PromoteBehindPartition => {
                self.power_off(host);
                self.run_for(3 * SECOND);
                let hiding = [
                    Fault::Partition,
                    Fault::Freeze(1 - host),
                    Fault::Path(1 - host, Device::Witness, PathState::Fails),
                ];
                for fault in [Fault::Partition, self.dice.pick(&hiding).expect("three")] {
                    self.inject(fault);
                    operator.partition.push(fault);
                }
                // The witness may miss this term.
                if self.dice.one_in(2) {
                    self.inject(Fault::Switchover);
                    self.run_for(3 * SECOND);
                }
                self.promote_carelessly(operator, host);
            }
            Action::PromoteCorrupt => self.promote_corrupt(operator, host),
            Action::ChangeMind => {
                self.power_off(1 - host);
                self.run_for(3 * SECOND);
                self.power_off(host);
                let witness = self.witness.clone();
                self.promote_carelessly(operator, 1 - host);
                self.power_off(1 - host);
                self.replace_witness(Some(&witness));
                operator.has_bypassed_witness = true;
                self.clients.note_replaced_device();
                self.promote_carelessly(operator, host);
                self.enable(1 - host);
            }
            Action::RestoreDisk => {
                let index = self.dice.below(operator.disks[host].len() as u64) as usize;
                self.losses.has_restored_disk = true;
                self.plug_in(host, operator.disks[host][index].clone());
            }
            Action::RollBack => {
                let time = self.dice.scattered(20 * MS, 2 * SECOND);
                self.run_for(time);
                self.power_off(1 - host);
                self.losses.has_restored_disk = true;
                self.plug_in(
                    host,
                    operator.disks[host].last().expect("one for each action").clone(),
                );
            }
            Action::BlankDisk => self.plug_in(host, [volume::blank(), volume::blank()]),
            // Both voters refuse the other seat's replica, until each has its own again.
            Action::SwapDisks => {
                for host in 0..2 {
                    self.power_off(host);
                }
                for _ in 0..2 {
                    let [one, two] =
                        [0, 1].map(|host| [self.hosts[host].replica.clone(), self.hosts[host].undo.clone()]);
                    self.plug_in(0, two);
                    self.plug_in(1, one);
                    self.run_for(500 * MS);
                    for host in 0..2 {
                        self.power_off(host);
                    }
                }
                for host in 0..2 {
                    self.erase_replica_of_other_seat(host);
                }
            }
            Action::RestoreWitness | Action::NewWitness => {
                let index = self.dice.below(operator.witnesses.len() as u64) as usize;
                self.replace_witness(
                    matches!(action, Action::RestoreWitness).then_some(&operator.witnesses[index]),
                );
                operator.has_bypassed_witness = true;
                self.clients.note_replaced_device();
            }
            Action::BootBeforeNetwork => self.boot_before_network(host),
            Action::StopClock => self.promote_during_pause(operator, host),
            Action::FaultBurst => self.fault_burst(false),
            Action::EndPartition => {
                for fault in operator.partition.drain(..) {
                    self.clear_fault(fault);
                }
            }
        }
    }

    /// Runs for `time` while this host has neither its network nor the witness.
    fn run_unplugged(&mut self, host: usize, time: Time) {
        let faults = [
            Fault::NetworkDown(host),
            Fault::Path(host, Device::Witness, PathState::Fails),
        ];
        for fault in faults {
            self.inject(fault);
        }
        self.run_for(time);
        for fault in faults {
            self.clear_fault(fault);
        }
    }

    fn boot_before_network(&mut self, host: usize) {
        self.power_off(host);
        self.enable(host);
        let time = self.dice.between(SECOND, 6 * SECOND);
        self.run_unplugged(host, time);
        if self.dice.one_in(3) {
            self.power_off(host);
            self.enable(host);
        }
    }

    /// A healthy pair does all by the manual, so the old host must return without the operator.
    fn return_after_promotion(&mut self, operator: &mut Operator) {
        let old = self.dice.below(2) as usize;
        self.disable(1 - old);
        self.expect_failover();
        self.run_for(2 * SECOND);
        self.power_off(old);
        self.run_for(SECOND);
        self.run_promote(operator, 1 - old, true, None);
        self.enable(1 - old);
        self.expect_service(RECOVERY_TIME);
        self.hosts[old].is_idle = self.dice.one_in(2);
        self.boot_before_network(old);
        if !self.recovers() {
            let kind = if self.hosts[old].is_idle {
                "idle"
            } else {
                "abandoned"
            };
            self.report_violation(format!("the {kind} host does not return by itself"));
        }
        self.hosts[old].is_idle = false;
    }

    /// The host keeps running until it has seen the witness, as the design assumes.
    fn promote_during_pause(&mut self, operator: &mut Operator, host: usize) {
        self.act(operator, Action::EndPartition, host);
        self.power_off(1 - host);
        let time = self.dice.between(3 * SECOND, 4 * SECOND);
        self.run_for(time);
        let paused_at = self.now;
        self.inject(Fault::Freeze(host));
        self.run_for(100 * MS);
        self.promote_carelessly(operator, 1 - host);
        let time = self.dice.between(0, 3 * SECOND);
        self.run_for(time);
        if self.hosts[host].is_frozen
            && let Some(process) = &mut self.hosts[host].process
        {
            process.clock_lag += self.now - paused_at;
        }
        let is_unplugged = !self.dice.one_in(3);
        self.schedule(0, SimEvent::ClearFault(Fault::Freeze(host)));
        self.transient_faults += 1;
        if is_unplugged {
            let time = self.dice.between(200 * MS, 4 * SECOND);
            self.run_unplugged(host, time);
        }
        self.run_for(3 * SECOND);
    }

    /// A blank disk takes the seat of the first voter that opens it.
    fn erase_replica_of_other_seat(&mut self, host: usize) {
        if volume::replica_label(&self.hosts[host].replica).and_then(|label| label.seat)
            == Some(SeatNumber::ALL[1 - host])
        {
            self.hosts[host].replica = volume::blank();
        }
    }

    pub(crate) fn power_off(&mut self, host: usize) {
        self.hosts[host].is_disabled = true;
        self.inject(Fault::Crash {
            host,
            loses_power: true,
        });
    }

    fn plug_in(&mut self, host: usize, devices: [Disk; 2]) {
        self.power_off(host);
        [self.hosts[host].replica, self.hosts[host].undo] = devices;
        self.clients.note_replaced_device();
        self.enable(host);
    }

    pub(crate) fn witness_view(&self) -> WitnessView {
        self.codec.read_witness(|at| self.witness.block(at.0))
    }

    fn promote_carelessly(&mut self, operator: &mut Operator, host: usize) {
        self.power_off(host);
        let has_witness = !self.dice.one_in(3);
        let mut limit = self.draw_write_limit();
        if limit.is_some() && !self.dice.one_in(3) {
            limit = None;
        }
        if self.is_promotable(host) && !(has_witness && self.sees_voter(1 - host)) {
            self.run_promote(operator, host, has_witness, limit);
        }
        self.enable(host);
    }

    /// The operator repeats an interrupted command at once, because the store may be unable to serve.
    fn promote_corrupt(&mut self, operator: &mut Operator, host: usize) {
        self.power_off(host);
        if !self.dice.one_in(4) {
            self.power_off(1 - host);
        }
        let has_witness = !self.dice.one_in(3);
        if self.is_promotable(host)
            && !(has_witness && self.sees_voter(1 - host))
            && let Some(damage) = self.damage_replica(host)
        {
            self.check_conversions(host, &damage);
            while self.violation.is_none() {
                let limit = self.draw_write_limit();
                if let Some(promoted) = self.run_promote(operator, host, has_witness, limit) {
                    self.check_promotion(host, &damage, promoted);
                    break;
                }
            }
        }
        self.act(operator, Action::Start, host);
    }

    /// The command's watch of the witness, in virtual time.
    fn sees_voter(&mut self, host: usize) -> bool {
        let before = self.witness_view();
        let seat = SeatNumber::ALL[host];
        self.run_for(before.watch_time(seat).map_or(0, |time| time.0));
        self.witness_view().has_acted_since(&before, seat)
    }

    fn run_promote(
        &mut self,
        operator: &mut Operator,
        host: usize,
        has_witness: bool,
        limit: WriteLimit,
    ) -> Option<Promoted> {
        let outcome = self.with_images(host, has_witness, |_, images| {
            in_process::promote_with_report(&images.witness, &images.replica, limit)
        });
        trace!(
            self,
            "PROMOTION of host {host}, witness {has_witness}: {outcome:?}"
        );
        operator.has_bypassed_witness |= !has_witness;
        match outcome.clone().map(|promoted| promoted.revisions) {
            Ok([old, new]) if old == new => {
                self.hosts[host].replica.contents.chosen_at = self.now;
                self.clients.note_promotion(self.now, false);
            }
            Ok([_, revision])
                if revision <= self.histories.last_revision && !operator.has_bypassed_witness =>
            {
                self.report_violation(format!("a promotion goes back to revision {revision}"));
            }
            Ok(_) => {
                self.note_promotion(host);
                self.clients
                    .note_promotion(self.now, !operator.has_bypassed_witness);
            }
            Err(Failure::Interrupted) => self.stats.interrupted_commands += 1,
            Err(failure) => self.report_violation(format!("the promotion of host {host} fails: {failure:?}")),
        }
        outcome.ok()
    }

    /// Whether the pair becomes healthy without the operator.
    fn recovers(&mut self) -> bool {
        for host in 0..2 {
            self.enable(host);
        }
        // A replaced witness is noticed by the next probe.
        self.run_for(3 * SECOND);
        let has_recovered = |world: &Self| {
            (0..2).all(|host| world.report(host).is_some_and(is_healthy)) && world.leader().is_some()
        };
        let obstacle = |world: &Self, host: usize| -> Option<Obstacle> { world.report(host)?.obstacle };
        let is_blocked = |world: &Self| (0..2).all(|host| obstacle(world, host).is_some());
        for _ in 0..RECOVERY_TIME / SECOND {
            if self.run_until(SECOND, has_recovered) {
                return true;
            } else if !self.run_until(2 * SECOND, |world| !is_blocked(world)) {
                break;
            }
        }
        false
    }

    fn follow_advice(&mut self, operator: &mut Operator) {
        for promotions in 0.. {
            if self.recovers() {
                return self.expect_healthy();
            }
            let mut candidates: Vec<usize> = (0..2).filter(|&host| self.is_promotable(host)).collect();
            // Only a backup helps if the operator has removed each complete replica.
            if candidates.is_empty() || self.violation.is_some() {
                return;
            }
            let advice = [0, 1].map(|host| {
                self.with_images(host, true, |_, images| {
                    simulated_advice(&images.witness, &images.replica)
                })
                .unwrap_or_default()
            });
            trace!(self, "ADVICE: {advice:#?}");
            candidates.retain(|&host| advice[host].contains("mirror promote"));
            let host = match self.dice.pick(&candidates) {
                Some(host) if promotions < ADVISED_PROMOTIONS_MAX => host,
                _ => {
                    return self.report_violation(format!("the advice leads to no healthy pair: {advice:?}"));
                }
            };
            self.stats.split_brains += u64::from(advice[host].contains("split brain"));
            self.stop_all();
            self.run_promote(operator, host, true, None);
        }
    }
}
