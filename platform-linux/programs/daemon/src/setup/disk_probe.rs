//! Reads the signature of a disk, bypassing the page cache and with a timeout.
//! The preflight checks use this to test that a data disk responds, and to identify its contents.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{Access, AlignedBuffer, DeviceFile};
use ostrakon_sys::bounded;
use ostrakon_sys::signature::{self, Signature};

use super::{Findings, Options, Topic};

/// Enough to include the btrfs superblock, which is at 64 KiB.
const HEAD_BLOCKS: u64 = 17;

/// Identifies the disk's contents, or adds a finding.
pub(super) fn read(options: &Options, disk: &Path, findings: &mut Findings) -> Option<Signature> {
    let head = with_timeout(disk.to_owned(), clock::std_duration(options.io_timeout), read_now);
    if let Err(why) = &head {
        findings.about(Topic::Disk).no_failover(
            format!("{} cannot be read: {why}", disk.display()),
            "Repair the path to this disk. Check `dmesg` for kernel errors",
        );
    }
    head.ok()
}

/// Does some I/O on a disk in a thread, and waits for it for at most `limit`.
pub(super) fn with_timeout<T: Send + 'static>(
    disk: PathBuf,
    limit: Duration,
    read_now: impl FnOnce(&Path) -> Result<T, Box<dyn std::error::Error>> + Send + 'static,
) -> Result<T, String> {
    bounded::call(&disk, limit, |disk| {
        read_now(disk).map_err(|error| error.to_string())
    })
    .map_err(|error| error.to_string())?
}

fn read_now(disk: &Path) -> Result<Signature, Box<dyn std::error::Error>> {
    let device = DeviceFile::open_with_any_sectors(disk, Access::Read)?;
    let bytes = device.size()?;
    let blocks = (bytes / BLOCK_BYTES as u64).clamp(1, HEAD_BLOCKS);
    let mut head = AlignedBuffer::blocks(blocks as usize);
    device.read_at(BlockNo(0), head.bytes_mut())?;

    // Such a member of a mirror begins like the filesystem on it.
    let mut block = AlignedBuffer::blocks(1);
    for offset in signature::raid_offsets_at_end(bytes) {
        // A disk with sectors above 4 KiB refuses this read.
        let read = device.read_at(BlockNo(offset / BLOCK_BYTES as u64), block.bytes_mut());
        if read.is_ok() && signature::is_raid_superblock(block.bytes()) {
            return Ok(Signature::Raid);
        }
    }
    Ok(Signature::of(head.bytes()))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn only_overdue_read_blocks_further_probes() {
        static DISK: Mutex<()> = Mutex::new(());
        let _hangs = DISK.lock();
        let short = Duration::from_millis(200);
        let long = Duration::from_secs(600);
        assert!(with_timeout("disk".into(), short, |_| Ok(DISK.lock().map(|_| vec![1])?)).is_err());
        assert!(with_timeout("disk".into(), short, |_| Ok(vec![2])).is_err());
        assert_eq!(with_timeout("disk".into(), long, |_| Ok(vec![3])), Ok(vec![3]));
    }
}
