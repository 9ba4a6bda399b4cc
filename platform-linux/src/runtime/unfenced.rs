//! Files that tell `ostrakon status` why this host's voter could not fence a leader.

use std::fs;
use std::path::PathBuf;

use ostrakon_core::format::ids::{Ballot, VolumeId};

use super::{RuntimeDir, check_trusted};
use crate::sys::inspect;

impl RuntimeDir {
    /// Notes for `ostrakon status` why a leader could not be fenced. `None` removes the note.
    pub(crate) fn note_unfenced(&self, volume: VolumeId, leader: Ballot, why: Option<String>) {
        let path = self.unfenced_note(volume, leader);
        // The log has the reason too.
        let _ = match why {
            Some(why) => fs::write(path, why),
            None => fs::remove_file(path),
        };
    }

    /// Removes the fence failures that earlier mounts have noted.
    pub(crate) fn forget_unfenced(&self, volume: VolumeId) {
        for note in self.files(volume, "unfenced") {
            let _ = fs::remove_file(note);
        }
    }

    /// Why this host could not fence a leader in its last try.
    pub(crate) fn unfenced(&self, volume: VolumeId, leader: Ballot) -> Option<String> {
        check_trusted(&self.volume_dir(volume)).ok()?;
        inspect::read_to_string(self.unfenced_note(volume, leader)).ok()
    }

    fn unfenced_note(&self, volume: VolumeId, leader: Ballot) -> PathBuf {
        self.volume_dir(volume).join(format!("{leader}.unfenced"))
    }
}
