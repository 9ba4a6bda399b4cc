//! Records the devices that an offline command has begun to change, so that a failure can name them.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

/// A replica and its witness.
const DEVICES_MAX: usize = 2;

thread_local! {
    static WRITTEN: RefCell<Vec<PathBuf>> = const { RefCell::new(Vec::new()) };
}

/// Call this before a write, because one that fails may still land.
pub(super) fn note(device: &Path) {
    WRITTEN.with_borrow_mut(|paths| {
        if paths.len() < DEVICES_MAX && paths.iter().all(|path| path != device) {
            paths.push(device.to_owned());
        }
    });
}

/// The devices that this thread has written to, except files that were removed again.
pub(crate) fn take() -> Vec<PathBuf> {
    let mut paths = WRITTEN.take();
    paths.retain(|path| path.exists());
    paths
}
