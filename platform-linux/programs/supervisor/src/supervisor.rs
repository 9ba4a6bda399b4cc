//! The supervisor: the parent process of the user's program, started by the node for each run. It
//! executes the node's commands, and kills the program before the leader's lease expires, even if the
//! node is frozen.
//!
//! Where permitted, it is pid 1 of a pid namespace, so nothing in there outlives it. Otherwise it adopts
//! the program's orphans as a *subreaper*, and kills its children until none is left.
//!
//! The program has ended when its last process has. Those that outlive the first one are its *remainder*, which
//! [`super::stop`] asks to end. A kill of only the remainder counts as an end in time.
//!
//! The program of `ostrakon lock` has such a supervisor too, which is always a subreaper.
//!
//! A hostile program can stall the supervisor with long mount tables, many children or kernel locks. So
//! in a namespace, a second thread does nothing but enforce the kill deadline.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ostrakon_core::{Duration, Instant};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::leftovers::claims::{BUSY_INTERVAL, BUSY_TIME};
use ostrakon_sys::{kernel, leftovers, memory_lock, mounted, processes, runtime};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus};
use rustix::thread::ClockId;
use signal_hook::consts;

use super::job::{Job, JobRemainder};
use super::namespace::{self, Mounts};
use super::shares::{ReadOnlyShares, ShareGuard};
use super::stop::{self, SCAN_INTERVAL, Stop, WaitNotice};
use super::wire::{Ending, Lines, Report, RunDeadline, SupervisorCommand};
use super::{ProcessSettings, service};

/// Exit code of the supervisor: the program ended in time.
pub(super) const IN_TIME: u8 = 0;

/// Exit code: the program had to be killed.
pub(super) const KILLED: u8 = 3;

/// Exit code: the program may have mounted something that the supervisor has not seen.
pub(super) const UNSEEN_MOUNTS: u8 = 4;

/// Exit code: a device that the program opened is still open.
pub(super) const STILL_OPEN: u8 = 5;

/// Like `KILLED`, but the program's mounts were tracked, and it saw no writable share (network filesystem).
pub(super) const KILLED_WITHOUT_SHARES: u8 = 6;

/// Pause between two rounds of killing. A killed process needs about this long to end.
const KILL_PAUSE: Duration = Duration::from_millis(1);

/// The same for a process that withstands the kill, such as one of another user.
const KILL_PAUSE_MAX: Duration = Duration::from_millis(100);

/// How often the thread that kills checks whether the time of the kill has changed.
const KILL_CHECK: Duration = Duration::from_millis(200);

/// Longest wait if nothing is due.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The longest wait while the program of a lock runs. It is short, so that a resume from suspend is noticed.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(100);

/// Negative if the kernel is to kill other processes first when memory runs out.
const OOM_SCORE: &str = "/proc/self/oom_score_adj";

/// Signals that the supervisor ignores, because only the node may end it.
const IGNORED_SIGNALS: [i32; 6] = [
    consts::SIGTERM,
    consts::SIGINT,
    consts::SIGHUP,
    consts::SIGQUIT,
    consts::SIGUSR1,
    consts::SIGUSR2,
];

/// What the program is.
pub(super) enum Mode<'a> {
    /// A leader's service, which is confined. Stdin is the socket to the node.
    Service {
        /// The file that the supervisor locks, so that the node counts as alive until it has exited.
        lock: &'a Path,
        /// Whether the program may open and mount block devices.
        block_devices: bool,
        read_only_shares: ReadOnlyShares,
        /// Asks the program to end.
        signal: Signal,
    },
    /// The holder of a lock, which runs as if it were started directly. This is the socket to `ostrakon lock`.
    Lock(OwnedFd),
}

/// How far the program has got.
enum Phase {
    NotStarted,
    /// The first process runs.
    Running(Program),
    /// The first process has ended in time.
    Remainder(Remainder),
    /// The first process has reached its kill time.
    Killed,
}

enum Program {
    /// A service that is only a program.
    Bare(Stop),
    /// The steward writes the exit code of the program's first process to this socket, as one byte. One byte in
    /// response lets it stop the remainder.
    Steward(UnixStream),
    Job(Job),
}

enum Remainder {
    Bare(Stop, WaitNotice),
    /// Lasts only as long as the steward, because nothing else watches the filesystems.
    Steward,
    Job(JobRemainder),
}

