//! The file that tells a restarted voter, and `ostrakon status`, until when this boot waits for a volume's last
//! leader. It has the boot ID, because not every runtime directory is emptied by a reboot.

use ostrakon_core::{Instant, VolumeId};
use ostrakon_linux_shim::machine;

use super::{RuntimeDir, check_trusted, write_note};
use crate::inspect;

const FILE_NAME: &str = "boot-wait";

impl RuntimeDir {
    /// When this boot's wait ends, or has ended. `None` if it has neither waited nor seen a leader.
    pub fn boot_wait_end(&self, volume: VolumeId) -> Option<Instant> {
        let dir = self.volume_dir(volume);
        check_trusted(&dir).ok()?;

        let text = inspect::read_to_string(dir.join(FILE_NAME)).ok()?;
        let micros = text.strip_prefix(&machine::boot_id().to_string())?;
        micros.trim().parse().ok().map(Instant)
    }

    pub fn note_boot_wait_end(&self, volume: VolumeId, end: Instant) {
        let text = format!("{} {}\n", machine::boot_id(), end.0);
        // Without the file, a restarted voter only waits longer.
        let _ = write_note(&self.volume_dir(volume).join(FILE_NAME), &text);
    }
}
