//! A run is one or two episodes. Each begins and ends with two replicas and an available store.

use std::ops::AddAssign;

use ostrakon_core::Instant;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::is_whole;
use ostrakon_mirror::blocks::{LABELS, store};
use ostrakon_mirror::rules::{Rules, WitnessId};
use ostrakon_mirror::{Device, Redundancy, Report};
use ostrakon_tests::sim::store::Ask;
use ostrakon_tests::sim::store::ledger::KEYS;

use crate::disk::{Disk, Path};
use crate::faults::Fault;
use crate::histories::Histories;
use crate::process::Process;
use crate::volume::{self, CODEC};
use crate::world::{HOSTS, Happening, MS, SECOND, Time, World, note};

/// After the loss of one part, the store answers within this time, besides W.
const FAIL_OVER_TIME: Time = 8 * SECOND;

/// After the last fault, there are two copies within this time.
pub(crate) const RECOVERY_TIME: Time = 60 * SECOND;

/// What happens between two calm states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Episode {
    /// Faults that pass, and overlap.
    Storm,
    /// A host is lost. It returns with its copy, with a blank one, or with an old one.
    LostHost,
    /// A copy fails, hangs or is wiped while its host runs.
    LostCopy,
    /// The witness is lost, and the leader changes. The witness returns, is new, or is old.
    LostWitness,
    /// One host loses its network, or both lose each other.
    Cut,
    /// Blocks of one copy are damaged.
    Damage,
    /// Parts are lost for good in a storm. The store may stop until a promotion, but gives no wrong answer.
    Ruin,
    /// A resync is interrupted at any step, and its target must be promotable without the leader's disk.
    InterruptedResync,
    /// The disk of either in-sync replica drops a write.
    LostWrite,
    /// Both hosts restart in turn, with or without the witness. That returns only after the leader has died.
    RollingRestart,
    /// The witness is restored while a host is standalone. Then one replica is promoted.
    SplitBrain,
    /// The store grows twice: in a storm or among promotions, and while a host is lost. Then a resync is interrupted.
    Growth,
    /// Either replica is promoted, several times, with or without the witness and with interruptions.
    Promotion,
    /// The stopped store is upgraded, repaired or grown, up to three times and with interruptions.
    Maintenance,
    /// Hosts are rolled back to a release without histories and upgraded again, between storms.
    MixedReleases,
    /// An operator promotes, restores and swaps at random, and then follows the advice of `status`.
    CarelessOperator,
}

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Determines everything that the other fields leave open.
    pub seed: u64,
    /// The rules of the mirror.
    pub rules: Rules,
    /// Only episodes of this kind.
    pub episode: Option<Episode>,
    /// Whether each event is printed.
    pub traces: bool,
}

impl Plan {
    /// Such a run begins with a store of format 4, and has no other episodes.
    pub(crate) fn grows(&self) -> bool {
        self.episode
            .map_or(self.seed % 16 == 15, |episode| episode == Episode::Growth)
    }
}

/// Statistics over several runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Steps of the simulator.
    pub steps: u64,
    /// Faults and losses.
    pub faults: u64,
    /// Leaders whose store has recovered.
    pub leaders: u64,
    /// Requests that were answered and checked.
    pub answers: u64,
    /// Blocks repaired from the other replica.
    pub healed: u64,
    /// Writes that a disk has dropped.
    pub lost_writes: u64,
    /// Replicas that were checked for a promotion in the middle of a resync.
    pub interrupted_resyncs: u64,
    /// Acknowledged puts.
    pub puts: u64,
    /// Completed promotions.
    pub promotions: u64,
    /// Offline upgrades that have changed the format.
    pub upgrades: u64,
    /// Offline repairs that have found damage.
    pub repairs: u64,
    /// Offline growths.
    pub growths: u64,
    /// Offline commands that were interrupted.
    pub interrupted_commands: u64,
    /// Split brains that a careless operator has caused and resolved.
    pub split_brains: u64,
    /// Single group commits that a restored disk has cost.
    pub commits_lost_to_restores: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.steps += other.steps;
        self.faults += other.faults;
        self.leaders += other.leaders;
        self.answers += other.answers;
        self.healed += other.healed;
        self.lost_writes += other.lost_writes;
        self.interrupted_resyncs += other.interrupted_resyncs;
        self.puts += other.puts;
        self.promotions += other.promotions;
        self.upgrades += other.upgrades;
        self.repairs += other.repairs;
        self.growths += other.growths;
        self.interrupted_commands += other.interrupted_commands;
        self.split_brains += other.split_brains;
        self.commits_lost_to_restores += other.commits_lost_to_restores;
    }
}

