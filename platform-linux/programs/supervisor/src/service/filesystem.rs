//! A service's filesystem on a shared disk: parsing, preflight checks, mounting, and noticing that the
//! mount has disappeared. The last two run in the *steward*, the process that starts the service.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::str::FromStr;
use std::{fmt, thread};

use ostrakon_sys::leftovers::claims;
use ostrakon_sys::mount_table::MountWatch;
use ostrakon_sys::problem::Problem;
use ostrakon_sys::{device_tag, devices, mounted};
use rustix::event::Timespec;
use serde::{Deserialize, Serialize};

use super::journal::rescue_journal;
use super::launch::helper_command;

/// How often the mount points are polled, since the kernel does not report a rename.
const POLL_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// A filesystem on a shared disk, and its mount point.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Filesystem {
    /// The block device.
    pub device: String,
    /// The mount point.
    pub directory: String,
    /// The type. `None` lets `mount` find it.
    pub kind: Option<String>,
    options: Vec<String>,
}

impl Filesystem {
    /// Checks that the device is there, and that this host has not mounted it.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn check_device(&self) -> Result<(), Problem> {
        let missing = "no such block device; expected a name from /dev/disk/by-id";
        devices::block_device(&self.device).ok_or(missing)?;
        if self.is_mounted_here() {
            return Err(Problem::new(
                "this host has mounted the device, so two hosts could write to it",
                "Unmount it, and remove it from /etc/fstab",
            ));
        }
        Ok(())
    }

    /// Whether the mount table of this process has the device.
    pub fn is_mounted_here(&self) -> bool {
        devices::block_device(&self.device).is_some_and(|device| mounted::mounted_here().contains(&device))
    }

    /// Checks the mount point. It may be inside one of the `earlier` filesystems.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn check_directory(&self, earlier: &[Self]) -> Result<(), String> {
        let directory = Path::new(&self.directory);
        let is_nested = earlier
            .iter()
            .any(|other| directory.starts_with(&other.directory));
        if !is_nested && !directory.is_dir() {
            return Err(format!(
                "{} is not a directory. Create it on every host",
                self.directory
            ));
        }
        Ok(())
    }

    /// Opens this filesystem, which a hook has mounted. While it is open, `umount` fails.
    pub(super) fn hold(&self) -> Result<File, String> {
        let directory = &self.directory;
        let above = fs::metadata(Path::new(directory).join("..")).map(|above| above.dev());
        // It is mounted if the device is in use, and the directory is on another filesystem than its parent.
        // The mount table cannot decide this, because it names only one disk of a btrfs.
        if !claims::is_busy(Path::new(&self.device)) || above.ok() == self.device_at_mount_point() {
            return Err(self.lost_message());
        }
        File::open(directory).map_err(|error| format!("{directory}: {error}"))
    }

    fn lost_message(&self) -> String {
        format!(
            "{} is no longer mounted at {}, or has shut down",
            self.device, self.directory
        )
    }

    fn mount(&self) -> Result<(), String> {
        let before = self.device_at_mount_point();
        let failed = |why: &str| format!("{} cannot be mounted: {why}", self.device);

        let argv = self.mount_command();
        // The steward limits the time of the whole preparation.
        let mount = helper_command(&argv[0]).args(&argv[1..]).output();
        let mount = mount.map_err(|error| format!("{} cannot be run: {error}", argv[0]))?;
        if !mount.status.success() {
            let stderr = String::from_utf8_lossy(&mount.stderr);
            return Err(failed(stderr.lines().next().unwrap_or(&mount.status.to_string())));
        }

        if self.device_at_mount_point() == before {
            Err(failed("`mount` succeeded, but mounted nothing"))
        } else {
            Ok(())
        }
    }

    /// The device number of the filesystem that is at the directory now.
    fn device_at_mount_point(&self) -> Option<u64> {
        fs::metadata(&self.directory).ok().map(|found| found.dev())
    }

    /// The command that mounts this filesystem.
    pub fn mount_command(&self) -> Vec<String> {
        let mut command = vec!["mount".to_owned()];
        if !self.options.iter().any(|option| option == "ro") {
            // Otherwise `mount` falls back to `ro` on a write-protected disk.
            command.push("-w".to_owned());
        }
        if let Some(kind) = &self.kind {
            command.extend(["-t".to_owned(), kind.clone()]);
        }
        if !self.options.is_empty() {
            command.extend(["-o".to_owned(), self.options.join(",")]);
        }
        command.extend([self.device.clone(), self.directory.clone()]);
        command
    }
}

