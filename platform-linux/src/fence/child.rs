//! Runs a child process with a time limit. At the end of the limit, kills it and everything that it
//! started.

use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fd::OwnedFd;
use rustix::process::{Pid, PidfdFlags, Signal};

use crate::untrusted::printable;

/// Bytes of stderr that are kept for the message.
const STDERR_BYTES_MAX: u64 = 1024;

/// How long to wait for the rest of stderr after the child has ended. A grandchild may hold it open
/// for ever.
const STDERR_PATIENCE: Duration = Duration::from_millis(100);

/// How long to wait for a killed child. After that a separate thread collects it.
const KILL_PATIENCE: Duration = Duration::from_secs(1);

/// How a child ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// The child ended by itself.
    Exited { status: ExitStatus, stderr: String },
    /// The child took too long, and was killed with its process group.
    TimedOut { stderr: String },
}

/// Runs `command` with `input` on stdin, for `limit` at most.
///
/// # Errors
/// An error of the system, if the program cannot be started.
pub(super) fn run(mut command: Command, input: String, limit: Duration) -> io::Result<Ended> {
    // The threads come first, so that no child runs without its input.
    let (stdin, mut to_stdin) = io::pipe()?;
    let (from_stderr, to_stderr) = io::pipe()?;
    let stderr = read_stderr(from_stderr)?;
    // In a thread, because the child may not read. Only the child's exit status counts.
    thread::Builder::new().spawn(move || to_stdin.write_all(input.as_bytes()))?;
    let mut child = command
        .stdin(stdin)
        .stdout(Stdio::null())
        .stderr(to_stderr)
        .process_group(0)
        .spawn()?;
    // The command keeps the child's ends of the pipes open.
    drop(command);
    let pid = Pid::from_child(&child);
    // The child was not collected yet, so its pid still belongs to it.
    let pidfd = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
    if wait_for_end(&pidfd, limit)? {
        let status = child.wait()?;
        let stderr = stderr.recv_timeout(STDERR_PATIENCE).unwrap_or_default();
        return Ok(Ended::Exited { status, stderr });
    }
    // The group has the pid of the child, which was not collected yet either.
    let _ = rustix::process::kill_process_group(pid, Signal::KILL);
    if wait_for_end(&pidfd, KILL_PATIENCE)? {
        child.wait()?;
    } else {
        // Without this thread, only a zombie is left.
        let _ = thread::Builder::new().spawn(move || child.wait());
    }
    let stderr = stderr.recv_timeout(STDERR_PATIENCE).unwrap_or_default();
    Ok(Ended::TimedOut { stderr })
}

/// Reads all of stderr, so that the child never blocks, and keeps the beginning.
fn read_stderr(mut pipe: io::PipeReader) -> io::Result<mpsc::Receiver<String>> {
    let (send, receive) = mpsc::channel();
    thread::Builder::new().spawn(move || {
        let mut kept = Vec::new();
        let _ = pipe.by_ref().take(STDERR_BYTES_MAX).read_to_end(&mut kept);
        let _ = io::copy(&mut pipe, &mut io::sink());
        if kept.len() as u64 == STDERR_BYTES_MAX {
            // A line that was cut may end with half a password, which nobody would find.
            let end = kept.iter().rposition(|&byte| byte == b'\n');
            kept.truncate(end.unwrap_or(0));
        }
        let lines = kept.trim_ascii().split(|&byte| byte == b'\n').map(printable);
        let _ = send.send(lines.collect::<Vec<_>>().join(" / "));
    })?;
    Ok(receive)
}

/// Waits until the process has ended. `false` if the time limit passes first.
pub(super) fn wait_for_end(pidfd: &OwnedFd, limit: Duration) -> io::Result<bool> {
    let deadline = Instant::now() + limit;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout = Timespec {
            tv_sec: left.as_secs() as i64,
            tv_nsec: i64::from(left.subsec_nanos()),
        };
        let mut fds = [PollFd::new(pidfd, PollFlags::IN)];
        match rustix::event::poll(&mut fds, Some(&timeout)) {
            Ok(0) => return Ok(false),
            Ok(_) => return Ok(true),
            Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// An exit status in words.
pub(super) fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => format!("{status}"),
    }
}
