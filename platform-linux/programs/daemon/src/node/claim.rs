//! Holds an exclusive open (`O_EXCL`) of the volume's block device while the node is mounted, so that
//! local tools such as `mkfs` refuse to overwrite it. This has no effect on other hosts.

use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_host::Notice;
use ostrakon_linux_shim::disk::{Access, DeviceFile};

/// How long a mount tries to claim its device. An earlier mount of this host may be about to end.
const CLAIM_TIME: Duration = Duration::from_secs(1);

/// The retry interval.
const CLAIM_INTERVAL: Duration = Duration::from_millis(10);

/// Claims the device for as long as the returned file stays open. Only one node per host can, so a
/// failure is `Ok(None)` if `is_shared` reports another local node.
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
                    "something else on this host uses {} too, such as a filesystem, a volume manager or \
                     multipath. Make sure that it does not write there",
                    path.display()
                )));
            }
        }
    }
}
