//! The default `--io-timeout-ms`. A successor waits that long after a fence, and a seat or an offline command
//! after a crash. So it must cover the time for which the storage can still apply a dead host's write.
//! docs/storage.md#lost-paths has the figures.

use std::path::{Path, PathBuf};

use ostrakon_core::Duration;
use ostrakon_fence::longest_stall;
use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::root::Root;

use super::{Options, advice};

/// The default for storage that shows no longer time.
pub const IO_TIMEOUT_DEFAULT: Duration = Duration::from_secs(4);

/// The shortest time, in seconds, in which the tgt iSCSI target drops a dead connection. No known target
/// is faster.
const DROP_TIME_OF_TGT: u64 = 4;

/// The same for LIO and SCST.
const DROP_TIME_OF_LIO: u64 = 7;

/// The configured timeout, or else one that covers the volume and all data disks.
pub(super) fn choose(options: &Options) -> Duration {
    if options.has_explicit_io_timeout || !options.is_voter() {
        return options.io_timeout;
    }

    let disks = advice::bottom_disks(options);
    disks.iter().map(least).fold(options.io_timeout, Ord::max)
}

/// How long an offline command waits for the last writes to this volume: `chosen_ms`, or else a voter's default.
pub fn late_write_time(root: &Root, volume: &Path, chosen_ms: Option<u64>) -> std::time::Duration {
    let default = || least_of(root, [volume.to_owned()]).max(IO_TIMEOUT_DEFAULT);
    ostrakon_linux_shim::clock::std_duration(chosen_ms.map_or_else(default, Duration::from_millis))
}

/// The shortest timeout that can be safe for all disks below these devices.
pub(super) fn least_of(root: &Root, devices: impl IntoIterator<Item = PathBuf>) -> Duration {
    let disks = advice::below(root, devices);
    disks.iter().map(least).fold(Duration::ZERO, Ord::max)
}

/// The shortest timeout that can be safe for this disk. Zero if its transport gives no figure.
///
/// The kernel's own retries do not count: they end with the fence.
pub(super) fn least(disk: &BlockDevice) -> Duration {
    if disk.iscsi_session().is_some() {
        Duration::from_secs(drop_time(disk) + 1)
    } else {
        Duration::from_millis(longest_stall(disk).as_millis() as u64)
    }
}

/// The shortest time, in seconds, in which this disk's iSCSI target drops a dead connection.
pub(super) fn drop_time(disk: &BlockDevice) -> u64 {
    let vendor = disk.text("device/vendor").unwrap_or_default();
    if vendor.starts_with("SCST") || vendor == "LIO-ORG" {
        DROP_TIME_OF_LIO
    } else {
        DROP_TIME_OF_TGT
    }
}
