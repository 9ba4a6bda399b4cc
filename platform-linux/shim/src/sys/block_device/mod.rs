//! Block devices as sysfs shows them. All code that traverses a device stack goes through this module.
//!
//! A device is *above* another if it is built on it, like a partition, logical volume, RAID or multipath
//! device.

mod kinds;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

pub use self::kinds::Encryption;
use super::cached_path;
use super::devices::{self, Device};
use super::inspect::{self, entries};

/// The root of sysfs, or a test directory in its place.
#[derive(Clone, Debug)]
pub struct Sysfs(PathBuf);

impl Default for Sysfs {
    fn default() -> Self {
        Self::at("/sys")
    }
}

impl Sysfs {
    pub fn at(directory: impl Into<PathBuf>) -> Self {
        Self(directory.into())
    }

    pub fn device(&self, (major, minor): Device) -> BlockDevice {
        BlockDevice::at(self.0.join(format!("dev/block/{major}:{minor}")))
    }

    /// The numbers of all devices, also of those without a node in `/dev`.
    pub fn numbers(&self) -> impl Iterator<Item = Device> + use<> {
        entries(&self.0.join("dev/block")).filter_map(|link| devices::number(&inspect::name(&link)))
    }

    /// A disk's familiar path, `/sys/block/<name>`, for messages. Falls back to the canonical path.
    pub fn short_path(&self, disk: &BlockDevice) -> PathBuf {
        let usual = self.0.join("block").join(disk.name());
        if BlockDevice::at(&usual) == *disk {
            usual
        } else {
            disk.0.clone()
        }
    }

    /// The loop devices backed by this device or one above it. sysfs does not list them as holders.
    pub fn loops_on(&self, device: &BlockDevice) -> Vec<BlockDevice> {
        let own = device.numbers_upward();
        let is_on_own =
            |disk: &BlockDevice| disk.backing_device().is_some_and(|number| own.contains(&number));
        BlockDevice::all_in(&self.0.join("block"))
            .filter(is_on_own)
            .collect()
    }

    /// The disks of each btrfs that the kernel has mounted.
    pub fn disks_of_each_btrfs(&self) -> impl Iterator<Item = BTreeSet<Device>> + use<> {
        entries(&self.0.join("fs/btrfs")).map(|filesystem| {
            let disks = BlockDevice::all_in(&filesystem.join("devices"));
            disks.filter_map(|disk| disk.number()).collect()
        })
    }

    /// Whether this device is mounted as an ext4 with a journal.
    pub fn has_ext4_journal(&self, device: Device) -> bool {
        let directory = self.0.join("fs/ext4").join(self.device(device).name());
        inspect::text(&directory.join("journal_task")).is_some_and(|task| task != "<none>")
    }

    /// The errors of a mounted ext4 since its last `e2fsck`.
    pub fn ext4_errors(&self, device: Device) -> Option<u64> {
        let directory = self.0.join("fs/ext4").join(self.device(device).name());
        inspect::text(&directory.join("errors_count"))?.parse().ok()
    }
}

/// A block device, identified by its sysfs directory. Nothing is cached. A removed device has no
/// attributes, and no devices above or below it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BlockDevice(PathBuf);

impl BlockDevice {
    /// The device with this sysfs directory. The path is canonicalized, so that aliases compare equal.
    pub fn at(directory: impl AsRef<Path>) -> Self {
        Self(inspect::canonicalize(&directory).unwrap_or_else(|_| directory.as_ref().to_owned()))
    }

    /// The device of this host with this number.
    pub fn of(number: Device) -> Self {
        Sysfs::default().device(number)
    }

    /// Sorted, because the kernel promises no order.
    fn all_in(directory: &Path) -> impl Iterator<Item = Self> + use<> {
        entries(directory)
            .map(Self::at)
            .collect::<BTreeSet<_>>()
            .into_iter()
    }

    /// The canonical sysfs directory. Its ancestors represent the host adapter and the transport.
    pub fn sysfs_dir(&self) -> &Path {
        &self.0
    }

    /// The kernel's name.
    pub fn name(&self) -> String {
        inspect::name(&self.0)
    }

    pub fn number(&self) -> Option<Device> {
        devices::number(&self.text("dev")?)
    }

    pub fn has(&self, attribute: &str) -> bool {
        inspect::exists(&self.0.join(attribute))
    }

    pub fn text(&self, attribute: &str) -> Option<String> {
        inspect::text(&self.0.join(attribute))
    }

