//! The program's private mount namespace, which its supervisor process sets up. This module can deny the
//! program access to block devices. Otherwise it tracks what the program mounts, so that a clean stop can
//! verify that those devices are released.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ostrakon_sys::devices::Device;
use ostrakon_sys::mount_table::{MountTable, MountWatch};
use ostrakon_sys::mounted::{Mounted, mounted_anywhere, on_disk, shares};
use ostrakon_sys::{inspect, kernel};
use rustix::fs::{major, minor};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::thread::{CapabilitySet, CapabilitySets, UnshareFlags};

/// Devices in `/dev` that a program without block devices can still open. `/dev/pts` is also
/// allowed.
const HARMLESS: [&str; 7] = ["full", "null", "ptmx", "random", "tty", "urandom", "zero"];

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
        enter_mount_namespace(false)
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
pub(super) fn enter_mount_namespace(block_devices: bool) -> io::Result<()> {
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
    // Make `/dev` and each harmless device a mount of its own. The remount below then forbids devices
    // only on `/dev` itself, and the mounts inside it keep working.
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
    // The bounding set does not limit inheritable capabilities, through which `exec` could regain them.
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
    let mut paths: Vec<_> = paths.filter(matters).collect();
    paths.sort();

    let mut has_locked = false;
    // Reverse order unmounts children before their parents. Only EBUSY shows an open file, and a mount
    // without disks is detached lazily, so that it never reports one.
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

fn is_in_user_namespace() -> bool {
    let map = inspect::read_to_string("/proc/self/uid_map");
    // The initial user namespace maps all user IDs to themselves, which is this single line.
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
    /// How many devices of `seen` `scan` has already returned.
    reported: usize,
    /// Network filesystems that were mounted before the program started.
    pub(super) shares_before: BTreeSet<PathBuf>,
}

impl Mounts {
    pub(super) fn of_this_namespace() -> io::Result<Self> {
        let mut mounts = Self {
            table: MountWatch::open()?,
            before: BTreeSet::new(),
            seen: BTreeSet::new(),
            reported: 0,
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
    pub(super) fn scan(&mut self) -> io::Result<Option<&BTreeSet<Device>>> {
        let now = self.now()?;
        self.seen.extend(now.into_iter().map(|mounted| mounted.device));
        let reported = std::mem::replace(&mut self.reported, self.seen.len());
        Ok((self.seen.len() > reported).then_some(&self.seen))
    }

    /// Checks the mount namespaces that processes of the program have made for themselves. No event
    /// reports their changes.
    pub(super) fn scan_nested_namespaces(&mut self) -> io::Result<()> {
        let here: BTreeSet<Device> = self.all()?.into_iter().map(|mounted| mounted.device).collect();
        // A device that this namespace has mounted too is the host's, or is already tracked by `scan`.
        self.seen.extend(mounted_anywhere().difference(&here));
        Ok(())
    }

    /// Tries to make each filesystem that the program mounted drop its unwritten data.
    pub(super) fn shut_down(&mut self) -> io::Result<()> {
        for mounted in self.now()? {
            // This fails if something is mounted over it, or the filesystem lacks support. Writeback then
            // continues, and this host is not quiesced until it has finished.
            let _ = inspect::open(&mounted.path).and_then(|root| {
                if is_on(&root, mounted.device)? {
                    kernel::shut_down_filesystem(&root)
                } else {
                    Ok(())
                }
            });
        }
        Ok(())
    }
}

fn is_on(file: &File, device: Device) -> io::Result<bool> {
    let found = file.metadata()?.dev();
    Ok((major(found), minor(found)) == device)
}
