//! Accesses a witness, the tie-breaker device of a replicated volume, with a timeout.
//!
//! Its file server may be down while the store keeps serving. Every system call on its path can then
//! block, including `stat` and `close`.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_linux_shim::disk::{Access, AlignedBuffer, DeviceFile, IoError, OpenError};
use ostrakon_linux_shim::machine::fnv1a;
use ostrakon_linux_shim::untrusted::shell_word;
use ostrakon_sys::problem::Problem;
use ostrakon_sys::root::Root;
use ostrakon_sys::runtime::RuntimeDir;
use ostrakon_sys::{bounded, cached_path};
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::mirror::Location;
use super::{OfflineError, Volume};

/// How long to wait for the witness if no replica can be read instead.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// Brings `path` into the kernel's name cache, one process at a time. Blocks while the path hangs.
///
/// A second lookup of an uncached name waits for the first in uninterruptible sleep, and its process
/// cannot even exit meanwhile. A wait for a file lock ends with the process.
pub fn prime_name_cache(path: &Path) {
    if !cached_path::is_cached(path)
        && let Ok(_lock) = lock_lookups(path)
    {
        // The caller's next call reports an error.
        let _ = path.metadata();
    }
}

fn lock_lookups(path: &Path) -> io::Result<File> {
    let path = std::path::absolute(path)?;
    let mounts = Root::default().mounts();
    // A share that replaces a hung one at the same path gets its own lock.
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.path));
    let device = above
        .max_by_key(|mount| mount.path.as_os_str().len())
        .map(|mount| mount.device);

    let name =
        RuntimeDir::default_dir().disk_note("lookup", fnv1a(format!("{path:?} {device:?}").as_bytes()))?;
    let file = File::options().append(true).create(true).mode(0o600).open(name)?;
    rustix::io::retry_on_intr(|| rustix::fs::flock(&file, FlockOperation::LockExclusive))?;
    Ok(file)
}

/// Runs `work` on a path that may be a witness, and waits for at most `limit`.
pub fn call<T: Send + 'static>(
    path: &Path,
    limit: Duration,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> io::Result<T> {
    bounded::call(path, limit, |path| {
        prime_name_cache(path);
        work(path)
    })
}

fn unresponsive(path: &Path, error: &io::Error) -> OfflineError {
    let why = format!(
        "{error}. Restore access to the witness, or create one at another path: see \
         docs/runbooks/replicas.md#replace-the-witness"
    );
    OfflineError::Open(OpenError::Os {
        path: path.to_owned(),
        error: io::Error::new(error.kind(), why),
    })
}

/// Why a witness cannot be opened. If its name is missing, that says how to bring it back. May block.
pub fn explain(error: &OpenError) -> Problem {
    let path = match error {
        OpenError::Os { path, error } if error.kind() == io::ErrorKind::NotFound => path,
        _ => return error.into(),
    };

    match Location::of(path).missing_mount() {
        Some(mount) => {
            let directory = shell_word(&mount.directory);
            Problem::new(
                format!("{directory} is not mounted"),
                format!("Once its server is up, run `mount {directory}` unless the mount is retried"),
            )
        }
        None if path.starts_with("/dev/disk") => Problem::new(
            error.to_string(),
            "Check the login to its target. If `lsblk` shows the disk, run `udevadm trigger \
             --subsystem-match=block`",
        ),
        None => error.into(),
    }
}

/// Opens the volume at `path` for reading. If it is a witness, each later read has [`TIMEOUT`].
pub fn open(path: &Path, limit: Duration) -> Result<Volume, OfflineError> {
    call(path, limit, |path| Volume::open_path(path, Access::Read))
        .map_err(|error| unresponsive(path, &error))?
}

/// Fails if `path` hangs, whatever it holds. A write cannot be abandoned safely, so commands that
/// write to a witness call this first.
pub(crate) fn probe(path: &Path) -> Result<(), OfflineError> {
    call(path, TIMEOUT, |path| drop(Volume::open_path(path, Access::Read)))
        .map_err(|error| unresponsive(path, &error))
}

/// Like `probe`, for a device that need not be a witness.
pub fn require_response(path: &Path, limit: Duration) -> Result<(), OfflineError> {
    const TIMED_OUT: IoError = IoError::Os(Errno::TIMEDOUT);
    match call(path, limit, read_error) {
        Err(_) | Ok(Some(TIMED_OUT)) => Err(OfflineError::Io {
            path: path.to_owned(),
            block: SUPER_COPIES[0].0,
            error: TIMED_OUT,
        }),
        Ok(_) => Ok(()),
    }
}

/// The error of a superblock read. `None` also if the device cannot be opened.
fn read_error(path: &Path) -> Option<IoError> {
    let device = DeviceFile::open(path, Access::Read).ok()?;
    device
        .read_at(SUPER_COPIES[0], AlignedBuffer::blocks(1).bytes_mut())
        .err()
}

/// `probe`, if a voter on this host has used `path` as its witness.
pub fn probe_if_known(path: &Path) -> Result<(), OfflineError> {
    RuntimeDir::default_dir()
        .replicas_of(path)
        .map_or(Ok(()), |_| probe(path))
}
