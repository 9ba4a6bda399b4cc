//! Sequences what a leader runs: the --on-elected hook, the program, and after that the --on-deposed hook.
//!
//! The event loop calls `step` with core's current `Leadership`. On a step-down, core learns whether
//! anything may still be running (`Remains`). If so, there is no clean stop, and the successor must
//! fence.

use ostrakon_core::{Ballot, Instant, Leadership, Remains};
use ostrakon_supervisor::{End, Ending, OnExit, Runner, RunnerEvent, StopKind};
use ostrakon_sys::output_buffers::OutputBufferGuard;

use super::{HookReport, Hooks, Notice, Occasion, ServicePolicy};

/// The exit status reported for a program that could not start, or failed a check.
const FAILURE_EXIT: Ending = Ending::Code(1);

/// The current step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Nothing runs.
    Idle,
    /// The --on-elected hook is running, or the marker that --on-deposed is due is being written.
    Elected(Ballot),
    /// The program runs, if there is one.
    Leading(Ballot),
    /// The --on-deposed command runs.
    Deposed(Ballot),
}

/// Starts the hooks and the program when this host leads, and stops them when it steps down.
pub(super) struct LeaderTasks {
    hooks: Hooks,
    pub(super) runner: Option<Runner>,
    stage: Stage,
    /// While a stop is in progress, enlarges a full stdout or stderr so that logging cannot block the stop.
    output_expander: Option<OutputBufferGuard>,
    /// Whether to run, keep or stop the service while this host leads.
    pub(super) policy: ServicePolicy,
    /// The cause of the step-down, if one is in progress.
    pub(super) step_down: StopKind,
    /// Whether the last leadership has leftovers.
    remains: Remains,
    /// Nothing more is started under this ballot, because something failed or has ended.
    abandoned_ballot: Option<Ballot>,
    /// Whether a leftover may stay active indefinitely. Never reset.
    has_lasting_leftover: bool,
    /// How the program failed, if this host leaves for that reason.
    ending: Option<Ending>,
}

/// A request to core: give up the leadership, or leave the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MountRequest {
    Resign,
    Leave,
}

/// The output of one `step`: events to report, and requests to core.
#[derive(Default)]
pub(super) struct StepOutput {
    pub(super) notices: Vec<Notice>,
    pub(super) request: Option<MountRequest>,
    /// The response to a step-down, once everything has stopped.
    pub(super) remains: Option<Remains>,
}

impl LeaderTasks {
    pub(super) const fn new(hooks: Hooks, runner: Option<Runner>) -> Self {
        Self {
            hooks,
            runner,
            stage: Stage::Idle,
            output_expander: None,
            policy: ServicePolicy::Run,
            step_down: StopKind::Unplanned,
            remains: Remains::Nothing,
            abandoned_ballot: None,
            has_lasting_leftover: false,
            ending: None,
        }
    }

    /// Whether anything is to run while this host leads.
    pub(super) const fn has_tasks(&self) -> bool {
        self.runner.is_some() || self.hooks.command(Occasion::Elected).is_some()
    }

    /// Handles finished hooks and program events, and then starts or stops what `leadership` asks for.
    pub(super) fn step(&mut self, now: Instant, leadership: Leadership) -> StepOutput {
        let mut output = StepOutput::default();
        while let Some(report) = self.hooks.next_report() {
            if report.error.is_some() || self.hooks.command(report.occasion).is_some() {
                output.notices.push(Notice::Hook(report.clone()));
            }
            self.hook_ended(&report, &mut output);
        }

        let mut stops = matches!(leadership, Leadership::StepDown { .. });
        let is_left_alone = self.policy == ServicePolicy::Keep;
        while let Some(runner) = &mut self.runner
            && let Some((event, failure)) = runner.next_event(now, is_left_alone)
        {
            let on_exit = runner.on_exit();

            if matches!(event, RunnerEvent::Started(..)) {
                self.output_expander = None;
            }
            stops |= failure.is_some() || matches!(event, RunnerEvent::Stopping(_));
            if matches!(event, RunnerEvent::Started { .. }) && !self.has_lasting_leftover {
                self.remains = Remains::Nothing;
            }

            if let RunnerEvent::Gone(end) = &event
                && matches!(end, End::Killed | End::Left(_))
            {
                self.remains = Remains::Something;
                // A killed program is gone, so the next start clears `remains`. Any other leftover may stay.
                self.has_lasting_leftover |= *end != End::Killed;
            }
            if matches!(event, RunnerEvent::Gone(End::Left(_))) {
                self.give_up(MountRequest::Resign, &mut output);
            }

            if failure.is_some() && on_exit == OnExit::Leave && !is_left_alone {
                self.ending.get_or_insert(match event {
                    RunnerEvent::Ended(ending) => ending,
                    _ => FAILURE_EXIT,
                });
            }

            output.notices.push(Notice::Program(event));
            if let Some(why) = failure {
                self.fail(why, on_exit, &mut output);
            }
        }

        if self.abandoned_ballot != self.ballot()
            && self.runner.as_ref().is_some_and(|runner| runner.is_stuck(now))
        {
            self.give_up(MountRequest::Resign, &mut output);
        }

        while self.advance(now, leadership) {}
        self.output_expander = match self.stage {
            Stage::Idle => None,
            Stage::Elected(_) | Stage::Leading(_) if !stops => self.output_expander.take(),
            _ => self.output_expander.take().or_else(OutputBufferGuard::start),
        };

        if let (Stage::Idle, Leadership::StepDown { until, .. }) = (self.stage, leadership) {
            // A program that was killed at lease expiry did not stop cleanly. But reporting that would
            // end the mount, and the next lease renewal may still succeed. So hold it back while the
            // lease is expired.
            let only_killed = self.remains == Remains::Something && !self.has_lasting_leftover;
            output.remains = (!only_killed || now < until).then_some(self.remains);
        }
        output
    }