    pub fn attribute_is(&self, attribute: &str, value: &str) -> bool {
        self.text(attribute).is_some_and(|found| found == value)
    }

    /// The number at `position` in a whitespace-separated attribute, or 0 if there is none.
    pub fn counter(&self, attribute: &str, position: usize) -> u64 {
        let read = |text: String| text.split_whitespace().nth(position)?.parse().ok();
        self.text(attribute).and_then(read).unwrap_or(0)
    }

    /// The disk of a partition, or else this device.
    pub fn whole_disk(&self) -> Self {
        match self.0.parent() {
            Some(disk) if self.has("partition") => Self(disk.to_owned()),
            _ => Self(self.0.clone()),
        }
    }

    /// The devices directly below this one. Empty for a partition: see `whole_disk`.
    pub fn below(&self) -> Vec<Self> {
        Self::all_in(&self.0.join("slaves")).collect()
    }

    fn holders(&self) -> impl Iterator<Item = Self> + use<> {
        Self::all_in(&self.0.join("holders"))
    }

    /// The devices right above this one.
    pub fn above(&self) -> impl Iterator<Item = Self> + use<> {
        let partitions = entries(&self.0).map(Self).filter(|part| part.has("partition"));
        self.holders().chain(partitions)
    }

    /// All devices above this one, and then itself. Higher layers come first.
    pub fn with_all_above(&self) -> Vec<Self> {
        let higher = self.above().flat_map(|above| above.with_all_above());
        higher.chain([self.clone()]).collect()
    }

    /// The numbers of this device, and of all above it.
    pub fn numbers_upward(&self) -> BTreeSet<Device> {
        self.with_all_above().iter().filter_map(Self::number).collect()
    }

    /// The topmost devices built on this one, or itself if there are none. A filesystem mounted anywhere
    /// on this device makes an exclusive open of one of them fail.
    pub fn uppermost(&self) -> BTreeSet<Device> {
        let higher: BTreeSet<_> = self.above().flat_map(|above| above.uppermost()).collect();
        if higher.is_empty() {
            self.number().into_iter().collect()
        } else {
            higher
        }
    }

    /// Whether one of these devices is this one, or is above it.
    pub fn underlies_any(&self, devices: &BTreeSet<Device>) -> bool {
        !self.numbers_upward().is_disjoint(devices)
    }

    /// Whether this device is `lower`, or is above it.
    pub fn is_stacked_on(&self, lower: &Self) -> bool {
        // sysfs lists the lower devices only for a whole disk, so a partition continues from its disk.
        let whole = self.whole_disk();
        [self, &whole].contains(&lower) || whole.below().iter().any(|next| next.is_stacked_on(lower))
    }

    /// The paths of a dm-multipath or native NVMe multipath device. Empty for other devices.
    pub fn paths(&self) -> Vec<Self> {
        if self.is_multipath() {
            self.below()
        } else {
            self.nvme_paths()
        }
    }

    /// The paths of a native NVMe multipath disk. Only the paths have timeouts. The path to `nvme0n1`
    /// through controller 2 is `nvme0c2n1`.
    pub fn nvme_paths(&self) -> Vec<Self> {
        let disk = self.name();
        let Some((subsystem, number)) = disk.strip_prefix("nvme").and_then(|rest| rest.split_once('n'))
        else {
            return Vec::new();
        };

        let start = format!("nvme{subsystem}c");
        let end = format!("n{number}");
        // `device` is the NVMe subsystem. It links to its controllers, whose directories hold the paths.
        entries(&self.0.join("device"))
            .flat_map(|controller| entries(&controller))
            .filter(|path| inspect::name(path).starts_with(&start) && inspect::name(path).ends_with(&end))
            .map(Self::at)
            .collect()
    }

    /// The block device that backs a loop device. Accesses no filesystem but `/dev`, because a network
    /// share may hang.
    pub(crate) fn backing_device(&self) -> Option<Device> {
        let line = inspect::read(self.0.join("loop/backing_file")).ok()?;
        let file = Path::new(OsStr::from_bytes(line.strip_suffix(b"\n").unwrap_or(&line)));
        cached_path::block_device(file).or_else(|| {
            // The path loses its `/dev` prefix when the mount namespace that set up the loop device is gone.
            let name = file.strip_prefix("/dev").or(file.strip_prefix("/")).ok()?;
            devices::block_device(Path::new("/dev").join(name))
        })
    }
}
