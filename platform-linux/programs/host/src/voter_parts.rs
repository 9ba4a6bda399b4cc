//! What only a voter's event loop has: the fencer, the mirror, the guard, and the hooks and the program.
//!
//! The daemon's plain client has these parts too, because it runs hooks. An `EmbeddedClient` lacks them, so the
//! gateway does not link their code. W is the longest time that a write can stay in flight.

use std::io;
use std::sync::Arc;

use ostrakon_core::platform::earliest;
use ostrakon_core::{
    Config, Duration, Eagerness, FenceOutcome, Instant, Leadership, Memory, Mount, Remains, Service,
};
use ostrakon_fence::{FenceConfig, Fenceability, Fencer, How, Trial};
use ostrakon_linux_shim::clock;
use ostrakon_supervisor::{ProgramOptions, Runner, StopKind};
use ostrakon_sys::runtime::Note;

use super::fence_log::FenceLog;
use super::hooks::environment;
use super::leader_tasks::{LeaderTasks, MountRequest};
use super::mirror::MirrorDriver;
use super::rejoin::Rejoin;
use super::system::{DISK, System};
use super::waits::WaitReporter;
use super::{BootWait, Guard, HookCommands, Hooks, HostEvent, Notice, Order};

/// How long a forced unmount waits for the killed program and fence agent to exit. After that, the supervisor
/// process continues alone.
const KILLED_TIME: Duration = Duration::from_secs(1);

/// How long a voter whose replica cannot lead waits for a leader to accept its leave request.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct VoterParts {
    /// Replaces the `System`'s pool for a voter with a replica.
    pub(super) mirror: Option<MirrorDriver>,
    /// Since when that voter has been trying to leave while it has no leader and cannot lead itself.
    pub(super) leaderless_since: Option<Instant>,
    pub(super) fencer: Option<Fencer>,
    pub(super) fence_log: FenceLog,
    pub(super) boot_wait: Option<BootWait>,
    /// The periodic self-test of the fence agents.
    pub(super) fence_self_test: Option<Trial>,
    pub(super) tasks: LeaderTasks,
    pub(super) write_time_max: Duration,
    /// The longest W of all voters, as far as this host knows.
    pub(super) longest_write_time: Duration,
    /// The most recently fenced leader may still have a write in flight.
    pub(super) awaits_drain: bool,
    /// Until then, a former leader looks for its successor at short intervals.
    pub(super) expects_successor_until: Instant,
    pub(super) rejoin: Rejoin,
    pub(super) guard: Option<Guard>,
    /// When the lease expires. The loop wakes up at that time.
    pub(super) lease_until: Option<Instant>,
    /// Until when the mount waits for a program that was killed by force.
    pub(super) kill_deadline: Instant,
    /// Replaces core's `step_down_time` in a planned stop.
    pub(super) planned_step_down_time: Duration,
    /// A hook, the program or the `ServicePolicy` has changed, so the mount must be polled at once.
    pub(super) program_changed: bool,
    /// `LeaderTasks` has asked to give up the leadership.
    pub(super) resigns: bool,
    /// See [`Steering::delays_unmount`](super::Steering::delays_unmount).
    pub(super) delays_unmount: bool,
    pub(super) waits: WaitReporter,
}

impl VoterParts {
    /// Starts the threads of the hooks and the fences, and extends the step-down time in `config`.
    pub(super) fn start(
        system: &System,
        config: &mut Config,
        fence_config: Option<FenceConfig>,
        hooks: HookCommands,
        program: Option<ProgramOptions>,
        boot_wait: Option<BootWait>,
    ) -> io::Result<Self> {
        let environment = environment(config, &fence_config);
        // This file exists while --on-deposed is due, so that a successor on this host can run the command if
        // this node is killed.
        let hooked = fence_config
            .as_ref()
            .filter(|fence_config| fence_config.on_deposed.is_some());
        let hooked = hooked.map(|fence_config| {
            fence_config
                .runtime
                .hooked(fence_config.volume, fence_config.own.ballot.rid)
        });

        let write_time_max = config.write_time_max;
        // Extend the step-down time by the program's stop timeout, plus W each for the last write of the
        // program and of --on-deposed. The base time covers hooks and the exit of killed processes.
        let writers = u64::from(program.is_some()) + u64::from(hooks.deposed.is_some());
        let base_time = config.step_down_time + write_time_max.times(writers);
        let step_down_time = |kind| {
            let stop_time = program.as_ref().map(|program| program.stop_time(kind));
            base_time + stop_time.unwrap_or(Duration::ZERO)
        };
        let planned_step_down_time = step_down_time(StopKind::Planned);
        config.step_down_time = step_down_time(StopKind::Unplanned);

        // The program and the hook may leave writes in the kernel, which a stop or a fence must find.
        if writers > 0 {
            hooks.disks.remember(&hooks.volume);
            if let Some(lock) = &system.device.lock {
                lock.set_note(Note::HasService, true);
            }
        }

        let woken = Arc::clone(&system.wake);
        let hooks = Hooks::start(hooks, environment.clone(), hooked, write_time_max, woken)?;

        let lease = config.voter.and_then(|voter| voter.lease);
        let runner = program.zip(system.device.lock.clone()).map(|(program, lock)| {
            Runner::new(
                program,
                lease,
                write_time_max,
                base_time,
                lock,
                environment,
                Arc::clone(&system.wake),
            )
        });

        if let Some(reservation) = fence_config
            .as_ref()
            .and_then(|fence_config| fence_config.reservation.as_ref())
        {
            reservation.watch(Arc::clone(&system.wake))?;
        }

        Ok(Self {
            mirror: None,
            leaderless_since: None,
            fence_self_test: fence_config
                .clone()
                .map(|fence_config| Trial::new(fence_config, Arc::clone(&system.wake))),
            fencer: fence_config.map(|fence_config| Fencer::of_node(fence_config, Arc::clone(&system.wake))),
            fence_log: FenceLog::default(),
            boot_wait,
            tasks: LeaderTasks::new(hooks, runner),
            write_time_max,
            longest_write_time: write_time_max,
            awaits_drain: false,
            expects_successor_until: Instant(0),
            rejoin: Rejoin::default(),
            guard: system.device.guard.clone(),
            lease_until: None,
            kill_deadline: Instant(0),
            planned_step_down_time,
            program_changed: false,
            resigns: false,
            delays_unmount: false,
            waits: WaitReporter::default(),
        })
    }

