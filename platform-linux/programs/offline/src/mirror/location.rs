//! Checks that the filesystem under a replica or a witness is mounted, persistent and large enough.
//!
//! A voter creates its replica if the file is missing. Without these checks, an unmounted data disk would
//! get it created on the filesystem underneath.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ostrakon_core::VolumeId;
use ostrakon_linux_shim::machine::{self, fnv1a};
use ostrakon_sys::block_device::{BlockDevice, Encryption, Sysfs};
use ostrakon_sys::boot_mounts::{self, BootMount, Origin};
use ostrakon_sys::mount_table::Mount;
use ostrakon_sys::problem::Problem;
use ostrakon_sys::root::Root;
use ostrakon_sys::{devices, durable};
use serde::{Deserialize, Serialize};

use super::{MirrorError, Result};
use crate::allocation::{FREE_BYTES_MIN, STAT_BLOCK_BYTES};

const MEMORY_FILESYSTEMS: [&str; 4] = ["tmpfs", "ramfs", "rootfs", "devtmpfs"];

/// Where a voter last opened its replica. It names no disk, so a replacement disk is accepted.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct MountRecord {
    mount_point: PathBuf,
    /// Recognizes the replica's directory outside a sandbox that has bind-mounted it onto itself.
    directory_inode: u64,
}

/// The location of a file or device, which need not exist yet.
pub struct Location {
    /// Absolute, and without symbolic links.
    path: PathBuf,
    /// The mounts above the path, outermost first. Empty without `/proc`.
    mounts: Vec<Mount>,
}

