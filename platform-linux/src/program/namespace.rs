//! The mount namespace of the program: what it may mount there, and what it has mounted.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::thread::{CapabilitySet, CapabilitySets, UnshareFlags};

use crate::inspect::{self, entries};
use crate::kernel;
use crate::sys::mount_table::{Mount, MountTable, MountWatch};

/// A block device, by its major and minor number.
pub(crate) type Device = (u32, u32);

/// Devices in `/dev` that a program without block devices can still open. `/dev/pts` is also
/// allowed.
const HARMLESS: [&str; 7] = ["full", "null", "ptmx", "random", "tty", "urandom", "zero"];

/// Filesystems whose device number is not that of their disk, so the source in the mount table
/// names the disk. The source of other types is not trusted: any user can mount a tmpfs with any
/// source.
const NUMBERED: [&str; 2] = ["btrfs", "bcachefs"];

/// Filesystems that several hosts mount at once. FUSE is left out, because any user can mount one
/// that never answers.
const SHARED: [&str; 10] = [
    "9p", "ceph", "cifs", "gfs2", "lustre", "nfs", "nfs4", "ocfs2", "smb3", "virtiofs",
];

/// Filesystems that cannot write. Package managers such as snapd mount them at any time.
const READ_ONLY: [&str; 3] = ["erofs", "iso9660", "squashfs"];

/// Mounts in `/dev` that hold no disks. Their files may stay open after the program has ended.
const NO_DISKS: [&str; 4] = ["/dev/hugepages", "/dev/mqueue", "/dev/pts", "/dev/shm"];

/// Capabilities to mount a filesystem, and to create a node for a block device.
const TO_MOUNT: [CapabilitySet; 2] = [CapabilitySet::SYS_ADMIN, CapabilitySet::MKNOD];

/// Whether this process may make namespaces for a program, and mount in them. Some systems allow
/// only the first.
///
/// # Errors
/// Any error other than a missing permission or feature.
pub fn are_granted() -> io::Result<bool> {
    let try_all = || -> io::Result<()> {
        kernel::unshare(UnshareFlags::NEWPID)?;
        own_mounts(false)
    };
    // The namespaces are removed when the thread ends.
    let tried = std::thread::Builder::new().spawn(try_all)?.join();
    match tried.expect("it does not panic") {
        Ok(()) => Ok(true),
        Err(error) => match error.kind() {
            // `InvalidInput` comes in a chroot, and `StorageFull` at the limit of namespaces.
            io::ErrorKind::PermissionDenied
            | io::ErrorKind::Unsupported
            | io::ErrorKind::InvalidInput
            | io::ErrorKind::StorageFull => Ok(false),
            _ => Err(error),
        },
    }
}

/// Moves this thread to a new mount namespace. Without `block_devices`, processes that it starts
/// can neither open nor mount any.
pub(super) fn own_mounts(block_devices: bool) -> io::Result<()> {
    kernel::unshare(UnshareFlags::NEWNS)?;
    // Later mounts of the host appear here too. Mounts made here are not visible on the host.
    let downstream = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    rustix::mount::mount_change("/", downstream)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    rustix::mount::mount("proc", "/proc", "proc", flags, None)?;
    if !block_devices {
        hide_block_devices()?;
    }
    Ok(())
}

fn hide_block_devices() -> io::Result<()> {
    rustix::mount::mount_bind_recursive("/dev", "/dev")?;
    for name in HARMLESS {
        let path = format!("/dev/{name}");
        if fs::exists(&path)? {
            rustix::mount::mount_bind(&path, &path)?;
        }
    }
    // Also applies to devices that appear later.
    rustix::mount::mount_remount(
        "/dev",
        MountFlags::BIND | MountFlags::NODEV | MountFlags::NOSUID,
        "",
    )?;
    // A container may have a disk bind-mounted outside `/dev`. This call needs Linux 5.12.
    if kernel::forbid_devices(c"/").is_ok() {
        for name in HARMLESS.iter().chain(&["pts"]) {
            // Fails if it is not there.
            let _ = kernel::allow_devices(&CString::new(format!("/dev/{name}"))?);
        }
    }
    for capability in TO_MOUNT {
        rustix::thread::remove_capability_from_bounding_set(capability)?;
    }
    let inheritable = CapabilitySet::empty();
    let own = rustix::thread::capabilities(None)?;
    Ok(rustix::thread::set_capabilities(
        None,
        CapabilitySets { inheritable, ..own },
    )?)
}

