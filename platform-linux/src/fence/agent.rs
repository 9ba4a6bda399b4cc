//! Runs a ClusterLabs fence agent, or a script of the operator. An agent reads `key=value` lines
//! from stdin, a script reads its environment. Exit code 0 means that the victim is off.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::VolumeId;
use rustix::fs::Access;

use super::map::Told;
use super::params::{Pairs, agent_input, pair_for_all, script_environment};
use crate::sys::child;
use crate::untrusted::printable;

/// Exit code of the action `status` for a host that is off.
const OFF: i32 = 2;

/// A fence agent: a program, its arguments, and parameters for every victim.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FenceAgent {
    program: String,
    arguments: Vec<String>,
    parameters: Pairs,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// The program reads lines from stdin.
    Agent,
    /// The program reads its environment.
    Script,
}

/// Why an agent did not confirm a fence.
#[derive(Debug)]
pub enum AgentError {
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
    },
    /// The agent took too long and was killed.
    TimedOut {
        /// The agent.
        agent: String,
        /// The time limit.
        limit: Duration,
        /// The agent's stderr.
        stderr: String,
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
            } => {
                let how = child::describe(*status);
                (
                    stderr.as_str(),
                    write!(f, "{agent}: not confirmed: {how}, expected exit code 0"),
                )
            }
            Self::TimedOut { agent, limit, stderr } => (
                stderr.as_str(),
                write!(f, "{agent}: no answer within {} ms, killed", limit.as_millis()),
            ),
        };
        result?;
        if said.is_empty() {
            return Ok(());
        }
        write!(f, "; it says: {said}")
    }
}

impl std::error::Error for AgentError {}

impl FenceAgent {
    /// Parses an agent's command line, which is split at white space. `key=value` pairs may follow
    /// the program after commas, and the agent gets them for every victim. The program `ostrakon`
    /// always means this program.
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
        let parameters: Pairs = parts.map(pair_for_all).collect::<Result<_, _>>()?;
        if let Some((key, _)) = parameters.iter().find(|(key, _)| is_secret(key)) {
            return Err(format!(
                "{key}=: every user of this host can read a command line. Put it into the --fence-map file, as \"* {key}=...\""
            ));
        }
        let arguments: Vec<String> = words.collect();
        let name = program.rsplit('/').next().unwrap_or_default();
        if name.starts_with("fence_") && !arguments.is_empty() {
            return Err(format!(
                "{name} with options reads no standard input: it would always act on the host that these options name. \
                 Give key=value pairs instead: agent:{program},key=value, or in the --fence-map file"
            ));
        }
        Ok(Self {
            program: program.to_owned(),
            parameters,
            arguments,
            kind: Kind::Agent,
        })
    }

    /// Parses a script's command line, which is split at white space.
    pub fn parse_script(command_line: &str) -> Result<Self, String> {
        let mut words = command_line.split_whitespace().map(str::to_owned);
        Ok(Self {
            program: words.next().ok_or("names no program")?,
            parameters: Pairs::new(),
            arguments: words.collect(),
            kind: Kind::Script,
        })
    }

    /// Switches a victim off, with the parameters of the operator's map. `Ok` means that the agent
    /// confirmed it.
    pub(super) fn fence(
        &self,
        volume: VolumeId,
        victim: &LogEntry,
        told: &Told,
        limit: Duration,
    ) -> Result<(), String> {
        let pairs = self.pairs(told);
        let mut command = self.command();
        let input = match self.kind {
            Kind::Agent => agent_input(volume, victim, &pairs),
            Kind::Script => {
                command.envs(script_environment(volume, victim, &pairs));
                String::new()
            }
        };
        self.run_command(command, input, limit)
            .map_err(|error| error.to_string())
    }

    /// The operator's parameters. Those for this victim come before those for every victim.
    fn pairs(&self, told: &Told) -> Pairs {
        let mut pairs = Pairs::new();
        for (key, value) in told.line.iter().chain(&told.common).chain(&self.parameters) {
            if !pairs.iter().any(|(set, _)| set == key) {
                pairs.push((key.clone(), value.clone()));
            }
        }
        pairs
    }

    /// Asks the agent for the status of this host, which is on. Returns what is wrong. Agents that
    /// are not from ClusterLabs are not asked: they may know no other action than `off`.
    pub(super) fn try_status(
        &self,
        volume: VolumeId,
        own: &LogEntry,
        told: &Told,
        limit: Duration,
    ) -> Option<String> {
        if self.kind != Kind::Agent || !self.name().starts_with("fence_") {
            return None;
        }
        let mut pairs = self.pairs(told);
        pairs.retain(|(key, _)| key != "action");
        pairs.push(("action".to_owned(), "status".to_owned()));
        let error = self.run(&agent_input(volume, own, &pairs), limit).err()?;
        Some(match error {
            AgentError::Refused { status, .. } if status.code() == Some(OFF) => {
                format!("{self} says that this host is off, so its parameters belong to another host")
            }
            error => error.to_string(),
        })
    }

    fn name(&self) -> &str {
        self.program.rsplit('/').next().unwrap_or_default()
    }

    /// Whether the program exists, so that a missing one is found before the first fence.
    pub fn check(&self) -> Result<(), String> {
        if self.is_own() || self.find().is_some() {
            return Ok(());
        }
        Err(format!(
            "fence agent {:?}: no such program, or not executable{}",
            self.program,
            if self.program.contains('/') {
                ""
            } else {
                ", in any folder of PATH"
            }
        ))
    }

    /// Whether this is `ostrakon fence-kill`, which reaches only processes of the same host.
    pub fn is_kill(&self) -> bool {
        self.is_own() && self.arguments.iter().any(|argument| argument == "fence-kill")
    }

    fn is_own(&self) -> bool {
        self.program == "ostrakon"
    }

    fn find(&self) -> Option<PathBuf> {
        let executable = |path: &Path| path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok();
        if self.program.contains('/') {
            return Some(PathBuf::from(&self.program)).filter(|path| executable(path));
        }
        let folders = std::env::var_os("PATH")?;
        std::env::split_paths(&folders)
            .map(|folder| folder.join(&self.program))
            .find(|path| executable(path))
    }

    fn command(&self) -> Command {
        // The child resolves this path between fork and exec. It is this program, even if its file
        // was replaced meanwhile.
        let program = if self.is_own() {
            "/proc/self/exe"
        } else {
            &self.program
        };
        let mut command = Command::new(program);
        command.args(&self.arguments);
        command
    }

    /// Runs the agent with these lines, for `limit` at most. `Ok` means that the agent confirmed.
    pub fn run(&self, input: &str, limit: Duration) -> Result<(), AgentError> {
        self.run_command(self.command(), input.to_owned(), limit)
    }

    fn run_command(&self, command: Command, input: String, limit: Duration) -> Result<(), AgentError> {
        let agent = self.to_string();
        let output = match child::run(command, &input, limit) {
            Ok(output) if output.is_success() => return Ok(()),
            Ok(output) => output,
            Err(error) => return Err(AgentError::Start { agent, error }),
        };
        let stderr = without_values(output.message(), &input);
        Err(match output.status {
            Some(status) => AgentError::Refused {
                agent,
                status,
                stderr,
            },
            None => AgentError::TimedOut { agent, limit, stderr },
        })
    }
}

