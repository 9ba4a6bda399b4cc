//! Fence agents on a power switch, as on Linux. An attempt waits for its delay, asks core whether it is still
//! needed, and then sends a request. The switch may hang, and acts on an accepted request even if the agent has
//! ended.
//!
//! The check: fences never leave every voter off, if each acts while its attempt counts as running.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::{Ballot, Duration, FenceOutcome, FenceStatus, Instant};

use super::clock::Time;
use super::dice::Dice;
use super::fence::FenceStep;
use super::host::{ProcId, Process};
use super::host_fault::HostFault;
use super::machine::{Machine, Rules};
use super::options::{FaultKind, FenceKind, Options, Silence, Span};
use super::trace::note;
use super::world::{SimEvent, World, violate};

/// Makes a second seed from the seed of a run.
const SEED: u64 = 0x62_6d_63;

/// One run in this many has agents. Pairs get them more often, because only two fences turn a pair off.
const ONE_IN: u64 = 24;
const PAIRS_ONE_IN: u64 = 6;

/// The faults of a pair last for this many fence timeouts more.
const PAIR_TIMEOUTS: u64 = 3;

/// How often the overdue attempt of a paused process is looked at.
const PAUSED_INTERVAL: Time = 100_000;

/// The agents and their switch. [`FenceProfile`](super::options::FenceProfile) gives the time until the switch
/// accepts a request, the time of its response, and how often it refuses, hangs or reports a false failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AgentProfile {
    /// The `delay` of the first host in the fence map.
    pub delay: Time,
    /// Time from the acceptance of a request until the power is off.
    pub switch: Span,
    /// Share of accepted requests that instead take up to two fence timeouts.
    pub slow_ppm: u32,
    /// Share of accepted requests after which the requesting node crashes.
    pub crash_ppm: u32,
    /// Whether the platform declares its power fence. Only negative controls turn this off.
    pub awaits_attempts: bool,
    /// Whether the platform skips and cancels attempts. Only negative controls turn this off.
    pub follows_status: bool,
}

impl AgentProfile {
    /// A switch that always takes such a time, and a map without a delay.
    pub const fn reliable(switch: Span) -> Self {
        Self {
            delay: 0,
            switch,
            slow_ppm: 0,
            crash_ppm: 0,
            awaits_attempts: true,
            follows_status: true,
        }
    }
}

/// An event of the attempt with this number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AgentStep {
    /// The request reaches the switch, if the agent still runs.
    Accept(u64),
    /// The switch acts on the request of this process.
    Act(u64, ProcId, Ballot),
    /// The agent exits.
    Exit(u64, FenceOutcome),
    /// The fence timeout expires.
    Timeout(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Waiting,
    Running,
    Cancelled,
}

/// An attempt that counts as running: it has not been answered, and its timeout has not been handled.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    by: ProcId,
    victim: Ballot,
    /// The end of its delay, on its host's clock.
    ready_at: Instant,
    deadline: Time,
    phase: Phase,
    /// Whether successors can know of it, and this node has waited for its predecessors' attempts.
    is_covered: bool,
}

/// The state of the agents and the switch.
#[derive(Default, Debug)]
pub(crate) struct Agents {
    attempts: BTreeMap<u64, Attempt>,
    count: u64,
    hangs_until: Time,
    /// The faults have stopped, so the switch drops the requests of attempts that have ended.
    is_repaired: bool,
    /// A clock has jumped, so waits that began earlier may be too short until this time.
    unreliable_until: Time,
    /// The hosts that a covered attempt has turned off in time. The simulator restarts every host, which
    /// would hide the fault. So a host counts as off until it requests a fence itself.
    off: BTreeSet<usize>,
}

