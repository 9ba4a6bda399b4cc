//! The event loop's handle on the program. While the node leads, `Runner` starts a *supervisor* process,
//! which runs the program. It sends the supervisor each lease renewal and stop request without ever
//! blocking, and applies a backoff before restarts.

use std::fmt;
use std::io;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

use ostrakon_core::{Ballot, Duration, Instant};
use ostrakon_sys::leftovers::DiskErrors;
use ostrakon_sys::runtime::MountLock;
use rustix::net::SendFlags;

use super::monitor::RunMonitor;
use super::service::{Launch, RENEWAL_SIGNAL, STAMP_VARIABLE, StampCheck, StampOutcome};
use super::wire::{Condition, Ending, RunDeadline, SupervisorCommand};
use super::{
    OnExit, ProcessSettings, ProgramOptions, SUPERVISOR_ARGUMENT, StopKind, WITH_BLOCK_DEVICES, process,
};

/// A process that still exists this long after its kill counts as stuck in the kernel.
const STUCK_TIME: Duration = Duration::from_secs(5);

/// Under a lease, the program is asked to end when only a third of the lease is left. It is killed when a
/// tenth is left.
const WARN_DIVISOR: u64 = 3;
/// See [`WARN_DIVISOR`].
const KILL_DIVISOR: u64 = 10;

/// Shortest and longest pause before a program is started again.
const RESTART_PAUSE_MIN: Duration = Duration::from_secs(1);
/// See [`RESTART_PAUSE_MIN`].
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(30);

/// A run of this length resets the restart backoff.
const BACKOFF_RESET_TIME: Duration = Duration::from_secs(60);

/// An event of the program.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunnerEvent {
    /// The program runs under this ballot. The first value is the pid of its supervisor.
    Started(u32, Ballot),
    /// The filesystems were stamped, or one of them is refused.
    Stamp(StampOutcome),
    /// The health of the service has changed, or a check has failed again.
    Condition(Condition),
    /// The program was asked to end.
    Stopping(Ballot),
    /// The program's first process has ended.
    Ended(Ending),
    /// Other processes have outlived the first one for long, or are killed. The text says which.
    Lingering(String),
    /// No process of the program is left. The kernel now writes its cache of these devices, and
    /// unmounts them.
    Unmounting(Vec<PathBuf>),
    /// The run is over, and the check for leftovers has this result.
    Gone(End),
    /// The program could not be started, or has lost one of its filesystems. The text says why.
    Failed(String),
    /// The program runs with a restriction. Reported once.
    Limited(Limit),
}

/// A restriction under which the program runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// The program has no namespaces.
    NoNamespaces,
    /// The program has no block devices.
    NoBlockDevices,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoNamespaces => {
                "this user cannot create namespaces, so leftover processes and mounts of the program may go \
                 undetected. Run ostrakon as root, and the program with --user"
            }
            Self::NoBlockDevices => {
                "the program can neither open nor mount block devices: with --fence lease and no --watchdog, \
                 the kernel could still write to them after the lease expires. The same applies to a network \
                 filesystem: the program must not write to one"
            }
        })
    }
}

/// Result of a run of the program.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// The program ended in time, and nothing of it is left.
    InTime,
    /// The program had to be killed. None of its processes is left, but a container that it has started
    /// could still write.
    Killed,
    /// The program was killed at its stop timeout. Its filesystems are unmounted and no share is writable, so
    /// nothing that it has started can write.
    KilledAndUnmounted,
    /// Something is left, or may be left.
    Left(String),
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InTime => f.write_str("it has stopped completely"),
            Self::Killed => f.write_str(
                "it had to be killed, and something that it has started, such as a container, could still write",
            ),
            Self::KilledAndUnmounted => {
                f.write_str("it had to be killed, and its filesystems are unmounted")
            }
            Self::Left(what) => write!(f, "it has not stopped completely: {what}"),
        }
    }
}