/// Mounts these filesystems, unless a device is in use. The kernel would let a second mount share
/// the first, and the first would outlive the service. Subvolumes of a btrfs have the same device.
pub(super) fn mount_all(filesystems: &[Filesystem]) -> Result<(), String> {
    let devices = filesystems
        .iter()
        .filter_map(|each| devices::block_device(&each.device));
    if let Some(why) = claims::held(&devices.collect()) {
        return Err(why);
    }

    for each in filesystems {
        rescue_journal(&each.device)?;
    }
    filesystems.iter().try_for_each(Filesystem::mount)
}

/// Calls `lost` from a thread when one of these mounted filesystems is no longer at its directory.
///
/// The mount is private to the service, so on the host the directory looks empty and unused. Unlike other
/// mount points, it can be removed or renamed there.
pub(super) fn watch(
    filesystems: &[Filesystem],
    lost: impl FnOnce(String) + Send + 'static,
) -> Result<(), String> {
    if filesystems.is_empty() {
        return Ok(());
    }

    let cannot = |error| format!("cannot monitor the filesystems: {error}");
    let table = MountWatch::open().map_err(cannot)?;
    let mounted: Vec<_> = filesystems
        .iter()
        .map(|each| (each.clone(), each.device_at_mount_point()))
        .collect();

    let body = move || lost(await_loss(&table, &mounted));
    thread::Builder::new().spawn(body).map(drop).map_err(cannot)
}

/// Waits until a mount point no longer has the device number listed with it. Returns the message for that.
fn await_loss(table: &MountWatch, mounted: &[(Filesystem, Option<u64>)]) -> String {
    loop {
        // An interrupted wait only causes an extra check.
        let _ = rustix::event::poll(&mut [table.changes()], Some(&POLL_INTERVAL));
        let gone = mounted
            .iter()
            .find(|(each, number)| each.device_at_mount_point() != *number);
        if let Some((gone, _)) = gone {
            return gone.lost_message();
        }
    }
}

impl FromStr for Filesystem {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.split(',');
        let expected =
            "expected DEVICE=DIRECTORY with two absolute paths. DEVICE may also be UUID=... or LABEL=...";
        let paths = parts.next().unwrap_or_default();
        // Split at the `=/` before the directory. In `LABEL=/data=/mnt`, the label itself begins with a
        // slash, so a device that is not a path needs the last match.
        let paths = if paths.starts_with('/') {
            paths.split_once("=/")
        } else {
            paths.rsplit_once("=/")
        };
        let (device, directory) = paths.ok_or(expected)?;
        let device = device_tag::resolve(device)?;
        if !device.starts_with('/') {
            return Err(expected.to_owned());
        }

        let (kinds, options): (Vec<_>, _) = parts
            .map(str::trim)
            .filter(|option| !option.is_empty())
            // With this option, `mount` succeeds although the device is missing.
            .filter(|&option| option != "nofail")
            .map(str::to_owned)
            .partition(|part| part.starts_with("type="));
        let makes_loop =
            |option: &&String| matches!(option.split('=').next(), Some("loop" | "offset" | "sizelimit"));
        if let Some(option) = options.iter().find(makes_loop) {
            return Err(format!(
                "the option {option} creates a loop device, which keeps the disk open and prevents a clean \
                 stop; expected a partition or a logical volume"
            ));
        }

        Ok(Self {
            device,
            directory: format!("/{directory}"),
            kind: kinds.last().map(|kind| kind.replacen("type=", "", 1)),
            options,
        })
    }
}

impl fmt::Display for Filesystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.device, self.directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_command_includes_type_and_options() {
        let command = |text: &str| Ok::<_, String>(text.parse::<Filesystem>()?.mount_command().join(" "));
        assert_eq!(command("/dev/a=/srv").unwrap(), "mount -w /dev/a /srv");
        assert_eq!(
            command("/dev/a=/srv,noatime,type=xfs,nofail,logbufs=8").unwrap(),
            "mount -w -t xfs -o noatime,logbufs=8 /dev/a /srv"
        );
        assert_eq!(
            command("LABEL=/none=/srv,noatime, ro , nofail,").unwrap(),
            r"mount -o noatime,ro /dev/disk/by-label/\x2fnone /srv"
        );
        let loops = [
            "/dev/a=/srv,ro, loop",
            "/dev/a=/srv,loop",
            "/dev/a=/srv,ro,offset=512",
            "/dev/a=/srv,sizelimit=1M",
        ];
        for text in ["", "/dev/a", "/dev/a=srv", "UUID=/srv"].into_iter().chain(loops) {
            assert!(command(text).is_err(), "{text}");
        }
    }
}
