//! *Notes*: small files named `<rid>.<kind>` next to a node's lock file. If the node is killed, they tell
//! the next node on this host which leftovers to check before it may treat the dead one as fenced.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

/// A fact about a node that matters if it is killed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Note {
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
}

impl Note {
    /// The notes that are removed with the lock file. [`Self::Agent`] stays, to explain to the next node
    /// why the resource is running.
    pub(super) const OF_LOCK: [Self; 5] = [
        Self::HasService,
        Self::Writes,
        Self::Addresses,
        Self::Mounted,
        Self::Unmounted,
    ];

    pub(crate) const fn extension(self) -> &'static str {
        match self {
            Self::HasService => "duties",
            Self::Writes => "writes",
            Self::Agent => "agent",
            Self::Addresses => "addresses",
            Self::Mounted => "mounted",
            Self::Unmounted => "unmounted",
        }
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
