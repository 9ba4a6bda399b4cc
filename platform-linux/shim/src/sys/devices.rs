//! Converts between block device numbers (major and minor), which sysfs and the mount table use, and
//! device nodes in `/dev`.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};

use super::inspect::{self, entries};

/// A block device, by its major and minor number.
pub type Device = (u32, u32);

/// Parses `major:minor`.
pub fn number(text: &str) -> Option<Device> {
    let (major, minor) = text.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// The number of the block device at `path`. `None` for any other file.
pub fn block_device(path: impl AsRef<Path>) -> Option<Device> {
    let found = inspect::metadata(path).ok()?;
    let device = found.rdev();
    found
        .file_type()
        .is_block_device()
        .then(|| (major(device), minor(device)))
}

/// The path of a device's node. `None` if the device is gone. In a container the node may not have the
/// kernel's name, so `/dev` is then searched.
pub fn name(device: Device) -> Option<PathBuf> {
    let (major, minor) = device;
    let uevent = inspect::read_to_string(format!("/sys/dev/block/{major}:{minor}/uevent")).ok()?;
    let name = uevent.lines().find_map(|line| line.strip_prefix("DEVNAME="))?;

    let usual = Path::new("/dev").join(name);
    let named = Some(&usual).filter(|usual| is_node(usual, device)).cloned();
    Some(
        named
            .or_else(|| find_node(Path::new("/dev"), device))
            .unwrap_or(usual),
    )
}

fn is_node(path: &Path, device: Device) -> bool {
    block_device(path) == Some(device)
}

/// Searches recursively for the device's node. Skips world-writable and symlinked directories.
fn find_node(directory: &Path, device: Device) -> Option<PathBuf> {
    entries(directory).find_map(|path| {
        let found = inspect::symlink_metadata(&path).ok()?;
        if !found.is_dir() {
            is_node(&path, device).then_some(path)
        } else if found.mode() & 0o002 == 0 {
            find_node(&path, device)
        } else {
            None
        }
    })
}

/// Splits a `dev_t` into its major and minor number.
pub fn numbers(device: u64) -> Device {
    (rustix::fs::major(device), rustix::fs::minor(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::fs;

    #[test]
    #[ignore = "needs root"]
    fn disk_is_found_by_its_number_whatever_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let below = folder.path().join("mapper");
        let node = folder.path().join("mapper/data");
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
        // Every user can fill such a directory.
        fs::set_permissions(&below, std::os::unix::fs::PermissionsExt::from_mode(0o1777)).unwrap();
        assert_eq!(find_node(folder.path(), (7, 200)), None);
    }
}
