//! Liveness check: faults stop for just a quorum first, which must progress without the other voters.

use std::fmt;

use super::dice::Dice;
use super::disk::Path;
use super::host_fault::HostFault;
use super::run::Phase;
use super::trace::note;
use super::world::{SimEvent, World};

/// State of the voters outside the recovered quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OtherVoters {
    /// As the faults have left them.
    AsTheyAre,
    /// Frozen.
    Frozen,
    /// Cut off from the network.
    CutOff,
    /// Without a disk. Requests fail, or (`true`) are never answered.
    NoDisk(bool),
    /// Healthy except for this host fault.
    Handicapped(HostFault),
}

impl OtherVoters {
    /// Whether these voters may still vote. They must then not be a quorum of their own, which is
    /// possible if less than a majority elects.
    const fn may_vote(self) -> bool {
        matches!(self, Self::AsTheyAre | Self::CutOff | Self::Handicapped(_))
    }
}

/// How faults stop for one quorum first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuorumFirst {
    /// State of the voters outside the recovered quorum.
    pub rest: OtherVoters,
    /// The first voter of the recovered quorum, if possible. The next ones follow it.
    pub first: usize,
}

impl QuorumFirst {
    /// Draws a plan for this many voters.
    pub(super) fn draw(dice: &mut Dice, voters: usize) -> Self {
        let hangs = dice.one_in(2);
        let kinds = [
            OtherVoters::AsTheyAre,
            OtherVoters::Frozen,
            OtherVoters::CutOff,
            OtherVoters::NoDisk(hangs),
        ];
        Self {
            rest: dice.pick(&kinds).unwrap_or(OtherVoters::Frozen),
            first: dice.below(voters as u64) as usize,
        }
    }
}

impl fmt::Display for OtherVoters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AsTheyAre => "as they are",
            Self::Frozen => "frozen",
            Self::CutOff => "cut off from the network",
            Self::NoDisk(false) => "without a disk, which answers with errors",
            Self::NoDisk(true) => "without a disk, which does not answer",
            Self::Handicapped(what) => return what.fmt(f),
        })
    }
}

impl fmt::Display for QuorumFirst {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "faults stop first for a quorum from voter {} on, the others are {}",
            self.first, self.rest
        )
    }
}

impl World {
    /// Stops faults for one quorum and the plain clients, if the run has such a plan and there are other
    /// voters. They must elect a leader and connect to it within the time limit of a healthy cluster.
    pub(super) fn expect_quorum_recovery(&mut self) {
        if self.uses_2019_rules() {
            return;
        }
        let Some(plan) = self.options.quorum_first else {
            return;
        };
        let Some(core) = self.core(plan) else { return };
        self.stats.quorum_first = true;
        self.stop_faults(Phase::Quorum);
        let clients = self.options.voters..self.hosts.len();
        let well: Vec<usize> = core.iter().copied().chain(clients).collect();
        self.heal_between(&well);
        for &host in &well {
            self.repair_host(host);
        }
        for host in (0..self.options.voters).filter(|host| !core.contains(host)) {
            self.impair(host, plan.rest);
        }
        for &host in &core {
            self.restart(host);
        }
        self.settle();
        self.run_until_holds_mut("a server of the core with its clients", |world| {
            let served = core.iter().all(|&host| world.is_staying(host)) && world.are_served(&well);
            world.check_recovery_time(served);
            served
        });
        let stats = &mut self.stats;
        (stats.quorum_to_leader, stats.quorum_to_connect) = (stats.to_leader.take(), stats.to_connect.take());
    }

    /// A quorum of voters that are not leaving. `None` if there are too few, or if no voter is left
    /// outside the recovered quorum.
    fn core(&self, plan: QuorumFirst) -> Option<Vec<usize>> {
        let voters = self.options.voters;
        let quorum = usize::from(self.options.quorum_count);
        // If one voter cannot be reached, all others are needed, and they need a little more time.
        if quorum >= voters || self.options.unreachable.is_some() {
            return None;
        }
        let size = if plan.rest.may_vote() {
            quorum.max(voters - quorum + 1)
        } else {
            quorum
        };
        let stays = |&host: &usize| self.process_on(host).is_none() || self.is_staying(host);
        let all = (0..voters).map(|host| (host + plan.first) % voters);
        let core: Vec<usize> = all.filter(stays).take(size).collect();
        let can_lead =
            !self.options.has_seats() || core.iter().any(|&host| self.options.has_healthy_seat(host));
        (core.len() == size && size < voters && can_lead).then_some(core)
    }

    /// Gives a voter outside the recovered quorum this state.
    fn impair(&mut self, host: usize, rest: OtherVoters) {
        note!(self, &self.hosts[host].name, "is beside the core: {rest:?}");
        match rest {
            OtherVoters::AsTheyAre => {}
            OtherVoters::Frozen => {
                self.pause(host);
                let frozen = self.process_on(host);
                self.retain_events(|plan| !matches!(plan, SimEvent::Resume(proc) if Some(*proc) == frozen));
            }
            OtherVoters::CutOff => {
                self.isolate(host);
                self.stats.cut_off += 1;
            }
            OtherVoters::NoDisk(hangs) => {
                self.lose_disk(host, hangs);
            }
            OtherVoters::Handicapped(what) => self.repair_except(host, what),
        }
    }

    /// Whether a quorum of voters, and all of these hosts that are not leaving, are connected to a leader
    /// with a disk. A leader outside the recovered hosts that has its own quorum need not step down for a
    /// host that is still cut off from it.
    fn are_served(&self, hosts: &[usize]) -> bool {
        let Some(on) = self.server() else { return false };
        let server = self.serves(on);
        let is_cut = |host: usize| !self.uses_electors() && self.net.is_out_of_reach(host, on);
        // A connection that was just cut still counts until its end is noticed.
        let connected = |host: usize| {
            let proc = self.process_on(host).map(|proc| &self.procs[proc]);
            let is_connected =
                proc.is_some_and(|proc| proc.connected == server && self.is_admitted(proc.rid));
            is_connected && !is_cut(host) && self.hosts[on].path == Path::Fine
        };
        let voters = (0..self.options.voters).filter(|&host| connected(host)).count();
        let mut staying = hosts.iter().filter(|&&host| self.is_staying(host));
        voters >= usize::from(self.options.quorum_count)
            && staying.all(|&host| connected(host) || is_cut(host))
    }
}