/// One run of the program, until none of its processes is left.
struct Run {
    ballot: Ballot,
    /// Connection to the supervisor.
    socket: UnixStream,
    deadline: RunDeadline,
    since: Instant,
    /// The kill deadline, once the program was asked to stop.
    stop_by: Option<Instant>,
    /// When the processes that outlive the first one are killed, if that is before `stop_by`.
    remainder_until: Instant,
    /// No process of the program is left.
    is_over: Arc<AtomicBool>,
    /// Whether the step-down's deadline is at least `write_time_max` after the kill.
    may_wait_after_kill: Arc<AtomicBool>,
}

impl Run {
    fn limit_remainder(&mut self, until: Instant) {
        if until < self.remainder_until {
            self.remainder_until = until;
            send_command(&self.socket, SupervisorCommand::LimitRemainder(until));
        }
    }
}

pub(super) type EventSink = Arc<dyn Fn(RunnerEvent) + Send + Sync>;

/// Runs a program while its node leads.
///
/// In each event loop iteration, call [`next_event`](Self::next_event) until it returns nothing. Then
/// call [`lead`](Self::lead) or [`stop`](Self::stop).
pub struct Runner {
    options: ProgramOptions,
    process: ProcessSettings,
    /// What the next start checks on the filesystems.
    pub stamp_check: Option<StampCheck>,
    environment: Vec<(&'static str, String)>,
    /// Length of the lease, if leadership is leased.
    lease: Option<Duration>,
    /// The longest time that a write can stay in flight.
    write_time_max: Duration,
    /// The part of a step-down that is reserved for hooks and for the proof of a clean stop.
    cleanup_time: Duration,
    lock: Arc<MountLock>,
    emit: EventSink,
    events: mpsc::Receiver<RunnerEvent>,
    run: Option<Run>,
    /// Whether the disks were purged since the service began on this host.
    is_purged: Arc<AtomicBool>,
    restart_at: Instant,
    restart_pause: Duration,
}

impl Runner {
    /// `lock` is the node's lock file, and `environment` is for the program. `wake` is called when there
    /// is an event.
    pub fn new(
        options: ProgramOptions,
        lease: Option<Duration>,
        write_time_max: Duration,
        cleanup_time: Duration,
        lock: Arc<MountLock>,
        environment: Vec<(&'static str, String)>,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> Self {
        let (send, events) = mpsc::channel();
        let emit = move |event| {
            // Fails if the `Runner` was dropped.
            let _ = send.send(event);
            wake();
        };

        // A systemd unit runs outside the namespaces anyway.
        if !options.namespaces && !matches!(options.service.launch, Launch::Unit(_)) {
            emit(RunnerEvent::Limited(Limit::NoNamespaces));
        } else if !options.block_devices {
            emit(RunnerEvent::Limited(Limit::NoBlockDevices));
        }

        Self {
            options,
            process: ProcessSettings::default(),
            stamp_check: None,
            environment,
            lease,
            write_time_max,
            cleanup_time,
            lock,
            emit: Arc::new(emit),
            events,
            run: None,
            is_purged: Arc::default(),
            restart_at: Instant(0),
            restart_pause: RESTART_PAUSE_MIN,
        }
    }

    /// Applies from the next start of the program.
    pub fn set_process(&mut self, process: ProcessSettings) {
        self.process = process;
    }

    /// The next event of the program, with a reason if it is a failure. `is_left_alone` is set during
    /// maintenance, for example, and keeps failed health checks from stopping the program.
    pub fn next_event(&mut self, now: Instant, is_left_alone: bool) -> Option<(RunnerEvent, Option<String>)> {
        let is_stopping = self.run.as_ref().is_some_and(|run| run.stop_by.is_some());
        // The checks of a program that stops are meaningless.
        let counts = |event: &RunnerEvent| !is_stopping || !matches!(event, RunnerEvent::Condition(_));
        let event = self.events.try_iter().find(counts)?;

        let failure = match &event {
            RunnerEvent::Ended(ending) => self
                .handle_exit(now, self.options.stop_time(StopKind::Unplanned))
                .then(|| format!("the program ended with {ending}")),
            // Without a run, not even the supervisor could be started.
            RunnerEvent::Failed(why) => {
                (self.run.is_none() || self.handle_exit(now, Duration::ZERO)).then(|| why.clone())
            }
            RunnerEvent::Condition(Condition::Failed(why)) if !is_left_alone => {
                self.pause_before_restart(now);
                self.stop(now, Instant::NEVER, StopKind::Unplanned);
                Some(why.clone())
            }
            RunnerEvent::Gone(_) => {
                self.run = None;
                None
            }
            RunnerEvent::Started(..)
            | RunnerEvent::Stamp(_)
            | RunnerEvent::Condition(_)
            | RunnerEvent::Stopping(_)
            | RunnerEvent::Lingering(_)
            | RunnerEvent::Unmounting(_)
            | RunnerEvent::Limited(_) => None,
        };
        Some((event, failure))
    }

    /// The action when the program has failed.
    pub const fn on_exit(&self) -> OnExit {
        self.options.on_exit
    }

    /// Returns whether the exit was unrequested, and then schedules the restart. Other processes of the
    /// program may still exist, and have `stop_time` to end.
    fn handle_exit(&mut self, now: Instant, stop_time: Duration) -> bool {
        let Some(run) = &mut self.run else { return false };
        // The exit was requested, either explicitly or because the lease was about to expire.
        if run.stop_by.is_some() || now >= run.deadline.warn_at() {
            return false;
        }

        run.stop_by = Some(now + stop_time);
        run.limit_remainder(now + stop_time);
        self.pause_before_restart(now);
        true
    }

    fn pause_before_restart(&mut self, now: Instant) {
        if self
            .run
            .as_ref()
            .is_some_and(|run| now.since(run.since) >= BACKOFF_RESET_TIME)
        {
            self.restart_pause = RESTART_PAUSE_MIN;
        }

        self.restart_at = now + self.restart_pause;
        self.restart_pause = self.restart_pause.times(2).min(RESTART_PAUSE_MAX);
    }

    /// Whether a process of the program hangs in the kernel, and so cannot be killed.
    pub fn is_stuck(&self, now: Instant) -> bool {
        self.stuck_at().is_some_and(|at| now >= at)
    }

    fn stuck_at(&self) -> Option<Instant> {
        let run = self.run.as_ref()?;
        let stop_by = run.stop_by?;
        if run.is_over.load(Ordering::SeqCst) {
            return None;
        }
        Some(stop_by + STUCK_TIME)
    }

    /// Call this when the service moves to this host: another host may have written to its disks, so
    /// their caches must be purged. `has_hook` means that --on-elected runs first, and does that purge.
    pub fn begin(&self, has_hook: bool) {
        self.is_purged.store(has_hook, Ordering::SeqCst);
    }

    /// Starts the program or extends its deadline, as this host leads under `ballot` until `until`.
    pub fn lead(&mut self, now: Instant, ballot: Ballot, until: Instant) {
        let deadline = self.run_deadline(until);
        match &mut self.run {
            // The run belongs to an earlier leadership of this host, so kill it at once.
            Some(run) if run.ballot != ballot => self.stop(now, now, StopKind::Unplanned),
            // The lease nearly expired, so the supervisor has already sent the stop signal. Let the
            // program exit, and then restart it.
            Some(run) if run.stop_by.is_none() && now >= run.deadline.warn_at() => {
                self.renew(until);
                self.stop(now, Instant::NEVER, StopKind::Unplanned);
            }
            Some(_) => self.renew(until),
            // Wait out the backoff, and do not start under a lease so short that the stop signal is due.
            None if now < self.restart_at || now >= deadline.warn_at() => {}
            None => {
                if let Err(error) = self.start(now, ballot, deadline) {
                    (self.emit)(RunnerEvent::Failed(error.to_string()));
                    self.restart_at = now + self.restart_pause;
                }
            }
        }
    }

    /// Lets the program run until `until`, but not longer.
    pub fn renew(&mut self, until: Instant) {
        let deadline = self.run_deadline(until);
        if let Some(run) = self.run.as_mut().filter(|run| run.deadline != deadline) {
            run.deadline = deadline;
            send_command(&run.socket, SupervisorCommand::Deadline(deadline));
        }
    }

    fn run_deadline(&self, until: Instant) -> RunDeadline {
        match self.lease {
            None => RunDeadline {
                until,
                ..RunDeadline::ENDLESS
            },
            Some(lease) => RunDeadline {
                until,
                warn: Duration(lease.0 / WARN_DIVISOR),
                kill: Duration(lease.0 / KILL_DIVISOR),
            },
        }
    }

    /// Asks the program to stop. It is killed at `by` or after its stop timeout, whichever is earlier.
    pub fn stop(&mut self, now: Instant, by: Instant, kind: StopKind) {
        let timeout_at = now + self.options.stop_time(kind);
        let Some(run) = &mut self.run else { return };

        // The wait for the last process must leave time for a clean stop. A deposed leader has none to spare.
        run.limit_remainder(Instant(by.0.saturating_sub(self.cleanup_time.0)));

        // A killed program's writes may land for another `write_time_max`. The monitor can only prove a
        // clean stop after a kill if `by` leaves time to wait for them.
        let kill_at = run.stop_by.unwrap_or(timeout_at);
        let may_wait = by >= kill_at + self.write_time_max;
        run.may_wait_after_kill.store(may_wait, Ordering::SeqCst);

        // A repeated request can only bring the kill forward.
        let by = match run.stop_by {
            Some(before) if by >= before => return,
            Some(_) => by,
            None => {
                (self.emit)(RunnerEvent::Stopping(run.ballot));
                by.min(timeout_at)
            }
        };
        run.stop_by = Some(by);
        send_command(&run.socket, SupervisorCommand::Stop(by.since(now)));
    }

    /// Passes a signal on to the program.
    pub fn signal(&self, signal: i32) {
        if let Some(run) = &self.run {
            send_command(&run.socket, SupervisorCommand::Signal(signal));
        }
    }

    /// Asks the steward for a new stamp on the filesystems.
    pub fn renew_stamp(&self) {
        self.signal(RENEWAL_SIGNAL);
    }

    /// Whether no process of the program is left.
    pub const fn is_idle(&self) -> bool {
        self.run.is_none()
    }

    /// The latest time for the next call of [`lead`](Self::lead).
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let restart_at = self.is_idle().then_some(self.restart_at);
        restart_at.or(self.stuck_at()).filter(|&at| at > now)
    }

