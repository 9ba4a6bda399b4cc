//! One `ostrakon mount` as a process.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::event::Event;
use super::log::Log;
use super::reaper::Reaper;
use crate::failure::{During, Failure, Result};

/// Time between two checks whether a process has ended.
const EXIT_INTERVAL: Duration = Duration::from_millis(5);

/// Number of a mount within its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct MountId(pub(super) usize);

/// How a voter fences its predecessors.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fence {
    /// `ostrakon fence-kill`, which kills the victim's process.
    Kill,
    /// The read lease.
    Lease,
    /// Any other value of `--fence`.
    Other(String),
}

/// Options of a mount.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Address of a voter. `None` for a plain client.
    pub server_addr: Option<SocketAddr>,
    /// How a voter fences.
    pub fence: Option<Fence>,
    /// Extra arguments.
    pub more: Vec<String>,
}

impl Options {
    /// Options of a plain client.
    pub fn client() -> Self {
        Self::default()
    }

    /// Options of a voter that fences by killing.
    pub fn voter(addr: SocketAddr) -> Self {
        Self {
            server_addr: Some(addr),
            fence: Some(Fence::Kill),
            more: Vec::new(),
        }
    }

    /// Options of a voter with seat 1 or 2.
    pub fn seated(addr: SocketAddr, seat: usize) -> Self {
        Self {
            server_addr: Some(addr),
            fence: None,
            more: vec!["--seat".to_owned(), seat.to_string()],
        }
    }

    /// Adds extra arguments.
    #[must_use]
    pub fn with(mut self, more: &[&str]) -> Self {
        self.more.extend(more.iter().map(|&argument| argument.to_owned()));
        self
    }
}

/// One mount. It is killed when this value is dropped.
pub struct Mount {
    name: String,
    options: Options,
    child: Child,
    ended: Option<ExitStatus>,
    stderr: PathBuf,
    reaper: Reaper,
}

impl Mount {
    /// Starts the process, and a thread that reads its output.
    pub(super) fn start(
        id: MountId,
        name: &str,
        options: Options,
        mut command: Command,
        stderr: PathBuf,
        log: &Log,
        reaper: &Reaper,
    ) -> Result<Self> {
        let file = File::options().create(true).append(true).open(&stderr);
        let file = file.during(format!("making {}", stderr.display()))?;
        // Ctrl-C in the terminal does not reach this process group. The reaper or the owner ends
        // it.
        command.process_group(0).stderr(file);
        let mut child = command.spawn().during(format!("starting {command:?}"))?;
        let output = child.stdout.take();
        let mount = Self {
            name: name.to_owned(),
            options,
            child,
            ended: None,
            stderr,
            reaper: reaper.clone(),
        };
        reaper.watch_group(mount.pid())?;
        if let Some(output) = output {
            let (name, log) = (name.to_owned(), log.clone());
            thread::spawn(move || follow(id, &name, output, &log));
        }
        Ok(mount)
    }

    /// Name of the mount.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Options of the mount.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Tells the mount to leave cleanly (SIGTERM).
    pub fn terminate(&mut self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    /// Kills the node (SIGKILL) without reaping it.
    pub fn kill(&mut self) -> Result<()> {
        self.signal(Signal::KILL)
    }

    /// Freezes the mount (SIGSTOP).
    pub fn freeze(&mut self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes the node (SIGCONT). If it was fenced meanwhile, it is a zombie, so its pid has not been
    /// reused.
    pub fn thaw(&mut self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends a signal to the process.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        if let Some(status) = self.ended {
            return Err(Failure::new(format!("{} has ended already: {status}", self.name)));
        }
        // The process is reaped only when `ended` is set, so the pid cannot belong to another process.
        kill_process(Pid::from_child(&self.child), signal)
            .during(format!("sending {signal:?} to {}", self.name))
    }

    /// The exit status, if the process has exited. Reaps it.
    pub fn exited(&mut self) -> Result<Option<ExitStatus>> {
        if self.ended.is_none() && !self.is_running() {
            self.reaper.forget_group(self.pid());
            self.ended = Some(self.child.wait().during(format!("collecting {}", self.name))?);
        }
        Ok(self.ended)
    }

    /// Whether the process runs or is frozen. A zombie does neither.
    pub fn is_running(&self) -> bool {
        self.ended.is_none() && !matches!(self.state(), None | Some('Z' | 'X'))
    }

    /// State letter of the process in `/proc`. `None` if the process is gone.
    pub fn state(&self) -> Option<char> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).ok()?;
        // The name in brackets comes before the state, and may contain anything.
        stat.rsplit(") ").next()?.chars().next()
    }

    /// Bytes that the process has read from and written to storage, as the kernel counts them.
    pub fn storage_bytes(&self) -> Result<(u64, u64)> {
        let path = format!("/proc/{}/io", self.pid());
        let text = std::fs::read_to_string(&path).during(format!("reading {path}"))?;
        let field = |name: &str| {
            let value = text
                .lines()
                .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
            value.ok_or_else(|| Failure::new(format!("no {name} in {path}")))
        };
        Ok((field("read_bytes:")?, field("write_bytes:")?))
    }

    /// Waits until the process ends.
    pub fn wait_exit(&mut self, limit: Duration) -> Result<ExitStatus> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.exited()? {
                return Ok(status);
            }
            if started.elapsed() > limit {
                return Err(Failure::new(format!(
                    "waited {} s for the end of {}, in vain",
                    limit.as_secs_f32(),
                    self.name
                )));
            }
            thread::sleep(EXIT_INTERVAL);
        }
    }

    /// The last lines of the mount's stderr, each after the mount's name.
    pub fn stderr_tail(&self, count: usize) -> String {
        let text = self.stderr();
        let lines: Vec<&str> = text.lines().collect();
        let first = lines.len().saturating_sub(count);
        lines[first..]
            .iter()
            .map(|line| format!("  {} on stderr: {line}\n", self.name))
            .collect()
    }

    /// The whole stderr of the mount.
    pub fn stderr(&self) -> String {
        let bytes = std::fs::read(&self.stderr).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if self.ended.is_none() {
            // Kill its children too.
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            self.reaper.forget_group(self.pid());
            let _ = self.child.wait();
        }
    }
}

/// Reads the events of a mount until its output ends.
fn follow(id: MountId, name: &str, output: ChildStdout, log: &Log) {
    for line in BufReader::new(output).lines() {
        let Ok(line) = line else { return };
        match Event::parse(&line) {
            Ok(event) => log.add(id, event),
            Err(error) => eprintln!("{name}: {error}"),
        }
    }
}
