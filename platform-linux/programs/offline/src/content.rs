//! Checks whether a device is blank before it is formatted, and clears other software's signatures. Both cover
//! only the first and the last 2 MiB. `zero` erases any range of blocks.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_linux_shim::disk::{AlignedBuffer, DeviceFile, IoError};
use ostrakon_sys::child;

use super::{OfflineError, writes};

const WIPEFS_TIME: Duration = Duration::from_secs(5);

/// Blocks at each end of a device (2 MiB). File systems, volume managers, partition tables and
/// cluster software all have their signatures there.
const END_BLOCKS: u64 = 512;

/// Blocks per transfer when a range is zeroed: 1 MiB.
const ZERO_BLOCKS: u64 = 256;

/// Position of the first byte at either end of the device that is not zero. `None` if both ends are all
/// zeros. Data between them goes unnoticed.
pub(crate) fn first_byte(device: &DeviceFile) -> Result<Option<u64>, IoError> {
    let mut buffer = AlignedBuffer::blocks(END_BLOCKS as usize);
    for end in ends(device)? {
        let bytes = &mut buffer.bytes_mut()[..bytes_of(&end)];
        device.read_at(BlockNo(end.start), bytes)?;
        if let Some(at) = bytes.iter().position(|&byte| byte != 0) {
            return Ok(Some(end.start * BLOCK_BYTES as u64 + at as u64));
        }
    }
    Ok(None)
}

/// The signatures that `wipefs` finds on a device. Empty if that program is missing, or hangs.
#[doc(alias = "signatures")]
pub(crate) fn names(path: &Path) -> Vec<String> {
    let mut wipefs = Command::new("wipefs");
    wipefs
        .args(["--noheadings", "--output", "TYPE,OFFSET", "--"])
        .arg(path);
    let stdout = child::run(wipefs, "", WIPEFS_TIME).map_or_else(|_| Vec::new(), |output| output.stdout);

    let stdout = String::from_utf8_lossy(&stdout);
    let marks = stdout.lines().filter_map(|line| line.trim().split_once(' '));
    marks
        .map(|(name, at)| format!("{name} (signature at byte {})", at.trim()))
        .collect()
}

/// Zeroes both ends of a device, and leaves the data between them. The superblocks go first, so that an
/// interruption leaves no volume with missing blocks.
pub(crate) fn clear_ends(device: &DeviceFile) -> Result<(), IoError> {
    let buffer = AlignedBuffer::blocks(END_BLOCKS as usize);
    for at in SUPER_COPIES {
        writes::write(device, at, &buffer.bytes()[..BLOCK_BYTES], true)?;
    }

    for end in ends(device)? {
        writes::write(
            device,
            BlockNo(end.start),
            &buffer.bytes()[..bytes_of(&end)],
            true,
        )?;
    }
    Ok(())
}

/// Zeroes physical blocks, which is durable after the next flush. It skips chunks that read as zeros, so a sparse
/// image keeps its holes, and a rerun continues where an interrupted one has stopped.
pub(super) fn zero(device: &DeviceFile, blocks: Range<u64>) -> Result<(), OfflineError> {
    let zeros = AlignedBuffer::blocks(ZERO_BLOCKS as usize);
    for chunk in used_chunks(device, blocks) {
        writes::write_physical(device, BlockNo(chunk.start), &zeros.bytes()[..bytes_of(&chunk)]).map_err(
            |error| OfflineError::Io {
                path: device.path().to_owned(),
                block: chunk.start,
                error,
            },
        )?;
    }
    Ok(())
}

/// Whether all these physical blocks read as zeros.
pub(super) fn is_zero(device: &DeviceFile, blocks: Range<u64>) -> bool {
    used_chunks(device, blocks).next().is_none()
}

/// The chunks of a range that have data. An unreadable one may have some.
fn used_chunks(device: &DeviceFile, blocks: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let mut buffer = AlignedBuffer::blocks(ZERO_BLOCKS as usize);
    let firsts = blocks.clone().step_by(ZERO_BLOCKS as usize);
    let chunks = firsts.map(move |first| first..blocks.end.min(first + ZERO_BLOCKS));
    chunks.filter(move |chunk| {
        let bytes = &mut buffer.bytes_mut()[..bytes_of(chunk)];
        device.read_physical(BlockNo(chunk.start), bytes).is_err()
            || bytes.chunks(BLOCK_BYTES).any(|block| block != [0; BLOCK_BYTES])
    })
}

/// The blocks at both ends. A partial block at the end of an image does not count.
pub(super) fn ends(device: &DeviceFile) -> Result<[Range<u64>; 2], IoError> {
    let blocks = device.size()? / BLOCK_BYTES as u64;
    let first = END_BLOCKS.min(blocks);
    // On a small device, the second range is shortened so that it does not overlap the first.
    Ok([0..first, first.max(blocks.saturating_sub(END_BLOCKS))..blocks])
}

const fn bytes_of(blocks: &Range<u64>) -> usize {
    (blocks.end - blocks.start) as usize * BLOCK_BYTES
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use ostrakon_linux_shim::disk::Access;

    use super::*;

    #[test]
    fn detects_and_clears_data_at_both_device_ends() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let end = END_BLOCKS * BLOCK_BYTES as u64;
        for size in [end / 2, end + 8192, 3 * end] {
            // An image may end with a partial block, which no volume uses.
            file.as_file().set_len(size + 100).unwrap();
            let device = DeviceFile::open(file.path(), Access::ReadWrite).unwrap();
            let first_end = end.min(size);
            for at in [0, first_end - 1, first_end.max(size - first_end), size - 1] {
                assert_eq!(first_byte(&device).unwrap(), None);
                file.as_file().write_all_at(&[1], at.min(size - 1)).unwrap();
                file.as_file().sync_data().unwrap();
                assert_eq!(first_byte(&device).unwrap(), Some(at.min(size - 1)), "of {size}");
                clear_ends(&device).unwrap();
            }
        }
    }

    #[test]
    fn device_smaller_than_a_block_counts_as_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().write_all_at(b"precious", 0).unwrap();
        let device = DeviceFile::open(file.path(), Access::ReadWrite).unwrap();
        assert_eq!(first_byte(&device).unwrap(), None);
    }
}