struct Supervisor {
    command: Vec<OsString>,
    /// Whether this is [`Mode::Lock`].
    is_for_lock: bool,
    /// The value of `OSTRAKON_LOCK_TOKEN` for the program of a lock.
    lock_token: u64,
    /// Asks the program to end.
    signal: Signal,
    /// Brings the node's commands, and takes the reports.
    socket: OwnedFd,
    /// The received bytes that have not been executed as commands yet.
    lines: Lines,
    /// A self-pipe, which wakes the loop on a signal.
    signals: UnixStream,
    /// `None` if the program has no namespaces, or may not mount block devices.
    mounts: Option<Mounts>,
    share_guard: Option<ShareGuard>,
    /// Whether the program may have mounted a device that `mounts` does not know, or a network
    /// filesystem that does not answer.
    has_unseen_mounts: bool,
    /// When the program is asked to end, and when it is killed, unless the node sends a later deadline.
    deadline: RunDeadline,
    phase: Phase,
    /// The steward or the program's first process, which leads its session. `None` once it was reaped.
    child: Option<Pid>,
    /// When the remainder is listed again.
    scan_at: Instant,
    /// When the remainder is killed, unless the whole program is killed earlier.
    remainder_until: Instant,
    /// Whether the program was asked to end.
    stop_requested: bool,
    /// When the program is killed, unless `deadline` comes first. `Instant(0)` kills it at once.
    stop_at: Instant,
    /// The result of [`Self::kill_at()`], shared with the killer thread.
    kill_at: Arc<AtomicU64>,
}

/// Supervises one run of a program. Returns the exit code.
pub(crate) fn run(mode: Mode<'_>, command: Vec<OsString>) -> u8 {
    match Supervisor::start(mode, command).and_then(|mut supervisor| supervisor.supervise()) {
        Ok(code) => code,
        Err(error) => {
            // Kill before logging: the program shares stderr, and may have filled that pipe.
            kill_others();
            log_error(format_args!("the program's supervisor failed: {error}"));
            1
        }
    }
}

/// Whether this process is the first of its pid namespace.
fn is_pid_one() -> bool {
    rustix::process::getpid() == Pid::INIT
}

/// A subreaper without children has no descendants at all, because it adopts each orphan.
fn has_children() -> bool {
    let only_look = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(rustix::process::waitid(WaitId::All, only_look), Err(Errno::CHILD))
}

