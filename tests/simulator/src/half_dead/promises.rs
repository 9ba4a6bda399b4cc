//! Runs a case, and checks the three guarantees.

use ostrakon_core::{Event, Fault, Spares};

use super::fault::{ActiveFault, TICK};
use super::{Case, Cluster, Component, FailureMode, SECOND};
use crate::clock::Time;
use crate::world::{World, stall};

/// An event must report a fault within this time.
const REPORT_TIME: Time = 30 * SECOND;

/// A new leader reports its standbys within this time.
const STANDBY_REPORT_TIME: Time = 12 * SECOND;

/// An intermittent fault must be detected if it lasts this long: the disk probe interval plus the time for
/// which a problem must persist.
const DETECTABLE_OUTAGE: Time = 13 * SECOND / 2;

/// After the fault, all hosts must be back within this time.
const RETURN_TIME: Time = 30 * SECOND;

/// A leader forgets a stall within this time, and a disk that was slow for long within a minute more.
const FORGET_TIME: Time = 12 * SECOND;

/// Ends a run that has failed. The world has the reason.
struct Failed;

impl World {
    pub(crate) fn run_half_dead(&mut self, case: Case) {
        let mut active_fault = ActiveFault::new(case, self);
        let _ = self.check_guarantees(&mut active_fault);
    }

    fn check_guarantees(&mut self, active_fault: &mut ActiveFault) -> Result<(), Failed> {
        let case = active_fault.case;
        self.wait(
            active_fault,
            RETURN_TIME,
            "a whole cluster at the start",
            Self::is_whole,
        )?;
        let more = self.dice.between(0, 5 * SECOND);
        self.run_until(self.now + more);
        let leader = self.leader(active_fault)?;
        let standby = (leader + 1 + self.dice.below(self.hosts.len() as u64 - 1) as usize) % self.hosts.len();
        active_fault.begin(self, if case.on_leader { leader } else { standby });
        // No host could serve while all are reset.
        if (case.part, case.way) != (Component::Room, FailureMode::Gone) {
            let seen = self.history.len();
            self.serve_for(active_fault, REPORT_TIME, case.gap_max())?;
            self.expect_outage_report(active_fault, seen)?;
            self.expect_warning(active_fault)?;
        }
        active_fault.end(self);
        self.wait(
            active_fault,
            RETURN_TIME,
            "a whole cluster after the fault",
            Self::is_whole,
        )?;
        let was_slow = matches!(case.way, FailureMode::Slow | FailureMode::ComesAndGoes) && case.on_leader;
        self.serve_for(active_fault, FORGET_TIME + u64::from(was_slow) * 60 * SECOND, 0)?;
        let usual = match case.cluster {
            Cluster::Fenced => 5 * SECOND / 2,
            Cluster::Seats | Cluster::Electors => 3 * SECOND / 2,
        };
        // Two candidates may tie, and then wait for the dead leader once more.
        let usual = usual + u64::from(self.hosts.len() > 2) * 2 * SECOND;
        self.fail_over(
            active_fault,
            usual,
            "a fail-over in the usual time after the fault",
        )?;
        self.expect_store_responses();
        Ok(())
    }

    fn broken(&mut self, active_fault: &ActiveFault, what: &str) -> Failed {
        let state = self.describe();
        stall!(self, "{}: {what}: {state}", active_fault.case);
        Failed
    }

    fn leader(&mut self, active_fault: &ActiveFault) -> Result<usize, Failed> {
        self.server()
            .ok_or_else(|| self.broken(active_fault, "expected a server"))
    }

    fn tick(&mut self, active_fault: &mut ActiveFault) -> Result<(), Failed> {
        active_fault.tick(self);
        self.failure.is_none().then_some(()).ok_or(Failed)
    }

