//! A block device as sysfs shows it, and the one way to walk a stack of them.
//!
//! A device is *above* another if it is made from it: a partition, a logical volume, a RAID or a
//! multipath device.

mod kinds;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::cached_path;
use super::devices::{self, Device};
use super::inspect::{self, entries};

/// The lists of block devices in sysfs, or in a folder that stands for it.
#[derive(Clone, Debug)]
pub struct Sysfs(PathBuf);

impl Default for Sysfs {
    fn default() -> Self {
        Self::at("/sys")
    }
}

impl Sysfs {
    pub fn at(folder: impl Into<PathBuf>) -> Self {
        Self(folder.into())
    }

    pub fn device(&self, (major, minor): Device) -> BlockDevice {
        BlockDevice::at(self.0.join(format!("dev/block/{major}:{minor}")))
    }

    /// The numbers of all devices, also of those without a node in `/dev`.
    pub fn numbers(&self) -> impl Iterator<Item = Device> + use<> {
        entries(&self.0.join("dev/block")).filter_map(|link| devices::number(&inspect::name(&link)))
    }

    /// The folder of a disk by the short path that people know.
    pub fn usual_folder(&self, disk: &BlockDevice) -> PathBuf {
        let usual = self.0.join("block").join(disk.name());
        if BlockDevice::at(&usual) == *disk {
            usual
        } else {
            disk.0.clone()
        }
    }

    /// The loop devices on this device, or on one above it. sysfs lists none as a holder.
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

    /// The errors of a mounted ext4 since its last `e2fsck`.
    pub fn ext4_errors(&self, device: Device) -> Option<u64> {
        let folder = self.0.join("fs/ext4").join(self.device(device).name());
        inspect::text(&folder.join("errors_count"))?.parse().ok()
    }
}

/// A block device. Each call reads sysfs anew. A device that is gone has no attributes and no
/// neighbours.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BlockDevice(PathBuf);

impl BlockDevice {
    /// The device with this folder. All links to one folder give equal values.
    pub fn at(folder: impl AsRef<Path>) -> Self {
        Self(inspect::canonicalize(&folder).unwrap_or_else(|_| folder.as_ref().to_owned()))
    }

    /// The device of this host with this number.
    pub fn of(number: Device) -> Self {
        Sysfs::default().device(number)
    }

    /// Sorted, because the kernel promises no order.
    fn all_in(folder: &Path) -> impl Iterator<Item = Self> + use<> {
        BTreeSet::from_iter(entries(folder).map(Self::at)).into_iter()
    }

    /// The folders above this one are those of the adapter and the connection.
    pub fn folder(&self) -> &Path {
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

    pub fn says(&self, attribute: &str, value: &str) -> bool {
        self.text(attribute).is_some_and(|found| found == value)
    }

    /// One of the numbers in an attribute. 0 if this kind of device has no such number.
    pub fn counter(&self, attribute: &str, position: usize) -> u64 {
        let read = |text: String| text.split_whitespace().nth(position)?.parse().ok();
        self.text(attribute).and_then(read).unwrap_or(0)
    }

    /// The disk of a partition, or else this device.
    pub fn whole(&self) -> Self {
        let disk = self.0.parent().filter(|_| self.has("partition"));
        Self(disk.unwrap_or(&self.0).to_owned())
    }

    /// The devices right below this one. None for a partition: see [`whole`](Self::whole).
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

    /// Those of them that carry no other. A filesystem anywhere on this device prevents the exclusive
    /// open of one of these.
    pub fn uppermost(&self) -> BTreeSet<Device> {
        let higher = BTreeSet::from_iter(self.above().flat_map(|above| above.uppermost()));
        if higher.is_empty() {
            BTreeSet::from_iter(self.number())
        } else {
            higher
        }
    }

    /// Whether one of these devices is this one, or is above it.
    pub fn carries(&self, devices: &BTreeSet<Device>) -> bool {
        !self.numbers_upward().is_disjoint(devices)
    }

    /// Whether this device is `lower`, or is above it.
    pub fn lies_on(&self, lower: &Self) -> bool {
        let whole = self.whole();
        [self, &whole].contains(&lower) || whole.below().iter().any(|next| next.lies_on(lower))
    }

    /// The paths of a multipath device, of either kind. None for any other device.
    pub fn paths(&self) -> Vec<Self> {
        if self.is_multipath() {
            self.below()
        } else {
            self.nvme_paths()
        }
    }

    /// The paths of a disk with NVMe's own multipath. Only they have time-outs. The path to `nvme0n1`
    /// through controller 2 is `nvme0c2n1`.
    pub fn nvme_paths(&self) -> Vec<Self> {
        let disk = self.name();
        let Some((subsystem, number)) = disk.strip_prefix("nvme").and_then(|rest| rest.split_once('n'))
        else {
            return Vec::new();
        };
        let (start, end) = (format!("nvme{subsystem}c"), format!("n{number}"));
        entries(&self.0.join("device"))
            .flat_map(|controller| entries(&controller))
            .filter(|path| inspect::name(path).starts_with(&start) && inspect::name(path).ends_with(&end))
            .map(Self::at)
            .collect()
    }

    /// The device behind a loop device. Asks no filesystem but `/dev`, because a share may hang.
    pub(crate) fn backing_device(&self) -> Option<Device> {
        let line = inspect::read(self.0.join("loop/backing_file")).ok()?;
        let file = Path::new(OsStr::from_bytes(line.strip_suffix(b"\n").unwrap_or(&line)));
        cached_path::block_device(file).or_else(|| {
            // The name loses its `/dev` when the namespace of a program ends.
            let name = file.strip_prefix("/dev").or(file.strip_prefix("/")).ok()?;
            devices::block_device(Path::new("/dev").join(name))
        })
    }
}
