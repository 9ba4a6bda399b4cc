//! Makes a newly created file survive a power failure. That takes an fsync of its directory too.

use std::fs::File;
use std::io;
use std::path::Path;

/// Syncs a file and its directory entry.
pub fn sync_with_name(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    let path = std::path::absolute(path)?;
    match File::open(path.parent().unwrap_or(&path)).and_then(|directory| directory.sync_all()) {
        Ok(()) => Ok(()),
        // Some filesystems cannot sync a directory, and a writable directory need not be readable.
        Err(_) => Ok(rustix::fs::syncfs(file)?),
    }
}