/// Executes one run.
///
/// # Errors
/// The first incorrect response or violated guarantee.
pub fn run(plan: &Plan) -> Result<Tally, String> {
    use Episode::{
        CarelessOperator, Cut, Damage, Growth, InterruptedResync, LostCopy, LostHost, LostWitness, LostWrite,
        Maintenance, MixedReleases, Promotion, RollingRestart, Ruin, SplitBrain, Storm,
    };
    let mut world = World::new(plan);
    world.expect_calm();
    let snapshot = |world: &World| {
        (
            world.hosts.each_ref().map(|host| host.copy.clone()),
            world.witness.clone(),
        )
    };
    let mut old = snapshot(&world);
    for _ in 0..1 + u8::from(world.dice.one_in(4)) {
        let drawn = world.dice.pick(&[
            Storm,
            Storm,
            Storm,
            Storm,
            Ruin,
            LostHost,
            LostCopy,
            LostWitness,
            Cut,
            Damage,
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
        ]);
        let (episode, host) = (
            plan.grows()
                .then_some(Growth)
                .or(plan.episode)
                .or(drawn)
                .unwrap_or(Storm),
            world.dice.below(2) as usize,
        );
        note!(world, "EPISODE {episode:?}");
        match episode {
            Storm => world.storm(false),
            Growth => world.grow(host, &old.0[host]),
            LostHost => world.lose_host(host, &old.0[host]),
            LostCopy => world.lose_copy(host),
            LostWitness => world.lose_witness(&old.1),
            Cut => world.cut(host),
            Damage => world.damage(host),
            InterruptedResync => world.interrupt_resync(host),
            LostWrite => world.lose_write(host),
            RollingRestart => world.restart_in_turn(host),
            SplitBrain => world.split_brain(host),
            Promotion => world.promote_in_turn(host),
            Maintenance => world.maintain(host),
            MixedReleases => world.mix_releases(host),
            CarelessOperator => {
                world.operate_carelessly();
                return world.wrong.map_or(Ok(world.tally), Err);
            }
            Ruin => {
                world.track_histories();
                match world.dice.one_in(4) {
                    true => world.lose_standalone_host_and_witness(host),
                    false => world.storm(true),
                }
                if !world.recover_from_ruin(host) {
                    return world.wrong.map_or(Ok(world.tally), Err);
                }
            }
        }
        world.expect_calm();
        world.histories = Histories::default();
        if matches!(episode, Maintenance | MixedReleases) {
            // The old devices may belong to an earlier conversion or migration.
            old = snapshot(&world);
        }
    }
    let puts: u64 = world.tally.puts;
    world.expect("a leader and an acknowledged put", RECOVERY_TIME, |world| {
        world.tally.puts > puts && world.leader().is_some()
    });
    world.expect_all_keys();
    world.wrong.map_or(Ok(world.tally), Err)
}

pub(crate) fn is_calm(report: Report) -> bool {
    (report.replicas, report.replica, report.witness, report.obstacle) == (Redundancy::Two, None, None, None)
}

impl World {
    pub(crate) fn expect(&mut self, what: &str, time: Time, holds: impl Fn(&Self) -> bool) {
        if !self.run_until(time, holds) {
            self.violate(format!("expected {what} within {} s", time / SECOND));
        }
    }

    /// The same for a condition that takes too long to be checked after each step.
    pub(crate) fn expect_of_disks(&mut self, what: &str, time: Time, holds: impl Fn(&Self) -> bool) {
        let end = self.now + time;
        while self.now < end && self.wrong.is_none() && !holds(self) {
            self.pass(97 * MS);
        }
        self.expect(what, end.saturating_sub(self.now), holds);
    }

    /// Waits for the response to a request that begins from now on.
    pub(crate) fn expect_service(&mut self, time: Time) {
        let from = self.now;
        self.expect("an answer", time, |world| world.answered_from > from);
    }

    pub(crate) fn expect_fail_over(&mut self) {
        self.expect_service(FAIL_OVER_TIME + self.write_time);
    }

    pub(crate) fn expect_calm(&mut self) {
        let from = self.now;
        self.expect("two copies and an answer", RECOVERY_TIME, |world| {
            let is_connected = |host: usize| {
                world.hosts[host]
                    .process
                    .as_ref()
                    .is_some_and(|process| process.mount.connected_to().is_some())
            };
            let is_ready = |host| world.report(host).is_some_and(is_calm) && is_connected(host);
            world.answered_from > from && (0..2).all(is_ready) && world.head(0) == world.head(1)
        });
        self.has_old_copy = false;
        self.check_equal();
    }

