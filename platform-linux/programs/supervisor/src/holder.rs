//! Runs the program of `ostrakon lock`, and ends it with all its descendants before the lock can expire.
//!
//! ```text
//! ostrakon lock ── sentinel (/bin/sh) ── supervisor ── PROGRAM ── processes that it starts
//! ```
//!
//! Each of the first three is a *subreaper*, which adopts the orphans below it. So no descendant escapes by
//! changing its session, and whichever of the three survives can still find and kill them all. Unlike namespaces,
//! this needs no privileges, and does not restrict the program.

use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, BufReader};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ostrakon_core::Instant;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::{kernel, processes};
use rustix::process::{Pid, Signal, WaitOptions};

use super::runner::send_command;
use super::sentinel;
use super::supervisor::pause_between_kills;
use super::wire::{Ending, Report, RunDeadline, SupervisorCommand};

/// How the program of a lock has ended.
#[derive(Debug)]
pub enum HolderEnd {
    Ended(Ending),
    /// The program could not be started.
    Failed(String),
    /// The supervisor has killed the program at its deadline.
    Expired,
    /// The supervisor itself was killed.
    Unsupervised,
}

/// The program of a lock. Dropping this kills all its processes, and waits until they are gone.
#[derive(Debug)]
pub struct Holder {
    supervisor: HolderSocket,
    sentinel: Child,
    /// Children that this process has inherited from a shell's `exec`. They are not the program's.
    strangers: Vec<Pid>,
}

/// The connection to the supervisor of a [`Holder`].
#[derive(Clone, Debug)]
pub struct HolderSocket {
    stream: Arc<UnixStream>,
    /// The supervisor has reported that no process of the program is left.
    is_program_gone: Arc<AtomicBool>,
}

impl Holder {
    /// Starts the sentinel and the supervisor, but not the program. They take some milliseconds to start, for
    /// which the lock need not be held.
    pub fn prepare(program: &[OsString], lock_name: &OsStr) -> io::Result<Self> {
        processes::require_child_lists()?;
        let own = rustix::process::getpid();
        rustix::process::set_child_subreaper(Some(own))?;
        let strangers = processes::children(own);

        let (socket, theirs) = UnixStream::pair()?;
        let mut command = sentinel::command(theirs, program);
        command.env("OSTRAKON_LOCK", lock_name);
        // The sentinel must survive if ostrakon's own session is killed.
        let sentinel = kernel::in_own_session(&mut command).spawn()?;

        Ok(Self {
            supervisor: HolderSocket {
                stream: Arc::new(socket),
                is_program_gone: Arc::default(),
            },
            sentinel,
            strangers,
        })
    }

    /// Whether the sentinel and the supervisor still wait for the start.
    pub fn is_prepared(&mut self) -> bool {
        matches!(self.sentinel.try_wait(), Ok(None))
    }

    /// Starts the program, which is killed at `until`. It gets the fencing token in `OSTRAKON_LOCK_TOKEN`.
    pub fn start(&self, token: u64, until: Instant) {
        self.extend(until);
        send_command(&self.supervisor.stream, SupervisorCommand::Token(token));
        send_command(&self.supervisor.stream, SupervisorCommand::Start);
    }

    pub fn socket(&self) -> HolderSocket {
        self.supervisor.clone()
    }

    /// Whether the sentinel was killed. It exits by itself only when the program is gone.
    pub fn has_lost_sentinel(&mut self) -> io::Result<bool> {
        Ok(self.sentinel.try_wait()?.is_some_and(|status| !status.success()))
    }

    /// Lets the program run until a later time, unless it was killed already.
    pub fn extend(&self, until: Instant) {
        let deadline = RunDeadline {
            until,
            ..RunDeadline::ENDLESS
        };
        send_command(&self.supervisor.stream, SupervisorCommand::Deadline(deadline));
    }

    /// Kills what is left of the program, and waits until that is gone. If nothing is left, this does not wait
    /// for the sentinel and the supervisor, whose exit would delay the next holder.
    pub fn kill_program(&mut self) {
        if !self.supervisor.is_program_gone.load(Ordering::SeqCst) {
            self.kill_all();
        }
    }

    /// Ends the program, the supervisor and the sentinel, and waits until they are gone.
    fn kill_all(&mut self) {
        let begun = clock::now();
        let pause = || pause_between_kills(begun);

        // The supervisor takes the end of its input as an order to kill the program at once.
        let _ = self.supervisor.stream.shutdown(Shutdown::Write);

        // The sentinel exits when nothing is left below it. It and the supervisor may have been suspended by
        // SIGSTOP, so kill its descendants from here, and resume it.
        let sentinel = Pid::from_child(&self.sentinel);
        let status = loop {
            match self.sentinel.try_wait() {
                Ok(None) => {
                    processes::kill_trees(processes::children(sentinel));
                    let _ = rustix::process::kill_process(sentinel, Signal::CONT);
                    pause();
                }
                Ok(status) => break status,
                Err(_) => break None,
            }
        };

        // A sentinel that was killed has left its descendants to this process, the next subreaper.
        if !status.is_some_and(|status| status.success()) {
            while self.kill_orphans() {
                pause();
            }
        }
    }

    /// Kills the processes that were left to this one. Returns whether there were any.
    fn kill_orphans(&self) -> bool {
        let mut orphans = processes::children(rustix::process::getpid());
        orphans.retain(|child| !self.strangers.contains(child));
        processes::kill_trees(orphans.clone());

        for &orphan in &orphans {
            let _ = rustix::process::waitpid(Some(orphan), WaitOptions::NOHANG);
        }
        !orphans.is_empty()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.kill_all();
    }
}

impl HolderSocket {
    /// Sends a signal to the program's process group, and later to the processes that outlive its first one.
    pub fn signal(&self, signal: i32) {
        send_command(&self.stream, SupervisorCommand::Signal(signal));
    }

    /// Blocks until the program's last process has ended, or the program must be killed.
    pub fn wait(&self) -> HolderEnd {
        for line in BufReader::new(&*self.stream).lines().map_while(Result::ok) {
            match line.parse() {
                Ok(Report::Notice(text)) => log_error(text),
                Ok(Report::Ended(ending)) => {
                    self.is_program_gone.store(true, Ordering::SeqCst);
                    return HolderEnd::Ended(ending);
                }
                Ok(Report::Failed(why)) => return HolderEnd::Failed(why),
                Ok(Report::Expired) => return HolderEnd::Expired,
                _ => {}
            }
        }
        HolderEnd::Unsupervised
    }
}
