//! Files that tell `ostrakon status` why this host's voter could not fence a leader, or waits before it does.

use std::fmt::Display;
use std::fs;
use std::path::PathBuf;

use ostrakon_core::{Ballot, Rid, VolumeId};

use super::{RuntimeDir, check_trusted};
use crate::inspect;

impl RuntimeDir {
    /// Notes for `ostrakon status` why a leader could not be fenced. `None` removes the note.
    pub fn note_unfenced(&self, volume: VolumeId, leader: Ballot, why: Option<String>) {
        write_note(self.unfenced_note(volume, leader), why.as_deref());
    }

    /// The same for the reason why this candidate waits before its first fence.
    pub fn note_fence_wait(&self, volume: VolumeId, candidate: Rid, why: Option<&str>) {
        write_note(self.unfenced_note(volume, candidate), why);
    }

    /// Why this candidate waits, if it runs on this host.
    pub fn fence_wait(&self, volume: VolumeId, candidate: Rid) -> Option<String> {
        self.read_note(volume, candidate)
    }

    /// Removes the fence failures that earlier mounts have noted.
    pub fn forget_unfenced(&self, volume: VolumeId) {
        for note in self.files(volume, "unfenced") {
            let _ = fs::remove_file(note);
        }
    }

    /// Why this host could not fence a leader in its last try.
    pub fn unfenced(&self, volume: VolumeId, leader: Ballot) -> Option<String> {
        self.read_note(volume, leader)
    }

    fn read_note(&self, volume: VolumeId, subject: impl Display) -> Option<String> {
        if check_trusted(&self.volume_dir(volume)).is_err() {
            return None;
        }
        inspect::read_to_string(self.unfenced_note(volume, subject)).ok()
    }

    fn unfenced_note(&self, volume: VolumeId, subject: impl Display) -> PathBuf {
        self.volume_dir(volume).join(format!("{subject}.unfenced"))
    }
}

fn write_note(path: PathBuf, text: Option<&str>) {
    // The log has the reason too.
    let _ = match text {
        Some(text) => fs::write(path, text),
        None => fs::remove_file(path),
    };
}
