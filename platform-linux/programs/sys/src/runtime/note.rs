//! *Notes*: small files named `<rid>.<kind>` next to a node's lock file. If the node is killed, they tell
//! the next node on this host which leftovers to check before it may treat the dead one as fenced.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ostrakon_core::VolumeId;

use super::{MountLock, RuntimeDir, check_trusted};
use crate::inspect::{self, entries};

/// A fact about a node that matters if it is killed.
#[derive(Clone, Copy, Debug)]
pub enum Note {
    /// The node has a program or hooks, which may leave writes in the kernel's caches.
    HasService,
    /// The program exited while a write was still in flight.
    Writes,
    /// An OCF agent was started, and has not confirmed its stop.
    Agent,
    /// The program may add addresses. The note lists those that this host had before.
    Addresses,
    /// The note lists the devices that the program has mounted.
    Mounted,
    /// The note lists the devices that --on-deposed has unmounted, until they are free.
    Unmounted,
    /// The note has the path of the node's device, by which other volumes' voters identify its leader.
    Device,
    /// The lock belongs to an application's fenced client, which never writes to the volume's own blocks.
    Client,
    /// That client writes only through its connection, to block devices. So its writes end with its process.
    Direct,
    /// That client has closed its connection, and left no dirty page. A failed write may still land.
    Closed,
}

impl Note {
    /// The notes that are removed with the lock file. [`Self::Agent`] stays, to explain to the next node
    /// why the resource is running.
    pub(super) const OF_LOCK: [Self; 9] = [
        Self::HasService,
        Self::Writes,
        Self::Addresses,
        Self::Mounted,
        Self::Unmounted,
        Self::Device,
        Self::Client,
        Self::Direct,
        Self::Closed,
    ];

    pub(crate) const fn extension(self) -> &'static str {
        match self {
            Self::HasService => "duties",
            Self::Writes => "writes",
            Self::Agent => "agent",
            Self::Addresses => "addresses",
            Self::Mounted => "mounted",
            Self::Unmounted => "unmounted",
            Self::Device => "device",
            Self::Client => "client",
            Self::Direct => "direct",
            // Not `closed`, which release 0.9.1 wrote without a flush.
            Self::Closed => "flushed",
        }
    }
}

impl MountLock {
    pub fn note_device(&self, device: &Path) {
        let note = self.path.with_extension(Note::Device.extension());
        // Without the note, other voters are only more careful.
        let _ = std::path::absolute(device).and_then(|path| write_note(&note, &path.to_string_lossy()));
    }
}

impl RuntimeDir {
    /// The devices of this host's nodes, except those of the volume `own`.
    pub fn other_devices(&self, own: VolumeId) -> BTreeSet<PathBuf> {
        entries(&self.0.join("ostrakon"))
            .filter(|dir| *dir != self.volume_dir(own) && check_trusted(dir).is_ok())
            .flat_map(|dir| entries(&dir))
            .filter(|note| {
                note.extension()
                    .is_some_and(|extension| extension == Note::Device.extension())
            })
            .filter_map(|note| inspect::read_to_string(note).ok().map(PathBuf::from))
            .collect()
    }
}

/// Replaces a note atomically, so that a kill leaves the earlier text.
pub(crate) fn write_note(path: &Path, text: &str) -> io::Result<()> {
    // A new file needs space, and `/run` may be full.
    if fs::read_to_string(path).is_ok_and(|earlier| earlier == text) {
        return Ok(());
    }

    let mut new = tempfile::NamedTempFile::new_in(path.with_file_name(""))?;
    new.write_all(text.as_bytes())?;
    Ok(new.persist(path).map(drop)?)
}
