//! Non-blocking logging to stderr, and aborting with a final message.
//!
//! `eprintln!` blocks if the log reader stalls. That must neither stall a leader nor prevent it from
//! disarming its watchdog, so these functions drop the line instead.

use std::fmt::Display;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::SendFlags;
use rustix::process::{DumpableBehavior, Pid, Signal, getpid, kill_process_group, set_dumpable_behavior};

use crate::sys::kernel;
use crate::untrusted::printable_message;

/// A pipe that polls as writable accepts this many bytes without blocking (`PIPE_BUF`).
const LINE_BYTES_MAX: usize = 4096;

/// How long the final message may delay an abort. stderr can be a file on a hung disk.
const ABORT_LOG_TIMEOUT: Duration = Duration::from_millis(100);

/// Logs an error and aborts the process, even if the write to stderr hangs.
pub fn abort(message: impl Display) -> ! {
    // No core dump: a supervised program would keep running while its supervisor writes one.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    if getpid() == Pid::INIT {
        // PID 1 of a namespace ignores the timer's signal. Group 1 becomes `kill(-1)`, which kills all
        // other processes in the namespace.
        let _ = kill_process_group(Pid::INIT, Signal::KILL);
    }

    kernel::abort_after(ABORT_LOG_TIMEOUT);
    log_error(message);
    std::process::abort()
}

/// Log level, numbered as in syslog(3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Priority {
    Error = 3,
    Warning = 4,
    Notice = 5,
    Info = 6,
}

impl Priority {
    /// The line prefix from which journald reads the priority.
    pub fn prefix(self) -> String {
        format!("<{}>", self as u8)
    }
}

/// Whether this output is connected to the systemd journal. `JOURNAL_STREAM` is inherited even after a
/// redirection, so its device and inode numbers must match (systemd.exec(5)).
pub fn is_journal(output: impl AsFd) -> bool {
    let is_this =
        |named| rustix::fs::fstat(output).is_ok_and(|is| named == format!("{}:{}", is.st_dev, is.st_ino));
    std::env::var("JOURNAL_STREAM").is_ok_and(is_this)
}

/// Logs an error to stderr, with control characters escaped. The line is dropped if stderr is full.
pub fn log_error(message: impl Display) {
    log(Priority::Error, message);
}

/// Like `log_error`, with any priority.
pub fn log(priority: Priority, why: impl Display) {
    let why = printable_message(&why.to_string());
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
    fn hung_log_message_does_not_prevent_abort() {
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