    fn start(&mut self, now: Instant, ballot: Ballot, deadline: RunDeadline) -> io::Result<()> {
        let (socket, theirs) = UnixStream::pair()?;
        send_command(&socket, SupervisorCommand::Deadline(deadline));

        let stop_signal = self.process.stop_signal(&self.options.service);
        let (program, signal) = self.options.service.command(&self.options.command, stop_signal);
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("ostrakon")
            .arg(SUPERVISOR_ARGUMENT)
            .arg(self.lock.supervisor_lock())
            .arg(if self.options.block_devices {
                WITH_BLOCK_DEVICES
            } else {
                "none"
            })
            .arg(self.options.read_only_shares.argument())
            .arg(signal.to_string())
            .args(program)
            .env_clear()
            .envs(ostrakon_sys::environment::inherited_environment())
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .envs(self.options.service.variable())
            .envs(
                self.stamp_check
                    .iter()
                    .map(|check| (STAMP_VARIABLE, check.to_json())),
            )
            .env(process::VARIABLE, self.process.to_json())
            .env("OSTRAKON_DEVICE", &self.options.device)
            .env("OSTRAKON_TERM", ballot.term.0.to_string())
            .stdin(Stdio::from(std::os::fd::OwnedFd::from(theirs)))
            .process_group(0);

        let is_over = Arc::new(AtomicBool::new(false));
        let may_wait_after_kill = Arc::new(AtomicBool::new(false));
        let monitor = RunMonitor {
            may_wait_after_kill: Arc::clone(&may_wait_after_kill),
            is_over: Arc::clone(&is_over),
            options: self.options.clone(),
            stop_signal: stop_signal.signal(),
            write_time_max: self.write_time_max,
            socket: socket.try_clone()?,
            ballot,
            is_purged: Arc::clone(&self.is_purged),
            lock: Arc::clone(&self.lock),
            disk_errors: self.options.block_devices.then(DiskErrors::watch),
            emit: Arc::clone(&self.emit),
        };
        std::thread::Builder::new()
            .name("ostrakon-program".to_owned())
            .spawn(move || monitor.run(command))?;

        self.run = Some(Run {
            ballot,
            socket,
            deadline,
            since: now,
            stop_by: None,
            remainder_until: Instant::NEVER,
            is_over,
            may_wait_after_kill,
        });
        Ok(())
    }
}

impl Drop for Runner {
    /// The supervisor notices that the connection is closed, and kills what is left.
    fn drop(&mut self) {
        if let Some(run) = &self.run {
            let _ = run.socket.shutdown(std::net::Shutdown::Both);
        }
    }
}

/// Sends a command without blocking. It is lost if the supervisor is frozen and its buffer is full. A
/// lost lease renewal is safe, because the supervisor then enforces an earlier deadline.
pub(super) fn send_command(socket: &UnixStream, order: SupervisorCommand) {
    let line = format!("{order}\n");
    let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
    let _ = rustix::net::send(socket, line.as_bytes(), flags);
}

#[cfg(test)]
mod tests {
    use ostrakon_core::bounds::DEPOSED_TIME;
    use ostrakon_core::{Rid, Term, VolumeId};
    use ostrakon_sys::runtime::RuntimeDir;

