//! Finds what a program left behind on this host: a block device in use, or an address.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fd::OwnedFd;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::Added;
use super::namespace::{self, Device};
use super::wire::Report;
use crate::inspect::{self, entries};
use crate::netlink::Link;
use crate::runtime::{Note, write_note};
use crate::sys::address::HostAddress;

/// How long a device may stay busy after the last process of the program and its mount table are
/// gone.
pub(super) const BUSY_TIME: Duration = Duration::from_secs(1);

/// How often a busy device is tried again.
pub(super) const BUSY_INTERVAL: Duration = Duration::from_millis(5);

/// Interfaces and addresses of this host, to compare two moments.
#[derive(Debug)]
pub(super) struct Addresses {
    interfaces: BTreeSet<u32>,
    /// Each address of each interface, and whether it counts as left behind if it was added.
    addresses: BTreeMap<(u32, IpAddr), bool>,
}

impl Addresses {
    pub(super) fn now() -> io::Result<Self> {
        let interfaces = Link::all()?.iter().map(|link| link.index).collect();
        let entry = |address: &HostAddress| ((address.interface, address.ip), counts(address));
        let addresses = HostAddress::all()?.iter().map(entry).collect();
        Ok(Self {
            interfaces,
            addresses,
        })
    }

    /// Addresses that were added since `before`. Addresses on new interfaces do not count, because
    /// containers and virtual machines make such interfaces at any time.
    pub(super) fn added_since(&self, before: &Self) -> Vec<IpAddr> {
        let added = |address: &&(u32, IpAddr)| {
            before.interfaces.contains(&address.0) && !before.addresses.contains_key(address)
        };
        let counting = self
            .addresses
            .iter()
            .filter_map(|(address, counts)| counts.then_some(address));
        counting.filter(added).map(|&(_, address)| address).collect()
    }

    /// The text from which [`added_since_note`] learns of this moment.
    pub(super) fn to_note(&self) -> String {
        let noted = (&self.interfaces, Vec::from_iter(&self.addresses));
        serde_json::to_string(&noted).expect("a note has only text and numbers")
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.addresses.keys().any(|&(_, found)| found == address)
    }
}

/// An address that was added since a dead mount wrote this note, before it started its program.
///
/// # Errors
/// An error of the system, if the note or the addresses cannot be read.
pub(crate) fn added_since_note(note: &Path) -> io::Result<Option<IpAddr>> {
    let text = match inspect::read(note) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    // A mount that died while it wrote the note has not started its program.
    let Ok((interfaces, addresses)) = serde_json::from_slice::<(_, Vec<_>)>(&text) else {
        return Ok(None);
    };
    let before = Addresses {
        interfaces,
        addresses: BTreeMap::from_iter(addresses),
    };
    Ok(Addresses::now()?.added_since(&before).pop())
}

/// Describes one of these devices that is still in use. If there is none, the kernel has no more
/// writes of the program for them.
pub(crate) fn held(devices: &BTreeSet<Device>) -> Option<String> {
    let deadline = Instant::now() + BUSY_TIME;
    devices.iter().find_map(|&device| {
        let path = name(device)?;
        loop {
            match open(&path, OFlags::EXCL) {
                Err(Errno::BUSY) if Instant::now() < deadline => thread::sleep(BUSY_INTERVAL),
                Ok(_) | Err(Errno::NXIO | Errno::NODEV | Errno::NOMEDIUM) => return None,
                Err(Errno::NOENT) if name(device).is_none() => return None,
                Err(Errno::BUSY) => return Some(format!("{} is still in use", path.display())),
                Err(errno) => return Some(format!("{} cannot be looked at: {errno}", path.display())),
            }
        }
    })
}

/// Runs an --on-deposed command, and returns its error. Also describes a device that the command
/// has unmounted, but that is still in use. A container may keep it mounted, and so may any user
/// whose mount namespace is a copy of the host's. What --on-elected has `added` must be gone too.
///
/// The file `hooked` exists until the command has succeeded. A second file then lists the unmounted
/// devices. So a later mount can check them without running the command again, which would fail.
pub fn unmount(
    hooked: Option<&Path>,
    added: &Added,
    command: impl FnOnce() -> Option<String>,
) -> Option<String> {
    let before = namespace::mounted_here();
    if let Some(error) = command().or_else(|| added.address_left()) {
        return Some(error);
    }
    let unmounted = &(&before - &namespace::mounted_here()) | &added.devices;
    let note = hooked.filter(|_| !unmounted.is_empty());
    let note = note.map(|hooked| hooked.with_extension(Note::Unmounted.extension()));
    let devices = Report::Mounted(unmounted.clone()).to_string();
    let noted = note.as_ref().map_or(Ok(()), |note| write_note(note, &devices));
    if noted.is_ok() {
        // If the file stays, the command runs once more than needed.
        let _ = hooked.map(fs::remove_file);
        let _ = hooked.map(Added::note).map(fs::remove_file);
    }
    let Some(held) = held(&unmounted) else {
        // A later leadership of this mount may mount the device again.
        let _ = note.map(fs::remove_file);
        return None;
    };
    Some(match noted {
        Err(error) => format!("{held}, and this cannot be noted: {error}"),
        Ok(()) => held,
    })
}

