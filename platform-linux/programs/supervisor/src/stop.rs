//! Gives each process of a program its stop signal once. Services and the jobs of locks share this rule:
//!
//! 1. The signal goes to the process group of the program's first process.
//! 2. When that process has ended, the signal goes to each remaining process that has not had it, in any session.
//! 3. A process that is started as part of the stop, such as a command in a shell's trap, is left to finish.
//!
//! The caller waits for the last process, and decides when to kill.

use std::collections::{HashMap, HashSet};
use std::os::fd::OwnedFd;
use std::thread;

use ostrakon_core::{Duration, Instant};
use ostrakon_linux_shim::clock;
use ostrakon_sys::pipes::{self, PipeEnd, PipeId};
use ostrakon_sys::processes::{self, Process, ProcessId};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

use super::wire::Report;

/// How often the remaining processes are listed. The kernel reports neither an adoption nor a new session.
pub(super) const SCAN_INTERVAL: Duration = Duration::from_millis(50);

/// A longer wait for the remaining processes is reported.
const SILENT_TIME: Duration = Duration::from_secs(2);

/// The most processes that a message names.
const NAMES_MAX: usize = 8;

/// The most pipes that one stop keeps open.
const PIPES_MAX: usize = 16;

/// The most bytes that are discarded from one pipe. Then it is closed, because only SIGPIPE may end its writer.
const DISCARDED_MAX: usize = 64 << 20;

/// One stop of a program.
pub(super) struct Stop {
    /// The parent of the program's orphans.
    supervisor: Pid,
    /// The processes that existed when a signal was sent.
    known: HashMap<ProcessId, Delivery>,
    /// The pipes that were kept open.
    pipes: HashSet<PipeId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Due,
    Sent,
}

impl Stop {
    pub(super) fn below(supervisor: Pid) -> Self {
        Self {
            supervisor,
            known: HashMap::new(),
            pipes: HashSet::new(),
        }
    }

    /// Asks a process group to end.
    pub(super) fn signal_group(&mut self, group: Pid, signal: Signal) {
        self.record(|process| process.group == Some(group));
        signal_group(group, signal);
    }

    /// Records who is about to get the signal. Afterwards, they could not be told from the processes that
    /// their handlers start.
    pub(super) fn record(&mut self, is_recipient: impl Fn(&Process) -> bool) {
        for process in processes::trees(processes::children(self.supervisor)) {
            if is_recipient(&process) {
                self.add_recipient(&process);
            } else {
                self.known.entry(process.id).or_insert(Delivery::Due);
            }
        }
    }

    /// In `app | logger`, the logger ends first. Its pipe is kept open, or else the application's next line of
    /// output would kill it with SIGPIPE before it has saved its data.
    fn add_recipient(&mut self, process: &Process) {
        self.known.insert(process.id, Delivery::Sent);

        let supervisor = self.supervisor;
        for end in PipeEnd::all_of(process.id.pid).unwrap_or_default() {
            if self.pipes.len() < PIPES_MAX
                && end.is_input()
                && let Some(pipe) = end.open()
                && self.pipes.insert(end.pipe)
            {
                // Without a thread, the pipe is just closed.
                let _ = thread::Builder::new().spawn(move || keep_open(&pipe, end.pipe, supervisor));
            }
        }
    }

    /// The supervisor's children, apart from a steward that calls this. Once the first process has ended, the
    /// program is over exactly if there is none.
    pub(super) fn orphans(&self) -> Vec<Pid> {
        let mut orphans = processes::children(self.supervisor);
        orphans.retain(|&orphan| orphan != getpid());
        orphans
    }

    /// The processes that have outlived the first one, parents first.
    pub(super) fn remaining(&self) -> Vec<Process> {
        processes::trees(self.orphans())
    }

    /// Signals those of the `remaining` processes that have had no signal, and are no part of another's stop.
    pub(super) fn signal_remaining(&mut self, remaining: &[Process], signal: Signal) {
        let mut stopping = HashSet::new();
        for process in remaining {
            let is_stopping = match self.known.get(&process.id) {
                Some(&delivery) => delivery == Delivery::Sent,
                None if self.known.is_empty() => false,
                None => {
                    process.parent.is_some_and(|parent| stopping.contains(&parent)) || process.drains_a_pipe()
                }
            };
            if is_stopping {
                stopping.insert(process.id.pid);
            }
        }

        let recipients: Vec<_> = remaining
            .iter()
            .filter(|process| !stopping.contains(&process.id.pid))
            .collect();
        for process in &recipients {
            self.add_recipient(process);
        }
        for process in recipients {
            // Fails if the process has ended, or belongs to another user.
            let _ = kill_process(process.id.pid, signal);
            let _ = kill_process(process.id.pid, Signal::CONT);
        }
    }
}

