//! Finds the block devices and network filesystems that are mounted on this host, across mount
//! namespaces. A stopping leader uses this to check that its service has left nothing mounted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::devices::{Device, block_device};
use super::inspect::{self, entries};
use super::mount_table::{Mount, MountTable, unescape};

/// Filesystems whose device number is not that of their disk, so the source in the mount table
/// names the disk. The source of other types is not trusted: any user can mount a tmpfs with any
/// source.
const ANONYMOUS_DEVICE_TYPES: [&str; 2] = ["btrfs", "bcachefs"];

/// The kernel's filesystems that several hosts mount at once.
const SHARED: [&str; 12] = [
    "9p", "beegfs", "ceph", "cifs", "gfs2", "gpfs", "lustre", "nfs", "nfs4", "ocfs2", "smb3", "virtiofs",
];

/// The network filesystems in FUSE, by the type that follows `fuse.`.
const SHARED_IN_FUSE: [&str; 9] = [
    "ceph",
    "ceph-fuse",
    "gcsfuse",
    "glusterfs",
    "juicefs",
    "mfs",
    "rclone",
    "s3fs",
    "sshfs",
];

/// Filesystems that cannot write. Package managers such as snapd mount them at any time.
const READ_ONLY: [&str; 3] = ["erofs", "iso9660", "squashfs"];

/// A filesystem on a block device.
#[derive(PartialEq, Eq, Debug)]
pub struct Mounted {
    pub device: Device,
    pub path: PathBuf,
    /// Whether this is a slave mount. In a supervised program's namespace, that means that the host
    /// mounted it after the program started.
    pub by_host: bool,
}

/// Devices that are mounted in the mount namespace of this process, except `READ_ONLY` ones.
pub fn mounted_here() -> BTreeSet<Device> {
    mounted_in(Path::new("/proc/self"), &READ_ONLY)
}

/// Mount points of the writable network and cluster filesystems of this process.
pub fn shares() -> BTreeSet<PathBuf> {
    shares_in(&MountTable::of_this_process().unwrap_or_default())
}

/// Only root's count, because any user can mount one that hangs, and with any type.
pub fn is_fuse_share(mount: &Mount) -> bool {
    let subtype = mount.kind.strip_prefix("fuse.");
    subtype.is_some_and(|subtype| SHARED_IN_FUSE.contains(&subtype)) && mount.filesystem_has("user_id=0")
}

pub fn is_writable_share(mount: &Mount) -> bool {
    (SHARED.contains(&&*mount.kind) || is_fuse_share(mount)) && mount.filesystem_has("rw")
}

fn shares_in(table: &MountTable) -> BTreeSet<PathBuf> {
    table
        .iter()
        .filter(|mount| is_writable_share(mount))
        .map(|mount| mount.path.clone())
        .collect()
}

/// The devices that the kernel swaps to.
pub(crate) fn swaps() -> BTreeSet<Device> {
    swaps_in(&inspect::read("/proc/swaps").unwrap_or_default())
        .filter_map(block_device)
        .collect()
}

fn swaps_in(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    let lines = table
        .split(|&byte| byte == b'\n')
        .filter(|line| line.starts_with(b"/"));
    lines
        .filter_map(|line| line.split(|&byte| byte == b' ').next())
        .map(unescape)
}

fn mounted_in(process: &Path, excluded_types: &[&str]) -> BTreeSet<Device> {
    let table = MountTable::of(process).unwrap_or_default();
    table
        .iter()
        .filter(|mount| !excluded_types.contains(&&*mount.kind))
        .filter_map(on_disk)
        .map(|mounted| mounted.device)
        .collect()
}

/// Devices that are mounted in any mount namespace of a process that this process can see.
///
/// Skips processes in other user namespaces, which any user can create and fill with mounts. They can
/// inherit a block device mount, but cannot create one.
pub fn mounted_anywhere() -> BTreeSet<Device> {
    let mut namespaces = BTreeSet::new();
    let mut devices = BTreeSet::new();
    let mut first_mounts = BTreeSet::new();
    let user = inspect::read_link("/proc/self/ns/user").ok();

    for process in entries("/proc".as_ref()) {
        let namespace = |kind| inspect::read_link(process.join("ns").join(kind)).ok();
        // The link is unreadable in a sandbox, after the process has exited, or if the entry is no process.
        let is_new = match namespace("mnt") {
            Some(link) => namespace("user") == user && namespaces.insert(link),
            None => first_mount(&process).is_some_and(|line| first_mounts.insert(line)),
        };
        if is_new {
            devices.extend(mounted_in(&process, &[]));
        }
    }
    devices
}

/// The first line of the mount table of a process, which differs between mount namespaces. A
/// sandbox can read this line, but not the links to the namespaces. `None` if the process has
/// another user namespace.
fn first_mount(process: &Path) -> Option<Vec<u8>> {
    if inspect::read(process.join("uid_map")).ok() != inspect::read("/proc/self/uid_map").ok() {
        return None;
    }
    MountTable::fingerprint(process)
}

/// `None` if the filesystem is not on a block device.
pub fn on_disk(mount: &Mount) -> Option<Mounted> {
    let device = match mount.device {
        (0, _) if ANONYMOUS_DEVICE_TYPES.contains(&&*mount.kind) => block_device(&mount.source)?,
        (0, _) => return None,
        device => device,
    };
    Some(Mounted {
        device,
        path: mount.path.clone(),
        by_host: mount.has_master,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_block_device_mounts() {
        let parse = |line: &str| MountTable::parse(line.as_bytes()).iter().find_map(on_disk);
        let mounted = |by_host, path: &str| {
            Some(Mounted {
                device: (7, 0),
                path: path.into(),
                by_host,
            })
        };
        let line = "68 47 7:0 / /shared\\040data rw,relatime - ext4 /dev/loop0 rw";
        assert_eq!(parse(line), mounted(false, "/shared data"));
        let line = "68 47 7:0 / /data rw master:12 - ext4 /dev/loop0 rw";
        assert_eq!(parse(line), mounted(true, "/data"));
        for line in [
            "22 28 0:21 / /proc rw,relatime - proc proc rw",
            "22 28 0:21 / /net rw,relatime - nfs4 10.0.0.1:/x rw",
            // Any user can mount these, in a user namespace.
            "96 73 0:42 / /mnt rw - tmpfs /dev/loop0 rw",
            "96 73 0:42 / /mnt rw - fuse.btrfs /dev/loop0 rw",
            "22 28",
            "",
        ] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    #[test]
    fn preserves_non_utf8_share_path() {
        let table = MountTable::parse(b"2 1 0:9 / /\xfc rw - cifs //h/a rw\n3 1 0:8 / /b rw - cifs //h/b ro");
        let paths = shares_in(&table)
            .into_iter()
            .map(|path| path.into_os_string().into_encoded_bytes());
        assert_eq!(paths.into_iter().collect::<Vec<_>>(), [b"/\xfc"]);
    }

    #[test]
    fn swap_file_whose_path_is_not_utf8_hides_no_device() {
        let table = b"Filename\tType\n/\xfc  file\t1\n/dev/a\\040b  partition\t1\n";
        assert_eq!(swaps_in(table).nth(1), Some("/dev/a b".into()));
    }
}
