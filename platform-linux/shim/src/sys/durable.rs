//! Makes a new file survive a power cut.

use std::fs::File;
use std::io;
use std::path::Path;

/// Syncs a file, and its name in its folder.
pub fn sync_with_name(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    let path = std::path::absolute(path)?;
    match File::open(path.parent().unwrap_or(&path)).and_then(|folder| folder.sync_all()) {
        Ok(()) => Ok(()),
        // Some filesystems sync no folder, and a user may not open each folder that it can write to.
        Err(_) => Ok(rustix::fs::syncfs(file)?),
    }
}
