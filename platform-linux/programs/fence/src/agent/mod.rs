//! Runs one ClusterLabs fence agent or operator's script on behalf of the agent `Chain`. An agent reads
//! `key=value` lines from stdin, and a script reads its environment. Exit code 0 means that the host to
//! be fenced (the *victim*) is off.

mod actions;
mod interrupted;
mod kind;
mod message;
mod metadata;
mod parameters;
#[cfg(test)]
mod tests;

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;
use std::{fmt, fs};

use ostrakon_sys::child::{self, Output};
use ostrakon_sys::kernel;
use ostrakon_sys::problem::Problem;
use rustix::fs::Access;

use super::attempt::Attempt;
use super::params::{Pairs, pair_for_all};
use super::secrets::{Secrets, refuse_secrets};
use interrupted::InterruptedAttempts;
use kind::AgentKind;
use metadata::Metadata;

pub(super) use actions::AgentCall;
pub use actions::Power;

/// The names of ClusterLabs agents begin with this.
const PREFIX: &str = "fence_";

/// Timeout of the `metadata` action.
const METADATA_TIME_MAX: Duration = Duration::from_secs(15);

/// How much of an agent's file is searched for the import of the ClusterLabs library.
const HEAD_BYTES: u64 = 8192;

/// Programs that run the rest of their command line as it is.
const LAUNCHERS: [&str; 7] = ["doas", "env", "ip", "nice", "python3", "sudo", "timeout"];

/// Ends the timeout message of an agent that could not be killed, and so is still running.
const SURVIVED: &str = "and this user cannot kill it, as behind sudo, so it may still act";

/// The key by which an agent names its section of the map.
const SECTION: &str = "section";

/// Whether this executable is the `ostrakon` command, and not an application that links this library.
static IS_BUILT_IN: AtomicBool = AtomicBool::new(false);

/// A fence agent: a program, its arguments, and parameters for every victim.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FenceAgent {
    program: String,
    arguments: Vec<String>,
    parameters: Pairs,
    input: Input,
    cache: Arc<AgentCache>,
}

/// Where a program reads its parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Input {
    /// `key=value` lines on stdin.
    Lines,
    Environment,
}

/// State cached from earlier runs of an agent. Ignored when agents are compared.
#[derive(Default, Debug)]
struct AgentCache {
    metadata: OnceLock<Option<Metadata>>,
    interrupted: InterruptedAttempts,
    /// Many devices allow only one login. A status query locks this exclusively. A fence shares it if it can,
    /// but never waits for it.
    device: RwLock<()>,
    /// Set while this node has no leader. A query's login could then lock out another host's fence.
    are_queries_paused: AtomicBool,
    /// Whether the last status query was too slow.
    was_slow: AtomicBool,
    /// Each reboot holds a clone until its victim is on again.
    reboots: Arc<()>,
}

impl PartialEq for AgentCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for AgentCache {}

/// What an agent's success guarantees about the victim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FenceEffect {
    /// The victim is off.
    Power,
    /// The victim runs, but is cut off from the storage.
    Storage,
    /// The victim has crashed by itself.
    Crashed,
    /// The victim may still run and write.
    Nothing,
}

/// Why an agent did not confirm a fence.
#[derive(Debug)]
pub(crate) enum AgentError {
    /// The agent could not be started.
    Start {
        /// The agent.
        agent: String,
        /// The reason.
        error: io::Error,
    },
    /// The agent did not confirm.
    Refused {
        /// The agent.
        agent: String,
        /// The agent's exit code, or the signal that ended it.
        status: ExitStatus,
        /// The agent's stderr.
        stderr: String,
        /// Whether the agent says that one of its own commands has timed out.
        reports_timeout: bool,
    },
    /// The agent took too long, and was killed if this user may do that.
    TimedOut {
        /// The agent.
        agent: String,
        /// The time limit.
        limit: Duration,
        /// The agent's stderr.
        stderr: String,
        /// Whether it could not be killed.
        has_survived: bool,
    },
}

impl fmt::Display for AgentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (said, result) = match self {
            Self::Start { agent, error } => ("", write!(f, "{agent}: cannot be run: {error}")),
            Self::Refused {
                agent,
                status,
                stderr,
                ..
            } => {
                let how = child::describe(*status);
                (
                    stderr.as_str(),
                    write!(f, "{agent}: not confirmed: {how}, expected exit code 0"),
                )
            }
            Self::TimedOut {
                agent,
                limit,
                stderr,
                has_survived,
            } => {
                let end = if *has_survived { SURVIVED } else { "killed" };
                (
                    stderr.as_str(),
                    write!(f, "{agent}: no response within {} ms, {end}", limit.as_millis()),
                )
            }
        };
        result?;

        if said.is_empty() {
            return Ok(());
        }
        write!(f, "; its output: {said}")
    }
}