/// Whether a filesystem or another user in the kernel has claimed this device.
pub(super) fn is_busy(node: &Path) -> bool {
    open(node, OFlags::EXCL).err() == Some(Errno::BUSY)
}

pub(super) fn open(path: &Path, more: OFlags) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | more;
    inspect::outwait_shortage(path, |path| rustix::fs::open(path, flags, Mode::empty()))
}

/// Path of a device. `None` if the device is gone. In a container, the device may have another name
/// than the kernel's, also in a subfolder.
pub(crate) fn name(device: Device) -> Option<PathBuf> {
    let (major, minor) = device;
    let told = inspect::read_to_string(format!("/sys/dev/block/{major}:{minor}/uevent")).ok()?;
    let name = told.lines().find_map(|line| line.strip_prefix("DEVNAME="))?;
    let usual = Path::new("/dev").join(name);
    let named = Some(&usual).filter(|usual| is_node(usual, device)).cloned();
    Some(
        named
            .or_else(|| find_node(Path::new("/dev"), device))
            .unwrap_or(usual),
    )
}

fn is_node(path: &Path, device: Device) -> bool {
    let found = inspect::metadata(path)
        .ok()
        .filter(|node| node.file_type().is_block_device());
    found.is_some_and(|node| numbers(node.rdev()) == device)
}

/// Looks for the device in a folder and below. Skips world-writable folders and links to folders.
fn find_node(folder: &Path, device: Device) -> Option<PathBuf> {
    entries(folder).find_map(|path| {
        let found = inspect::symlink_metadata(&path).ok()?;
        match found.is_dir() {
            true if found.mode() & 0o002 == 0 => find_node(&path, device),
            true => None,
            false => is_node(&path, device).then_some(path),
        }
    })
}

pub(super) fn numbers(device: u64) -> Device {
    (rustix::fs::major(device), rustix::fs::minor(device))
}

/// Only permanent, global addresses can count as left behind. Addresses from router advertisements
/// do not count, because any host of the network can send these.
fn counts(address: &HostAddress) -> bool {
    address.is_permanent() && address.is_global() && !address.is_advertised()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_tells_addresses_and_those_that_were_added_stand_out() {
        let now = Addresses::now().unwrap();
        assert!(!now.interfaces.is_empty());
        assert_eq!(now.added_since(&now).pop(), None);
        let added = IpAddr::from([10, 9, 8, 7]);
        let with = |interface, counts| Addresses {
            interfaces: now.interfaces.clone(),
            addresses: [((interface, added), counts)].into(),
        };
        let known = *now.interfaces.first().unwrap();
        assert_eq!(with(known, true).added_since(&now).pop(), Some(added));
        assert_eq!(with(known, false).added_since(&now).pop(), None, "it expires");
        assert_eq!(
            with(u32::MAX, true).added_since(&now).pop(),
            None,
            "a container's"
        );
        let renewed = with(known, true).added_since(&with(known, false)).pop();
        assert_eq!(renewed, None, "it was there, and does not expire any more");
    }

    #[test]
    fn a_disk_is_found_by_its_number_whatever_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let (below, node) = (folder.path().join("mapper"), folder.path().join("mapper/data"));
        fs::create_dir(&below).unwrap();
        // No such disk needs to be there.
        let made = std::process::Command::new("mknod")
            .arg(&node)
            .args(["b", "7", "200"])
            .output();
        if !made.is_ok_and(|made| made.status.success()) {
            return ostrakon_harness::skipped::note(
                "a disk with another name",
                "this user may not make nodes",
            );
        }
        assert_eq!(find_node(folder.path(), (7, 200)), Some(node));
        assert_eq!(find_node(folder.path(), (7, 201)), None);
        // Every user can fill such a folder.
        fs::set_permissions(&below, std::os::unix::fs::PermissionsExt::from_mode(0o1777)).unwrap();
        assert_eq!(find_node(folder.path(), (7, 200)), None);
    }

    #[test]
    fn a_hook_that_unmounts_leaves_the_note_of_the_program_alone() {
        let folder = tempfile::tempdir().unwrap();
        let hooked = folder.path().join("1.hooked");
        let of_program = hooked.with_extension(Note::Mounted.extension());
        fs::write(&of_program, "mounted 4095:2").unwrap();
        let mut added = Added::default();
        added.devices.insert((4095, 1));
        assert_eq!(unmount(Some(&hooked), &added, || None), None);
        assert_eq!(fs::read_to_string(of_program).unwrap(), "mounted 4095:2");
    }

    #[test]
    fn a_device_that_is_gone_is_held_by_nobody() {
        assert_eq!(held(&[(4095, 1)].into()), None);
    }
}