    /// Delivers all pending input to the mount.
    pub(super) fn take_input<M: Memory, S: Service>(&mut self, system: &mut System, mount: &mut Mount<M, S>) {
        self.apply_commands(system, mount);
        system.take_disk(mount, |error| {
            if let Some(fencer) = &self.fencer {
                fencer.note_disk_error(error);
            }
        });
        if let Some(mirror) = &mut self.mirror {
            mirror.take_input(mount);
        }
        self.take_fences(system, mount);
        system.net.turn(clock::now(), mount);
    }

    /// Passes resignations and unmount commands to core. Forces an unmount that cannot finish cleanly.
    fn apply_commands<M: Memory, S: Service>(&mut self, system: &mut System, mount: &mut Mount<M, S>) {
        let now = clock::now();
        if std::mem::take(&mut self.resigns) {
            mount.resign(now);
        }

        if system.device_is_gone && !self.tasks.is_active() {
            // The kernel may recreate the device at the same path, but our descriptor refers to the old one.
            mount.force();
        }
        if self.rejoins_at(system).is_some_and(|at| at <= now) {
            mount.force();
        }

        let is_leaderless = system.applied_command == Order::Unmount && mount.connected_to().is_none();
        let is_leaderless = is_leaderless && self.mirror.as_ref().is_some_and(MirrorDriver::cannot_lead);
        self.leaderless_since = is_leaderless.then(|| self.leaderless_since.unwrap_or(now));
        if self
            .leaderless_since
            .is_some_and(|since| now.since(since) >= LEAVE_TIMEOUT)
        {
            mount.force();
        }

        let Some(command) = system.new_order() else {
            return;
        };
        match command {
            Order::Stay => {}
            Order::Unmount => {
                // An early return leaves the order unapplied, so the next iteration tries it again.
                if self.delays_unmount {
                    return;
                }
                if let Some(mirror) = &mut self.mirror
                    && !mirror.request_shutdown()
                {
                    return;
                }

                self.tasks.step_down = StopKind::Planned;
                mount.unmount_within(now, self.planned_step_down_time);
            }
            Order::Force => {
                mount.force();
                self.kill_deadline = now + KILLED_TIME;
                self.tasks.kill(now);
            }
        }
        system.applied_command = command;
    }

