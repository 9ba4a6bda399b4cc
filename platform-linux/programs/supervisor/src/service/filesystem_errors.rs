//! Part of a service's health check: detects an ext4 or btrfs that stays mounted after an error, but
//! rejects writes.
//!
//! An XFS fails every `stat` in that state, which `filesystem::watch` notices.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fs, io, thread};

use ostrakon_sys::block_device::Sysfs;
use ostrakon_sys::mount_table::{Mount, MountTable};
use rustix::fs::StatVfsMountFlags;
use rustix::io::Errno;

use super::Filesystem;

/// A failure counts if it lasts this long. A `remount,ro` looks like a failure until it has ended.
const REMOUNT_TIME: Duration = Duration::from_secs(3);

/// An extended attribute that nothing sets.
const ABSENT_ATTRIBUTE: &str = "user.ostrakon.absent";

/// Checks filesystems in its own thread. A check may hang with its disk, and must not hold up the other
/// checks of the service.
#[derive(Clone, Default)]
pub(super) struct FilesystemErrors(Arc<Mutex<Option<String>>>);

impl FilesystemErrors {
    pub(super) fn watch(filesystems: Vec<Filesystem>, interval: Duration) -> io::Result<Self> {
        if filesystems.is_empty() {
            Ok(Self::default())
        } else {
            Self::repeat(move || check(&filesystems), interval)
        }
    }

    fn repeat(
        check: impl Fn() -> Result<(), String> + Send + 'static,
        interval: Duration,
    ) -> io::Result<Self> {
        let errors = Self::default();
        // The thread has only a weak reference between checks, so it ends after this value is dropped.
        let latest = Arc::downgrade(&errors.0);
        thread::Builder::new().spawn(move || {
            while let Some(latest) = latest.upgrade() {
                let error = check().err();
                *latest.lock().unwrap_or_else(PoisonError::into_inner) = error;
                thread::sleep(interval);
            }
        })?;
        Ok(errors)
    }

    /// The result of the last check that has ended.
    pub(super) fn latest(&self) -> Result<(), String> {
        let error = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        error.clone().map_or(Ok(()), Err)
    }
}

/// Fails if one of these filesystems refuses writes because of an error.
fn check(filesystems: &[Filesystem]) -> Result<(), String> {
    match filesystems.iter().find(|each| stays_failed(&each.directory)) {
        Some(failed) => Err(format!(
            "{} was mounted read-write, but refuses writes: see the kernel's log",
            failed.directory
        )),
        None => Ok(()),
    }
}

fn stays_failed(directory: &str) -> bool {
    // Check now and, only after a failure, once more when a remount would have ended.
    [Duration::ZERO, REMOUNT_TIME].into_iter().all(|pause| {
        thread::sleep(pause);
        has_failed(directory) == Some(true)
    })
}

/// `None` if the kernel does not tell.
fn has_failed(directory: &str) -> Option<bool> {
    let directory = fs::canonicalize(directory).ok()?;
    let table = MountTable::of_this_process().ok()?;
    let mount = table.at(&directory)?;
    Some(match &*mount.kind {
        "ext2" | "ext3" | "ext4" => {
            is_forced_read_only(mount)
                || has_shut_down(&directory)
                || (Sysfs::default().ext4_errors(mount.device)? > 0 && refuses_changes(&directory))
        }
        "btrfs" => is_forced_read_only(mount),
        _ => false,
    })
}

/// After a shutdown of ext4, every read of an attribute fails. Linux 6.12 also treats an error as a
/// shutdown, and shows neither in its mount table.
fn has_shut_down(directory: &Path) -> bool {
    rustix::fs::getxattr(directory, ABSENT_ATTRIBUTE, &mut [0_u8; 0]) == Err(Errno::IO)
}

/// Linux 6.1.195 shows an aborted journal only to a writer. This attempt changes no file, but starts a
/// transaction. So it is made only on a filesystem that has had errors.
fn refuses_changes(directory: &Path) -> bool {
    rustix::fs::removexattr(directory, ABSENT_ATTRIBUTE) == Err(Errno::ROFS)
        && rustix::fs::statvfs(directory).is_ok_and(|found| !found.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Whether the superblock is read-only although the mount is writable. An error causes that, whereas an
/// operator's `remount,ro` changes both.
fn is_forced_read_only(mount: &Mount) -> bool {
    mount.is_writable && (mount.filesystem_has("ro") || mount.filesystem_has("emergency_ro"))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn latest_result_can_be_read_while_a_check_hangs() {
        let (begin, begun) = mpsc::channel();
        let (end, ended) = mpsc::channel();
        let check = move || {
            let _ = begin.send(());
            ended
                .recv_timeout(Duration::from_secs(20))
                .map_err(|error| error.to_string())?
        };
        let errors = FilesystemErrors::repeat(check, Duration::from_millis(1)).unwrap();
        begun.recv().unwrap();
        for result in [Err("failed".to_owned()), Ok(())] {
            end.send(result.clone()).unwrap();
            begun.recv().unwrap();
            assert_eq!(errors.latest(), result);
        }
    }

    #[test]
    fn detects_forced_read_only_on_old_and_new_kernels() {
        for (mount, filesystem, is_forced) in [
            ("rw,relatime", "rw,errors=remount-ro", false),
            ("ro,relatime", "ro", false),
            ("rw,relatime", "ro,errors=remount-ro", true),
            ("rw,relatime", "rw,errors=remount-ro,emergency_ro", true),
        ] {
            let table = format!(
                "71 52 8:1 / /a\\040b rw - ext4 /dev/covered rw\n\
                 72 71 8:2 / /a\\040b {mount} master:1 - ext4 /dev/shared {filesystem}\n\
                 73 52 8:3 / /other rw - ext4 /dev/other ro\n"
            );
            let mounts = MountTable::parse(table.as_bytes());
            let found = mounts.at("/a b".as_ref()).unwrap();
            assert_eq!(
                (&*found.kind, is_forced_read_only(found)),
                ("ext4", is_forced),
                "{table}"
            );
        }
    }
}