/// Unmounts `/dev` in the program's namespace. Returns `false` if a device that was opened there is
/// still open. A write of Linux AIO keeps its file open, wherever in the kernel it waits.
pub(super) fn release_devices() -> bool {
    let table = MountTable::of_this_process().unwrap_or_default();
    let paths = table.iter().map(|mount| mount.path.clone());
    // Without a table, the mounts below `/dev` keep it busy.
    let paths = paths.chain([PathBuf::from("/dev")]);
    let is_below = |path: &Path, top| path.parent().is_some_and(|parent| parent.starts_with(top));
    let matters =
        |path: &PathBuf| path.starts_with("/dev") && !NO_DISKS.iter().any(|top| is_below(path, top));
    let mut paths = Vec::from_iter(paths.filter(matters));
    paths.sort();
    let mut has_locked = false;
    paths.iter().rev().all(|path| {
        let mut flags = UnmountFlags::NOFOLLOW;
        flags.set(
            UnmountFlags::DETACH,
            NO_DISKS.iter().any(|top| path.starts_with(top)),
        );
        // A user namespace may not unmount what it has inherited, and nothing is known then. Such a
        // mount also keeps `/dev` busy.
        let result = rustix::mount::unmount(path, flags);
        has_locked |= result == Err(Errno::INVAL) && is_in_user_namespace();
        result != Err(Errno::BUSY) || (has_locked && path == Path::new("/dev"))
    })
}

/// The device behind a loop device, from the name of its backing file. That name loses its `/dev`
/// when the namespace of a program ends. Looks only in `/dev`, because a share may hang.
pub(crate) fn backing_device(file: &str) -> Option<Device> {
    let name = file.strip_prefix("/dev/").or_else(|| file.strip_prefix('/'))?;
    block_device(format!("/dev/{name}"))
}

fn is_in_user_namespace() -> bool {
    let map = inspect::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]))
}

/// The filesystems on block devices that the program mounted.
pub(super) struct Mounts {
    table: MountWatch,
    /// Devices that were mounted before the program started.
    before: BTreeSet<Device>,
    /// All devices of the program seen so far. A device that was unmounted lazily may still be
    /// written to.
    seen: BTreeSet<Device>,
    /// How many of them [`look`](Self::look) has returned.
    told: usize,
    /// Network filesystems that were mounted before the program started.
    pub(super) shares_before: BTreeSet<PathBuf>,
}

/// A filesystem on a block device.
#[derive(PartialEq, Eq, Debug)]
struct Mounted {
    device: Device,
    path: PathBuf,
    /// Whether the host has mounted this after the program started.
    by_host: bool,
}

impl Mounts {
    pub(super) fn of_this_namespace() -> io::Result<Self> {
        let mut mounts = Self {
            table: MountWatch::open()?,
            before: BTreeSet::new(),
            seen: BTreeSet::new(),
            told: 0,
            shares_before: shares(),
        };
        mounts.before = mounts.all()?.into_iter().map(|mounted| mounted.device).collect();
        Ok(mounts)
    }

    pub(super) const fn table(&self) -> &MountWatch {
        &self.table
    }

    fn all(&mut self) -> io::Result<Vec<Mounted>> {
        Ok(self.table.read()?.iter().filter_map(on_disk).collect())
    }

    /// Current mounts of the program.
    fn now(&mut self) -> io::Result<Vec<Mounted>> {
        let mut mounted = self.all()?;
        mounted.retain(|mounted| !mounted.by_host && !self.before.contains(&mounted.device));
        Ok(mounted)
    }

    /// Checks the mounts again. Returns every device seen so far, if there are new ones.
    pub(super) fn look(&mut self) -> io::Result<Option<&BTreeSet<Device>>> {
        let now = self.now()?;
        self.seen.extend(now.into_iter().map(|mounted| mounted.device));
        let told = std::mem::replace(&mut self.told, self.seen.len());
        Ok((self.seen.len() > told).then_some(&self.seen))
    }

