//! The program's environment variables and stop signal. The helper processes between the node and the
//! program (supervisor and steward) only pass them on, so the program's `PATH` or `LD_PRELOAD` does not
//! affect those.

use std::ffi::{OsStr, OsString};
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::AnySignal;
use super::service::Service;

/// Carries the settings as JSON. Other users could read an argument, and a value may be secret.
pub(super) const VARIABLE: &str = "OSTRAKON_PROCESS";

/// Linux limits each argument and variable of a process to 128 KiB. The rest is for the variable's name, and for
/// the user and groups that are resolved later.
const STRING_BYTES_MAX: usize = 120 << 10;

/// Additions to [`ProgramOptions`](super::ProgramOptions).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ProcessSettings {
    /// Further variables of the program and its check.
    pub environment: Vec<(String, String)>,
    /// Replaces the stop signal of the service.
    pub stop_signal: Option<AnySignal>,
}

impl ProcessSettings {
    pub fn stop_signal(&self, service: &Service) -> AnySignal {
        self.stop_signal.unwrap_or(service.stop_signal.into())
    }

    /// Refuses what the kernel would not pass to the supervisor. The settings and the service each travel in one
    /// variable.
    pub fn check_sizes(&self, service: &Service, command: &[OsString]) -> Result<(), String> {
        let service_bytes = service.variable().map_or(0, |(_, json)| json.len());
        let longest_argument = command.iter().map(|word| word.len()).max().unwrap_or(0);

        for (what, bytes) in [
            ("--environment: all variables together take", self.to_json().len()),
            (
                "the service's parameters, filesystems and check together take",
                service_bytes,
            ),
            ("an argument of the program takes", longest_argument),
        ] {
            if bytes > STRING_BYTES_MAX {
                return Err(format!(
                    "{what} {bytes} bytes, expected at most {STRING_BYTES_MAX}. Put large values into a file that \
                     the program reads"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("the settings have only text and numbers")
    }

    /// The settings that this supervisor or steward was given.
    pub(super) fn inherited() -> Self {
        serde_json::from_str(&std::env::var(VARIABLE).unwrap_or_default()).unwrap_or_default()
    }

    /// A command with the variables. As in systemd, their `PATH` does not decide which program runs.
    pub(super) fn command(&self, program: &OsStr) -> Command {
        let has_path = self.environment.iter().any(|(name, _)| name == "PATH");
        let found = if has_path {
            super::find_program(program.as_ref())
        } else {
            None
        };
        let mut command = Command::new(found.unwrap_or(program.into()));
        command.env_remove(VARIABLE).envs(self.environment.clone());
        command
    }
}