/// Stands in for a pipe's readers once they have ended. Returns when the program no longer writes to it.
fn keep_open(pipe: &OwnedFd, id: PipeId, supervisor: Pid) {
    // The kernel fills a pipe in pages, so it may be full at half its capacity.
    let unread_max = rustix::pipe::fcntl_getpipe_size(pipe).unwrap_or(0) as u64 / 4;
    let mut discarded = 0;
    while pipes::has_writer(pipe) && discarded < DISCARDED_MAX {
        let may_block = rustix::io::ioctl_fionread(pipe).is_ok_and(|unread| unread >= unread_max);
        match may_block.then(|| users_of(id, supervisor)) {
            None | Some(PipeUsers::Reader) => thread::sleep(clock::std_duration(SCAN_INTERVAL)),
            Some(PipeUsers::OnlyWriters) => discarded += discard_briefly(pipe),
            Some(PipeUsers::Nobody) => return,
        }
    }
}

/// Which of the program's processes have a pipe open.
enum PipeUsers {
    Reader,
    OnlyWriters,
    Nobody,
}

fn users_of(pipe: PipeId, supervisor: Pid) -> PipeUsers {
    let mut program = processes::trees(processes::children(supervisor));
    program.retain(|process| process.id.pid != getpid());

    let mut users = PipeUsers::Nobody;
    for process in program {
        let Some(ends) = PipeEnd::all_of(process.id.pid) else {
            // A process that hides its descriptors may be a writer.
            users = PipeUsers::OnlyWriters;
            continue;
        };
        for end in ends.iter().filter(|end| end.pipe == pipe) {
            if end.is_readable {
                return PipeUsers::Reader;
            }
            users = PipeUsers::OnlyWriters;
        }
    }
    users
}

/// Returns the number of bytes. It returns soon, because a named FIFO may get a new reader.
fn discard_briefly(pipe: &OwnedFd) -> usize {
    let until = clock::now() + SCAN_INTERVAL;
    let timeout = Timespec::try_from(clock::std_duration(SCAN_INTERVAL)).unwrap_or_default();
    let mut bytes = [0; 16 << 10];
    let mut discarded = 0;
    while clock::now() < until {
        match rustix::io::read(pipe, &mut bytes[..]) {
            Ok(length @ 1..) => discarded += length,
            Err(Errno::AGAIN) => {
                let _ = rustix::event::poll(&mut [PollFd::new(pipe, PollFlags::IN)], Some(&timeout));
            }
            Ok(0) | Err(_) => break,
        }
    }
    discarded
}

/// Also resumes the group, because a stopped process cannot handle a signal.
pub(super) fn signal_group(group: Pid, signal: Signal) {
    // Fails if the group has ended, which its parent notices.
    let _ = kill_process_group(group, signal);
    let _ = kill_process_group(group, Signal::CONT);
}

/// Tells the operator, once, which processes hold up the end of a program.
#[derive(Default)]
pub(super) struct WaitNotice {
    due_at: Option<Instant>,
}

impl WaitNotice {
    /// The first call begins the wait.
    pub(super) fn poll(&mut self, now: Instant, awaited: &[Process]) -> Option<Report> {
        let due_at = self.due_at.get_or_insert(now + SILENT_TIME);
        if now < *due_at || awaited.is_empty() {
            return None;
        }

        *due_at = Instant::NEVER;
        Some(Report::Notice(format!(
            "waiting for the program's remaining processes: {}",
            names(awaited)
        )))
    }
}

/// Lists processes for a message.
pub(super) fn names(processes: &[Process]) -> String {
    let mut names: Vec<_> = processes.iter().take(NAMES_MAX).map(Process::to_string).collect();
    if processes.len() > NAMES_MAX {
        names.push(format!("and {} more", processes.len() - NAMES_MAX));
    }
    names.join(", ")
}
