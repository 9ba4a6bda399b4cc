//! Decides what happens to the processes that outlive the first one of a lock's program, the *job*. Runs in the
//! supervisor, which reports the job's end only after its last process.
//!
//! The job's own processes may take as long as they need. A daemon is stopped soon after them. After a signal,
//! the job stops like a service.

use ostrakon_core::{Duration, Instant};
use ostrakon_sys::kernel;
use ostrakon_sys::processes::{self, Process};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, test_kill_process_group};

use super::stop::{self, Stop, WaitNotice};
use super::wire::{Ending, Report};

/// How long daemons may run on after the job's own processes.
const DAEMON_TIME: Duration = Duration::from_secs(3);

/// How long such a daemon may take to end after SIGTERM.
const DAEMON_STOP_TIME: Duration = Duration::from_secs(5);

/// How long the remaining processes may take to end after a signal, like a service in a planned stop.
const STOP_TIME: Duration = Duration::from_secs(90);

/// A signal that follows this soon is a duplicate. `timeout`, for one, signals both its child and its group.
const DUPLICATE_TIME: Duration = Duration::from_secs(1);

/// A job whose first process runs.
pub(super) struct Job {
    stop: Stop,
    /// The signal that may end the job, and when it was forwarded.
    forwarded: Option<(Signal, Instant)>,
    orphaned: OrphanedLeaders,
}

/// A job whose first process has ended.
pub(super) struct JobRemainder {
    stop: Stop,
    session: Pid,
    orphaned: OrphanedLeaders,
    ending: Ending,
    stage: Stage,
    notice: WaitNotice,
}

/// The leaders that have ended as orphans, and whose process groups live on. The job has not waited for them.
#[derive(Default)]
struct OrphanedLeaders(Vec<Pid>);

impl OrphanedLeaders {
    fn note_exit(&mut self, orphan: Pid) {
        self.0.push(orphan);
        self.0
            .retain(|&leader| test_kill_process_group(leader) != Err(Errno::SRCH));
    }
}

#[derive(Clone, Copy)]
enum Stage {
    /// Nobody is asked to end before this time, which moves on while one of the job's own processes lives.
    Finishing { until: Instant },
    /// Each process gets this signal.
    Stopping {
        signal: Signal,
        since: Instant,
        kill_at: Instant,
    },
    /// Lasts for as long as a process of another user lives, or one that hangs in the kernel.
    Killing,
}

/// A program may survive the other signals: SIGHUP often asks for a reload, and SIGQUIT for a stack dump.
fn always_stops(signal: Signal) -> bool {
    [Signal::TERM, Signal::INT].contains(&signal)
}

impl Job {
    pub(super) fn new() -> Self {
        Self {
            stop: Stop::below(getpid()),
            forwarded: None,
            orphaned: OrphanedLeaders::default(),
        }
    }

    pub(super) fn note_orphan_exit(&mut self, orphan: Pid) {
        self.orphaned.note_exit(orphan);
    }

    /// Sends a signal to the process group of the `first` process.
    pub(super) fn forward(&mut self, now: Instant, first: Pid, signal: Signal) {
        // Those who have had only a reload are still due for the stop signal.
        if !self.forwarded.is_some_and(|(earlier, _)| always_stops(earlier)) {
            self.stop = Stop::below(getpid());
            self.forwarded = Some((signal, now));
        }
        self.stop.signal_group(first, signal);
    }

    /// Continues after the `first` process, which led the job's session, has ended.
    pub(super) fn into_remainder(self, now: Instant, first: Pid, ending: Ending) -> JobRemainder {
        let is_fatal = |signal: Signal| ending.exit_code() == Ending::Signal(signal.as_raw()).exit_code();
        let (stop, stage) = match self.forwarded {
            Some((signal, since)) if always_stops(signal) || is_fatal(signal) => {
                let kill_at = now + STOP_TIME;
                let stage = Stage::Stopping {
                    signal,
                    since,
                    kill_at,
                };
                (self.stop, stage)
            }
            _ => {
                let until = now + DAEMON_TIME;
                (Stop::below(getpid()), Stage::Finishing { until })
            }
        };

        JobRemainder {
            stop,
            session: first,
            orphaned: self.orphaned,
            ending,
            stage,
            notice: WaitNotice::default(),
        }
    }
}

impl JobRemainder {
    /// That of the first process, unless it has succeeded and the rest of the job was cut short.
    pub(super) const fn ending(&self) -> Ending {
        self.ending
    }

    pub(super) fn note_orphan_exit(&mut self, orphan: Pid) {
        self.orphaned.note_exit(orphan);
    }

    /// Has the next [`poll`](Self::poll) send a signal to all remaining processes.
    pub(super) fn forward(&mut self, now: Instant, signal: Signal) {
        let kill_at = match self.stage {
            Stage::Finishing { .. } => {
                self.note_interruption(&self.stop.remaining(), signal);
                now + STOP_TIME
            }
            Stage::Stopping { since, kill_at, .. } if now.since(since) >= DUPLICATE_TIME => kill_at,
            Stage::Stopping { .. } | Stage::Killing => return,
        };

        self.stop = Stop::below(getpid());
        self.stage = Stage::Stopping {
            signal,
            since: now,
            kill_at,
        };
    }

    /// Signals or kills the processes that are due. May return a message for the operator.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Report> {
        let remaining = self.stop.remaining();
        match self.stage {
            Stage::Finishing { .. } if self.has_own_process(&remaining) => {
                let until = now + DAEMON_TIME;
                self.stage = Stage::Finishing { until };
            }
            Stage::Finishing { until } if now >= until && !remaining.is_empty() => {
                self.stage = Stage::Stopping {
                    signal: Signal::TERM,
                    since: now,
                    kill_at: now + DAEMON_STOP_TIME,
                };
                return Some(notice(
                    "stopping the daemons that the program has left",
                    &remaining,
                ));
            }
            Stage::Finishing { .. } => {}
            Stage::Stopping { kill_at, .. } if now >= kill_at && !remaining.is_empty() => {
                self.note_interruption(&remaining, Signal::KILL);
                self.stage = Stage::Killing;
                return Some(notice("killing the processes that have not stopped", &remaining));
            }
            Stage::Stopping { signal, .. } => self.stop.signal_remaining(&remaining, signal),
            Stage::Killing => processes::kill_trees(self.stop.orphans()),
        }
        self.notice.poll(now, &remaining)
    }

    /// In another session, only the root of a tree counts, because a daemon's children are part of it.
    fn has_own_process(&self, remaining: &[Process]) -> bool {
        remaining.iter().any(|process| {
            process.session == Some(self.session)
                || (process.parent.is_none()
                    && process.session.is_some_and(|leader| self.has_waited_for(leader))
                    && !process.is_detached())
        })
    }

    /// `su` waits for the leader of the session that it starts. A daemon's leader lives on, or ends as an orphan.
    fn has_waited_for(&self, leader: Pid) -> bool {
        let has_ended =
            kernel::session_of(leader).is_err_and(|error| error.raw_os_error() == Some(libc::ESRCH));
        has_ended && !self.orphaned.0.contains(&leader)
    }

    /// A job that is cut short must not report success.
    fn note_interruption(&mut self, remaining: &[Process], signal: Signal) {
        if self.ending == Ending::Code(0) && self.has_own_process(remaining) {
            self.ending = Ending::Signal(signal.as_raw());
        }
    }
}

fn notice(action: &str, processes: &[Process]) -> Report {
    Report::Notice(format!("{action}: {}", stop::names(processes)))
}
