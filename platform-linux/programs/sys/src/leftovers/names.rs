//! Remembers which devices a disk's udev link has pointed to, so that the clean-stop checks still find them.
//!
//! udev removes or moves the links of a disk that has lost its path. A process that has the disk open can
//! still write once the path returns. udev gets no event then, so the links are not restored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use ostrakon_linux_shim::machine;

use crate::block_device::BlockDevice;
use crate::devices::{self, Device};
use crate::inspect;
use crate::runtime::RuntimeDir;

/// How long udev may take to make a link, and how often that is checked.
const LINK_TIME: Duration = Duration::from_secs(2);
const LINK_INTERVAL: Duration = Duration::from_millis(20);

/// The devices of each name, with their [`identity`].
static SEEN: Mutex<BTreeMap<PathBuf, BTreeMap<Device, Option<u64>>>> = Mutex::new(BTreeMap::new());

/// The device that has this name now. Also each one that had it at an earlier call, and still
/// exists.
pub(super) fn devices_of(name: &Path) -> BTreeSet<Device> {
    let now = devices::block_device(name);
    let mut seen = SEEN.lock().expect("no holder panics");
    let devices = seen.entry(name.to_owned()).or_default();
    devices.retain(|&device, before| identity(device) == *before);
    devices.extend(now.map(|device| (device, identity(device))));
    devices.keys().copied().collect()
}

/// Notes the device of this name for later processes. If the name has vanished, asks udev to
/// examine the noted device again, and waits a moment. Only udev decides where the name leads.
pub fn restore_link(name: &Path) {
    // The caller reports a name that is still missing.
    let _ = match devices::block_device(name) {
        Some(device) => note_of(name).and_then(|note| fs::write(note, describe(device)).ok()),
        None if inspect::exists(name) => None,
        None => ask_udev(name),
    };
}

fn ask_udev(name: &Path) -> Option<()> {
    let noted = inspect::read_to_string(note_of(name)?).ok()?;
    let (number, _) = noted.split_once(' ')?;
    let device = devices::number(number).filter(|&device| describe(device) == noted)?;
    fs::write(BlockDevice::of(device).sysfs_dir().join("uevent"), "change").ok()?;

    let deadline = Instant::now() + LINK_TIME;
    while !inspect::exists(name) && Instant::now() < deadline {
        thread::sleep(LINK_INTERVAL);
    }
    Some(())
}

/// The file in the runtime directory that records this link's device.
fn note_of(name: &Path) -> Option<PathBuf> {
    let hash = machine::fnv1a(std::path::absolute(name).ok()?.as_os_str().as_encoded_bytes());
    RuntimeDir::default_dir().disk_note("link", hash).ok()
}

fn describe(device @ (major, minor): Device) -> String {
    format!("{major}:{minor} {}", identity(device).unwrap_or(0))
}

/// The inode of a device in sysfs. A later device with the same number has another inode.
fn identity(device: Device) -> Option<u64> {
    let dir = inspect::metadata(BlockDevice::of(device).sysfs_dir());
    dir.ok().map(|folder| folder.ino())
}
