//! The guests of one scenario: their power, their shells and their logs.
//!
//! `cargo xtask guests` and `cargo xtask scsi` boot the same Debian image. The first run builds
//! `target/guests/image` from apt's Debian mirror. Delete it to get newer packages.
//!
//! Each command takes the first hypervisor that boots a probe guest within 30 s, and prints its choice.
//! Software emulation is the last resort, and is not probed. `--hypervisor` selects one without a probe.
//!
//! User-Mode Linux works only for `guests`, and Debian's 6.1 panics on some newer Xeons with
//! `ptrace set fp regs failed`. The console of a probe is in `target/guests/logs/probe-uml` or `probe-kvm`.

mod guest;
mod image;
mod machine;
mod network;
mod setup;

use std::fmt::Display;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::cluster::sandbox::Sandbox;
use ostrakon_harness::failure::{During, Result, ensure};

pub(crate) use guest::{ACCEPTED_HAZARDS, Guest, Line, OFF};
pub(crate) use image::{Image, source};
pub(crate) use machine::{Hypervisor, Machine, free_port};
pub(crate) use network::{Node, enter_private_network};
pub(crate) use setup::{Setup, check_requirements};

/// Guests for the first `N` of [`Node::ALL`].
pub(crate) struct Lab<const N: usize, Storage = ()> {
    pub(crate) guests: [Guest; N],
    /// A change applies from the next boot.
    pub(crate) machines: [Machine; N],
    /// The servers that the guests use on this machine.
    pub(crate) storage: Storage,
    pub(crate) scratch: Scratch,
    /// The guests' output from earlier boots.
    printed: Vec<Line>,
    setup: Setup,
    scenario: String,
    logs: PathBuf,
    transcript: File,
    started_at: Instant,
}

/// A directory and processes that end with this program, even if it is killed.
pub(crate) struct Scratch {
    pub(crate) reaper: Reaper,
    pub(crate) sandbox: Sandbox,
}

impl Scratch {
    pub(crate) fn create(parent: &Path, name: &str) -> Result<Self> {
        let sandbox = Sandbox::create(parent, name)?;
        let reaper = Reaper::start(sandbox.dir())?;
        Ok(Self { reaper, sandbox })
    }

    pub(crate) fn dir(&self) -> &Path {
        self.sandbox.dir()
    }
}

/// The result of a script in a guest.
pub(crate) struct Outcome {
    pub(crate) code: u8,
    /// stdout and stderr.
    pub(crate) text: String,
    pub(crate) took: Duration,
}

impl<const N: usize, Storage> Lab<N, Storage> {
    /// Gives each machine a new disk, and begins its boot.
    pub(crate) fn power_on(
        setup: &Setup,
        scenario: &str,
        scratch: Scratch,
        machines: [Machine; N],
        storage: Storage,
    ) -> Result<Self> {
        let logs = logs(scenario);
        fs::create_dir_all(&logs).during(format!("creating {}", logs.display()))?;
        let mut guests = Vec::new();
        for machine in &machines {
            File::create(journal_path(&logs, machine)).during("creating a journal")?;
            setup.image.create_disk(machine, scratch.dir())?;
            guests.push(spawn(setup, machine, &scratch, &logs)?);
        }
        Ok(Self {
            guests: guests.try_into().ok().expect("each machine has a guest"),
            machines,
            storage,
            scratch,
            printed: Vec::new(),
            setup: setup.clone(),
            scenario: scenario.to_owned(),
            transcript: File::create(logs.join("commands.log")).during("creating commands.log")?,
            logs,
            started_at: Instant::now(),
        })
    }

    /// Begins another boot of a machine that is off.
    pub(crate) fn power_on_again(&mut self, node: Node) -> Result<()> {
        self.log(format!("{node} boots"));
        let guest = &mut self.guests[node.index()];
        guest.reap();
        self.printed.extend_from_slice(guest.output_lines());
        *guest = spawn(
            &self.setup,
            &self.machines[node.index()],
            &self.scratch,
            &self.logs,
        )?;
        Ok(())
    }

    /// Returns when the shells are ready, which can be before the network is.
    pub(crate) fn wait_until_ready(&mut self, nodes: &[Node]) -> Result<()> {
        for &node in nodes {
            self.guest(node).wait("READY")?;
        }
        Ok(())
    }

    /// Boots machines that are off, and waits for their shells.
    pub(crate) fn boot(&mut self, nodes: &[Node]) -> Result<()> {
        for &node in nodes {
            self.power_on_again(node)?;
        }
        self.wait_until_ready(nodes)
    }

