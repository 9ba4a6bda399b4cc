//! Waits for the direct writes that a dead process has left on a network filesystem.
//!
//! A process cannot exit during a direct write to a disk, so its free lock shows that its writes have ended. NFS
//! lets a killed process exit, and keeps its write queued. But it serializes buffered and direct I/O on a file
//! (`nfs_block_o_direct`), so one buffered read returns only after those writes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Advice, FsWord};

/// The C library's constants have another type on some targets.
const QUEUEING_FILESYSTEMS: [FsWord; 2] = [libc::NFS_SUPER_MAGIC as _, libc::FUSE_SUPER_MAGIC as _];

/// Returns once this host has no earlier direct write to the device. Blocks for as long as its server does.
///
/// # Errors
/// If the device cannot be examined or read.
#[doc(hidden)]
pub fn await_queued_writes(device: &Path) -> io::Result<()> {
    // A FUSE server need not implement this call.
    let may_queue = |path| {
        let filesystem = rustix::fs::statfs(path).ok();
        filesystem.is_none_or(|found| QUEUEING_FILESYSTEMS.contains(&found.f_type))
    };
    if !device.metadata()?.is_file() || !may_queue(device) {
        return Ok(());
    }

    // On FUSE, a cached page would answer the read.
    let file = File::open(device)?;
    rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
    file.read_at(&mut [0], 0).map(drop)
}
