//! `ostrakon rescue-journal`: keeps the next mount from discarding an ext4 journal after a failed unmount.
//! It is the manual form of a step that `ostrakon run --filesystem` performs automatically.

use std::path::Path;

use ostrakon_supervisor::service::rescue_journal;
use ostrakon_sys::devices;
use ostrakon_sys::leftovers::{Disks, NoStart};

use super::Exit;

/// Preserve an ext4 journal after a failed unmount or thaw.
///
/// Mounting such a filesystem, even read-only, would discard the journal and lose acknowledged writes.
/// Run `ostrakon rescue-journal DEVICE && mount DEVICE DIRECTORY` instead. `ostrakon run --filesystem`
/// does this automatically. Other filesystems are left unchanged.
///
/// Make sure that no host has the filesystem mounted or can start the service: this command checks only
/// the local host.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Path of the block device that you will mount
    device: String,
}

pub(super) fn run(Args { device }: &Args) -> Exit {
    if devices::block_device(device).is_none() {
        return Exit::Usage.because(format_args!(
            "{device}: no such block device; expected the device of the filesystem"
        ));
    }
    let disk = Disks::Named(vec![device.into()]);
    if disk.carries_other_devices() {
        return Exit::Usage.because(format_args!(
            "{device} has partitions or other devices on top of it; expected the partition, logical volume \
             or multipath device that you will mount"
        ));
    }

    // Drop the page cache, which may hold a superblock from before another host's failed unmount.
    let no_volume = Path::new("");
    let purged = disk.purge(no_volume);
    match purged.and_then(|()| Ok(rescue_journal(device)?)) {
        Ok(()) => Exit::Done,
        Err(NoStart::InUse(why)) => Exit::Refused.because(why),
        Err(NoStart::Failed(why)) => Exit::Failed.because(why),
    }
}