    fn wait(
        &mut self,
        active_fault: &mut ActiveFault,
        time: Time,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Failed> {
        let end = self.now + time;
        while !holds(self) {
            if self.now >= end {
                return Err(self.broken(
                    active_fault,
                    &format!("expected {what} within {} ms", time / 1_000),
                ));
            }
            self.tick(active_fault)?;
        }
        Ok(())
    }

    /// Promise 1: if a host can serve, one does. Returns while there is a leader.
    fn serve_for(&mut self, active_fault: &mut ActiveFault, time: Time, gap_max: Time) -> Result<(), Failed> {
        let end = self.now + time;
        let mut gap = 0;
        while self.now < end || gap > 0 {
            self.tick(active_fault)?;
            gap = if active_fault.is_served(self) {
                0
            } else {
                gap + TICK
            };
            if gap > gap_max {
                return Err(self.broken(
                    active_fault,
                    &format!("no host has served for {} ms", gap / 1_000),
                ));
            }
        }
        Ok(())
    }

    /// Promise 2, for an intermittent fault. An event since `seen` must warn, or report an election. The
    /// leader of electors allows a follower 20 s, which is longer than any drop.
    fn expect_outage_report(&mut self, active_fault: &ActiveFault, seen: usize) -> Result<(), Failed> {
        let is_allowed = self.uses_electors()
            && active_fault.case.part == Component::Process
            && !active_fault.case.on_leader;
        let has_reported = self.history[seen..].iter().any(|(_, _, event)| match event {
            Event::Spares(spares) => !spares.suffice(),
            event => matches!(event, Event::Fault(Fault::DiskTrouble(_)) | Event::Elected(_)),
        });
        if active_fault.longest_outage >= DETECTABLE_OUTAGE && !is_allowed && !has_reported {
            return Err(self.broken(active_fault, "no event tells that the part was gone"));
        }
        Ok(())
    }

    /// Promise 2. If no event warns, the leader dies, and another host must take over.
    fn expect_warning(&mut self, active_fault: &mut ActiveFault) -> Result<(), Failed> {
        let Case { part, way, .. } = active_fault.case;
        let is_lasting = way != FailureMode::ComesAndGoes;
        let age = self
            .process_on(active_fault.host)
            .map(|proc| self.now - self.procs[proc].runs_since);
        if part == Component::Disk
            && is_lasting
            && age > Some(REPORT_TIME / 2)
            && !self.reports_disk_fault(active_fault.host)
        {
            return Err(self.broken(active_fault, "no event tells of the disk"));
        }
        if !is_lasting || way == FailureMode::Slow && part == Component::Process {
            // Whether the host could take over changes from one moment to the next.
            return Ok(());
        }
        self.wait(
            active_fault,
            STANDBY_REPORT_TIME,
            "a count of the spares",
            |world| world.spares().is_some(),
        )?;
        let is_warned = self
            .server()
            .is_some_and(|leader| self.reports_disk_fault(leader));
        // An elector with a slow disk still votes, and warns by itself. If the quorum needs its vote, the
        // election runs at its speed.
        let waits_for_slow_vote = self.uses_electors()
            && (part, way) == (Component::Disk, FailureMode::Slow)
            && self.reports_disk_fault(active_fault.host)
            && self.spares().is_some_and(|spares| spares.voting > 0);
        if is_warned || waits_for_slow_vote || self.spares().is_some_and(|spares| !spares.suffice()) {
            return Ok(());
        }
        self.fail_over(
            active_fault,
            10 * SECOND,
            "a fail-over, because no event has warned",
        )
    }

    fn fail_over(&mut self, active_fault: &mut ActiveFault, time: Time, what: &str) -> Result<(), Failed> {
        let leader = self.leader(active_fault)?;
        active_fault.power_off(self, leader, time + TICK);
        // An election takes some 75 disk requests in a row.
        let time = time + 100 * self.options.disk.latency.1;
        self.wait(active_fault, time, what, |world| {
            world.server().is_some_and(|host| host != leader)
        })
    }

    /// The events of the process on this host, newest first.
    fn events_of(&self, host: usize) -> impl Iterator<Item = &Event> {
        let proc = self.process_on(host);
        let own = self
            .history
            .iter()
            .rev()
            .filter(move |entry| Some(entry.1) == proc);
        own.map(|(_, _, event)| event)
    }

    fn reports_disk_fault(&self, host: usize) -> bool {
        let newest = self.events_of(host).find_map(|event| match event {
            Event::Fault(Fault::DiskTrouble(_)) => Some(true),
            Event::DiskReturned => Some(false),
            _ => None,
        });
        newest == Some(true)
    }

    /// The current leader's last report on its standbys.
    fn spares(&self) -> Option<Spares> {
        let events = self.events_of(self.server()?);
        let mut own = events.take_while(|event| !matches!(event, Event::Elected(_)));
        own.find_map(|event| match event {
            Event::Spares(spares) => Some(*spares),
            _ => None,
        })
    }

    /// Whether all hosts run and follow one leader, and the events say so.
    fn is_whole(&self) -> bool {
        let hosts = self.hosts.len();
        let unseated = (0..hosts).filter(|&host| self.options.is_unseated(host)).count();
        let counts = self
            .spares()
            .map(|spares| [spares.ready, spares.voting].map(usize::from));
        counts == Some([hosts - 1 - unseated, unseated])
            && self.live_hosts().len() == hosts
            && self.is_converged()
            && !(0..hosts).any(|host| self.reports_disk_fault(host))
    }
}