impl std::error::Error for AgentError {}

impl AgentError {
    const fn has_survived(&self) -> bool {
        matches!(
            self,
            Self::TimedOut {
                has_survived: true,
                ..
            }
        )
    }
}

impl FenceAgent {
    /// Parses an agent's command line, which is split at white space. `key=value` pairs may follow
    /// the program after commas, and the agent gets them for every victim. The program `ostrakon`
    /// means this executable within the `ostrakon` command. An application finds it through `PATH`.
    ///
    /// # Errors
    /// If the line has a password or a plug. Also if it has options, because a `fence_` agent then
    /// does not read the victim from stdin.
    pub fn parse(command_line: &str) -> Result<Self, String> {
        let mut words = command_line.split_whitespace().map(str::to_owned);
        let first = words.next().unwrap_or_default();
        let mut parts = first.split(',');
        let program = parts
            .next()
            .filter(|name| !name.is_empty())
            .ok_or("names no program")?;
        refuse_secrets(command_line)?;
        let parameters: Pairs = parts.map(pair_for_all).collect::<Result<_, _>>()?;
        let arguments: Vec<String> = words.collect();

        let name = file_name(program);
        if name.starts_with(PREFIX) && !arguments.is_empty() {
            return Err(format!(
                "{name} ignores standard input when it has options, so it would always fence the host that \
                 they name. Use key=value pairs instead: agent:{program},key=value, or in the --fence-map \
                 file"
            ));
        }

        Ok(Self {
            program: program.to_owned(),
            parameters,
            arguments,
            input: Input::Lines,
            cache: Arc::default(),
        })
    }

    /// Parses a script's command line, which is split at white space.
    pub fn parse_script(command_line: &str) -> Result<Self, String> {
        refuse_secrets(command_line)?;
        let mut words = command_line.split_whitespace().map(str::to_owned);
        Ok(Self {
            program: words.next().ok_or("names no program")?,
            parameters: Pairs::new(),
            arguments: words.collect(),
            input: Input::Environment,
            cache: Arc::default(),
        })
    }

    /// The name of the program. For a line such as `sudo fence_apc`, that of the agent.
    pub fn name(&self) -> &str {
        // If the program is no known launcher, its last argument may still name the agent.
        let wrapped = self.launched().first().or(self.arguments.last());
        wrapped
            .map(|word| file_name(word))
            .filter(|name| name.starts_with(PREFIX))
            .unwrap_or(file_name(&self.program))
    }

    /// The agent and its options, if the program only launches it.
    fn launched(&self) -> &[String] {
        let is_agent = |word: &String| file_name(word).starts_with(PREFIX) && !word.contains('=');
        match self.arguments.iter().position(is_agent) {
            Some(at) if LAUNCHERS.contains(&file_name(&self.program)) => &self.arguments[at..],
            _ => &[],
        }
    }

    /// The name of this agent's section in the map.
    pub(super) fn section(&self) -> &str {
        super::keys::value(&self.parameters, SECTION).unwrap_or(self.name())
    }

    /// Whether `section=` selects a section other than the default, which is the agent's name.
    pub(super) fn names_section(&self) -> bool {
        self.section() != self.name()
    }

    /// Whether the agent implements the ClusterLabs interface. Any other program might treat every action
    /// as `off`, so it is never asked for metadata or status.
    fn is_standard(&self) -> bool {
        self.input == Input::Lines
            && match self.launched() {
                [agent] => find_executable(agent).is_some_and(uses_library),
                _ => {
                    self.arguments.is_empty()
                        && (self.name().starts_with(PREFIX)
                            || find_executable(&self.program).is_some_and(uses_library))
                }
            }
    }

    /// Whether a success proves that a whole machine was off. Any other program may use `ostrakon_rid` to stop only
    /// one process, but the ClusterLabs library drops the parameters that an agent does not declare.
    pub(super) fn powers_off_machine(&self) -> bool {
        let program = self.launched().first().unwrap_or(&self.program);
        self.effect() == FenceEffect::Power
            && self
                .metadata()
                .is_some_and(|metadata| metadata.lacks("ostrakon_rid"))
            && find_executable(program).is_some_and(uses_library)
    }