    /// The machines lose their page cache, but no write that has reached their virtual disk.
    pub(crate) fn cut_power(&mut self, nodes: &[Node]) -> Result<()> {
        for &node in nodes {
            self.log(format!("{node} loses power"));
            self.guest(node).kill()?;
        }
        for &node in nodes {
            self.guest(node).wait(OFF)?;
        }
        Ok(())
    }

    /// Returns how long the clean shutdown took.
    pub(crate) fn shut_down(&mut self, node: Node) -> Result<Duration> {
        self.log(format!("{node} shuts down"));
        let started_at = Instant::now();
        self.guest(node).send_line("systemctl poweroff")?;
        self.guest(node).wait(OFF)?;
        Ok(started_at.elapsed())
    }

    pub(crate) fn is_on(&self, node: Node) -> bool {
        !self.guests[node.index()].was_switched_off()
    }

    fn guest(&mut self, node: Node) -> &mut Guest {
        &mut self.guests[node.index()]
    }

    /// Runs a script up to its first failing command. As in a user's pipeline, a process that keeps
    /// the output open delays the result.
    pub(crate) fn run(&mut self, node: Node, script: &str) -> Result<Outcome> {
        self.log(format!("{node}# {script}"));
        let guest = self.guest(node);
        let first = guest.output_lines().len();
        let started_at = Instant::now();
        let code = guest
            .run(&format!("text=$(exec </dev/null 2>&1; set -e\n{script}\n); code=$?; printf '%s\\n' \"$text\"; (exit $code)"))
            .during(script)?;
        let mut lines: Vec<&str> = guest.output_lines()[first..]
            .iter()
            .map(|line| &*line.text)
            .collect();
        // The last line has the exit code.
        lines.pop();
        let text = lines.join("\n");
        self.log(format!("exit code {code}\n{text}"));
        Ok(Outcome {
            code,
            text,
            took: started_at.elapsed(),
        })
    }

    /// Returns the output of a script that must succeed.
    pub(crate) fn run_ok(&mut self, node: Node, script: &str) -> Result<String> {
        let Outcome { code, text, .. } = self.run(node, script)?;
        ensure(code == 0, || {
            format!("on {node}, `{script}` exited with {code}:\n{text}")
        })?;
        Ok(text)
    }

    pub(crate) fn append(&mut self, node: Node, path: &str, text: &str) -> Result<()> {
        self.run_ok(node, &format!("cat >>{path} <<'EOF'\n{text}\nEOF"))
            .map(drop)
    }

    /// The kernel's messages and the journal, of all boots.
    pub(crate) fn journal(&self, node: Node) -> Result<String> {
        let path = journal_path(&self.logs, &self.machines[node.index()]);
        let bytes = fs::read(path).during("reading a journal")?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// What all shells have printed, in all boots.
    pub(crate) fn output_lines(&mut self) -> Vec<Line> {
        let mut lines = self.printed.clone();
        for guest in &mut self.guests {
            lines.extend_from_slice(guest.output_lines());
        }
        lines
    }

    /// Prints an observation.
    pub(crate) fn report(&self, text: impl Display) {
        println!("{}: {text}", self.scenario);
        self.log(text);
    }

    fn log(&self, text: impl Display) {
        // No verdict depends on the transcript.
        let _ = writeln!(&self.transcript, "[{:.1?}] {text}", self.started_at.elapsed());
    }
}

/// The directory with a scenario's journals and commands.
pub(crate) fn logs(scenario: &str) -> PathBuf {
    target_dir().join("guests/logs").join(scenario)
}

fn journal_path(logs: &Path, machine: &Machine) -> PathBuf {
    logs.join(format!("{}.log", machine.name))
}

fn spawn(setup: &Setup, machine: &Machine, scratch: &Scratch, logs: &Path) -> Result<Guest> {
    let path = journal_path(logs, machine);
    let mut journal = File::options()
        .append(true)
        .open(path)
        .during("opening a journal")?;
    // User-Mode Linux polls its console, and a regular file cannot be polled.
    let (mut reader, writer) = std::io::pipe().during("creating a pipe")?;
    std::thread::spawn(move || std::io::copy(&mut reader, &mut journal));
    let mut command = machine.command(setup.hypervisor, &setup.image.dir, scratch.dir())?;
    command.stderr(writer);
    Guest::spawn(machine, command, &scratch.reaper, setup.verbose)
}

/// Repeats an attempt until it succeeds, or `limit` has passed.
pub(crate) fn within<T>(limit: Duration, what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started_at = Instant::now();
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
