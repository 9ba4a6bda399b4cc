//! Tests with an `O_EXCL` open whether a filesystem or another kernel user still holds a block device.
//! The checks before a service starts and after it stops use this, as it sees mounts in every namespace.

use std::collections::BTreeSet;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fd::OwnedFd;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::devices::{Device, name};
use crate::inspect;

/// How long a device may stay busy after the last process of the program and its mount table are
/// gone.
pub const BUSY_TIME: Duration = Duration::from_secs(1);

/// How often a busy device is tried again.
pub const BUSY_INTERVAL: Duration = Duration::from_millis(5);

/// Describes one of these devices that is still held exclusively after [`BUSY_TIME`], or cannot be
/// checked. Non-exclusive writers and in-flight writes need other checks.
pub fn held(devices: &BTreeSet<Device>) -> Option<String> {
    let deadline = Instant::now() + BUSY_TIME;
    devices.iter().find_map(|&device| {
        let path = name(device)?;
        loop {
            match open(&path, OFlags::EXCL) {
                Err(Errno::BUSY) if Instant::now() < deadline => thread::sleep(BUSY_INTERVAL),
                Ok(_) | Err(Errno::NXIO | Errno::NODEV | Errno::NOMEDIUM) => return None,
                Err(Errno::NOENT) if name(device).is_none() => return None,
                Err(Errno::BUSY) => return Some(format!("{} is still in use", path.display())),
                Err(errno) => return Some(format!("cannot inspect {}: {errno}", path.display())),
            }
        }
    })
}

/// Whether a filesystem or another user in the kernel has claimed this device.
pub fn is_busy(node: &Path) -> bool {
    open(node, OFlags::EXCL).err() == Some(Errno::BUSY)
}

pub fn open(path: &Path, more: OFlags) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | more;
    inspect::retry_on_shortage(path, |path| rustix::fs::open(path, flags, Mode::empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_device_has_no_holder() {
        assert_eq!(held(&[(4095, 1)].into()), None);
    }
}
