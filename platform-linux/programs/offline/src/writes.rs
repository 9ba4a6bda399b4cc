//! The only path by which an offline command writes to a device. It records the devices that the command has
//! begun to change, so that a failure can name them. Tests interrupt a command here.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use ostrakon_core::BlockNo;
use ostrakon_linux_shim::disk::{DeviceFile, IoError};
use ostrakon_mirror::blocks::place;

/// A replica and its witness.
const DEVICES_MAX: usize = 2;

thread_local! {
    static WRITTEN: RefCell<Vec<PathBuf>> = const { RefCell::new(Vec::new()) };
}

/// Writes a volume's blocks. Without `durable`, they are durable after the next flush.
pub(super) fn write(device: &DeviceFile, first: BlockNo, bytes: &[u8], durable: bool) -> Result<(), IoError> {
    note(device.path());
    let first = device.mirrored().map_or(first, |_| place(first));
    issue(device, first, bytes, durable)
}

/// Like [`write`](fn@write), without a mirror's superblock remapping.
pub(super) fn write_physical(device: &DeviceFile, first: BlockNo, bytes: &[u8]) -> Result<(), IoError> {
    note(device.path());
    issue(device, first, bytes, false)
}

/// Writes back physical blocks that were just read. This does not count as a change.
pub(super) fn write_unchanged(device: &DeviceFile, first: BlockNo, bytes: &[u8]) -> Result<(), IoError> {
    issue(device, first, bytes, false)
}

fn issue(device: &DeviceFile, first: BlockNo, bytes: &[u8], durable: bool) -> Result<(), IoError> {
    #[cfg(any(test, feature = "testing"))]
    super::interruption::before_write(device.path(), first, bytes, durable)?;
    device.write_before(None, first, bytes, durable)
}

pub(super) fn flush(device: &DeviceFile) -> Result<(), IoError> {
    #[cfg(any(test, feature = "testing"))]
    super::interruption::before_flush(device.path())?;
    device.flush()
}

/// Call this before a change, because one that fails may still take effect.
pub(super) fn note(device: &Path) {
    WRITTEN.with_borrow_mut(|paths| {
        if paths.len() < DEVICES_MAX && paths.iter().all(|path| path != device) {
            paths.push(device.to_owned());
        }
    });
}

/// The devices that this thread has written to, except files that were removed again.
pub fn take() -> Vec<PathBuf> {
    let mut paths = WRITTEN.take();
    paths.retain(|path| path.exists());
    paths
}