impl Location {
    pub fn of(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        // The path may not exist yet, so resolve its longest existing prefix, and append the rest.
        let resolved = path.ancestors().find_map(|ancestor| {
            let mut resolved = ancestor.canonicalize().ok()?;
            resolved.extend(path.strip_prefix(ancestor).ok()?);
            Some(resolved)
        });
        let path = resolved.unwrap_or(path);

        let table = Root::default().mounts();
        let above = table
            .iter()
            .filter(|mount| path.starts_with(&mount.path) && mount.kind != "autofs");
        let mut mounts: Vec<_> = above.cloned().collect();
        mounts.sort_by_key(|mount| mount.path.as_os_str().len());
        Self { path, mounts }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    fn is_device(&self) -> bool {
        ostrakon_linux_shim::disk::is_block_device(&self.path)
    }

    /// The type of the file's filesystem, if that keeps it in memory.
    pub(crate) fn memory_filesystem(&self) -> Option<&str> {
        let mount = self.mounts.last().filter(|_| !self.is_device())?;
        // A missing device node says nothing about its disk.
        let is_missing_node = mount.path == Path::new("/dev") && !self.path.exists();
        (MEMORY_FILESYSTEMS.contains(&&*mount.kind) && !is_missing_node).then_some(&*mount.kind)
    }

    /// The filesystem type or the RAM disk, if a reboot erases this location or a part of it.
    pub fn volatile_medium(&self) -> Option<String> {
        if let Some(kind) = self.memory_filesystem() {
            return Some(kind.to_owned());
        }

        // Only the mount table is asked, because the file of a loop device may be on a hung share.
        let table = Root::default().mounts();
        let is_in_memory = |file: &Path| {
            table
                .holding(file)
                .is_some_and(|mount| MEMORY_FILESYSTEMS.contains(&&*mount.kind))
        };
        let ram = self
            .disks()
            .iter()
            .find_map(|disk| disk.ram_disk(&is_in_memory))?;
        Some(format!("/dev/{}", ram.name()))
    }

    /// The encryption of the device, or of the disks below the file's filesystem.
    pub(super) fn encryption(&self) -> Encryption {
        match &self.disks()[..] {
            [] => Encryption::Absent,
            disks => Encryption::of_all(disks),
        }
    }

    /// The device, or the disks of the file's filesystem.
    fn disks(&self) -> Vec<BlockDevice> {
        // btrfs and ZFS report an anonymous device number, but btrfs names one of its disks as the source.
        let of_filesystem = |mount: &Mount| match mount.device {
            (0, _) => devices::block_device(&mount.source),
            number => Some(number),
        };
        let number = devices::block_device(&self.path).or_else(|| of_filesystem(self.mounts.last()?));
        let Some(number) = number else {
            return Vec::new();
        };

        let mut btrfs = Sysfs::default().disks_of_each_btrfs();
        let numbers = btrfs.find(|disks| disks.contains(&number));
        (numbers.unwrap_or_else(|| [number].into()).into_iter())
            .map(BlockDevice::of)
            .collect()
    }

    /// Whether a later mount at this directory would hide the path.
    fn is_below_unmounted(&self, mount_point: &Path) -> bool {
        self.path.starts_with(mount_point)
            && self
                .mounts
                .last()
                .is_some_and(|innermost| !innermost.path.starts_with(mount_point))
    }

    /// The path's filesystem, if that is in `/etc/fstab` or an enabled mount unit, and is not mounted.
    pub(crate) fn missing_mount(&self) -> Option<BootMount> {
        let mut configured = boot_mounts::with_manual_shares(&Root::default()).into_iter();
        configured.find(|mount| self.is_below_unmounted(&mount.directory))
    }

    /// Refuses a path with a `missing_mount`.
    pub fn require_configured_mount(&self) -> Result<()> {
        let Some(mount) = self.missing_mount() else {
            return Ok(());
        };
        let remove = match &mount.origin {
            Origin::Line(number) => format!("remove line {number} of /etc/fstab"),
            Origin::Unit(name) => format!("disable {name}"),
        };
        Err(self.not_mounted(&mount.directory, &remove))
    }

    /// Refuses a path whose filesystem has been unmounted since [`record_mount`](Self::record_mount).
    pub(super) fn require_recorded_mount(&self, volume: VolumeId) -> Result<()> {
        match self.recorded(volume) {
            Some(record)
                if self.is_below_unmounted(&record.mount_point)
                    && self.directory_inode() != Some(record.directory_inode) =>
            {
                let remove = format!("delete {}", self.record_path(volume).display());
                Err(self.not_mounted(&record.mount_point, &remove))
            }
            _ => Ok(()),
        }
    }

    fn not_mounted(&self, mount_point: &Path, remove: &str) -> MirrorError {
        MirrorError::refused(Problem::new(
            format!(
                "{} belongs on the filesystem at {}, which is not mounted",
                self.path.display(),
                mount_point.display()
            ),
            format!(
                "Mount it, or a replacement disk, there. To use the underlying filesystem instead, {remove}"
            ),
        ))
    }

    fn directory_inode(&self) -> Option<u64> {
        self.directory().metadata().ok().map(|found| found.ino())
    }

    /// The file of the `MountRecord`. It is outside `/var/lib/ostrakon`, which is often the very mount
    /// point to remember.
    fn record_path(&self, volume: VolumeId) -> PathBuf {
        let hash = fnv1a(self.path.as_os_str().as_encoded_bytes());
        machine::state_dir().join(format!("ostrakon-mounts/{volume}.{hash:016x}"))
    }

    fn recorded(&self, volume: VolumeId) -> Option<MountRecord> {
        serde_json::from_slice(&fs::read(self.record_path(volume)).ok()?).ok()
    }

    /// Remembers the mount point of a replica file across reboots.
    pub(super) fn record_mount(&self, volume: VolumeId) -> io::Result<()> {
        // The root filesystem, whose mount point has no parent, is always mounted, and needs no record.
        let mount = self
            .mounts
            .last()
            .filter(|mount| mount.path.parent().is_some() && !self.is_device());
        let Some((mount, directory_inode)) = mount.zip(self.directory_inode()) else {
            return Ok(());
        };

        let record = MountRecord {
            mount_point: mount.path.clone(),
            directory_inode,
        };
        if self.recorded(volume).as_ref() == Some(&record) {
            return Ok(());
        }

        let path = self.record_path(volume);
        let directory = path.parent().unwrap_or(&path);
        fs::create_dir_all(directory)?;
        // Replaced by a rename, so that a crash leaves the old record or the new one. A partial record would
        // be ignored, which disables the check.
        let mut temporary = tempfile::NamedTempFile::new_in(directory)?;
        temporary.write_all(&serde_json::to_vec(&record)?)?;
        temporary.as_file().sync_all()?;
        durable::sync_with_name(&temporary.persist(&path)?, &path)
    }

    /// Refuses a file that cannot grow to `bytes`. A failed `fallocate` would leave the filesystem full.
    pub fn require_space(&self, bytes: u64) -> Result<()> {
        let allocated = self
            .path
            .metadata()
            .map_or(0, |found| found.blocks() * STAT_BLOCK_BYTES);
        if allocated >= bytes || self.is_device() {
            return Ok(());
        }

        let needed = (bytes - allocated).saturating_add(FREE_BYTES_MIN);
        let usage = rustix::fs::statvfs(&self.path).or_else(|_| rustix::fs::statvfs(self.directory()));
        // Some filesystems report no size at all.
        let usage = usage.ok().filter(|usage| usage.f_blocks > 0);
        match usage.map(|usage| usage.f_bavail.saturating_mul(usage.f_frsize)) {
            Some(free) if free < needed => Err(MirrorError::refused(Problem::new(
                format!(
                    "{} does not fit: its filesystem has {} KiB free; expected at least {} KiB",
                    self.path.display(),
                    free >> 10,
                    needed >> 10
                ),
                "Free some space, or use a larger disk",
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ram_disk_is_found_below_partitions_and_layers() {
        let sys = tempfile::tempdir().unwrap();
        for (lower, is_ram) in [
            ("ram0", true),
            ("zram12", true),
            ("sda", false),
            ("loop0", true),
            ("loop1", false),
        ] {
            let partition = sys.path().join(lower).join("p1");
            let volume = sys.path().join(format!("dm-on-{lower}"));
            fs::create_dir_all(&partition).unwrap();
            fs::create_dir_all(volume.join("slaves")).unwrap();
            fs::write(partition.join("partition"), "1").unwrap();
            std::os::unix::fs::symlink(&partition, volume.join("slaves/p1")).unwrap();
            if lower.starts_with("loop") {
                let attributes = sys.path().join(lower).join("loop");
                fs::create_dir(&attributes).unwrap();
                fs::write(attributes.join("backing_file"), format!("/missing/{lower}.img")).unwrap();
            }

            let is_in_memory = |file: &Path| file.ends_with("loop0.img");
            let found = BlockDevice::at(volume)
                .ram_disk(&is_in_memory)
                .map(|disk| disk.name());
            assert_eq!(found.as_deref(), is_ram.then_some(lower));
        }
    }

    #[test]
    fn missing_device_is_not_reported_as_volatile_storage() {
        assert_eq!(
            Location::of("/dev/disk/by-id/missing".as_ref()).volatile_medium(),
            None
        );
    }
}
