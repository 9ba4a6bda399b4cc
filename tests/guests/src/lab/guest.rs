//! One boot of a machine, with a shell on its serial line. Dropping it cuts the power.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::monitor;

use super::machine::Machine;
use super::network::Node;

/// Longest wait for a step. The guest may be fully emulated, and the machine may be busy.
const TEST_TIMEOUT: Duration = Duration::from_secs(180);

/// The scenarios of `scsi` test the fences themselves, in virtual machines and with short timeouts.
pub(crate) const ACCEPTED_HAZARDS: &str = "--accept-hazard volatile-cache,ext4-fsync,ext4-journal,short-io-timeout,\
    early-retry,early-login,unbounded-write,virtual-machine,weak-watchdog";

/// The last line of a guest, when its machine has ended.
pub(crate) const OFF: &str = "the machine is off";

pub(crate) struct Guest {
    node: Node,
    name: String,
    monitor: u16,
    child: Child,
    stdin: ChildStdin,
    lines: Receiver<Line>,
    printed: Vec<Line>,
    /// Number of lines that were waited for, and those before them.
    cursor: usize,
    reaper: Reaper,
}

/// A line that a guest printed.
#[derive(Clone)]
pub(crate) struct Line {
    pub(crate) at: Instant,
    pub(crate) text: String,
}

impl Guest {
    /// Starts a machine whose serial line is its stdin and stdout.
    pub(super) fn spawn(
        machine: &Machine,
        mut command: Command,
        reaper: &Reaper,
        verbose: bool,
    ) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command
            .spawn()
            .during(format!("starting {}", command.get_program().display()))?;
        reaper.watch(child.id())?;
        let stdin = child.stdin.take().expect("a pipe");
        let screen = child.stdout.take().expect("a pipe");
        let (send, lines) = mpsc::channel();
        let label = machine.name.clone();
        std::thread::spawn(move || {
            let lines = BufReader::new(screen).split(b'\n').map_while(std::io::Result::ok);
            for line in lines.chain([OFF.into()]) {
                let text = String::from_utf8_lossy(&line).trim_end().to_owned();
                if verbose {
                    println!("guest {label}: {text}");
                }
                let at = Instant::now();
                if send.send(Line { at, text }).is_err() {
                    break;
                }
            }
        });
        Ok(Self {
            node: machine.node,
            name: machine.name.clone(),
            monitor: machine.monitor,
            child,
            stdin,
            lines,
            printed: Vec::new(),
            cursor: 0,
            reaper: reaper.clone(),
        })
    }

    /// Cuts the power. [`OFF`] follows when all processes of the machine have exited.
    pub(super) fn kill(&mut self) -> Result<()> {
        self.child.kill().during(format!("killing guest {}", self.name))
    }

    /// Ends the process, and waits until it has released its disk and its ports.
    pub(super) fn reap(&mut self) {
        self.reaper.forget(self.child.id());
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a QEMU monitor command: `stop` freezes the machine, `cont` resumes it, `quit` switches it off,
    /// and `set_link NAME off` cuts a link.
    pub(crate) fn send_command(&self, command: &str) -> Result<()> {
        let sent = TcpStream::connect(("127.0.0.1", self.monitor)).and_then(|stream| {
            stream.set_read_timeout(Some(TEST_TIMEOUT))?;
            monitor::send_command(stream, command)
        });
        sent.during(format!(
            "sending to the monitor of guest {}: {command}",
            self.name
        ))
    }

    /// Starts `ostrakon` in the background, as a voter with the guest's address.
    pub(crate) fn start(&mut self, arguments: &str) -> Result<()> {
        let (command, rest) = arguments.split_once(' ').unwrap_or((arguments, ""));
        let ip = self.node.ip();
        self.send_line(&format!(
            "ostrakon {command} --server-addr {ip}:7000 {ACCEPTED_HAZARDS} {rest} &"
        ))
    }

    /// Types a line into the guest's shell.
    pub(crate) fn send_line(&mut self, line: &str) -> Result<()> {
        writeln!(self.stdin, "{line}")
            .and_then(|()| self.stdin.flush())
            .during("typing")
    }

    /// Runs a command in the guest's shell, and returns its exit code.
    pub(crate) fn run(&mut self, command: &str) -> Result<u8> {
        self.send_line(&format!("{command}; echo ENDED=$?"))?;
        let line = self.wait("ENDED=")?;
        let code = line.text.rsplit('=').next().and_then(|code| code.parse().ok());
        code.ok_or_else(|| Failure::new(format!("no exit code: {}", line.text)))
    }

    /// Runs a command that must succeed.
    pub(crate) fn run_ok(&mut self, command: &str) -> Result<()> {
        let code = self.run(command)?;
        ensure(code == 0, || {
            format!("guest {}: {command} exited with {code}", self.name)
        })
    }

    /// Whether [`OFF`] was waited for. A guest that crashed does not count, so the checks do not skip it.
    pub(super) fn was_switched_off(&self) -> bool {
        self.printed[..self.cursor]
            .last()
            .is_some_and(|line| line.text == OFF)
    }

    /// Whether the machine had ended before this time.
    pub(crate) fn was_off_before(&mut self, time: Instant) -> bool {
        self.output_lines()
            .iter()
            .any(|line| line.text == OFF && line.at < time)
    }

    /// All that the guest has printed so far.
    pub(crate) fn output_lines(&mut self) -> &[Line] {
        self.printed.extend(self.lines.try_iter());
        &self.printed
    }

    /// Waits for the next line that contains `pattern`.
    pub(crate) fn wait(&mut self, pattern: &str) -> Result<Line> {
        self.wait_at_most(TEST_TIMEOUT, pattern)
    }

    pub(super) fn wait_at_most(&mut self, limit: Duration, pattern: &str) -> Result<Line> {
        let started_at = Instant::now();
        loop {
            let cursor = self.cursor;
            if let Some(at) = self.output_lines()[cursor..]
                .iter()
                .position(|line| line.text.contains(pattern))
            {
                self.cursor += at + 1;
                return Ok(self.printed[self.cursor - 1].clone());
            }
            let off = self.printed.last().is_some_and(|line| line.text == OFF);
            if off || started_at.elapsed() > limit {
                let last: Vec<_> = self
                    .printed
                    .iter()
                    .rev()
                    .take(30)
                    .map(|line| &*line.text)
                    .collect();
                return Err(Failure::new(format!(
                    "guest {} never printed {pattern}; its last output, newest first:\n{}",
                    self.name,
                    last.join("\n")
                )));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.reap();
    }
}
