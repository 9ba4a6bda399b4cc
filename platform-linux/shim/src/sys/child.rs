//! Runs an external command, such as a fence agent or a system tool, with a timeout. On timeout, its
//! whole process group is killed.

use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fd::OwnedFd;
use rustix::process::{Pid, PidfdFlags, Signal};

use crate::untrusted::printable;

/// Bytes of stdout, and of stderr, that are kept.
const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// Bytes of stderr that a message shows.
const MESSAGE_BYTES_MAX: usize = 1024;

/// How long to wait for EOF after the child has exited. A grandchild may keep the pipe open forever.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(100);

/// How long to wait for a killed child, before leaving it to a background thread to reap.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// How often to check for an interruption and, without a pidfd, for the child's exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A child's exit status, and the first `OUTPUT_BYTES_MAX` bytes of each output.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Output {
    /// `None` if the child timed out, and its process group was sent SIGKILL.
    pub status: Option<ExitStatus>,
    /// After that, the group still has processes that this user may not kill, as behind `sudo`.
    pub has_survived: bool,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl Output {
    pub fn is_success(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// The lines of stderr that are complete and not blank, escaped, the last one first.
    pub fn last_lines(&self) -> impl Iterator<Item = String> {
        let lines = self.stderr.split(|&byte| byte == b'\n').rev();
        // If the output was cut off at the limit, its last line may be incomplete.
        let whole = lines.skip(usize::from(self.stderr.len() == OUTPUT_BYTES_MAX));
        whole.filter(|line| !line.trim_ascii().is_empty()).map(printable)
    }

    /// The last lines of stderr, joined and escaped.
    pub fn message(&self) -> String {
        let mut bytes = 0;
        let mut shown: Vec<_> = self
            .last_lines()
            .take_while(|line| {
                bytes += line.len() + " / ".len();
                bytes <= MESSAGE_BYTES_MAX
            })
            .collect();
        shown.reverse();
        shown.join(" / ")
    }
}

/// Runs `command` with `input` on stdin, for at most `limit`, and captures its output.
///
/// # Errors
/// If the program cannot be started.
pub fn run(command: Command, input: &str, limit: Duration) -> io::Result<Output> {
    run_cancellable(command, input, limit, || false)
}

/// Like [`run`], but times out as soon as `is_cancelled` returns true.
///
/// # Errors
/// If the program cannot be started.
pub fn run_cancellable(
    mut command: Command,
    input: &str,
    limit: Duration,
    is_cancelled: impl Fn() -> bool,
) -> io::Result<Output> {
    if is_cancelled() {
        return Ok(Output::default());
    }

    // Spawn the threads first, so that a failure leaves no child running without its input.
    let (stdin, mut to_stdin) = io::pipe()?;
    let (stdout, to_stdout) = Capture::start()?;
    let (stderr, to_stderr) = Capture::start()?;
    if input.is_empty() {
        drop(to_stdin);
    } else {
        // In a thread, because the child may not read. Only the child's exit status counts.
        let input = input.to_owned();
        thread::Builder::new().spawn(move || to_stdin.write_all(input.as_bytes()))?;
    }

    command.stdin(stdin).stdout(to_stdout).stderr(to_stderr);
    let mut running = Running::start(command)?;
    let begun = Instant::now();
    while begun.elapsed() < limit && !is_cancelled() {
        let pause = limit.saturating_sub(begun.elapsed()).min(POLL_INTERVAL);
        if running.wait(pause, || false)?.is_some() {
            break;
        }
    }

    let group = Pid::from_child(&running.child);
    // The waiting is over, so this only takes the status, or kills a child that is still running.
    let status = running.finish(Duration::ZERO, || false)?;
    Ok(Output {
        status,
        stdout: stdout.finish(),
        stderr: stderr.finish(),
        has_survived: status.is_none()
            && rustix::process::test_kill_process_group(group) == Err(rustix::io::Errno::PERM),
    })
}

/// Runs `command` without changing its stdio. `None` on timeout. If `is_interrupted` returns true, only
/// the child is killed, not its process group.
///
/// # Errors
/// If the program cannot be started.
pub fn status(
    command: Command,
    limit: Duration,
    is_interrupted: impl FnMut() -> bool,
) -> io::Result<Option<ExitStatus>> {
    Running::start(command)?.finish(limit, is_interrupted)
}

struct Running {
    child: Child,
    /// `None` if file descriptors have run out, or seccomp forbids pidfd_open(2).
    pidfd: Option<OwnedFd>,
}

impl Running {
    /// Consumes the command, which would keep the child's ends of pipes open.
    fn start(mut command: Command) -> io::Result<Self> {
        let child = command.process_group(0).spawn()?;
        // The child has not been reaped, so its pid cannot have been reused.
        let pidfd = rustix::process::pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).ok();
        Ok(Self { child, pidfd })
    }

    fn finish(
        mut self,
        limit: Duration,
        is_interrupted: impl FnMut() -> bool,
    ) -> io::Result<Option<ExitStatus>> {
        if let Some(status) = self.wait(limit, is_interrupted)? {
            return Ok(Some(status));
        }

        // The group id is the child's pid. The child may have left the group, so `wait` kills it too.
        let _ = rustix::process::kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        if self.wait(KILL_TIMEOUT, || true)?.is_none() {
            // A child in uninterruptible disk I/O exits only when that completes.
            let _ = thread::Builder::new().spawn(move || self.child.wait());
        }
        Ok(None)
    }

    fn wait(
        &mut self,
        limit: Duration,
        mut should_kill: impl FnMut() -> bool,
    ) -> io::Result<Option<ExitStatus>> {
        let begun = Instant::now();
        loop {
            let pause = limit.saturating_sub(begun.elapsed()).min(POLL_INTERVAL);
            if (self.pidfd.as_ref()).is_none_or(|pidfd| wait_for_end(pidfd, pause).is_err()) {
                thread::sleep(pause);
            }

            let status = self.child.try_wait()?;
            if status.is_some() || pause.is_zero() {
                return Ok(status);
            }
            if should_kill() {
                let _ = self.child.kill();
            }
        }
    }
}