    fn expect_warning(&mut self, host: usize) {
        self.expect("a warning", 3 * SECOND + self.write_time, |world| {
            !world.report(host).is_some_and(is_calm)
        });
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        let leads = |process: &Process| process.mount.acting_ballot(Instant(self.now)).is_some();
        (0..2).find(|&host| self.hosts[host].process.as_deref().is_some_and(leads))
    }

    pub(crate) fn storm(&mut self, ruins: bool) {
        self.is_stormy = true;
        for _ in 0..self.dice.between(2, 7) {
            let (fault, host) = (self.draw_fault(), self.dice.below(2) as usize);
            match self.dice.below(6) {
                0 if ruins => self.replace_copy(host, volume::blank()),
                1 if ruins => self.replace_witness(None),
                _ => self.strike(fault),
            }
            let pause = self.dice.scattered(2 * MS, 1_500 * MS);
            self.pass(pause);
        }
        self.is_stormy = false;
        // The last fault has ended by then, and the last late write has landed.
        self.run_until(10 * SECOND, |world| !world.has_faults());
    }

    /// No step needs the operator, and the pair ends up migrated.
    fn mix_releases(&mut self, first: usize) {
        let second: (usize, bool) = (self.dice.below(2) as usize, self.dice.one_in(2));
        for (host, is_old) in [(first, true), second, (1 - first, false), (first, false)] {
            self.hosts[host].runs_old_release = is_old;
            self.strike(Fault::Crash {
                host,
                loses_power: false,
            });
            if self.dice.one_in(3) {
                self.storm(false);
            }
            self.expect_calm();
        }
        if !(0..2).all(|host| self.history(host).is_some()) {
            self.violate("an upgraded pair has not migrated".to_owned());
        }
    }

    fn grow(&mut self, host: usize, old: &Disk) {
        for is_stormy in [true, false] {
            self.order_growth();
            let pause: Time = self.dice.scattered(MS, SECOND);
            self.pass(pause);
            match is_stormy {
                true if self.dice.one_in(4) => self.promote_in_turn(host),
                true => self.storm(false),
                false => self.lose_host(host, old),
            }
            self.expect("a grown store", RECOVERY_TIME, Self::has_grown);
            self.expect_calm();
            self.histories = Histories::default();
        }
        self.interrupt_resync(1 - host);
    }

    pub(crate) fn has_faults(&self) -> bool {
        self.mends > 0 || self.flights.values().any(|flight| flight.is_hung)
    }

    pub(crate) fn replace_copy(&mut self, host: usize, copy: Disk) {
        let loses_power = true;
        self.begin(Fault::Crash { host, loses_power });
        self.hosts[host].copy = copy;
        self.after(50 * MS, Happening::Start(host));
    }

    /// Recreates the witness in place, or restores it, without notifying the hosts.
    pub(crate) fn replace_witness(&mut self, old: Option<&Disk>) {
        note!(
            self,
            "FAULT: the witness is {}",
            if old.is_some() { "restored" } else { "new" }
        );
        let id = WitnessId::new(self.number()).expect("it is not 0");
        self.tally.faults += 1;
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
        self.begin(fault);
        self.expect_fail_over();
        self.expect_warning(1 - host);
        match self.dice.below(3) {
            0 => self.mend(fault),
            1 => self.replace_copy(host, volume::blank()),
            _ => {
                // The stale replica can reach only the witness, or only its peer.
                self.pass(SECOND);
                let fault = self
                    .dice
                    .pick(&[Fault::Part, Fault::Path(host, Device::Witness, Path::Fails)]);
                fault.inspect(|&fault| self.strike(fault));
                self.has_old_copy = true;
                self.replace_copy(host, old.clone());
            }
        }
    }

    fn lose_copy(&mut self, host: usize) {
        let path = self
            .dice
            .pick(&[Path::Fails, Path::Hangs, Path::Works])
            .expect("three");
        let fault = Fault::Path(host, Device::Copy, path);
        self.begin(fault);
        if path == Path::Works {
            self.hosts[host].copy = volume::blank();
        }
        self.expect_warning(host);
        self.expect_fail_over();
        self.mend(fault);
    }

