//! Tracks a persistent reservation REGISTER command that was sent but never acknowledged.
//!
//! It may still reach the disk after this host is fenced, and undo the fence. So `Unit` does not register
//! again until that path responds. The marker is in the runtime directory, and lasts until reboot.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use ostrakon_sys::runtime::RuntimeDir;

use super::key;
use super::path::CommandError;

/// The marker of one logical unit: a symbolic link whose target is the name of the path.
#[derive(Debug)]
pub(super) struct PendingRegistration(PathBuf);

impl PendingRegistration {
    /// The marker of the unit with this WWN.
    pub(super) fn of(runtime: &RuntimeDir, id: &str) -> Result<Self, String> {
        let note = runtime.disk_note("registering", key::hash(id));
        note.map(Self).map_err(|error| error.to_string())
    }

    /// Removes the marker if its path responds again, and so has delivered or dropped its earlier
    /// commands. On error, this host must not register.
    pub(super) fn resolve(&self, answering: &[String]) -> Result<(), String> {
        let path = match std::fs::read_link(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            found => found
                .map_err(|error| self.describe(&error))?
                .display()
                .to_string(),
        };
        if !answering.contains(&path) {
            return Err(format!(
                "an earlier registration on path {path} was not confirmed, and could undo a fence; that path \
                 must respond first. Repair the path. If the target has closed that path's session, remove \
                 {} instead",
                self.0.display()
            ));
        }

        std::fs::remove_file(&self.0).map_err(|error| self.describe(&error))
    }

    /// Runs `register`. The marker is created first, in case this process is killed, and stays on failure.
    pub(super) fn track(
        &self,
        path: &str,
        register: impl FnOnce() -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let refusal = |error| CommandError::Other(self.describe(&error));
        std::os::unix::fs::symlink(path, &self.0).map_err(refusal)?;
        register()?;
        std::fs::remove_file(&self.0).map_err(refusal)
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("{}: {error}", self.0.display())
    }
}
