//! Builds the commands that start, monitor and stop a service's program through an OCF resource agent or
//! systemd, and interprets their exit codes. The *steward*, the process that starts the service, runs
//! them.

use std::ffi::OsStr;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ocf::{self, Ocf};
use crate::process;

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
    /// The program stays in the foreground, and a signal stops it. Also used for a service that has only
    /// floating IPs.
    Exec,
    /// An OCF resource agent.
    Ocf(Ocf),
    /// A systemd unit of this name. It runs outside the namespaces of the service.
    Unit(String),
}

/// A request to an agent or to systemd.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Start,
    /// With the monitor interval. Zero makes it an OCF *probe*, for which nothing need be installed.
    Monitor(Duration),
    Stop,
}

impl Action {
    pub(super) const fn verb(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Monitor(_) => "monitor",
            Self::Stop => "stop",
        }
    }
}

impl Launch {
    /// Whether this is an OCF agent whose resource may escape the namespaces. Such a resource is only
    /// known to be gone if `stop` succeeds after `start` has finished.
    pub const fn is_open_agent(&self) -> bool {
        matches!(self, Self::Ocf(ocf) if !ocf.is_contained)
    }

    /// The time limit of an action: what an agent advises, or else the `usual` one.
    pub(super) fn time(&self, action: Action, usual: Duration) -> Duration {
        match self {
            Self::Ocf(ocf) => ocf.timeouts.of(action).unwrap_or(usual),
            Self::Exec | Self::Unit(_) => usual,
        }
    }

    /// Says why an action that ended with this status has failed.
    pub(super) fn check_status(&self, action: Action, status: ExitStatus) -> Result<(), String> {
        match self {
            Self::Ocf(_) => ocf::check_status(action, status),
            Self::Exec | Self::Unit(_) => success(status),
        }
    }

    /// Kills the processes of a unit, and keeps systemd from starting them again.
    pub(super) fn kill_unit(&self) {
        /// systemd gives up a request after 25 s.
        const REQUEST_TIME: Duration = Duration::from_secs(30);

        let Self::Unit(unit) = self else { return };
        for verb in [["stop", "--no-block"], ["kill", "--signal=KILL"]] {
            // The --on-deposed hook stops the unit again, and checks for leftovers.
            let mut systemctl = helper_command("systemctl");
            systemctl.args(verb).args(["--", unit]);
            let _ = ostrakon_sys::child::status(systemctl, REQUEST_TIME, || false);
        }
    }

    /// The command for an action, or `None` for a foreground program. An agent gets `time` as its timeout.
    pub(super) fn command(&self, action: Action, time: Duration) -> Option<Command> {
        match self {
            Self::Exec => None,
            Self::Ocf(ocf) => {
                let volume = std::env::var("OSTRAKON_VOLUME").unwrap_or_default();
                Some(ocf.command(action, time, &volume))
            }
            Self::Unit(unit) if action == Action::Stop => {
                let mut command = helper_command("sh");
                command.args(["-c", STOP_UNIT, unit]);
                Some(command)
            }
            Self::Unit(unit) => {
                let mut command = helper_command("systemctl");
                let verb = if action == Action::Start {
                    "start"
                } else {
                    "is-active"
                };
                command.args([verb, "--quiet", "--", unit]);
                Some(command)
            }
        }
    }
}

/// A command that inherits neither our internal variables nor stdin, which is the socket to the node.
pub(super) fn helper_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command
        .stdin(Stdio::null())
        .env_remove(super::SERVICE_VARIABLE)
        .env_remove(super::STAMP_VARIABLE)
        .env_remove(process::VARIABLE);
    command
}

pub(super) fn success(status: ExitStatus) -> Result<(), String> {
    if status.success() {
        Ok(())
    } else {
        Err(format!("ended with {status}"))
    }
}
