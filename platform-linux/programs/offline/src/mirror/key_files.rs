//! The one rule for where a file with a store's keys and values may go: undo files, exports of abandoned writes,
//! spools and sort runs.
//!
//! They are in plain text. So those of an encrypted store stay on encrypted storage, or in the directory that the
//! operator has named with `--undo-dir`. A temporary file may also be in memory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_linux_shim::machine;
use ostrakon_sys::block_device::Encryption;
use ostrakon_sys::bounded;
use ostrakon_sys::runtime::RuntimeDir;
use rustix::fs::Access;

use super::Location;
use super::undo_storage::assumed_undo_dir;

/// The last resort, which is in memory.
const SHARED_MEMORY: &str = "/dev/shm";

/// A directory that takes longer to examine is not used.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a file at `path` would be less encrypted than its store, as far as sysfs shows.
pub(super) fn lacks_encryption(of_store: Encryption, path: &Path) -> bool {
    of_store != Encryption::Absent && Location::of(path).encryption() < of_store
}

/// Selects the directory for this process's temporary files, which hold the keys of the store on `device`. That
/// may be a witness. Call this before the first such file is created.
pub fn select_temp_dir(device: &Path, replica: Option<&Path>, undo_dir: Option<&Path>) {
    let noted = || Some(RuntimeDir::default_dir().mirror_of(device)?.replicas);
    let copies = (replica.map(|replica| vec![replica.to_owned()]))
        .or_else(noted)
        .unwrap_or_else(|| vec![device.to_owned()]);

    let named = std::env::var_os("TMPDIR").filter(|named| !named.is_empty());
    let directory = temp_dir_for(&copies, named.map(PathBuf::from), undo_dir.or(assumed_undo_dir()));
    // This fails only if a directory was selected before.
    let _ = tempfile::env::override_temp_dir(&directory);
}

/// `copies` hold the store on this host, and `named` is `TMPDIR`.
fn temp_dir_for(copies: &[PathBuf], named: Option<PathBuf>, undo_dir: Option<&Path>) -> PathBuf {
    let encryptions = copies.iter().map(|copy| Location::of(copy).encryption());
    let of_store = encryptions.max().unwrap_or(Encryption::Absent);
    let is_safe = move |directory: &Path| {
        !lacks_encryption(of_store, directory) || Location::of(directory).memory_filesystem().is_some()
    };

    // An unwritable TMPDIR is an error that the operator should see.
    if let Some(named) = named.filter(|named| is_safe(named)) {
        return named;
    }

    let mut candidates = Vec::new();
    if of_store != Encryption::Absent {
        let is_mounted = |directory: &Path| Location::of(directory).missing_mount().is_none();
        if let Some(directory) = undo_dir.filter(|directory| is_usable(directory, is_mounted)) {
            return directory.to_owned();
        }
        // Memory may be too small for the keys, so try the store's own filesystem first.
        let files = copies.iter().filter(|copy| copy.is_file());
        candidates.extend(files.map(|file| Location::of(file).directory().to_owned()));
    }

    // A minimal or read-only container has no usable `/tmp`.
    candidates.extend([
        "/tmp".into(),
        "/var/tmp".into(),
        machine::state_dir().join("ostrakon"),
    ]);
    let found = candidates
        .into_iter()
        .find(|directory| is_usable(directory, is_safe));
    found.unwrap_or_else(|| SHARED_MEMORY.into())
}

fn is_usable(directory: &Path, is_suitable: impl FnOnce(&Path) -> bool + Send + 'static) -> bool {
    let examine = |directory: &Path| {
        rustix::fs::access(directory, Access::WRITE_OK | Access::EXEC_OK).is_ok() && is_suitable(directory)
    };
    bounded::call(directory, DIRECTORY_TIMEOUT, examine).unwrap_or(false)
}