/// Drains a pipe in a thread, so that the child never blocks, and keeps the first bytes.
struct Capture {
    pipe: Arc<Pipe>,
    /// Disconnects at EOF.
    end: mpsc::Receiver<()>,
}

struct Pipe {
    reader: io::PipeReader,
    kept: Mutex<Vec<u8>>,
}

impl Capture {
    fn start() -> io::Result<(Self, io::PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        let kept = Mutex::default();
        let pipe = Arc::new(Pipe { reader, kept });

        let shared = Arc::clone(&pipe);
        let (open, end) = mpsc::channel();
        thread::Builder::new().spawn(move || {
            while !shared.drain() {
                let _ = rustix::event::poll(&mut [PollFd::new(&shared.reader, PollFlags::IN)], None);
            }
            drop(open);
        })?;
        Ok((Self { pipe, end }, writer))
    }

    fn finish(self) -> Vec<u8> {
        let _ = self.end.recv_timeout(OUTPUT_TIMEOUT);
        // On a busy host, the thread may not have run yet.
        self.pipe.drain();
        self.pipe
            .kept
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl Pipe {
    /// Reads the available bytes. Returns `true` at EOF or on an error.
    fn drain(&self) -> bool {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let read = (&self.reader)
            .take(OUTPUT_BYTES_MAX as u64)
            .read_to_end(&mut kept);
        kept.truncate(OUTPUT_BYTES_MAX);
        match read {
            // A successful read ends either at EOF, or at the limit of `take`, after which more may follow.
            Ok(bytes) => bytes < OUTPUT_BYTES_MAX,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }
}

/// Waits for the process to exit. Returns `false` on timeout.
pub fn wait_for_end(pidfd: &OwnedFd, limit: Duration) -> io::Result<bool> {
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

/// Formats an exit status for a message.
pub fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => format!("{status}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn shell(line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", line]).process_group(0);
        command
    }

    #[test]
    fn child_timeout_and_status_work_without_pidfd() {
        let start = |line| Running {
            child: shell(line).spawn().unwrap(),
            pidfd: None,
        };
        let slow = start("exec sleep 60");
        let pidfd = rustix::process::pidfd_open(Pid::from_child(&slow.child), PidfdFlags::empty()).unwrap();
        assert_eq!(slow.finish(POLL_INTERVAL, || false).unwrap(), None);
        assert!(wait_for_end(&pidfd, LONG / 2).unwrap());
        let status = start("exit 3").finish(LONG, || false).unwrap();
        assert_eq!(status.unwrap().code(), Some(3));
    }

    #[test]
    fn interrupted_child_is_killed() {
        let status = status(shell("exec sleep 60"), Duration::MAX, || true).unwrap();
        assert_eq!(describe(status.unwrap()), "killed by signal 9");
    }

    #[test]
    fn child_output_is_captured_although_grandchild_holds_pipe_open() {
        let output = run(shell("cat; seq 1000 >&2; sleep 1 &"), "in", LONG).unwrap();
        assert!(output.is_success());
        assert_eq!(output.stdout, b"in");
        assert!(output.message().ends_with("999 / 1000"));
        assert!(output.message().len() <= MESSAGE_BYTES_MAX);
    }
}
