//! The process of a Linux guest, with a shell on its serial line. Dropping it cuts the guest's power.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::failure::{During, Failure, Result, ensure};

/// Longest wait for a step. The guest is fully emulated, and the machine may be busy.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(180);

/// The last line of a guest, when its machine has ended.
pub(crate) const OFF: &str = "the machine is off";

pub(crate) struct Console {
    name: String,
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

impl Console {
    /// Starts a machine whose serial line is its stdin and stdout.
    pub(crate) fn spawn(name: String, mut command: Command, reaper: &Reaper, verbose: bool) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command
            .spawn()
            .during(format!("starting {}", command.get_program().display()))?;
        reaper.watch(child.id())?;
        let (Some(stdin), Some(screen)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(Failure::new("the guest has no serial line"));
        };
        let (send, lines) = mpsc::channel();
        let label: String = name.clone();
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
            name,
            child,
            stdin,
            lines,
            printed: Vec::new(),
            cursor: 0,
            reaper: reaper.clone(),
        })
    }

    /// Cuts the power. [`OFF`] follows when all processes of the machine have exited.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.child.kill().during(format!("killing guest {}", self.name))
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
            if off || started_at.elapsed() > TEST_TIMEOUT {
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

impl Drop for Console {
    fn drop(&mut self) {
        self.reaper.forget(self.child.id());
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