    /// Starts nothing more under this ballot.
    fn give_up(&mut self, request: MountRequest, output: &mut StepOutput) {
        // A request to leave takes precedence over a resignation in the same step.
        if output.request != Some(MountRequest::Leave) {
            output.request = Some(request);
        }
        self.abandoned_ballot = self.ballot();
    }

    /// Reports a service failure, and applies the `on_exit` policy. Does nothing under `ServicePolicy::Keep`.
    fn fail(&mut self, why: String, on_exit: OnExit, output: &mut StepOutput) {
        if self.policy == ServicePolicy::Keep {
            return;
        }

        output.notices.push(Notice::ServiceFailed(why));
        match on_exit {
            OnExit::Resign => self.give_up(MountRequest::Resign, output),
            OnExit::Leave => self.give_up(MountRequest::Leave, output),
            OnExit::Restart => {}
        }
    }

    fn hook_ended(&mut self, report: &HookReport, output: &mut StepOutput) {
        match (report.occasion, self.stage) {
            (Occasion::Elected, Stage::Elected(ballot)) => {
                if let Some(error) = &report.error {
                    self.fail(format!("--on-elected failed: {error}"), OnExit::Resign, output);
                }
                self.stage = Stage::Leading(ballot);
            }
            (Occasion::Deposed, Stage::Deposed(_)) => {
                if report.error.is_some() {
                    self.remains = Remains::Something;
                    self.has_lasting_leftover = true;
                    // This host may still lead, if only its service was stopped.
                    self.give_up(MountRequest::Resign, output);
                }
                self.stage = Stage::Idle;
            }
            _ => {}
        }
    }

    /// Moves to the next stage if possible, and returns whether it did. A running hook is never
    /// interrupted, and --on-deposed starts only after the program is gone.
    fn advance(&mut self, now: Instant, leadership: Leadership) -> bool {
        let may_run = match self.policy {
            ServicePolicy::Run => true,
            ServicePolicy::Keep => !self.is_program_gone(),
            ServicePolicy::Stop(_) => false,
        };
        let lead = match leadership {
            Leadership::Lead { ballot, until } if may_run && self.abandoned_ballot != Some(ballot) => {
                Some((ballot, until))
            }
            _ => None,
        };

        let next = match (self.stage, lead) {
            (Stage::Idle, Some((ballot, _))) => {
                debug_assert!(
                    self.is_program_gone(),
                    "a leadership starts only after the last program is gone"
                );

                if !self.has_lasting_leftover {
                    self.remains = Remains::Nothing;
                }
                self.step_down = StopKind::Unplanned;
                if let Some(runner) = &self.runner {
                    runner.begin(self.hooks.command(Occasion::Elected).is_some());
                }

                if self.hooks.begin(Occasion::Elected, ballot) {
                    Stage::Elected(ballot)
                } else {
                    Stage::Leading(ballot)
                }
            }
            (Stage::Leading(ballot), Some((leads, until))) if leads == ballot => {
                if let Some(runner) = &mut self.runner {
                    runner.lead(now, ballot, until);
                }
                return false;
            }
            (Stage::Leading(ballot), _) => {
                // Without this leadership, the service must stop at once.
                let (by, until) = match leadership {
                    Leadership::StepDown { by, until, .. } => (by, until),
                    Leadership::Lead { ballot: leads, until } if leads == ballot => (Instant::NEVER, until),
                    Leadership::Lead { .. } | Leadership::None => (now, now),
                };
                let kind = match (leadership, self.policy) {
                    (Leadership::Lead { .. }, ServicePolicy::Stop(kind)) => kind,
                    _ => self.step_down,
                };

                if let Some(runner) = self.runner.as_mut().filter(|runner| !runner.is_idle()) {
                    runner.renew(until);
                    runner.stop(now, by, kind);
                    return false;
                }

                if self.hooks.begin(Occasion::Deposed, ballot) {
                    Stage::Deposed(ballot)
                } else {
                    Stage::Idle
                }
            }
            (Stage::Idle, None) | (Stage::Elected(_) | Stage::Deposed(_), _) => return false,
        };

        self.stage = next;
        true
    }