    /// Checks the mount namespaces that processes of the program have made for themselves. No event
    /// reports their changes.
    pub(super) fn look_within(&mut self) -> io::Result<()> {
        let here: BTreeSet<Device> = self.all()?.into_iter().map(|mounted| mounted.device).collect();
        self.seen.extend(mounted_anywhere().difference(&here));
        Ok(())
    }

    /// Makes every filesystem that the program mounted drop its unwritten data.
    pub(super) fn shut_down(&mut self) -> io::Result<()> {
        for mounted in self.now()? {
            // This fails if something else is mounted over it, or if the filesystem does not
            // support it. The kernel then goes on writing, and this host is not silent before it
            // has finished.
            let _ = inspect::open(&mounted.path).and_then(|root| match is_on(&root, mounted.device)? {
                true => kernel::shut_down_filesystem(&root),
                false => Ok(()),
            });
        }
        Ok(())
    }
}

/// Devices that are mounted in the mount namespace of this process, except [`READ_ONLY`] ones.
pub(super) fn mounted_here() -> BTreeSet<Device> {
    mounted_in(Path::new("/proc/self"), &READ_ONLY)
}

/// Mount points of the writable network and cluster filesystems of this process.
pub(super) fn shares() -> BTreeSet<PathBuf> {
    shares_in(&MountTable::of_this_process().unwrap_or_default())
}

fn shares_in(table: &MountTable) -> BTreeSet<PathBuf> {
    let counts = |mount: &&Mount| SHARED.contains(&&*mount.kind) && mount.filesystem_has("rw");
    table
        .iter()
        .filter(counts)
        .map(|mount| mount.path.clone())
        .collect()
}

fn mounted_in(process: &Path, left_out: &[&str]) -> BTreeSet<Device> {
    let table = MountTable::of(process).unwrap_or_default();
    table
        .iter()
        .filter(|mount| !left_out.contains(&&*mount.kind))
        .filter_map(on_disk)
        .map(|mounted| mounted.device)
        .collect()
}

/// Devices that are mounted in any mount namespace of a process that this process can see.
///
/// Leaves out processes in other user namespaces. Any user can make these, and fill their mount
/// tables. They can inherit the mount of a block device, but cannot make one.
pub(super) fn mounted_anywhere() -> BTreeSet<Device> {
    let (mut namespaces, mut devices) = (BTreeSet::new(), BTreeSet::new());
    let mut first_mounts = BTreeSet::new();
    let user = inspect::read_link("/proc/self/ns/user").ok();
    for process in entries("/proc".as_ref()) {
        let namespace = |kind| inspect::read_link(process.join("ns").join(kind)).ok();
        // A process without a namespace has ended. Some entries are not processes.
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

/// Parses a device number, as the kernel writes it.
pub(crate) fn number(text: &str) -> Option<Device> {
    let (major, minor) = text.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

fn is_on(file: &File, device: Device) -> io::Result<bool> {
    let found = file.metadata()?.dev();
    Ok((major(found), minor(found)) == device)
}

/// `None` if the filesystem is not on a block device.
fn on_disk(mount: &Mount) -> Option<Mounted> {
    let device = match mount.device {
        (0, _) if NUMBERED.contains(&&*mount.kind) => block_device(&mount.source)?,
        (0, _) => return None,
        device => device,
    };
    Some(Mounted {
        device,
        path: mount.path.clone(),
        by_host: mount.has_master,
    })
}

pub(crate) fn block_device(path: impl AsRef<Path>) -> Option<Device> {
    let found = inspect::metadata(path).ok()?;
    let device = found.rdev();
    found
        .file_type()
        .is_block_device()
        .then(|| (major(device), minor(device)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_the_mount_table_names_a_block_device_or_does_not_matter() {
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
    fn a_share_whose_path_is_not_utf8_keeps_its_path() {
        let table = MountTable::parse(b"2 1 0:9 / /\xfc rw - cifs //h/a rw\n3 1 0:8 / /b rw - cifs //h/b ro");
        let paths = shares_in(&table)
            .into_iter()
            .map(|path| path.into_os_string().into_encoded_bytes());
        assert_eq!(Vec::from_iter(paths), [b"/\xfc"]);
    }
}
