//! Preallocates image files when a volume is formatted or grown.
//!
//! Otherwise a write into a hole would fail once the filesystem is full.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_linux_shim::disk::{Access, DeviceFile};
use rustix::fs::{FallocateFlags, FsWord, IFlags};
use rustix::io::Errno;

use super::{StoreHead, Volume};

/// With less free space than this, the largest write can fail.
pub(super) const FREE_BYTES_MIN: u64 = 1 << 20;

/// The unit of `st_blocks`.
pub(super) const STAT_BLOCK_BYTES: u64 = 512;

/// The C library's constant has another type on some targets.
const BTRFS_MAGIC: FsWord = libc::BTRFS_SUPER_MAGIC as _;

/// `FS_NOCOMP_FL`, the attribute `m`, which rustix does not name.
const NEVER_COMPRESSED: IFlags = IFlags::from_bits_retain(0x400);

/// The attributes of a file, if it is on btrfs.
fn btrfs_flags(file: impl AsFd) -> Option<IFlags> {
    rustix::fs::fstatfs(&file)
        .ok()
        .filter(|found| found.f_type == BTRFS_MAGIC)?;
    rustix::fs::ioctl_getflags(file).ok()
}

/// With copy-on-write, `fallocate` reserves space only for the first write of each block. btrfs can
/// turn it off only while the file is empty.
pub(super) fn disable_copy_on_write(file: impl AsFd) {
    if let Some(flags) = btrfs_flags(&file) {
        // btrfs refuses NOCOW while the file has either compression flag, even in the call that clears it.
        let plain = flags.difference(IFlags::COMPRESSED | NEVER_COMPRESSED);
        // The file works without the attribute, until the filesystem is full.
        let _ = rustix::fs::ioctl_setflags(&file, plain)
            .and_then(|()| rustix::fs::ioctl_setflags(&file, plain | IFlags::NOCOW));
    }
}

/// Whether this is a btrfs file that needs free space for each overwrite.
pub fn is_copy_on_write(path: &Path) -> bool {
    fs::File::open(path)
        .ok()
        .and_then(btrfs_flags)
        .is_some_and(|flags| !flags.contains(IFlags::NOCOW))
}

/// Preallocates an image's first `blocks`, if its filesystem supports that.
pub(super) fn allocate(path: &Path, blocks: u64) -> io::Result<()> {
    if !fs::metadata(path)?.is_file() {
        return Ok(());
    }

    let file = OpenOptions::new().write(true).open(path)?;
    let bytes = blocks * BLOCK_BYTES as u64;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP) => file.sync_all(),
        Err(errno) => Err(io::Error::other(format!(
            "cannot allocate {} KiB for the volume on its filesystem ({errno}). Free some space, or choose \
             a smaller size",
            bytes >> 10
        ))),
    }
}

/// Extends an image to at least `blocks`. It never truncates, because another host may have
/// extended the file further in the meantime.
pub(super) fn extend_image(device: &DeviceFile, blocks: u64) -> io::Result<()> {
    let bytes = blocks * BLOCK_BYTES as u64;
    let is_short = || device.size().map(|found| found < bytes).map_err(io::Error::other);
    let before = device.size();
    if is_short()? {
        let allocated = allocate(device.path(), blocks);
        // A failed allocation may have extended the file too.
        if device.size() != before {
            super::writes::note(device.path());
        }
        allocated?;
    }

    if is_short()? {
        Err(io::Error::other(format!(
            "{} cannot be extended in place. Enlarge it to {} MiB first (for a file, use `truncate`)",
            device.path().display(),
            bytes.div_ceil(1 << 20)
        )))
    } else {
        Ok(())
    }
}

/// Whether an image's store has holes, and its filesystem is too full to fill them.
pub fn lacks_space(path: &Path) -> bool {
    let is_full = rustix::fs::statvfs(path)
        .is_ok_and(|found| found.f_bavail.saturating_mul(found.f_frsize) < FREE_BYTES_MIN);
    let has_holes = || {
        let allocated = fs::metadata(path).ok().filter(fs::Metadata::is_file)?.blocks() * STAT_BLOCK_BYTES;
        let layout = StoreHead::read(&Volume::open(path, Access::Read).ok()?)?.layout()?;
        Some(allocated < layout.blocks() * BLOCK_BYTES as u64)
    };
    is_full && has_holes() == Some(true)
}
