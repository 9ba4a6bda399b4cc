//! The room of an image file in its filesystem. A write into a hole fails when that is full.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::{StoreHead, Volume};
use crate::disk::Access;

/// A filesystem with less room cannot take the largest write.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Reserves room for the first blocks of an image, if its filesystem can do that.
pub(super) fn allocate(path: &Path, blocks: u64) -> io::Result<()> {
    if !fs::metadata(path)?.is_file() {
        return Ok(());
    }
    let (file, bytes) = (
        OpenOptions::new().write(true).open(path)?,
        blocks * BLOCK_BYTES as u64,
    );
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP) => file.sync_all(),
        Err(errno) => Err(io::Error::other(format!(
            "the volume takes {} KiB, which its filesystem refuses ({errno}). Free some room, or choose a smaller size",
            bytes >> 10
        ))),
    }
}

/// Whether the store of an image has holes, and its filesystem has no room to fill them.
pub(crate) fn lacks_room(path: &Path) -> bool {
    let is_full = rustix::fs::statvfs(path)
        .is_ok_and(|found| found.f_bavail.saturating_mul(found.f_frsize) < FREE_BYTES_MIN);
    let has_holes = || {
        let allocated = fs::metadata(path).ok().filter(fs::Metadata::is_file)?.blocks() * STAT_BLOCK_BYTES;
        let layout = StoreHead::read(&Volume::open(path, Access::Read).ok()?)?.layout()?;
        Some(allocated < layout.blocks() * BLOCK_BYTES as u64)
    };
    is_full && has_holes() == Some(true)
}
