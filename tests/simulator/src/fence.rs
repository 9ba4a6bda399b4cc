//! The fence service: what a platform does to silence an earlier leader, and what it reports.

use ostrakon_core::bounds::DEAD_AFTER_MIN;
use ostrakon_core::{Ballot, Duration, FenceOutcome, FenceRequest};

use super::clock::Time;
use super::host::{Input, ProcId, host_id};
use super::host_fault::HostFault;
use super::options::{FenceKind, Options};
use super::recording::RecordedEvent;
use super::trace::note;
use super::world::{SimEvent, World, violate};

/// A fence service event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FenceStep {
    /// The fence acts on the victim. The process has asked for it.
    Act(ProcId, Ballot),
    /// The process gets the result.
    Report(ProcId, Ballot, FenceOutcome),
    /// A process has waited until the writes of a dead process of its own host are over.
    LocalWaitOver(ProcId, Ballot),
    /// An operator reboots the host of this process, if its program has still left something.
    Reboot(ProcId),
}

/// How long an operator needs to reboot a host that cannot silence its own dead process.
const OPERATOR_TIME: Time = 30_000_000;

impl Options {
    /// The longest duration of a fence, as a host tells its node: that of its agents, or of its
    /// own wait for a dead process.
    pub(super) fn fence_duration_max(&self) -> Duration {
        let local_wait = Duration::from_millis(self.write_time_max_ms) + DEAD_AFTER_MIN.times(2);
        Duration::from_millis(self.fence_time_max_ms).max(local_wait)
    }
}

impl World {
    /// Handles a fence request of a process.
    pub(crate) fn fence_request(&mut self, by: ProcId, request: &FenceRequest) {
        let victim = request.victim.ballot;
        note!(
            self,
            &self.procs[by].name,
            "asks to fence {victim}, attempt {}",
            request.attempt
        );
        if !self.uses_2019_rules() {
            self.check_fence_request(by, request);
        }
        if let Some(time) = self.local_wait_time(by, victim) {
            // Two requests for one victim get one answer, as on Linux.
            if self.local_waits.insert((by, victim)) {
                self.after(time, SimEvent::Fence(FenceStep::LocalWaitOver(by, victim)));
            }
            return;
        }
        if let Some(profile) = self.options.agents {
            return self.begin_attempt(by, victim, profile);
        }
        let profile = self.options.fence;
        let limit = self.options.fence_time_max_ms * 1_000;
        let delay = profile.delay.draw(&mut self.dice);
        let report = delay + profile.report.draw(&mut self.dice);
        let refused = self.dice.chance(profile.refuse_ppm)
            || self.has_fault(self.procs[by].host, HostFault::CannotFence);
        let hangs = self.dice.chance(profile.hang_ppm);
        let false_alarm = self.dice.chance(profile.false_failure_ppm);
        if !refused {
            self.after(delay, SimEvent::Fence(FenceStep::Act(by, victim)));
        }
        let confirmed = !refused && !hangs && !false_alarm && report <= limit;
        let (after, outcome) = if confirmed {
            (report, FenceOutcome::Done)
        } else if hangs {
            (limit, FenceOutcome::Failed)
        } else {
            (report.min(limit), FenceOutcome::Failed)
        };
        self.after(after, SimEvent::Fence(FenceStep::Report(by, victim, outcome)));
        if outcome == FenceOutcome::Failed && !refused && !hangs && !false_alarm {
            // The fence takes longer than the process waits. Its result still comes when it is
            // done.
            self.after(
                report,
                SimEvent::Fence(FenceStep::Report(by, victim, FenceOutcome::Done)),
            );
        }
    }

    /// Handles an event of the fence service.
    pub(crate) fn fence_step(&mut self, step: FenceStep) {
        match step {
            FenceStep::Act(by, victim) => self.act(by, victim),
            FenceStep::Report(by, victim, outcome) => {
                note!(
                    self,
                    &self.procs[by].name,
                    "hears of the fence of {victim}: {outcome:?}"
                );
                self.deliver(by, Input::Fence(victim, outcome));
            }
            FenceStep::LocalWaitOver(by, victim) => {
                self.local_waits.remove(&(by, victim));
                let proc = self.by_rid[&victim.rid];
                if self.has_leftovers(proc) {
                    // As on Linux, only another host or a reboot can end that.
                    self.after(OPERATOR_TIME, SimEvent::Fence(FenceStep::Reboot(proc)));
                    return self.fence_step(FenceStep::Report(by, victim, FenceOutcome::Failed));
                }
                self.procs[proc].fenced = true;
                self.end_program_of(proc);
                self.fence_step(FenceStep::Report(by, victim, FenceOutcome::Drained));
            }
            FenceStep::Reboot(proc) => {
                if self.has_leftovers(proc) {
                    self.power_off(self.procs[proc].host);
                }
            }
        }
    }

    /// How long this process waits for a dead victim of its own host, as on Linux. No agent is
    /// asked to switch off its own host. After a reboot, the victim must also be silent on the
    /// device. Only an agent that kills processes needs no wait.
    fn local_wait_time(&self, by: ProcId, victim: Ballot) -> Option<Time> {
        let own = &self.procs[by];
        let victim = &self.procs[*self.by_rid.get(&victim.rid)?];
        let asks = own.host != victim.host || self.options.fence.kind == FenceKind::KillProcess;
        let silence = if own.boot == victim.boot {
            0
        } else {
            DEAD_AFTER_MIN.0
        };
        (!asks && !self.uses_2019_rules()).then_some(self.options.write_time_max_ms * 1_000 + silence)
    }

    fn act(&mut self, by: ProcId, victim: Ballot) {
        let Some(&proc) = self.by_rid.get(&victim.rid) else {
            // No node ever had this rid, so a torn log was accepted.
            return;
        };
        let host = self.procs[proc].host;
        self.count_fence(proc, victim);
        self.procs[proc].fenced = true;
        self.record_event(|| RecordedEvent::Fenced { by, victim: proc });
        match self.options.fence.kind {
            FenceKind::PowerOff => {
                self.power_off(host);
            }
            FenceKind::KillProcess => self.crash_process(proc),
            FenceKind::CutDisk => {
                note!(self, &self.procs[proc].name, "is cut from the disk");
                self.procs[proc].cut = true;
                // Some time later, an operator or a watchdog ends the useless process.
                let after = self.dice.scattered(10_000, 20_000_000);
                self.after(after, SimEvent::Reap(proc));
            }
        }
        self.end_program_of(proc);
        self.drop_fenced_io(proc);
    }

    /// A log entry must describe the victim's machine correctly. Otherwise the wrong machine would
    /// be fenced.
    fn check_fence_request(&mut self, by: ProcId, request: &FenceRequest) {
        let entry = &request.victim;
        let Some(&proc) = self.by_rid.get(&entry.ballot.rid) else {
            violate!(
                self,
                "{} fences {}, who never lived",
                self.procs[by].name,
                entry.ballot
            );
            return;
        };
        let victim = &self.procs[proc];
        let host = &self.hosts[victim.host];
        if entry.host != host_id(victim.host) || entry.boot != victim.boot || entry.addr != host.addr {
            let name = victim.name.clone();
            violate!(self, "the log says of {name} what is not true: {entry:?}");
        } else if proc == by {
            violate!(self, "{} fences itself", self.procs[by].name);
        } else {
            self.check_victim(by, entry.ballot);
        }
    }
}
