//! Remembers the devices to which the name of a disk has led.
//!
//! udev removes or moves the links of a disk that has lost its path. A process that has the disk
//! open can still write to it when the path returns.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::namespace::{self, Device};

/// The devices of each name, with their [`identity`].
static SEEN: Mutex<BTreeMap<PathBuf, BTreeMap<Device, Option<u64>>>> = Mutex::new(BTreeMap::new());

/// The device that has this name now. Also each one that had it at an earlier call, and still
/// exists.
pub(super) fn devices_of(name: &Path) -> BTreeSet<Device> {
    let now = namespace::block_device(name);
    let mut seen = SEEN.lock().expect("no holder panics");
    let devices = seen.entry(name.to_owned()).or_default();
    devices.retain(|&device, before| identity(device) == *before);
    devices.extend(now.map(|device| (device, identity(device))));
    devices.keys().copied().collect()
}

/// The inode of a device in sysfs. A later device with the same number has another inode.
fn identity((major, minor): Device) -> Option<u64> {
    let folder = fs::metadata(format!("/sys/dev/block/{major}:{minor}"));
    folder.ok().map(|folder| folder.ino())
}
