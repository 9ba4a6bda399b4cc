//! Fixtures from earlier releases: the files that they wrote, and their sources.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use crate::cargo::{target_dir, workspace};
use crate::failure::{During, Result, ensure};
use crate::processes::output;

/// The commit that wrote the first volume layout.
pub const FIRST_LAYOUT: &str = "5e30c49";

/// The commit of version 0.9.0, the newest release whose hosts are refused.
pub const VERSION_0_9_0: &str = "8818343f";

/// The commit of the previous release, 0.10.0. Its documented programs keep working, and its hosts can be upgraded
/// one at a time.
pub const PREVIOUS: &str = "96b56e799";

/// The content of a compressed file below `tests/released/stored`. `name` is without `.gz`.
pub fn stored(name: &str) -> Result<Vec<u8>> {
    let path = workspace().join(format!("tests/released/stored/{name}.gz"));
    let unpacked = Command::new("gzip")
        .arg("-dc")
        .arg(path)
        .output()
        .during("running gzip")?;
    ensure(unpacked.status.success(), || {
        String::from_utf8_lossy(&unpacked.stderr).into_owned()
    })?;
    Ok(unpacked.stdout)
}

/// Unpacks a commit from the repository's history into the target directory, once, and returns its directory.
pub fn sources(commit: &str) -> Result<PathBuf> {
    let dir = target_dir().join("released").join(commit);
    let partial = dir.with_extension("partial");
    let archive = dir.with_extension("tar");
    fs::create_dir_all(dir.with_file_name("")).during("creating a directory for releases")?;
    // Parallel checks need the same commit.
    let lock = File::create(dir.with_extension("lock")).during("creating a lock file")?;
    lock.lock().during("waiting for another check")?;
    if dir.exists() {
        return Ok(dir);
    }
    let mut git = Command::new("git");
    git.current_dir(workspace())
        .args(["archive", commit, "--output"])
        .arg(&archive);
    output(&mut git).during(format!(
        "reading commit {commit}, which needs a clone with its history"
    ))?;
    fs::create_dir_all(&partial).during(format!("creating {}", partial.display()))?;
    output(Command::new("tar").arg("-xf").arg(&archive).current_dir(&partial))?;
    fs::rename(&partial, &dir).during(format!("creating {}", dir.display()))?;
    Ok(dir)
}
