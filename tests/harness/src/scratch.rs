//! Where tests keep their files.

use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, statvfs};

const SHARED_MEMORY: &str = "/dev/shm";

/// The images of all tests that run at once fit into this.
const FREE_BYTES_MIN: u64 = 4 << 30;

/// An in-memory directory if it has enough free space, otherwise the temporary directory.
///
/// On one disk, each durable write waits for those of other tests and of builds. That takes most
/// of a test's time, and can outlast a short lease.
pub fn dir() -> PathBuf {
    let fits = statvfs(SHARED_MEMORY).is_ok_and(|found| {
        let room = found.f_bavail.saturating_mul(found.f_frsize);
        room >= FREE_BYTES_MIN && !found.f_flag.contains(StatVfsMountFlags::NOEXEC)
    });
    if fits {
        Path::new(SHARED_MEMORY).to_owned()
    } else {
        std::env::temp_dir()
    }
}