impl Options {
    /// Gives some runs agents. They use their own random numbers, so the other runs stay as they are.
    pub(super) fn draw_agents(&mut self, seed: u64) {
        let mut dice = Dice::new(seed ^ SEED);
        let is_pair = self.voters == 2 && self.silence == Silence::Fence && self.partitioned.is_empty();
        let can_fence = matches!(self.silence, Silence::Fence | Silence::Both(_));
        if !matches!(self.rules, Rules::Ours | Rules::Electors)
            || !can_fence
            || !dice.one_in(if is_pair { PAIRS_ONE_IN } else { ONE_IN })
        {
            return;
        }
        // Two fences overlap only if the first outlasts an election.
        let election = if is_pair { self.silence_max_ms * 1_000 } else { 0 };
        let switch = dice.between(100_000, 2_000_000) + 4 * election;
        let profile = AgentProfile {
            delay: dice.pick(&[0, 0, 1_500_000]).unwrap_or(0),
            slow_ppm: dice.between(0, 600_000) as u32,
            crash_ppm: dice.between(0, 800_000) as u32,
            ..AgentProfile::reliable(Span(switch / 2, switch))
        };
        self.agents = Some(profile);
        self.fence.kind = FenceKind::PowerOff;
        // The timeout must let a healthy attempt finish, as `ostrakon check` requires.
        let needed =
            profile.delay + self.fence.delay.1 + switch + self.fence.report.1 + 4 * self.slowest_cycle();
        self.fence_time_max_ms = needed / 1_000 + dice.between(1_000, 6_000);
        if is_pair {
            self.quorum_count = 1;
            self.restart_after = Some(Span(100_000, 3_000_000));
            self.fence.hang_ppm = dice.between(0, 600_000) as u32;
            self.chaos.every = Span(500_000, 4_000_000);
            self.chaos.weights[FaultKind::CrashLeader as usize] += 300;
            self.chaos_ms += PAIR_TIMEOUTS * self.fence_time_max_ms;
            self.chaos_events = self.chaos_events.saturating_mul(3);
        }
    }

    /// What agents add to a takeover: the end of the attempt before, the wait for it, and a slower fence.
    pub(super) fn agent_time(&self) -> Time {
        self.agents.map_or(0, |profile| {
            2 * self.fence_duration_max().0 + profile.delay + profile.switch.1
        })
    }
}

impl World {
    /// The switch accepts no request for this many milliseconds, and then all that still wait.
    pub fn hang_switch(&mut self, ms: u64) {
        note!(self, "switch", "hangs for {ms} ms");
        self.agents.hangs_until = self.agents.hangs_until.max(self.now + ms * 1_000);
    }

    /// Whether the agent of this host is running.
    pub fn runs_agent(&self, host: usize) -> bool {
        let mut attempts = self.agents.attempts.values();
        attempts.any(|attempt| attempt.phase == Phase::Running && self.process_on(host) == Some(attempt.by))
    }

    pub(crate) fn repair_switch(&mut self) {
        self.agents.hangs_until = 0;
        self.agents.is_repaired = true;
        if let Some(profile) = &mut self.options.agents {
            profile.slow_ppm = 0;
            profile.crash_ppm = 0;
        }
    }

    pub(crate) fn note_clock_jump(&mut self) {
        self.agents.unreliable_until = self.now + 2 * self.options.fence_duration_max().0;
    }

    /// Begins the attempt for a fence request.
    pub(crate) fn begin_attempt(&mut self, by: ProcId, victim: Ballot, profile: AgentProfile) {
        let is_first_host = self
            .process_named(victim.rid)
            .is_some_and(|proc| self.procs[proc].host == 0);
        let delay = if is_first_host { profile.delay } else { 0 };
        let limit = self.options.fence_time_max_ms * 1_000;
        let attempt = Attempt {
            by,
            victim,
            ready_at: self.hosts[self.procs[by].host].clock.local(self.now) + Duration(delay),
            deadline: self.now + limit,
            phase: Phase::Waiting,
            // A lease ends the wait for an attempt.
            is_covered: !self.options.silence.has_lease() && self.now >= self.agents.unreliable_until,
        };
        self.agents.off.remove(&self.procs[by].host);
        self.agents.count += 1;
        self.agents.attempts.insert(self.agents.count, attempt);
        self.after(limit, SimEvent::Agent(AgentStep::Timeout(self.agents.count)));
    }

    /// Starts, skips and cancels the attempts of a process after its turn.
    pub(crate) fn supervise_attempts(&mut self, process: &Process, now: Instant) {
        let Some(profile) = self.options.agents else {
            return;
        };
        for (number, attempt) in self.agents.attempts.clone() {
            if attempt.by != process.id {
                continue;
            }
            let status = match &process.mount {
                Machine::Ours(mount) if profile.follows_status => {
                    mount.fence_status(attempt.victim, attempt.ready_at)
                }
                Machine::Elector(elector) if profile.follows_status => {
                    elector.fence_status(attempt.victim, attempt.ready_at)
                }
                _ => FenceStatus::Needed,
            };
            let name = &self.procs[attempt.by].name;
            let phase = match (attempt.phase, status) {
                (Phase::Waiting, FenceStatus::Needed)
                    if attempt.ready_at <= now && self.now < attempt.deadline =>
                {
                    note!(self, name, "starts its agent for {}", attempt.victim);
                    self.start_agent(number);
                    Phase::Running
                }
                (Phase::Waiting, FenceStatus::VictimSilent | FenceStatus::Withdrawn)
                | (_, FenceStatus::Leaving) => {
                    note!(self, name, "drops its attempt for {}: {status:?}", attempt.victim);
                    self.end_attempt(number, FenceOutcome::Failed);
                    continue;
                }
                (Phase::Running, FenceStatus::Withdrawn) => {
                    note!(self, name, "cancels its agent for {}", attempt.victim);
                    Phase::Cancelled
                }
                _ => continue,
            };
            // With a crowded log, a winner fences before its seal. An elector reports the seal after the request.
            let mut own = self
                .check
                .leaders
                .values()
                .filter(|leader| leader.proc == attempt.by);
            let is_covered = attempt.is_covered && own.next_back().is_some_and(|leader| leader.sealed);
            self.agents.attempts.insert(
                number,
                Attempt {
                    phase,
                    is_covered,
                    ..attempt
                },
            );
        }
    }