    /// The metadata of a ClusterLabs agent. Runs the agent, and so blocks, unless the result is cached.
    fn metadata(&self) -> Option<&Metadata> {
        let cell = &self.cache.metadata;
        if cell.get().is_none() && self.is_standard() {
            // A failure to run the agent is not cached, so the next call tries again.
            let output = child::run(self.command(), "action=metadata\n", METADATA_TIME_MAX).ok()?;
            let _ = cell.set(Metadata::parse(&String::from_utf8_lossy(&output.stdout)));
        }
        cell.get()?.as_ref()
    }

    fn kind(&self) -> AgentKind {
        match self.input {
            Input::Lines => AgentKind::of(self.name(), self.metadata()),
            Input::Environment => AgentKind::Power,
        }
    }

    pub fn effect(&self) -> FenceEffect {
        match self.kind() {
            AgentKind::Power | AgentKind::Sbd => FenceEffect::Power,
            AgentKind::Switch => FenceEffect::Storage,
            AgentKind::Kdump => FenceEffect::Crashed,
            AgentKind::Dummy | AgentKind::NoFence(_) => FenceEffect::Nothing,
        }
    }

    /// Rejects an agent whose success does not prove a fence. `fence_dummy` is accepted, for tests.
    pub(super) fn check_kind(&self) -> Result<(), Problem> {
        match self.kind() {
            AgentKind::NoFence(why) => Err(Problem::new(
                format!("{self} cannot be used for fencing: {why}"),
                "Expected an agent that powers the host off: see docs/fences.md",
            )),
            _ => Ok(()),
        }
    }

    /// Checks that the program exists, and is not known to be unsuitable as a fence. `fence_dummy`
    /// passes. Queries the metadata of a ClusterLabs agent.
    pub fn check(&self) -> Result<(), Problem> {
        if self.is_built_in() || find_executable(&self.program).is_some() {
            return self.check_kind();
        }
        Err(format!(
            "fence agent {:?}: no such program, or not executable{}",
            self.program,
            if self.program.contains('/') {
                ""
            } else {
                ", in any directory of PATH"
            }
        )
        .into())
    }

    /// Whether this is `ostrakon fence-kill`, which reaches only processes of the same host.
    pub fn is_kill(&self) -> bool {
        file_name(&self.program) == "ostrakon"
            && self.arguments.iter().any(|argument| argument == "fence-kill")
    }

    /// Declares that this executable implements the agent `ostrakon`.
    pub fn enable_built_in() {
        IS_BUILT_IN.store(true, Ordering::Relaxed);
    }

    fn is_built_in(&self) -> bool {
        self.program == "ostrakon" && IS_BUILT_IN.load(Ordering::Relaxed)
    }

    fn command(&self) -> Command {
        // The child resolves this path between fork and exec. It is this program, even if its file
        // was replaced meanwhile.
        let program = if self.is_built_in() {
            "/proc/self/exe"
        } else {
            &self.program
        };
        let mut command = Command::new(program);
        command.args(&self.arguments);
        command
    }

    /// With an `attempt`, the agent is killed as on a timeout if that is cancelled, and dies with this process.
    fn run_command(
        &self,
        mut command: Command,
        input: &str,
        secrets: &Secrets,
        limit: Duration,
        attempt: Option<&Attempt>,
    ) -> Result<Output, AgentError> {
        let agent = self.to_string();
        if attempt.is_some() {
            kernel::kill_with_parent(&mut command);
        }

        let is_cancelled = || attempt.and_then(Attempt::cancellation).is_some();
        let output = match child::run_cancellable(command, input, limit, is_cancelled) {
            Ok(output) if output.is_success() => return Ok(output),
            Ok(output) => output,
            Err(error) => return Err(AgentError::Start { agent, error }),
        };

        let stderr = message::of(&output, input, secrets);
        Err(match output.status {
            Some(status) => AgentError::Refused {
                agent,
                status,
                stderr,
                reports_timeout: message::reports_timeout(&output),
            },
            None => AgentError::TimedOut {
                agent,
                limit,
                stderr,
                has_survived: output.has_survived,
            },
        })
    }
}

/// Whether this program is built on the Python library of the ClusterLabs agents.
fn uses_library(path: PathBuf) -> bool {
    let mut head = Vec::new();
    let _ = fs::File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    String::from_utf8_lossy(&head).contains("\nfrom fencing import")
}

fn find_executable(program: &str) -> Option<PathBuf> {
    let executable = |path: &Path| path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        return Some(PathBuf::from(program)).filter(|path| executable(path));
    }
    let search_path = std::env::var_os("PATH")?;
    std::env::split_paths(&search_path)
        .map(|dir| dir.join(program))
        .find(|path| executable(path))
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

impl fmt::Display for FenceAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.program)?;
        for argument in &self.arguments {
            write!(f, " {argument}")?;
        }
        Ok(())
    }
}