    /// Resigns because an operator has asked for a switchover.
    pub(super) fn switch_over<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        self.tasks.step_down = StopKind::Planned;
        mount.resign_within(clock::now(), self.planned_step_down_time);
        self.program_changed = true;
    }

    /// The only place that sets the eagerness: the extension's choice, unless the last leader may still be booting.
    pub(super) fn apply_eagerness<M: Memory, S: Service>(
        &mut self,
        mount: &mut Mount<M, S>,
        chosen: Option<Eagerness>,
    ) {
        let now = clock::now();
        if let Some(wait) = self.boot_wait.take_if(|wait| wait.is_over(now, mount)) {
            wait.end(mount);
        } else if let Some(wait) = &self.boot_wait {
            wait.hold(mount);
        }

        let only_follows = self.boot_wait.as_ref().is_some_and(|wait| wait.only_follows(now));
        mount.set_eagerness(if only_follows {
            Eagerness::Unwilling
        } else {
            chosen.unwrap_or(Eagerness::Usual)
        });
    }

    pub(super) fn seek_successor<M: Memory, S: Service>(&self, system: &System, mount: &mut Mount<M, S>) {
        if mount.connected_to().is_some() || system.applied_command != Order::Stay {
            return;
        }

        let now = clock::now();
        if now < self.expects_successor_until {
            mount.expect_server(now);
        }
    }

    /// After a lost reservation key: when to force the unmount, so that the node can register again.
    fn rejoins_at(&self, system: &System) -> Option<Instant> {
        let may_end =
            system.applied_command == Order::Stay && !self.tasks.is_active() && system.ended.is_none();
        if may_end { self.rejoin.deadline() } else { None }
    }

    fn take_fences<M: Memory, S: Service>(&mut self, system: &mut System, mount: &mut Mount<M, S>) {
        let has_leader = mount.connected_to().is_some();
        let self_test = self.fence_self_test.iter_mut();
        for change in self_test.flat_map(|trial| trial.poll(clock::now(), has_leader)) {
            system.pending_events.push(HostEvent::Notice(match change {
                Fenceability::Restored => Notice::Fenceable,
                Fenceability::NotInMap(line) => Notice::NotInMap(line),
                Fenceability::Failing(why) => Notice::NotFenceable(why),
                Fenceability::Unanswered(why) => Notice::FenceSelfTest(why),
            }));
        }

        while let Some(what) = self.fencer.as_ref().and_then(Fencer::next_forgotten) {
            system
                .pending_events
                .push(HostEvent::Notice(Notice::FenceForgotten(what)));
        }

        let lost = self.fencer.as_ref().and_then(Fencer::lost_registration);
        if let Some(why) = lost
            && system.applied_command == Order::Stay
            && self.rejoin.begin(clock::now())
        {
            system
                .pending_events
                .push(HostEvent::Notice(Notice::Unregistered(why.to_owned())));
            mount.unmount(clock::now());
        }

        while let Some(report) = self.fencer.as_mut().and_then(Fencer::next_report) {
            let now = clock::now();
            let outcome = match report.how {
                // These waited only for our own W, so let core wait for the longest W of all voters.
                Some(How::DeadProcess | How::EarlierBoot)
                    if self.longest_write_time > self.write_time_max =>
                {
                    FenceOutcome::Done
                }
                _ => report.outcome(),
            };
            mount.handle_fence(now, report.victim, outcome);
            self.awaits_drain |= outcome == FenceOutcome::Done;
            system
                .pending_events
                .push(HostEvent::Notice(Notice::Fence(report)));
        }
    }

    /// Forwards signals and the leadership state to `LeaderTasks`. Once a step-down is complete, returns
    /// whether it has leftovers.
    pub(super) fn follow(
        &mut self,
        system: &mut System,
        now: Instant,
        leadership: Leadership,
    ) -> Option<Remains> {
        for signal in system.orders.take_signals() {
            self.tasks.signal(signal);
        }

        let output = self.tasks.step(now, leadership);
        self.program_changed = !output.notices.is_empty();
        system
            .pending_events
            .extend(output.notices.into_iter().map(HostEvent::Notice));

        match output.request {
            Some(MountRequest::Resign) => self.resigns = true,
            Some(MountRequest::Leave) => system.orders.leave_unrequested(),
            None => {}
        }
        output.remains
    }

    /// Whether a mount that has ended must not be dropped yet.
    pub(super) fn delays_end(&self, system: &System) -> bool {
        // `kill_deadline` is in the past unless an unmount was forced.
        // A forced unmount waits briefly for the killed program, but not for a hung device. The lock is
        // released after the last I/O.
        let may_run_agent = self.fencer.as_ref().is_some_and(Fencer::may_run_agent);
        if (!self.tasks.is_program_gone() || may_run_agent) && clock::now() < self.kill_deadline {
            return true;
        }

        // A service manager kills what this process leaves behind, and the fenced host would then stay off.
        let is_rebooting_victim = self.fencer.as_ref().is_some_and(Fencer::is_rebooting);
        let is_needed_by_peer = self.mirror.as_ref().is_some_and(MirrorDriver::is_needed_by_peer);
        system.applied_command == Order::Unmount && (is_rebooting_victim || is_needed_by_peer)
    }

    /// Submits the mirror's requests of this iteration. Returns when these parts need the next one.
    pub(super) fn begin_wait(&mut self, system: &System) -> Option<Instant> {
        let mirror = self
            .mirror
            .as_mut()
            .map(|mirror| mirror.begin_wait(system.poll.registry(), DISK));

        let now = clock::now();
        if std::mem::take(&mut self.program_changed) || self.resigns {
            return Some(now);
        }

        earliest(&[
            mirror,
            self.tasks.next_deadline(now),
            if self.fence_log.is_waiting() {
                None
            } else {
                self.waits.next_deadline()
            },
            self.boot_wait.as_ref().and_then(|wait| wait.next_deadline(now)),
            self.rejoins_at(system),
            self.lease_until,
            Some(self.kill_deadline).filter(|&at| at > now),
        ])
    }
}