    fn start_agent(&mut self, number: u64) {
        if self.dice.chance(self.options.fence.hang_ppm) {
            let ms = self.dice.between(0, 2 * self.options.fence_time_max_ms);
            self.hang_switch(ms);
        }
        let delay = self.options.fence.delay.draw(&mut self.dice);
        self.after(delay, SimEvent::Agent(AgentStep::Accept(number)));
    }

    fn end_attempt(&mut self, number: u64, outcome: FenceOutcome) {
        if let Some(Attempt { by, victim, .. }) = self.agents.attempts.remove(&number) {
            self.after(0, SimEvent::Fence(FenceStep::Report(by, victim, outcome)));
        }
    }

    /// The attempt, if its agent runs. An agent dies with its node, but does not pause with it.
    fn running_attempt(&self, number: u64) -> Option<Attempt> {
        let attempt = *self.agents.attempts.get(&number)?;
        (attempt.phase == Phase::Running && !self.procs[attempt.by].dead).then_some(attempt)
    }

    pub(crate) fn agent_step(&mut self, step: AgentStep) {
        match step {
            AgentStep::Accept(_) if self.now < self.agents.hangs_until => {
                self.at(self.agents.hangs_until, SimEvent::Agent(step));
            }
            AgentStep::Accept(number) => {
                if let Some((attempt, profile)) = self.running_attempt(number).zip(self.options.agents) {
                    self.accept_request(number, attempt, profile);
                }
            }
            AgentStep::Act(number, by, victim) => self.switch_off(number, by, victim),
            AgentStep::Exit(number, outcome) => {
                if self.running_attempt(number).is_some() {
                    self.end_attempt(number, outcome);
                }
            }
            AgentStep::Timeout(number) => match self.running_attempt(number) {
                // A paused node cannot kill its agent.
                Some(attempt) if !self.is_running(attempt.by) => {
                    self.after(PAUSED_INTERVAL, SimEvent::Agent(step))
                }
                _ => self.end_attempt(number, FenceOutcome::Failed),
            },
        }
    }

    fn accept_request(&mut self, number: u64, Attempt { by, victim, .. }: Attempt, profile: AgentProfile) {
        if self.dice.chance(self.options.fence.refuse_ppm)
            || self.has_fault(self.procs[by].host, HostFault::CannotFence)
        {
            return self.end_attempt(number, FenceOutcome::Failed);
        }
        let time = if self.dice.chance(profile.slow_ppm) {
            self.dice.between(0, 2_000 * self.options.fence_time_max_ms)
        } else {
            profile.switch.draw(&mut self.dice)
        };
        note!(self, "switch", "accepts the fence of {victim}");
        self.after(time, SimEvent::Agent(AgentStep::Act(number, by, victim)));
        if self.dice.chance(profile.crash_ppm) {
            self.crash_process(by);
        }
    }

    fn switch_off(&mut self, number: u64, by: ProcId, victim: Ballot) {
        let attempt = self.agents.attempts.get(&number).copied();
        let Some(proc) = self.process_named(victim.rid) else {
            return;
        };
        if attempt.is_none() && self.agents.is_repaired {
            return;
        }
        let host = self.procs[proc].host;
        if self.hosts[host].power
            && attempt.is_some_and(|attempt| attempt.is_covered && self.now <= attempt.deadline)
        {
            self.agents.off.insert(host);
        }
        self.fence_step(FenceStep::Act(by, victim));
        if self.agents.off.len() == self.options.voters {
            violate!(
                self,
                "the fences have left every host off, the last by that of {victim}"
            );
        }
        let outcome = if self.dice.chance(self.options.fence.false_failure_ppm) {
            FenceOutcome::Failed
        } else {
            FenceOutcome::Done
        };
        let report = self.options.fence.report.draw(&mut self.dice);
        self.after(report, SimEvent::Agent(AgentStep::Exit(number, outcome)));
    }
}
