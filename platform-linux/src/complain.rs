//! Prints on stderr without waiting. A reader that reads nothing must not stop a leader, nor keep
//! its watchdog from being disarmed.

use std::fmt::Display;
use std::io;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::SendFlags;

/// A pipe that polls as writable takes this many bytes without blocking (`PIPE_BUF`).
const LINE_BYTES_MAX: usize = 4096;

/// Prints a line on stderr. If stderr is full, the line is lost.
pub(crate) fn complain(why: impl Display) {
    let line = format!("ostrakon: {why}\n");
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