    use super::*;
    use crate::service::{Health, Service};

    const CLEANUP_TIME: Duration = Duration::from_secs(10);

    fn runner(folder: &std::path::Path) -> Runner {
        let lock = RuntimeDir::at(folder).lock(VolumeId([1; 16]), Rid::new(1).unwrap());
        let options = ProgramOptions {
            has_deposed_hook: false,
            command: vec!["true".into()],
            service: Service {
                filesystems: Vec::new(),
                addresses: Vec::new(),
                launch: Launch::Exec,
                user: None,
                stop_signal: crate::StopSignal::Term,
                stop_time: std::time::Duration::ZERO,
                unplanned_stop_time: std::time::Duration::ZERO,
                health: Health::default(),
            },
            on_exit: OnExit::Resign,
            device: "/dev/null".into(),
            block_devices: true,
            read_only_shares: crate::ReadOnlyShares::None,
            namespaces: true,
            disks: ostrakon_sys::leftovers::Disks::All,
        };
        let lock = Arc::new(lock.unwrap());
        Runner::new(
            options,
            None,
            Duration::ZERO,
            CLEANUP_TIME,
            lock,
            Vec::new(),
            Arc::new(|| ()),
        )
    }

    #[test]
    fn wait_for_the_last_process_leaves_time_for_the_cleanup() {
        let folder = tempfile::tempdir().unwrap();
        let mut runner = runner(folder.path());
        let (socket, supervisor) = UnixStream::pair().unwrap();
        let now = Instant(100_000_000);
        runner.run = Some(Run {
            ballot: Ballot {
                term: Term(1),
                rid: Rid::new(1).unwrap(),
            },
            socket,
            deadline: RunDeadline::ENDLESS,
            since: now,
            stop_by: None,
            remainder_until: Instant::NEVER,
            is_over: Arc::default(),
            may_wait_after_kill: Arc::default(),
        });

        // A switchover, during which another host deposes this one.
        let stop_time = Duration::from_secs(90);
        runner.stop(now, now + stop_time + CLEANUP_TIME, StopKind::Planned);
        runner.stop(now, now + DEPOSED_TIME, StopKind::Planned);
        drop(runner);

        let limits: Vec<_> = io::read_to_string(supervisor)
            .unwrap()
            .lines()
            .filter_map(|line| match line.parse() {
                Ok(SupervisorCommand::LimitRemainder(until)) => Some(until.since(now)),
                _ => None,
            })
            .collect();
        assert_eq!(limits, [stop_time, Duration::ZERO]);
    }

    #[test]
    fn supervisor_start_failure_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let mut runner = runner(folder.path());
        let failed = RunnerEvent::Failed("no thread".to_owned());
        (runner.emit)(failed.clone());
        assert_eq!(
            runner.next_event(Instant(1), false),
            Some((failed, Some("no thread".to_owned())))
        );
    }
}