impl Supervisor {
    fn start(mode: Mode<'_>, command: Vec<OsString>) -> io::Result<Self> {
        let is_for_lock = matches!(mode, Mode::Lock(_));
        let (socket, block_devices, read_only_shares, signal) = match mode {
            Mode::Service {
                lock,
                block_devices,
                read_only_shares,
                signal,
            } => {
                runtime::hold_as_supervisor(lock)?;
                let socket = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), 3)?;
                (socket, block_devices, read_only_shares, signal)
            }
            Mode::Lock(socket) => (socket, true, ReadOnlyShares::None, Signal::KILL),
        };

        let (signals, written) = UnixStream::pair()?;
        signals.set_nonblocking(true)?;
        for signal in IGNORED_SIGNALS {
            // A lock's program inherits an ignored signal, but a handler would give it the default action.
            if !(is_for_lock && processes::ignores_signal(signal)?) {
                signal_hook::low_level::pipe::register(signal, written.try_clone()?)?;
            }
        }
        signal_hook::low_level::pipe::register(consts::SIGCHLD, written)?;

        let mut share_guard = None;
        let mounts = if is_pid_one() {
            // If the node dies, the kernel kills this process, and with it the whole namespace.
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            namespace::enter_mount_namespace(block_devices)?;
            share_guard = ShareGuard::start(read_only_shares)?;
            if block_devices {
                Some(Mounts::of_this_namespace()?)
            } else {
                None
            }
        } else {
            rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
            None
        };

        let kill_at = Arc::new(AtomicU64::new(Instant::NEVER.0));
        if is_pid_one() {
            let kill_at = Arc::clone(&kill_at);
            std::thread::Builder::new().spawn(move || kill_in_time(&kill_at))?;
        }

        Ok(Self {
            command,
            is_for_lock,
            lock_token: 0,
            signal,
            socket,
            lines: Lines::default(),
            signals,
            mounts,
            share_guard,
            has_unseen_mounts: false,
            deadline: RunDeadline::ENDLESS,
            phase: Phase::NotStarted,
            child: None,
            scan_at: Instant(0),
            remainder_until: Instant::NEVER,
            stop_requested: false,
            stop_at: Instant::NEVER,
            kill_at,
        })
    }

    fn kill_at(&self) -> Instant {
        let kill_at = self.stop_at.min(self.deadline.kill_at());
        match self.phase {
            // What is left of an expiring lease is needed to write back and unmount the filesystems.
            Phase::Remainder(_) => kill_at.min(self.remainder_until).min(self.deadline.warn_at()),
            Phase::NotStarted | Phase::Running(_) | Phase::Killed => kill_at,
        }
    }

    /// Runs until no process of the program is left.
    fn supervise(&mut self) -> io::Result<u8> {
        loop {
            self.read_commands();
            self.kill_at.store(self.kill_at().0, Ordering::Relaxed);
            let has_waited = matches!(self.phase, Phase::Remainder(_));

            // One child in each round, because the program may create orphans faster than this loop
            // reaps them.
            let child = rustix::process::wait(WaitOptions::NOHANG).ok().flatten();
            self.read_steward();
            if let Some((pid, status)) = child {
                self.handle_exit(pid, status);
            }

            let now = clock::now();
            if now >= self.kill_at() || matches!(self.phase, Phase::Killed) {
                if self.is_for_lock {
                    self.report(&Report::Expired);
                } else if has_waited {
                    let text = "killing the program's remaining processes, which have not stopped in time";
                    self.report(&Report::Notice(text.to_owned()));
                }
                return self.finish();
            }
            if self.has_ended() {
                if let Phase::Remainder(Remainder::Job(job)) = &self.phase {
                    self.report(&Report::Ended(job.ending()));
                }
                return self.finish();
            }

            if now >= self.deadline.warn_at() {
                self.request_stop();
            }
            self.scan_remainder(now);
            self.wait(clock::now(), child.is_some())?;
        }
    }

    fn has_ended(&self) -> bool {
        match self.phase {
            Phase::Remainder(Remainder::Steward) => self.child.is_none(),
            Phase::Remainder(_) => !has_children(),
            Phase::NotStarted | Phase::Running(_) | Phase::Killed => false,
        }
    }

    /// Kills what is left, and returns the exit code, which names the worst finding.
    fn finish(&mut self) -> io::Result<u8> {
        let killed = matches!(self.phase, Phase::Running(_) | Phase::Killed);
        // A kill without a prior stop request means that nested namespaces were never scanned.
        self.has_unseen_mounts |= killed && !self.stop_requested && self.mounts.is_some();

        self.kill_all()?;
        Ok(if self.mounts.is_some() && !await_closed_devices() {
            STILL_OPEN
        } else if self.has_unseen_mounts {
            UNSEEN_MOUNTS
        } else if killed && self.mounts.is_some() && mounted::shares().is_empty() {
            KILLED_WITHOUT_SHARES
        } else if killed {
            KILLED
        } else {
            IN_TIME
        })
    }

    fn handle_exit(&mut self, pid: Pid, status: WaitStatus) {
        let ending = match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => Ending::Code(code),
            (None, Some(signal)) => Ending::Signal(signal),
            (None, None) => return,
        };
        if self.child == Some(pid) {
            self.child = None;
            self.handle_first_exit(pid, ending);
            return;
        }
        match &mut self.phase {
            Phase::Running(Program::Job(job)) => job.note_orphan_exit(pid),
            Phase::Remainder(Remainder::Job(job)) => job.note_orphan_exit(pid),
            _ => {}
        }
    }

    /// Checks whether the steward has seen the end of the program's first process.
    fn read_steward(&mut self) {
        let mut code = [0];
        if let (Phase::Running(Program::Steward(socket)), Some(steward)) = (&mut self.phase, self.child)
            && socket.read_exact(&mut code).is_ok()
        {
            // The log should name this signal, because it may have come from the out-of-memory killer.
            let killed = Ending::Signal(consts::SIGKILL);
            let ending = if code == [killed.exit_code()] {
                killed
            } else {
                Ending::Code(code[0].into())
            };
            self.handle_first_exit(steward, ending);
        }
    }

    /// Continues with the remainder, unless that has already begun.
    fn handle_first_exit(&mut self, session: Pid, ending: Ending) {
        let now = clock::now();
        let program = match std::mem::replace(&mut self.phase, Phase::Killed) {
            Phase::Running(program) => program,
            other => {
                self.phase = other;
                return;
            }
        };
        if !self.is_for_lock {
            self.report(&Report::Ended(ending));
        }
        // An exit that is seen only after the kill time may be the work of the killer thread.
        if now >= self.kill_at() {
            return;
        }

        self.scan_nested_namespaces();
        self.phase = Phase::Remainder(match program {
            Program::Bare(stop) => Remainder::Bare(stop, WaitNotice::default()),
            Program::Job(job) => Remainder::Job(job.into_remainder(now, session, ending)),
            Program::Steward(mut socket) => {
                // Fails if the steward has ended.
                let _ = socket.write_all(&[0]);
                Remainder::Steward
            }
        });
        self.kill_at.store(self.kill_at().0, Ordering::Relaxed);
    }

    /// Signals the processes of the remainder that are due.
    fn scan_remainder(&mut self, now: Instant) {
        let Phase::Remainder(remainder) = &mut self.phase else {
            return;
        };
        if now < self.scan_at {
            return;
        }

        let notice = match remainder {
            Remainder::Bare(stop, notice) => {
                let remaining = stop.remaining();
                stop.signal_remaining(&remaining, self.signal);
                notice.poll(now, &remaining)
            }
            Remainder::Job(job) => job.poll(now),
            Remainder::Steward => None,
        };
        self.scan_at = clock::now() + SCAN_INTERVAL;
        if let Some(notice) = notice {
            self.report(&notice);
        }
    }

    /// Kills all processes of the program, and reports what it had mounted. The filesystems are
    /// unmounted when this process ends.
    fn kill_all(&mut self) -> io::Result<()> {
        let begun = clock::now();
        kill_others();
        self.report(&Report::Over);
        if let Some(mounts) = &mut self.mounts
            && clock::now() >= self.deadline.kill_at()
        {
            // Discard dirty data: writing it back could outlast the lease.
            mounts.shut_down()?;
        }

        // In a namespace no process can escape. Otherwise new children may appear until the last
        // one is dead.
        let options = if is_pid_one() {
            WaitOptions::empty()
        } else {
            WaitOptions::NOHANG
        };
        loop {
            match rustix::process::wait(options) {
                Ok(Some((pid, status))) => self.handle_exit(pid, status),
                Ok(None) => {
                    kill_others();
                    pause_between_kills(begun);
                }
                Err(Errno::INTR) => {}
                Err(Errno::CHILD) => break,
                Err(errno) => return Err(errno.into()),
            }
        }

        self.report_mounts()?;
        // Only this process sees the network filesystems that the program has mounted.
        let mut left_out = match &self.mounts {
            Some(mounts) => mounts.shares_before.clone(),
            None if self.share_guard.is_some() => mounted::shares(),
            None => return Ok(()),
        };
        if let Some(guard) = &self.share_guard {
            left_out.retain(|share| !guard.late.contains(share));
        }
        self.has_unseen_mounts |= leftovers::write_out_shares(&left_out).is_some();
        Ok(())
    }

    /// Reports what the program has mounted so far, if there is something new.
    fn report_mounts(&mut self) -> io::Result<()> {
        if let Some(mounts) = &mut self.mounts
            && let Some(devices) = mounts.scan()?.cloned()
        {
            self.report(&Report::Mounted(devices));
        }
        Ok(())
    }

    /// Waits for commands, signals, mount table changes or the next deadline. If `busy`, only polls.
    fn wait(&mut self, now: Instant, busy: bool) -> io::Result<()> {
        let warn_at = if self.stop_requested {
            Instant::NEVER
        } else {
            self.deadline.warn_at()
        };
        let due = match self.phase {
            _ if busy => now,
            Phase::Remainder(_) => self.kill_at().min(self.scan_at),
            _ => self.kill_at().min(warn_at),
        };
        // The timeout does not advance while the host is suspended, and a lock expires meanwhile.
        let holds_lock = self.is_for_lock && !matches!(self.phase, Phase::NotStarted);
        let wait_max = if holds_lock { LOCK_WAIT_MAX } else { WAIT_MAX };
        let timeout = timespec(due.since(now).min(wait_max));

        let mut fds = vec![
            PollFd::new(&self.signals, PollFlags::IN),
            PollFd::new(&self.socket, PollFlags::IN),
        ];
        fds.extend(self.mounts.iter().map(|mounts| mounts.table().changes()));
        fds.extend(self.share_guard.iter().map(|guard| guard.table().changes()));
        if let Phase::Running(Program::Steward(socket)) = &self.phase {
            fds.push(PollFd::new(socket, PollFlags::IN));
        }
        match rustix::event::poll(&mut fds, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }

        // Only a mount table reports this flag.
        let has_mounted = fds.iter().any(|fd| fd.revents().contains(PollFlags::PRI));
        drop(fds);
        if has_mounted {
            if let Some(guard) = &mut self.share_guard {
                guard.protect_new()?;
            }
            self.report_mounts()?;
        }

        // The signals themselves do not matter, because each round checks the children.
        let _ = (&self.signals).read(&mut [0; 64]);
        Ok(())
    }

    fn read_commands(&mut self) {
        let mut bytes = [0; 1024];
        loop {
            match rustix::net::recv(&self.socket, &mut bytes[..], RecvFlags::DONTWAIT) {
                Ok((length @ 1.., _)) => self.lines.add(&bytes[..length]),
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => {}
                Ok((0, _)) | Err(_) => {
                    // The node is gone.
                    self.stop_at = Instant(0);
                    return;
                }
            }
        }

        while let Some(line) = self.lines.next_line() {
            match line.parse() {
                Ok(command) => self.execute(command),
                // Fail safe: the unreadable line may have been a stop command.
                Err(_) => self.stop_at = Instant(0),
            }
        }
    }

    fn execute(&mut self, command: SupervisorCommand) {
        match command {
            SupervisorCommand::Deadline(deadline) => self.deadline = deadline,
            SupervisorCommand::Token(token) => self.lock_token = token,
            // Dropping the disk caches may have taken so long that the node has lost its leadership.
            SupervisorCommand::Start if self.stop_requested || clock::now() >= self.deadline.warn_at() => {
                self.stop_at = Instant(0);
            }
            SupervisorCommand::Start => {
                // The start may block, so the killer thread must know the deadline first.
                self.kill_at.store(self.kill_at().0, Ordering::Relaxed);
                self.start_program();
            }
            SupervisorCommand::Stop(grace) => {
                let stop_at = clock::now() + grace;
                self.request_stop();
                self.stop_at = self.stop_at.min(stop_at);
            }
            SupervisorCommand::LimitRemainder(until) => self.remainder_until = until,
            SupervisorCommand::Signal(signal) => {
                if let Some(signal) = Signal::from_named_raw(signal) {
                    self.forward(signal);
                }
            }
        }
    }

    fn forward(&mut self, signal: Signal) {
        match (&mut self.phase, self.child) {
            (Phase::Running(Program::Job(job)), Some(first)) => job.forward(clock::now(), first, signal),
            (Phase::Remainder(Remainder::Job(job)), _) => job.forward(clock::now(), signal),
            // Fails if the program has ended, which the next round notices.
            (Phase::Running(_), Some(child)) => drop(rustix::process::kill_process(child, signal)),
            _ => {}
        }
    }

    fn start_program(&mut self) {
        let Some((program, arguments)) = self.command.split_first() else {
            return;
        };

        let started = if self.is_for_lock {
            self.spawn_unconfined(program, arguments)
        } else {
            self.spawn_confined(program, arguments)
        };
        match started {
            Ok((child, program)) => {
                self.child = Some(Pid::from_child(&child));
                self.phase = Phase::Running(program);
            }
            Err(error) => {
                self.report(&Report::Failed(error.to_string()));
                self.stop_at = Instant(0);
            }
        }
    }

    /// Starts the program of a lock.
    fn spawn_unconfined(&self, program: &OsStr, arguments: &[OsString]) -> io::Result<(Child, Program)> {
        let mut command = Command::new(program);
        command.env("OSTRAKON_LOCK_TOKEN", self.lock_token.to_string());
        kernel::start_before(command.args(arguments), self.kill_at());
        let child = kernel::kill_with_parent(kernel::in_own_session(&mut command)).spawn()?;

        // Without these privileges, a busy host can delay the kill.
        let _ = kernel::set_realtime_priority(kernel::Priority::Guard);
        let _ = memory_lock::lock_memory(false);
        Ok((child, Program::Job(Job::new())))
    }

    /// Starts a leader's service, without io_uring.
    fn spawn_confined(&self, program: &OsStr, arguments: &[OsString]) -> io::Result<(Child, Program)> {
        let (mut command, program) = if service::is_steward(&self.command) {
            // A steward (the helper that starts a service's parts) reports to the node on our stdin.
            let (socket, theirs) = UnixStream::pair()?;
            socket.set_nonblocking(true)?;
            let mut command = Command::new(program);
            command.arg(service::STEWARD_ARGUMENT).stdin(Stdio::inherit());
            kernel::pass_descriptor(&mut command, theirs.into()).args(&arguments[1..]);
            (command, Program::Steward(socket))
        } else {
            let mut command = ProcessSettings::inherited().command(program);
            command.args(arguments).stdin(Stdio::null());
            (command, Program::Bare(Stop::below(rustix::process::getpid())))
        };

        let prepared = kernel::disable_io_uring().map_err(|error| {
            io::Error::other(format!(
                "a sandbox prevents ostrakon from blocking io_uring for the program: {error}"
            ))
        });
        let prepared = prepared.and_then(|()| super::reenter_working_dir().map_err(io::Error::other));

        // The program must not inherit the protection from the out-of-memory killer. If it leaked
        // memory, the kernel would kill everything else first.
        let protection = fs::read_to_string(OOM_SCORE).unwrap_or_default();
        let is_protected = protection.starts_with('-');
        if is_protected {
            let _ = fs::write(OOM_SCORE, "0");
        }
        let started =
            prepared.and_then(|()| kernel::kill_with_parent(kernel::in_own_session(&mut command)).spawn());
        if is_protected {
            let _ = fs::write(OOM_SCORE, &protection);
        }
        Ok((started?, program))
    }

    /// Asks the program to end, if it was not asked before.
    fn request_stop(&mut self) {
        let is_repeated = std::mem::replace(&mut self.stop_requested, true);
        let (false, Phase::Running(_), Some(child)) = (is_repeated, &self.phase, self.child) else {
            return;
        };

        self.scan_nested_namespaces();
        match &mut self.phase {
            Phase::Running(Program::Bare(stop)) => stop.signal_group(child, self.signal),
            _ => stop::signal_group(child, self.signal),
        }
    }

    /// Must run before the processes end, because their namespaces may then be out of reach.
    fn scan_nested_namespaces(&mut self) {
        if let Some(mounts) = &mut self.mounts {
            let scanned = mounts.scan_nested_namespaces();
            // A scan that ends after the kill time may have missed the namespaces of killed processes.
            self.has_unseen_mounts |= scanned.is_err() || clock::now() >= self.kill_at();
        }
    }

    fn report(&mut self, report: &Report) {
        let line = format!("{report}\n");
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        let sent = rustix::net::send(&self.socket, line.as_bytes(), flags);
        // Never block, because the node may be frozen. But a lost report may have named a device.
        self.has_unseen_mounts |= sent != Ok(line.len());
    }
}