    const fn ballot(&self) -> Option<Ballot> {
        match self.stage {
            Stage::Idle => None,
            Stage::Elected(ballot) | Stage::Leading(ballot) | Stage::Deposed(ballot) => Some(ballot),
        }
    }

    /// Queues the --on-connected hook for a new connection to this leader.
    pub(super) fn connected(&mut self, server: Ballot) {
        self.hooks.begin(Occasion::Connected, server);
    }

    /// Kills the program, for a forced unmount.
    pub(super) fn kill(&mut self, now: Instant) {
        if let Some(runner) = &mut self.runner {
            runner.stop(now, now, StopKind::Unplanned);
        }
    }

    pub(super) fn signal(&self, signal: i32) {
        if let Some(runner) = &self.runner {
            runner.signal(signal);
        }
    }

    /// Whether anything runs, or may run, because this host leads or led.
    pub(super) fn is_active(&self) -> bool {
        self.has_lasting_leftover || self.stage != Stage::Idle
    }

    /// The hook that runs now, and holds up everything else.
    pub(super) const fn hook(&self) -> Option<Occasion> {
        match self.stage {
            Stage::Elected(_) => Some(Occasion::Elected),
            Stage::Deposed(_) => Some(Occasion::Deposed),
            Stage::Idle | Stage::Leading(_) => None,
        }
    }

    /// Whether no process of the program is left.
    pub(super) fn is_program_gone(&self) -> bool {
        self.runner.as_ref().is_none_or(Runner::is_idle)
    }

    /// How the program ended, if this host leaves for that reason.
    pub(super) const fn program_ending(&self) -> Option<Ending> {
        self.ending
    }

    /// The latest time for the next call of [`step`](Self::step).
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.stage {
            Stage::Leading(_) => self.runner.as_ref()?.next_deadline(now),
            Stage::Idle | Stage::Elected(_) | Stage::Deposed(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ostrakon_core::{Duration, Rid, Term};

    use super::*;
    use crate::HookCommands;

    /// A lease runs out, `--on-deposed` fails, and the host leads again. The next `--on-deposed`
    /// finds nothing to do.
    #[test]
    fn failed_cleanup_is_remembered_across_terms() {
        let folder = tempfile::tempdir().unwrap();
        let first = folder.path().join("first");
        let commands = HookCommands {
            elected: Some("true".to_owned()),
            deposed: Some(format!("test -e {0} || {{ touch {0}; false; }}", first.display())),
            ..HookCommands::default()
        };
        let hooks = Hooks::start(commands, Vec::new(), None, Duration::ZERO, Arc::new(|| ())).unwrap();
        let mut duties = LeaderTasks::new(hooks, None);
        let now = Instant(1);
        let until = Instant(1_000_000);
        let mut follow = |leadership, stage| {
            let begun = std::time::Instant::now();
            loop {
                let told = duties.step(now, leadership);
                if duties.stage == stage {
                    return told.remains;
                }
                assert!(begun.elapsed().as_secs() < 20, "{:?}", duties.stage);
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        };
        for term in [Term(1), Term(2)] {
            let ballot = Ballot {
                term,
                rid: Rid::new(1).unwrap(),
            };
            follow(Leadership::Lead { ballot, until }, Stage::Leading(ballot));
            let step_down = Leadership::StepDown {
                ballot,
                by: until,
                until,
            };
            assert_eq!(follow(step_down, Stage::Idle), Some(Remains::Something));
        }
    }
}
