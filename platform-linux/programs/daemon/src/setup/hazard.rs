//! Known hazards: settings that can lose data, or run a service on two hosts. A voter refuses to start with
//! one, unless `--accept-hazard` names it. docs/hazards.md has the table.
//!
//! A check only tags its finding. [`Findings::judge`](super::Findings::judge) then decides, so that a
//! running voter can repeat the same check without being stopped by it.

use std::fmt;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use ostrakon_linux_shim::disk::{Disk, Stack};
use ostrakon_sys::root::Root;

use super::Options;

/// The filesystems that only one machine can mount. Any other may be shared. GlusterFS and CephFS add a
/// subtype to `fuse`.
const LOCAL_TYPES: [&str; 20] = [
    "bcachefs", "btrfs", "devtmpfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "fuse", "fuseblk", "jfs",
    "nilfs2", "ntfs3", "overlay", "ramfs", "rootfs", "tmpfs", "vfat", "xfs", "zfs",
];

/// The names are stable: configuration files contain them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Hazard {
    VolatileCache,
    VolatileReplica,
    Autoactivation,
    UnlistedDevice,
    BootMount,
    Ext4Fsync,
    Ext4Journal,
    ShortIoTimeout,
    SinglePath,
    EarlyRetry,
    EarlyLogin,
    ReservationKey,
    UnboundedWrite,
    VirtualMachine,
    WeakWatchdog,
    SharedWatchdog,
    Suspend,
    DummyFence,
    StorageFence,
    UnitTrigger,
    DaemonClient,
    NetworkShare,
    PrivateLocks,
    FakeBootId,
    NobodyOwner,
}

impl Hazard {
    /// Whether it is a property of the host. These are harmless while all voters share one kernel, because
    /// they then pause, freeze and reboot together.
    pub(super) const fn is_of_host(self) -> bool {
        matches!(
            self,
            Self::VirtualMachine
                | Self::WeakWatchdog
                | Self::SharedWatchdog
                | Self::Suspend
                | Self::PrivateLocks
                | Self::FakeBootId
        )
    }

    /// Whether test setups on one machine commonly have it. They have no storage path that can fail, and
    /// nothing that must survive a reboot.
    const fn is_usual_in_tests(self) -> bool {
        matches!(self, Self::DummyFence | Self::VolatileReplica | Self::Ext4Journal)
    }

    /// Whether it is about writes that land late. Replication tolerates those on its witness.
    const fn is_late_write(self) -> bool {
        matches!(
            self,
            Self::ShortIoTimeout | Self::SinglePath | Self::EarlyRetry | Self::EarlyLogin
        )
    }
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no hazard is hidden").get_name())
    }
}

/// Where the voters of a volume can be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Deployment {
    /// An image file, and a loopback address.
    Trial,
    /// An image file on a local filesystem, which only this machine and its containers can open.
    OneMachine,
    Cluster,
}

impl Deployment {
    pub(super) fn of(options: &Options) -> Self {
        let root = options.root.clone();
        let found = options.inspect_device(move |device| image_files(&root, device));
        // `found` is `None` if the device hangs, and then only its path tells whether it is an image file.
        // The inner `None` means that a real disk holds the volume.
        let Some(images) = found.unwrap_or_else(|| presumed_image(&options.device)) else {
            return Self::Cluster;
        };

        if options.server_addr.is_some_and(|addr| addr.ip().is_loopback()) {
            Self::Trial
        } else if images.iter().all(|image| is_local(options, image)) {
            Self::OneMachine
        } else {
            Self::Cluster
        }
    }

    /// Whether this hazard keeps a voter from starting here, unless it is accepted.
    pub(super) fn refuses(self, hazard: Hazard, options: &Options) -> bool {
        if hazard.is_late_write() && options.replica.is_some() {
            return false;
        }
        match self {
            Self::Trial => false,
            Self::OneMachine => !hazard.is_of_host() && !hazard.is_usual_in_tests(),
            Self::Cluster => true,
        }
    }
}

/// The files that hold this device, directly or through loop devices. `None` if a disk holds it.
fn image_files(root: &Root, device: &Path) -> Option<Vec<PathBuf>> {
    let Some(disk) = root.disk(device) else {
        return match device.canonicalize() {
            Ok(image) => Some(vec![image]),
            Err(_) => presumed_image(device),
        };
    };

    let backing_file = |disk: &Disk| {
        root.disk_named(&disk.name)?
            .text("loop/backing_file")
            .map(PathBuf::from)
    };
    Stack::read(disk.sysfs_dir())
        .disks
        .iter()
        .map(backing_file)
        .collect()
}

/// The same for a device that is missing or hangs.
fn presumed_image(device: &Path) -> Option<Vec<PathBuf>> {
    let path = std::path::absolute(device).ok()?;
    // A path in `/dev` is taken for a disk, except in `/dev/shm`, which holds ordinary files.
    (!path.starts_with("/dev") || path.starts_with("/dev/shm")).then(|| vec![path])
}

fn is_local(options: &Options, file: &Path) -> bool {
    let mounts = options.root.mounts();
    mounts
        .holding(file)
        .is_none_or(|mount| LOCAL_TYPES.contains(&&*mount.kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_lists_exactly_the_hazards() {
        let page = ostrakon_harness::cargo::workspace().join("docs/hazards.md");
        let page = std::fs::read_to_string(page).unwrap();
        let listed: Vec<_> = page
            .lines()
            .filter_map(|row| Some(row.strip_prefix("| `")?.split_once("` |")?.0))
            .collect();

        let names: Vec<_> = Hazard::value_variants().iter().map(Hazard::to_string).collect();
        assert_eq!(listed, names);
    }
}