/// Removes the values of the parameters from an agent's message. Agents repeat a parameter that
/// they do not know, and that may be the password of another agent.
fn without_values(mut said: String, input: &str) -> String {
    for line in input.lines() {
        if let Some((key, _)) = line.split_once('=') {
            said = said.replace(&printable(line.as_bytes()), &format!("{key}=..."));
        }
    }
    said
}

/// Whether a parameter contains a secret. The name of a program that prints one is not secret.
fn is_secret(key: &str) -> bool {
    let words = ["passw", "secret", "token", "community", "apikey"];
    words.iter().any(|word| key.contains(word)) && !key.ends_with("script")
}

impl fmt::Display for FenceAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.program)?;
        self.arguments
            .iter()
            .try_for_each(|argument| write!(f, " {argument}"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::Instant;

    use super::*;

    struct Script(tempfile::TempDir);

    impl Script {
        fn new(body: &str) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("agent");
            fs::write(
                &path,
                format!("#!/bin/sh\ncd {}\n{body}\n", folder.path().display()),
            )
            .unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            Self(folder)
        }

        fn agent(&self) -> FenceAgent {
            // Runs the script with the shell. Another thread's child may still have the file open
            // for writing, and the kernel would then refuse to execute it.
            FenceAgent::parse(&format!("/bin/sh {}", self.0.path().join("agent").display())).unwrap()
        }

        fn read(&self, name: &str) -> String {
            fs::read_to_string(self.0.path().join(name)).unwrap()
        }
    }

    const LIMIT: Duration = Duration::from_secs(20);

    #[test]
    fn an_agent_reads_its_lines_and_confirms_by_exit_code_0() {
        let script = Script::new("cat > input");
        script.agent().run("action=off\nplug=3\n", LIMIT).unwrap();
        assert_eq!(script.read("input"), "action=off\nplug=3\n");
    }

    #[test]
    fn an_agent_that_never_reads_its_input_may_still_confirm() {
        Script::new("exec <&-; exit 0")
            .agent()
            .run("action=off\n", LIMIT)
            .unwrap();
    }

    #[test]
    fn a_refusal_says_the_exit_code_and_what_the_agent_wrote() {
        let error = Script::new("echo no power switch >&2; exit 3")
            .agent()
            .run("", LIMIT)
            .unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, AgentError::Refused { .. }));
        assert!(
            text.contains("exit code 3") && text.contains("no power switch"),
            "{text}"
        );
        let text = Script::new("kill -9 $$")
            .agent()
            .run("", LIMIT)
            .unwrap_err()
            .to_string();
        assert!(text.contains("signal 9"), "{text}");
    }

    /// The log is for every administrator, the fence map for root alone.
    #[test]
    fn what_an_agent_repeats_of_its_parameters_is_not_passed_on() {
        for cut in [0, 993] {
            let script = Script::new(&format!(
                "printf '%{cut}s\n' '' >&2; sed 's/^/unknown option /' >&2; exit 1"
            ));
            let error = script.agent().run("community=hunter2\n", LIMIT).unwrap_err();
            let text = error.to_string();
            assert!(!text.contains("hunt"), "{text}");
            assert!(cut > 0 || text.contains("unknown option community="), "{text}");
        }
    }

    #[test]
    fn a_slow_agent_is_killed_with_all_it_started() {
        let script = Script::new("sleep 100 & echo $! > grandchild; echo working >&2; wait");
        let begun = Instant::now();
        let error = script.agent().run("", Duration::from_millis(300)).unwrap_err();
        assert!(begun.elapsed() < Duration::from_secs(5));
        assert!(matches!(error, AgentError::TimedOut { .. }), "{error}");
        assert!(error.to_string().contains("working"), "{error}");
        let pid = script.read("grandchild").trim().to_owned();
        for _ in 0..500 {
            // A zombie is dead too.
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            if stat.is_empty() || stat.contains(") Z ") {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("the agent's child {pid} is still alive");
    }

    #[test]
    fn an_absent_agent_is_found_out_beforehand_and_fails_when_run() {
        for line in ["/nonexistent/fence_x", "program_that_nobody_has --arg"] {
            let agent = FenceAgent::parse(line).unwrap();
            assert!(agent.check().unwrap_err().contains("no such program"));
            assert!(matches!(agent.run("", LIMIT), Err(AgentError::Start { .. })));
        }
        for line in ["/bin/sh", "sh -c true", "ostrakon fence-kill"] {
            FenceAgent::parse(line).unwrap().check().unwrap();
        }
        assert!(FenceAgent::parse("  ").is_err());
    }

    #[test]
    fn a_password_on_the_command_line_is_refused_without_repeating_it() {
        for line in [
            "fence_ipmilan,ip=1,passwd=hunter2",
            "x,password=hunter2",
            "x,snmp_priv_passwd=hunter2",
            "x,community=hunter2",
            "x,apikey=hunter2",
        ] {
            let error = FenceAgent::parse(line).unwrap_err();
            assert!(
                error.contains("--fence-map") && !error.contains("hunter2"),
                "{error}"
            );
        }
        FenceAgent::parse("fence_ipmilan,password_script=/etc/ostrakon/password").unwrap();
    }

    #[test]
    fn a_plug_for_every_victim_is_refused() {
        for pair in ["plug=2", "port=2", "nodename=b"] {
            let error = FenceAgent::parse(&format!("fence_apc,ip=10.1.0.9,{pair}")).unwrap_err();
            assert!(error.contains(pair) && error.contains("--fence-map"), "{error}");
        }
    }

    #[test]
    fn an_agent_that_would_not_read_who_the_victim_is_is_refused() {
        for line in [
            "fence_ipmilan -a 10.0.0.1 -o off",
            "/usr/sbin/fence_virt --verbose",
        ] {
            let error = FenceAgent::parse(line).unwrap_err();
            assert!(error.contains("reads no standard input"), "{error}");
        }
    }

    #[test]
    fn an_agent_that_reads_nothing_and_does_not_end_is_killed_whatever_it_is_told() {
        let begun = Instant::now();
        let error = Script::new("exec sleep 100")
            .agent()
            .run(&"x".repeat(1 << 20), Duration::from_millis(200))
            .unwrap_err();
        assert!(matches!(error, AgentError::TimedOut { .. }), "{error}");
        assert!(begun.elapsed() < Duration::from_secs(10));
    }

    #[test]
    fn an_agent_that_floods_standard_error_is_not_held_up() {
        let script = Script::new("head -c 3000000 /dev/zero | tr '\\0' 'x' >&2; exit 1");
        let error = script.agent().run("", LIMIT).unwrap_err();
        let AgentError::Refused { stderr, .. } = error else {
            panic!("{error}");
        };
        assert!(stderr.len() <= 1024);
    }
}
