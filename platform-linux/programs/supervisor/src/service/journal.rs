//! Prevents the loss of an ext4 journal. Runs before a service's filesystem is mounted.
//!
//! Linux discards the journal unless the superblock has `needs_recovery` set. A failed unmount or thaw
//! can wrongly clear that flag, and a stale superblock in the page cache may lack it too. So this module
//! rejects a stale cache, and sets the flag with `debugfs` unless the journal is empty.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use ostrakon_linux_shim::disk::AlignedBuffer;
use ostrakon_sys::leftovers::claims::open;
use rustix::fs::OFlags;

use super::launch::helper_command;

/// Bytes that may be on a device, and their offset.
type Signature = (usize, &'static [u8]);

/// A direct read takes whole sectors, and a sector has at most 64 KiB.
const HEAD_BLOCKS: usize = 16;

const SUPERBLOCK: Range<usize> = 1024..2048;

/// `s_magic`.
const EXT4: Signature = (SUPERBLOCK.start + 0x38, &[0x53, 0xef]);

/// `s_log_block_size`: a block has 1024 bytes, doubled this many times.
const BLOCK_SHIFT: usize = SUPERBLOCK.start + 0x18;

/// The first byte of `s_feature_compat`.
const COMPATIBLE_FEATURES: usize = SUPERBLOCK.start + 0x5c;

/// A bit in [`COMPATIBLE_FEATURES`].
const HAS_JOURNAL: u8 = 4;

/// `s_journal_inum` of a journal on another device.
const EXTERNAL_JOURNAL: Signature = (SUPERBLOCK.start + 0xe0, &[0; 4]);

/// `s_jnl_blocks`: the journal's list of blocks, or the root of its extent tree.
const JOURNAL_BLOCKS: usize = SUPERBLOCK.start + 0x10c;

/// `eh_magic`, with which each node of an extent tree begins.
const EXTENT_NODE: &[u8] = &[0x0a, 0xf3];

/// Magic number and type of the journal's own superblock, and an `s_start` of zero.
const EMPTY_JOURNAL: [Signature; 2] = [(0, &[0xc0, 0x3b, 0x39, 0x98, 0, 0, 0, 4]), (0x1c, &[0; 4])];

/// The first byte of `s_feature_incompat`.
const FEATURES: usize = SUPERBLOCK.start + 0x60;

/// The bit in [`FEATURES`] that makes a mount replay the journal.
const NEEDS_RECOVERY: u8 = 4;

/// Formats that may contain an ext4 which is not active yet.
const CONTAINERS: [(&str, Signature); 2] = [("LVM", (512, b"LABELONE")), ("LUKS", (0, b"LUKS\xba\xbe"))];

/// The first blocks of a device, or of a structure on it.
struct Head(AlignedBuffer);

impl Head {
    fn read(device: &str, offset: u64, flags: OFlags) -> Result<Self, String> {
        let mut head = AlignedBuffer::blocks(HEAD_BLOCKS);
        open(device.as_ref(), flags)
            .map_err(io::Error::from)
            .and_then(|disk| File::from(disk).read_exact_at(head.bytes_mut(), offset))
            .map_err(|error| format!("read failed: {error}"))?;
        Ok(Self(head))
    }

    fn has(&self, (offset, bytes): Signature) -> bool {
        self.0.bytes()[offset..].starts_with(bytes)
    }

    fn superblock(&self) -> &[u8] {
        &self.0.bytes()[SUPERBLOCK]
    }

    fn needs_recovery(&self) -> bool {
        self.0.bytes()[FEATURES] & NEEDS_RECOVERY != 0
    }

    fn has_journal(&self) -> bool {
        self.0.bytes()[COMPATIBLE_FEATURES] & HAS_JOURNAL != 0
    }

    /// A little-endian number.
    fn number(&self, offset: usize, length: usize) -> u64 {
        let bytes = self.0.bytes()[offset..][..length].iter();
        bytes.rfold(0, |number, &byte| (number << 8) | u64::from(byte))
    }

    /// The depth of the extent node at this offset, and the block that its first entry points to.
    fn first_entry(&self, node: usize) -> Option<(u64, u64)> {
        // A node has a 12-byte header with `eh_depth` at offset 6, and its first entry follows. A leaf's
        // entry has the block number's high 16 bits at 18 and its low 32 bits at 20. In an index node, they
        // are at 20 and 16.
        let depth = self.number(node + 6, 2);
        let (high, low) = if depth == 0 { (18, 20) } else { (20, 16) };
        let block = (self.number(node + high, 2) << 32) | self.number(node + low, 4);
        self.has((node, EXTENT_NODE)).then_some((depth, block))
    }
}

/// The start of the journal. `None` if it cannot be found on this device.
fn read_journal(device: &str, ext4: &Head) -> Option<Head> {
    if ext4.has(EXTERNAL_JOURNAL) {
        return None;
    }

    let block_size = 1024_u64.checked_shl(ext4.number(BLOCK_SHIFT, 4).try_into().ok()?)?;
    let read = |block: u64| Head::read(device, block.checked_mul(block_size)?, OFlags::DIRECT).ok();
    // Without an extent node, this is ext3's plain list of blocks. At depth 0 the root points to the
    // journal itself, and at depth 1 to a leaf that does.
    match ext4.first_entry(JOURNAL_BLOCKS) {
        None => read(ext4.number(JOURNAL_BLOCKS, 4)),
        Some((0, first)) => read(first),
        Some((1, leaf)) => read(read(leaf)?.first_entry(0)?.1),
        Some(_) => None,
    }
}

/// Also `true` if the journal cannot be read, because the replay of an empty journal does no harm.
fn may_lose_journal(device: &str, ext4: &Head) -> bool {
    let is_empty = |journal: Head| EMPTY_JOURNAL.iter().all(|&signature| journal.has(signature));
    ext4.has_journal() && !ext4.needs_recovery() && !read_journal(device, ext4).is_some_and(is_empty)
}

/// Lets the next mount of `device` replay its journal, if it is an ext4.
///
/// # Errors
/// A message for the operator, who must not mount the device.
pub fn rescue_journal(device: &str) -> Result<(), String> {
    rescue(device).map_err(|why| format!("{device} cannot be mounted: {why}"))
}

fn rescue(device: &str) -> Result<(), String> {
    let on_disk = Head::read(device, 0, OFlags::DIRECT)?;
    if !on_disk.has(EXT4) {
        return match CONTAINERS.iter().find(|(_, signature)| on_disk.has(*signature)) {
            Some((name, _)) => Err(format!(
                "found {name}; expected the device inside it that holds the filesystem"
            )),
            None => Ok(()),
        };
    }

    // Compare the disk with the page cache, which `mount` will use. The cache was purged before this start,
    // but a purge cannot drop every page.
    if on_disk.superblock() != Head::read(device, 0, OFlags::empty())?.superblock() {
        return Err(
            "stop the processes that read it, which keep a stale superblock in the kernel's cache".to_owned(),
        );
    }

    if may_lose_journal(device, &on_disk) {
        mark_for_recovery(device).map_err(|why| {
            format!(
                "files could be lost, because debugfs cannot save the journal: {why}. If this repeats, see \
                 docs/filesystems.md#a-failed-unmount-of-ext4"
            )
        })?;
    }
    Ok(())
}

/// Has no time limit of its own, because that of the mount covers it.
fn mark_for_recovery(device: &str) -> Result<(), String> {
    helper_command("debugfs")
        .args(["-wn", "-R", "feature needs_recovery", device])
        .output()
        .map_err(|error| format!("it cannot be run: {error}"))?;

    // `debugfs` exits with 0 after a failed write, and the kernel may keep that write in its cache.
    if Head::read(device, 0, OFlags::DIRECT)?.needs_recovery() {
        Ok(())
    } else {
        Err("its write did not reach the disk".to_owned())
    }
}
