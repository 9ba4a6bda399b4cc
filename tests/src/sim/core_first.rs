//! Liveness check: faults stop for just a quorum first, which must progress without the other voters.

use std::fmt;

use super::dice::Dice;
use super::disk::Path;
use super::handicap::Handicap;
use super::run::Phase;
use super::trace::note;
use super::world::{Happening, World};

/// State of the voters outside the core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rest {
    /// As the faults have left them.
    AsTheyAre,
    /// Frozen.
    Frozen,
    /// Cut off from the network.
    CutOff,
    /// Without a disk. Requests fail, or (`true`) are never answered.
    NoDisk(bool),
    /// Healthy except for this handicap.
    Handicapped(Handicap),
}

impl Rest {
    /// Whether these voters may still vote. They must then not be a quorum of their own, which is
    /// possible if less than a majority elects.
    const fn may_vote(self) -> bool {
        matches!(self, Self::AsTheyAre | Self::CutOff | Self::Handicapped(_))
    }
}

/// How faults stop for a core quorum first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CoreFirst {
    /// State of the voters outside the core.
    pub rest: Rest,
    /// The first voter of the core, if possible. The next ones follow it.
    pub first: usize,
}

impl CoreFirst {
    /// Draws a plan for this many voters.
    pub(super) fn draw(dice: &mut Dice, voters: usize) -> Self {
        let hangs = dice.one_in(2);
        let kinds = [Rest::AsTheyAre, Rest::Frozen, Rest::CutOff, Rest::NoDisk(hangs)];
        Self {
            rest: dice.pick(&kinds).unwrap_or(Rest::Frozen),
            first: dice.below(voters as u64) as usize,
        }
    }
}

impl fmt::Display for Rest {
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

impl fmt::Display for CoreFirst {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "faults stop first for a quorum from voter {} on, the others are {}",
            self.first, self.rest
        )
    }
}

impl World {
    /// Stops faults for a core quorum and the plain clients, if the run has such a plan and there
    /// are other voters. The core must get a server and connect to it within the time that a whole
    /// world has.
    pub(super) fn expect_a_core(&mut self) {
        let Some(plan) = self.options.core_first.filter(|_| !self.is_of_2019()) else {
            return;
        };
        let Some(core) = self.core(plan) else { return };
        self.course.core_first = true;
        self.stop_faults(Phase::Core);
        let clients = self.options.voters..self.hosts.len();
        let well: Vec<usize> = core.iter().copied().chain(clients).collect();
        self.heal_between(&well);
        for &host in &well {
            self.mend(host);
        }
        for host in (0..self.options.voters).filter(|host| !core.contains(host)) {
            self.spoil(host, plan.rest);
        }
        for &host in &core {
            self.restart(host);
        }
        self.settle();
        self.run_until_so("a server of the core with its clients", |world| {
            let served = core.iter().all(|&host| world.is_here(host)) && world.are_served(&well);
            world.judge_time(served);
            served
        });
        let course = &mut self.course;
        (course.core_to_server, course.core_to_connect) = (course.to_server.take(), course.to_connect.take());
    }

    /// A quorum of voters that are not leaving. `None` if there are too few, or if no voter is left
    /// outside the core.
    fn core(&self, plan: CoreFirst) -> Option<Vec<usize>> {
        let (voters, quorum) = (self.options.voters, usize::from(self.options.quorum_count));
        // If one voter cannot be reached, all others are needed, and they need a little more time.
        if quorum >= voters || self.options.unreachable.is_some() {
            return None;
        }
        let size = match plan.rest.may_vote() {
            true => quorum.max(voters - quorum + 1),
            false => quorum,
        };
        let stays = |&host: &usize| self.process_on(host).is_none() || self.is_here(host);
        let all = (0..voters).map(|host| (host + plan.first) % voters);
        let core: Vec<usize> = all.filter(stays).take(size).collect();
        let can_lead =
            !self.options.has_seats() || core.iter().any(|&host| self.options.has_sound_seat(host));
        (core.len() == size && size < voters && can_lead).then_some(core)
    }

    /// Gives a voter outside the core this state.
    fn spoil(&mut self, host: usize, rest: Rest) {
        note!(self, &self.hosts[host].name, "is beside the core: {rest:?}");
        match rest {
            Rest::AsTheyAre => {}
            Rest::Frozen => {
                self.pause(host);
                let frozen = self.process_on(host);
                self.forget_plans(|plan| !matches!(plan, Happening::Resume(proc) if Some(*proc) == frozen));
            }
            Rest::CutOff => {
                self.isolate(host);
                self.course.cut_off += 1;
            }
            Rest::NoDisk(hangs) => {
                self.lose_disk(host, hangs);
            }
            Rest::Handicapped(what) => self.mend_but_for(host, what),
        }
    }

    /// Whether a quorum of voters, and all of these hosts that want to stay, are connected to a
    /// server with a disk. A server outside the core with a quorum need not step down for a host
    /// that is still cut off from it.
    fn are_served(&self, hosts: &[usize]) -> bool {
        let Some(on) = self.server() else { return false };
        let server = self.serves(on);
        let is_cut = |host: usize| !self.is_of_electors() && self.net.is_out_of_reach(host, on);
        // A connection that was just cut still counts until its end is noticed.
        let connected = |host: usize| {
            let proc = self.process_on(host).map(|proc| &self.procs[proc]);
            let told = proc.is_some_and(|proc| proc.connected == server && self.is_admitted(proc.rid));
            told && !is_cut(host) && self.hosts[on].path == Path::Fine
        };
        let voters = (0..self.options.voters).filter(|&host| connected(host)).count();
        let mut staying = hosts.iter().filter(|&&host| self.is_here(host));
        voters >= usize::from(self.options.quorum_count)
            && staying.all(|&host| connected(host) || is_cut(host))
    }
}
