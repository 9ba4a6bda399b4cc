//! Waits for the processes of a foreground program, and forwards signals to them. Runs in the *steward*, the
//! process that has started the service and is the program's parent.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::time::Duration;

use ostrakon_linux_shim::clock;
use ostrakon_sys::child::wait_for_end;
use rustix::process::{
    Pid, PidfdFlags, Signal, getpid, getppid, kill_process, pidfd_open, pidfd_send_signal,
};
use signal_hook::consts::{SIGCHLD, SIGTERM};
use signal_hook::iterator::Signals;

use super::filesystem_errors::FilesystemErrors;
use super::notify::{NotifySocket, is_of_service};
use super::steward::report;
use crate::Ending;
use crate::stop::{SCAN_INTERVAL, Stop, WaitNotice};

/// How often signals are passed on to a process that is no child of the steward.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// An unknown exit status counts as a failure, because a write of the process may have failed.
const FAILURE: Ending = Ending::Code(1);

pub(super) struct Foreground {
    signals: Signals,
    /// The program gets this signal in place of SIGTERM.
    stop_signal: Signal,
    stop_requested: bool,
    stop: Stop,
}

impl Foreground {
    pub(super) fn new(signals: Signals, stop_signal: Signal) -> Self {
        Self {
            signals,
            stop_signal,
            stop_requested: false,
            stop: Stop::below(getppid().unwrap_or(Pid::INIT)),
        }
    }

    /// Waits for the child, and then for each process that a forking program names with `MAINPID=`.
    pub(super) fn wait(&mut self, first: Child, notify: Option<&NotifySocket>) -> io::Result<Ending> {
        let mut ended = Pid::from_child(&first);
        let mut ending = self.wait_for_child(first)?;
        while let Some(main) = notify.and_then(|notify| notify.state().main)
            && ![ended, getpid()].contains(&main)
            && let Some(later) = self.follow(main)
        {
            ended = main;
            ending = later;
        }
        Ok(ending)
    }

    /// Stops the processes that have outlived the first one, and waits for them. The supervisor kills them at the
    /// timeout, or when this returns early because a filesystem has failed and nothing can be saved.
    pub(super) fn stop_remainder(mut self, errors: &FilesystemErrors) {
        let mut notice = WaitNotice::default();
        let mut pause = Duration::from_millis(1);
        while !self.stop.orphans().is_empty() && errors.latest().is_ok() {
            let remaining = self.stop.remaining();
            self.stop.signal_remaining(&remaining, self.stop_signal);
            if let Some(notice) = notice.poll(clock::now(), &remaining) {
                report(&notice);
            }

            std::thread::sleep(pause);
            pause = clock::std_duration(SCAN_INTERVAL).min(pause * 2);
        }
    }

    fn wait_for_child(&mut self, mut child: Child) -> io::Result<Ending> {
        // Only this thread reaps the child, so the pid cannot have been reused.
        let pid = Pid::from_child(&child);
        loop {
            if let Some(status) = child.try_wait()? {
                let ending = status
                    .signal()
                    .map(Ending::Signal)
                    .or(status.code().map(Ending::Code));
                return Ok(ending.unwrap_or(FAILURE));
            }

            for signal in self.signals.wait().filter(|&signal| signal != SIGCHLD) {
                self.stop_requested |= signal == SIGTERM;
                match Signal::from_named_raw(signal) {
                    Some(other) if signal != SIGTERM => drop(kill_process(pid, other)),
                    _ => self.stop.signal_group(pid, self.stop_signal),
                }
            }
        }
    }

    /// Waits for `main`, or returns `None` if the service has no such process. It is not our child, so
    /// its exit status is unknown.
    fn follow(&mut self, main: Pid) -> Option<Ending> {
        let process = pidfd_open(main, PidfdFlags::empty()).ok()?;
        if !is_of_service(main) {
            return None;
        }

        let mut earlier_stop = self.stop_requested.then_some(SIGTERM);
        while !wait_for_end(&process, SIGNAL_INTERVAL).ok()? {
            for signal in self
                .signals
                .pending()
                .chain(earlier_stop.take())
                .filter(|&signal| signal != SIGCHLD)
            {
                self.stop_requested |= signal == SIGTERM;
                match Signal::from_named_raw(signal) {
                    Some(other) if signal != SIGTERM => drop(pidfd_send_signal(&process, other)),
                    _ => {
                        self.stop.record(|found| found.id.pid == main);
                        let _ = pidfd_send_signal(&process, self.stop_signal);
                        let _ = pidfd_send_signal(&process, Signal::CONT);
                    }
                }
            }
        }
        Some(FAILURE)
    }
}
