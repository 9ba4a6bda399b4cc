//! The commands that start, watch and stop the program of a service.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The folder of OCF resource agents, unless `OCF_ROOT` names another.
const OCF_ROOT: &str = "/usr/lib/ocf";

/// A script that stops the unit `$0`, and fails if something may be left. `systemctl stop` alone
/// succeeds even if a stop command has failed, or a process remains in the control group.
/// `systemctl daemon-reload` erases the results, so a failed unit must show that its last step ran.
pub const STOP_UNIT: &str = r#"systemctl stop --quiet -- "$0" || exit
left='^ControlGroup=.|ignore_errors=no.*status=[1-9]'
! systemctl is-failed --quiet -- "$0" || left="$left|^ExecStopPost=.*ignore_errors=no.*code=.null"
shown=$(systemctl show --property=ControlGroup,ExecStop,ExecStopPost -- "$0") || exit
! printf '%s\n' "$shown" | grep -E "$left" >&2"#;

/// How the program of a service is started and stopped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Launch {
    /// The program stays in the foreground, and a signal stops it.
    Exec,
    /// An OCF resource agent.
    Ocf(Ocf),
    /// A systemd unit of this name. It runs outside the namespaces of the service.
    Unit(String),
}

/// An OCF resource agent with its parameters.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ocf {
    provider: String,
    agent: String,
    /// Names and values.
    parameters: Vec<(String, String)>,
    /// Whether the resource ends with the namespaces of the service.
    is_contained: bool,
}

/// A request to an agent or to systemd.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Start,
    Monitor,
    Stop,
}

impl Launch {
    /// Whether this is an OCF agent whose resource may be outside the namespaces. Only a stop that
    /// succeeds after the end of the start shows that such a resource is gone.
    pub const fn is_open_agent(&self) -> bool {
        matches!(
            self,
            Self::Ocf(Ocf {
                is_contained: false,
                ..
            })
        )
    }

    /// Kills the processes of a unit, and keeps systemd from starting them again.
    pub(super) fn kill_unit(&self) {
        let Self::Unit(unit) = self else { return };
        for verb in [["stop", "--no-block"], ["kill", "--signal=KILL"]] {
            // The hook stops the unit again, and judges what is left.
            let _ = quiet("systemctl").args(verb).args(["--", unit]).status();
        }
    }

    /// The command for an action. `None` for a program in the foreground. An agent is told that it
    /// has `time_ms` for the action.
    pub(super) fn command(&self, action: Action, time_ms: u128) -> Option<Command> {
        let verb = match (self, action) {
            (_, Action::Start) => "start",
            (_, Action::Stop) => "stop",
            (Self::Unit(_), Action::Monitor) => "is-active",
            (_, Action::Monitor) => "monitor",
        };
        match self {
            Self::Exec => None,
            Self::Ocf(ocf) => {
                let volume = std::env::var("OSTRAKON_VOLUME").unwrap_or_default();
                Some(ocf.command(verb, time_ms, &volume))
            }
            Self::Unit(unit) if action == Action::Stop => {
                let mut command = quiet("sh");
                command.args(["-c", STOP_UNIT, unit]);
                Some(command)
            }
            Self::Unit(unit) => {
                let mut command = quiet("systemctl");
                command.args([verb, "--quiet", "--", unit]);
                Some(command)
            }
        }
    }
}

impl Ocf {
    fn root() -> PathBuf {
        std::env::var_os("OCF_ROOT").map_or(OCF_ROOT.into(), PathBuf::from)
    }

    /// The same agent with these settings.
    #[must_use]
    pub fn with(&self, parameters: Vec<(String, String)>, is_contained: bool) -> Self {
        Self {
            parameters,
            is_contained,
            ..self.clone()
        }
    }

    /// The file of the agent.
    pub fn path(&self) -> PathBuf {
        Self::root()
            .join("resource.d")
            .join(&self.provider)
            .join(&self.agent)
    }

    pub(super) fn command(&self, verb: &str, time_ms: u128, volume: &str) -> Command {
        let mut command = quiet(self.path());
        let parameters = self.parameters.iter();
        command
            .arg(verb)
            .env("OCF_ROOT", Self::root())
            .env("OCF_RA_VERSION_MAJOR", "1")
            .env("OCF_RA_VERSION_MINOR", "1")
            .env("OCF_RESOURCE_PROVIDER", &self.provider)
            .env("OCF_RESOURCE_TYPE", &self.agent)
            // Agents name their files after the instance, so each service needs its own.
            .env("OCF_RESOURCE_INSTANCE", format!("ostrakon-{volume}"))
            .env("OCF_RESKEY_CRM_meta_timeout", time_ms.to_string())
            .envs(parameters.map(|(name, value)| (format!("OCF_RESKEY_{name}"), value)));
        command
    }
}

impl FromStr for Ocf {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split(':').collect::<Vec<_>>()[..] {
            ["ocf", provider, agent] | [provider, agent] if !text.contains('/') => Ok(Self {
                provider: provider.to_owned(),
                agent: agent.to_owned(),
                parameters: Vec::new(),
                is_contained: false,
            }),
            _ => Err("expected PROVIDER:AGENT, as in heartbeat:pgsql".to_owned()),
        }
    }
}

/// An account of this host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    /// The name of the account.
    pub name: String,
    pub(super) uid: u32,
    gid: String,
    home: String,
}

impl User {
    /// Looks an account up, by its name or number.
    ///
    /// # Errors
    /// If there is no such account.
    pub fn find(name: &str) -> Result<Self, String> {
        let found = quiet("getent").args(["passwd", "--", name]).output();
        let found = found.map_err(|error| format!("getent cannot be run: {error}"))?;
        match String::from_utf8_lossy(&found.stdout)
            .split(':')
            .collect::<Vec<_>>()[..]
        {
            [name, _, uid, gid, _, home, ..] => Ok(Self {
                name: name.to_owned(),
                uid: uid
                    .parse()
                    .map_err(|_| format!("getent names {uid:?} as its number"))?,
                gid: gid.to_owned(),
                home: home.to_owned(),
            }),
            _ => Err("this host has no such user. Add it, with the same number on every host".to_owned()),
        }
    }

    pub(in crate::program) const fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// A command that runs as this user, or as the present one.
    pub(super) fn command(user: Option<&Self>, program: impl AsRef<OsStr>) -> Command {
        let Some(user) = user else { return quiet(program) };
        let mut command = quiet("setpriv");
        command
            .args([
                "--reuid",
                &user.uid.to_string(),
                "--regid",
                &user.gid,
                "--init-groups",
                "--",
            ])
            .arg(program)
            .envs([
                ("HOME", &user.home),
                ("USER", &user.name),
                ("LOGNAME", &user.name),
            ])
            .current_dir(Path::new("/"));
        command
    }
}

/// A command without input. The steward's own input is its connection to the mount.
pub(super) fn quiet(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).env_remove(super::SERVICE_VARIABLE);
    command
}
