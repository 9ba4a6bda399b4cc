//! The guests of one scenario: their power, their shells and their logs.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::cluster::sandbox::Sandbox;
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::scratch;

use super::image::{Image, PACKAGE};
use super::machine::{Node, enter_private_network};
use crate::console::{Console, OFF};

pub(super) struct Lab<'a> {
    scenario: &'a str,
    image: &'a Image,
    logs: PathBuf,
    transcript: File,
    started_at: Instant,
    /// The machines that have power.
    consoles: BTreeMap<Node, Console>,
    reaper: Reaper,
    sandbox: Sandbox,
}

/// The result of a script in a guest.
pub(super) struct Outcome {
    pub(super) code: u8,
    /// stdout and stderr.
    pub(super) text: String,
    pub(super) took: Duration,
}

impl<'a> Lab<'a> {
    /// Boots all machines, and installs the package on the hosts. The calling thread stays in their network.
    pub(super) fn start(scenario: &'a str, image: &'a Image, logs: &Path) -> Result<Self> {
        enter_private_network()?;
        let sandbox: Sandbox = Sandbox::create(&scratch::dir(), "ostrakon-guests")?;
        fs::create_dir_all(logs).during(format!("creating {}", logs.display()))?;
        let mut lab: Self = Self {
            scenario,
            image,
            logs: logs.to_owned(),
            transcript: File::create(logs.join("commands.log")).during("creating commands.log")?,
            started_at: Instant::now(),
            consoles: BTreeMap::new(),
            reaper: Reaper::start(sandbox.dir())?,
            sandbox,
        };
        for node in Node::ALL {
            File::create(lab.journal_path(node)).during("creating a journal")?;
            image.create_disk(node, lab.sandbox.dir())?;
        }
        lab.boot(&Node::ALL)?;
        for host in Node::HOSTS {
            lab.run_ok(host, &format!("dpkg --install {PACKAGE}"))?;
        }
        Ok(lab)
    }

    /// Returns when the shells are ready, which can be before the network is.
    pub(super) fn boot(&mut self, nodes: &[Node]) -> Result<()> {
        for &node in nodes {
            self.log(format!("{node} boots"));
            let mut journal: File = File::options()
                .append(true)
                .open(self.journal_path(node))
                .during("opening a journal")?;
            // The guest polls its console, and a regular file cannot be polled.
            let (mut reader, writer) = std::io::pipe().during("creating a pipe")?;
            std::thread::spawn(move || std::io::copy(&mut reader, &mut journal));
            let mut command: Command = node.command(&self.image.kernel, self.sandbox.dir())?;
            command.stderr(writer);
            self.consoles.insert(
                node,
                Console::spawn(node.to_string(), command, &self.reaper, false)?,
            );
        }
        nodes
            .iter()
            .try_for_each(|&node| self.console(node)?.wait("READY").map(drop))
    }

    /// The machines lose their page cache, but no write that has reached their virtual disk.
    pub(super) fn cut_power(&mut self, nodes: &[Node]) -> Result<()> {
        for &node in nodes {
            self.log(format!("{node} loses power"));
            self.console(node)?.kill()?;
        }
        nodes.iter().try_for_each(|&node| self.wait_until_off(node))
    }

    /// Returns how long the clean shutdown took.
    pub(super) fn shut_down(&mut self, node: Node) -> Result<Duration> {
        self.log(format!("{node} shuts down"));
        let started_at: Instant = Instant::now();
        self.console(node)?.send_line("systemctl poweroff")?;
        self.wait_until_off(node).map(|()| started_at.elapsed())
    }

    fn wait_until_off(&mut self, node: Node) -> Result<()> {
        self.console(node)?.wait(OFF)?;
        self.consoles.remove(&node);
        Ok(())
    }

    pub(super) fn is_on(&self, node: Node) -> bool {
        self.consoles.contains_key(&node)
    }

    fn console(&mut self, node: Node) -> Result<&mut Console> {
        self.consoles
            .get_mut(&node)
            .ok_or_else(|| Failure::new(format!("{node} is off")))
    }

    /// Runs a script up to its first failing command. As in a user's pipeline, a process that keeps
    /// the output open delays the result.
    pub(super) fn run(&mut self, node: Node, script: &str) -> Result<Outcome> {
        self.log(format!("{node}# {script}"));
        let console: &mut Console = self.console(node)?;
        let (first, started_at): (usize, Instant) = (console.output_lines().len(), Instant::now());
        let code: u8 = console
            .run(&format!("text=$(exec </dev/null 2>&1; set -e\n{script}\n); code=$?; printf '%s\\n' \"$text\"; (exit $code)"))
            .during(script)?;
        let mut lines: Vec<&str> = console.output_lines()[first..]
            .iter()
            .map(|line| &*line.text)
            .collect();
        // The last line has the exit code.
        lines.pop();
        let text: String = lines.join("\n");
        self.log(format!("exit code {code}\n{text}"));
        Ok(Outcome {
            code,
            text,
            took: started_at.elapsed(),
        })
    }

    /// Returns the output of a script that must succeed.
    pub(super) fn run_ok(&mut self, node: Node, script: &str) -> Result<String> {
        let Outcome { code, text, .. } = self.run(node, script)?;
        ensure(code == 0, || {
            format!("on {node}, `{script}` exited with {code}:\n{text}")
        })?;
        Ok(text)
    }

    pub(super) fn append(&mut self, node: Node, path: &str, text: &str) -> Result<()> {
        self.run_ok(node, &format!("cat >>{path} <<'EOF'\n{text}\nEOF"))
            .map(drop)
    }

    /// The kernel's messages and the journal, of all boots.
    pub(super) fn journal(&self, node: Node) -> Result<String> {
        let bytes: Vec<u8> = fs::read(self.journal_path(node)).during("reading a journal")?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn journal_path(&self, node: Node) -> PathBuf {
        self.logs.join(format!("{node}.log"))
    }

    /// Prints an observation.
    pub(super) fn report(&self, text: impl Display) {
        println!("{}: {text}", self.scenario);
        self.log(text);
    }

    fn log(&self, text: impl Display) {
        // No verdict depends on the transcript.
        let _ = writeln!(&self.transcript, "[{:.1?}] {text}", self.started_at.elapsed());
    }
}

/// Repeats an attempt until it succeeds, or `limit` has passed.
pub(super) fn within<T>(limit: Duration, what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started_at: Instant = Instant::now();
    loop {
        match attempt() {
            // Commands in a guest are expensive, so a long wait polls less often.
            Err(_) if started_at.elapsed() < limit => {
                std::thread::sleep(Duration::from_secs(1) + started_at.elapsed() / 8)
            }
            result => return result.during(format!("timed out after {limit:?} waiting for {what}")),
        }
    }
}
