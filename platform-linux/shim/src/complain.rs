//! Prints on stderr without waiting. A reader that reads nothing must not stop a leader, nor keep
//! its watchdog from being disarmed.

use std::fmt::Display;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::SendFlags;
use rustix::process::{DumpableBehavior, Pid, Signal, getpid, kill_process_group, set_dumpable_behavior};

use crate::sys::kernel;

/// A pipe that polls as writable takes this many bytes without blocking (`PIPE_BUF`).
const LINE_BYTES_MAX: usize = 4096;

/// How long its last line may keep a process alive. stderr can be a file on a disk that hangs.
const LAST_LINE_TIME: Duration = Duration::from_millis(100);

/// Prints a line on stderr, and ends the process.
pub fn abort(why: impl Display) -> ! {
    // A program would go on while its supervisor dumps core.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    if getpid() == Pid::INIT {
        // The first process of a namespace ignores the timer. "Group 1" means all others in there.
        let _ = kill_process_group(Pid::INIT, Signal::KILL);
    }
    kernel::abort_after(LAST_LINE_TIME);
    complain(why);
    std::process::abort()
}

/// How urgent a line is. The numbers are those of syslog(3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Priority {
    Error = 3,
    Warning = 4,
    Notice = 5,
    Info = 6,
}

impl Priority {
    /// The start of a line, from which the journal takes its priority.
    pub fn prefix(self) -> String {
        format!("<{}>", self as u8)
    }
}

/// Whether systemd has connected this output to its journal. A program that has redirected the
/// output still passes the variable on, so the numbers must agree (systemd.exec(5)).
pub fn is_journal(output: impl AsFd) -> bool {
    let is_this =
        |named| rustix::fs::fstat(output).is_ok_and(|is| named == format!("{}:{}", is.st_dev, is.st_ino));
    std::env::var("JOURNAL_STREAM").is_ok_and(is_this)
}

/// Prints an error on stderr. If stderr is full, the line is lost.
pub fn complain(why: impl Display) {
    log(Priority::Error, why);
}

/// Like [`complain`], for a line of any priority.
pub fn log(priority: Priority, why: impl Display) {
    let prefix = is_journal(io::stderr()).then(|| priority.prefix());
    let line = format!("{}ostrakon: {why}\n", prefix.unwrap_or_default());
    let line = &line.as_bytes()[..line.len().min(LINE_BYTES_MAX)];
    if cfg!(test) {
        // The test runner captures only what this macro prints.
        return eprintln!("ostrakon: {why}");
    }
    // Bypasses the lock of `Stderr`, because a blocked thread may hold it.
    let stderr = io::stderr();
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    if rustix::net::send(&stderr, line, flags) == Err(Errno::NOTSOCK) {
        let mut fds = [PollFd::new(&stderr, PollFlags::OUT)];
        if rustix::event::poll(&mut fds, Some(&Timespec::default())) == Ok(1) {
            let _ = rustix::io::write(&stderr, line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aborts::assert_aborts;

    #[test]
    fn a_last_line_that_hangs_does_not_keep_the_process_alive() {
        struct Hangs;
        impl Display for Hangs {
            fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::thread::sleep(Duration::from_secs(20));
                std::process::exit(0)
            }
        }
        assert_aborts(|| abort(Hangs));
    }
}
