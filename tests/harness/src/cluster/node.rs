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

/// Number of a node within its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct NodeId(pub(super) usize);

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

/// Options of a node.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Address of a voter. `None` for a non-voting client.
    pub server_addr: Option<SocketAddr>,
    /// How a voter fences.
    pub fence: Option<Fence>,
    /// Extra arguments.
    pub more: Vec<String>,
}

impl Options {
    /// Options of a non-voting client.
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

/// One node. It is killed when this value is dropped.
pub struct Node {
    name: String,
    options: Options,
    child: Child,
    exit_status: Option<ExitStatus>,
    stderr: PathBuf,
    reaper: Reaper,
}

impl Node {
    /// Starts the process, and a thread that reads its output.
    pub(super) fn start(
        id: NodeId,
        name: &str,
        options: Options,
        mut command: Command,
        stderr: PathBuf,
        log: &Log,
        reaper: &Reaper,
    ) -> Result<Self> {
        let file = File::options().create(true).append(true).open(&stderr);
        let file = file.during(format!("creating {}", stderr.display()))?;
        // Ctrl-C in the terminal does not reach this process group. The reaper or the owner ends
        // it.
        command.process_group(0).stderr(file);
        let mut child = command.spawn().during(format!("starting {command:?}"))?;
        let output = child.stdout.take();
        let node = Self {
            name: name.to_owned(),
            options,
            child,
            exit_status: None,
            stderr,
            reaper: reaper.clone(),
        };
        reaper.watch_group(node.pid())?;
        if let Some(output) = output {
            let name = name.to_owned();
            let log = log.clone();
            thread::spawn(move || follow(id, &name, output, &log));
        }
        Ok(node)
    }

    /// Name of the node.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Options of the node.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Tells the node to leave cleanly (SIGTERM).
    pub fn terminate(&mut self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    /// Kills the node (SIGKILL) without reaping it.
    pub fn kill(&mut self) -> Result<()> {
        self.signal(Signal::KILL)
    }

    /// Freezes the node (SIGSTOP).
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
        if let Some(status) = self.exit_status {
            return Err(Failure::new(format!(
                "{} has already exited: {status}",
                self.name
            )));
        }
        // The process is reaped only when `exit_status` is set, so the pid cannot belong to another process.
        kill_process(Pid::from_child(&self.child), signal)
            .during(format!("sending {signal:?} to {}", self.name))
    }

    /// The exit status, if the process has exited. Reaps it.
    pub fn exited(&mut self) -> Result<Option<ExitStatus>> {
        if self.exit_status.is_none() && !self.is_running() {
            self.reaper.forget_group(self.pid());
            self.exit_status = Some(self.child.wait().during(format!("collecting {}", self.name))?);
        }
        Ok(self.exit_status)
    }

    /// Whether the process runs or is frozen. A zombie does neither.
    pub fn is_running(&self) -> bool {
        self.exit_status.is_none() && !matches!(self.state(), None | Some('Z' | 'X'))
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
                    "timed out after {} s waiting for {} to exit",
                    limit.as_secs_f32(),
                    self.name
                )));
            }
            thread::sleep(EXIT_INTERVAL);
        }
    }

    /// The last lines of the node's stderr, each after the node's name.
    pub fn stderr_tail(&self, count: usize) -> String {
        let text = self.stderr();
        let lines: Vec<&str> = text.lines().collect();
        let first = lines.len().saturating_sub(count);
        lines[first..]
            .iter()
            .map(|line| format!("  {} on stderr: {line}\n", self.name))
            .collect()
    }

    /// The whole stderr of the node.
    pub fn stderr(&self) -> String {
        let bytes = std::fs::read(&self.stderr).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.exit_status.is_none() {
            // Kill its children too.
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            self.reaper.forget_group(self.pid());
            let _ = self.child.wait();
        }
    }
}

/// Reads the events of a node until its output ends.
fn follow(id: NodeId, name: &str, output: ChildStdout, log: &Log) {
    for line in BufReader::new(output).lines() {
        let Ok(line) = line else { return };
        match Event::parse(&line) {
            Ok(event) => log.add(id, event),
            Err(error) => eprintln!("{name}: {error}"),
        }
    }
}