    fn lose_witness(&mut self, old: &Disk) {
        let path = self.draw_path();
        let fault = match self.dice.below(4) {
            host @ 0..2 => Fault::Path(host as usize, Device::Witness, path),
            _ => Fault::Witness(path),
        };
        self.begin(fault);
        self.expect_service(2 * SECOND);
        let (before, from) = (self.leader(), self.now);
        let has_moved = |world: &Self| {
            world.answered_from > from && world.leader().is_some_and(|leader| Some(leader) != before)
        };
        // The other host may still wait for a failed write of its last leadership.
        for time in [FAIL_OVER_TIME + self.write_time, 0] {
            if !has_moved(self) {
                self.begin(Fault::Move);
                self.run_until(time, has_moved);
            }
        }
        self.expect("another leader", FAIL_OVER_TIME + self.write_time, has_moved);
        self.expect_fail_over();
        match self.dice.below(3) {
            0 => {}
            1 => self.replace_witness(None),
            _ => self.replace_witness(Some(old)),
        }
        self.mend(fault);
        // The next probe finds the new witness.
        self.pass(2_500 * MS);
    }

    fn cut(&mut self, host: usize) {
        // A witness on NFS uses the same cable.
        let faults = [
            Fault::Part,
            Fault::CutOff(host),
            Fault::Path(host, Device::Witness, Path::Hangs),
        ];
        let faults = &faults[self
            .dice
            .pick(&[[0, 1], [1, 2], [1, 3]])
            .map(|[from, to]| from..to)
            .expect("three")];
        faults.iter().for_each(|&fault| self.begin(fault));
        self.expect_warning(host);
        self.expect_fail_over();
        if faults[0] != Fault::Part {
            let other = 1 - host;
            self.expect("that the host with a network serves", FAIL_OVER_TIME, |world| {
                world.leader() == Some(other)
            });
            self.expect_fail_over();
        }
        faults.iter().for_each(|&fault| self.mend(fault));
    }

    fn is_whole(&self, host: usize, at: u64) -> bool {
        let (copy, volume) = (&self.hosts[host].copy, &CODEC.identity.volume);
        !copy.bad.contains(&at)
            && is_whole(copy.block(at), ostrakon_core::BlockNo(at), volume, CODEC.checksum)
    }

    /// The leader hides all damage. The other host may lead before its one damaged block has healed.
    fn damage(&mut self, host: usize) {
        let mut blocks = Vec::from_iter(store(&self.state.geometry).filter(|&at| self.is_whole(host, at)));
        self.dice.shuffle(&mut blocks);
        let moves = self.leader() != Some(host) && self.dice.one_in(2);
        blocks.truncate(if moves {
            1
        } else {
            self.dice.scattered(1, 64) as usize
        });
        note!(self, "FAULT: host {host} has damage in {blocks:?}");
        for &at in blocks.iter().chain([&LABELS[self.dice.below(2) as usize].0]) {
            let mut block = [0; BLOCK_BYTES];
            match self.dice.below(3) {
                0 => drop(self.hosts[host].copy.bad.insert(at)),
                kind => {
                    self.dice.fill(&mut block[..kind as usize - 1]);
                    self.hosts[host].copy.write(at, &block, true);
                }
            }
        }
        self.tally.faults += 1;
        self.has_damage |= moves;
        if moves {
            self.begin(Fault::Move);
        }
        self.expect_of_disks("that the damage heals", 20 * SECOND, |world| {
            blocks
                .iter()
                .all(|&at| world.is_whole(host, at) && world.is_whole(1 - host, at))
        });
        // The store reads a damaged page again after 10 s, and a label is written within 10 s.
        self.pass(if moves { 11 * SECOND } else { 0 });
        self.expect_of_disks("whole labels", 12 * SECOND, |world| {
            let copy = &world.hosts[host].copy;
            copy.bad.is_empty()
                && LABELS
                    .iter()
                    .all(|&at| world.codec.read_label(at, copy.block(at.0)).is_some())
        });
    }

    /// Reads each key, and compares the replicas.
    fn expect_all_keys(&mut self) {
        self.has_work = false;
        for key in 0..KEYS {
            let host = usize::from(key % 2);
            self.expect("all answers", RECOVERY_TIME, |world| world.is_answered(host));
            self.ask(host, Ask::Read(key));
        }
        let is_client_answered =
            |world: &Self| world.hosts[HOSTS - 1].process.is_none() || world.is_answered(HOSTS - 1);
        self.expect("all answers", RECOVERY_TIME, |world| {
            (0..2).all(|host| world.is_answered(host)) && is_client_answered(world)
        });
        self.expect_of_disks("equal copies", RECOVERY_TIME, |world| {
            let is_equal = |at| world.hosts[0].copy.block(at) == world.hosts[1].copy.block(at);
            world.flights.is_empty() && world.store_blocks().all(is_equal)
        });
    }
}
