//! Recognizes a file or block device under any of its names.

use rustix::fs::{FileType, Stat};

/// Also distinguishes a file from a replacement at the same path.
pub fn identity(found: &Stat) -> (u64, u64) {
    match FileType::from_raw_mode(found.st_mode) {
        FileType::BlockDevice => (found.st_rdev, 0),
        _ => (found.st_dev, found.st_ino),
    }
}
