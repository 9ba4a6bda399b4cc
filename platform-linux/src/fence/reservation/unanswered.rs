//! A note of the path on which a registration was not confirmed. That registration may still
//! arrive, and a fence of a later mount would not remove its key. The note lasts until the next boot.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use super::key;
use super::path::Refusal;
use crate::runtime::RuntimeDir;

/// The note of one logical unit: a symbolic link to the name of the path.
#[derive(Debug)]
pub(super) struct Unanswered(PathBuf);

impl Unanswered {
    /// The note of the unit with this world-wide name.
    pub(super) fn of(runtime: &RuntimeDir, id: &str) -> Result<Self, String> {
        let note = runtime.disk_note("registering", key::hash(id));
        note.map(Self).map_err(|error| error.to_string())
    }

    /// Removes the note if its path answers again. That path has then delivered or dropped its
    /// earlier commands. Otherwise this host must not register.
    pub(super) fn settle(&self, answering: &[String]) -> Result<(), String> {
        let path = match std::fs::read_link(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            found => found
                .map_err(|error| self.describe(&error))?
                .display()
                .to_string(),
        };
        if !answering.contains(&path) {
            return Err(format!(
                "an earlier registration on the path {path} was not confirmed, and could undo a fence; expected that this \
                 path answers again. Repair it. If the target has ended its session, remove {} instead",
                self.0.display()
            ));
        }
        std::fs::remove_file(&self.0).map_err(|error| self.describe(&error))
    }

    /// Sends a registration. The note is made first, because this process may be killed.
    pub(super) fn during(
        &self,
        path: &str,
        register: impl FnOnce() -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let refusal = |error| Refusal::Other(self.describe(&error));
        std::os::unix::fs::symlink(path, &self.0).map_err(refusal)?;
        register()?;
        std::fs::remove_file(&self.0).map_err(refusal)
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("{}: {error}", self.0.display())
    }
}
