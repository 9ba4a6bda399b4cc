//! Keeps other tools of this host from the device of a mount.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::disk::{Access, DeviceFile};
use crate::host::Notice;

/// How long a mount tries to claim its device. An earlier mount of this host may be about to end.
const CLAIM_TIME: Duration = Duration::from_secs(1);

/// How often it tries.
const CLAIM_INTERVAL: Duration = Duration::from_millis(10);

/// Claims a block device while the result is kept, so that other tools refuse to overwrite it. Only
/// one of several mounts on a host has the claim, and `is_shared` says whether there are others.
///
/// # Errors
/// A warning if something else uses the device.
pub(super) fn claim(path: &Path, is_shared: impl Fn() -> bool) -> Result<Option<DeviceFile>, Notice> {
    let begun = Instant::now();
    loop {
        match DeviceFile::open(path, Access::Exclusive) {
            Ok(claim) => return Ok(Some(claim)),
            Err(_) if is_shared() => return Ok(None),
            Err(_) if begun.elapsed() < CLAIM_TIME => std::thread::sleep(CLAIM_INTERVAL),
            Err(_) => {
                return Err(Notice::DeviceInUse(format!(
                    "something else on this host uses {} too, such as a file system, a volume manager or multipath. Make \
                     sure that it does not write there",
                    path.display()
                )));
            }
        }
    }
}