/// Pauses a kill that has `begun` earlier. The pause grows, so that an unkillable process costs little CPU time.
pub(super) fn pause_between_kills(begun: Instant) {
    let pause = clock::now().since(begun).divided(10);
    std::thread::sleep(clock::std_duration(pause.max(KILL_PAUSE).min(KILL_PAUSE_MAX)));
}

/// Returns whether each device that the program opened was closed in time.
fn await_closed_devices() -> bool {
    // Our working directory may be in `/dev`. A failure here only makes the stop unclean.
    let _ = std::env::set_current_dir("/");
    let deadline = std::time::Instant::now() + BUSY_TIME;
    while !namespace::release_devices() {
        if std::time::Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(BUSY_INTERVAL);
    }
    true
}

/// Kills the program at its deadline. This thread does no I/O, takes no locks and has real-time priority,
/// so an unprivileged program cannot delay the kill.
fn kill_in_time(kill_at: &AtomicU64) {
    // A container may forbid it. The program can then delay the kill by keeping all processors
    // busy.
    let _ = kernel::set_realtime_priority(kernel::Priority::Guard);
    // A hostile program can make this process allocate a lot.
    let _ = memory_lock::lock_memory(false);
    loop {
        let now = clock::now();
        let kill_at = Instant(kill_at.load(Ordering::Relaxed));
        let next = if now >= kill_at {
            kill_others();
            now + KILL_PAUSE
        } else {
            kill_at.min(now + KILL_CHECK)
        };
        // This clock counts suspended time, so the thread wakes right after a resume.
        let _ = rustix::thread::clock_nanosleep_absolute(ClockId::Boottime, &timespec(Duration(next.0)));
    }
}

const fn timespec(span: Duration) -> Timespec {
    Timespec {
        tv_sec: (span.0 / 1_000_000) as i64,
        tv_nsec: (span.0 % 1_000_000 * 1_000) as i64,
    }
}

/// Kills every other process of the namespace, or every descendant if there is no namespace.
fn kill_others() {
    if is_pid_one() {
        // For the system call, "group 1" means every process that the caller can see, except
        // itself.
        let _ = rustix::process::kill_process_group(Pid::INIT, Signal::KILL);
        return;
    }
    processes::kill_trees(processes::children(rustix::process::getpid()));
}
