//! Keeps a mount from discarding the journal of an ext4.
//!
//! Linux discards a journal that the super block marks as empty. A failed unmount can set that mark
//! wrongly. An old super block in the kernel's cache may have it too.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::OFlags;

use super::launch::quiet;
use crate::disk::AlignedBuffer;
use crate::program::remains::open;

/// Bytes that may be on a device, and their offset.
type Signature = (usize, &'static [u8]);

/// A direct read takes whole sectors, and a sector has at most 64 KiB.
const HEAD_BLOCKS: usize = 16;

const SUPER_BLOCK: Range<usize> = 1024..2048;

/// `s_magic`.
const EXT4: Signature = (SUPER_BLOCK.start + 0x38, &[0x53, 0xef]);

/// `s_last_error_func` after a failed unmount.
const FAILED_UNMOUNT: Signature = (SUPER_BLOCK.start + 0x1e0, b"ext4_put_super\0");

/// The first byte of `s_feature_incompat`.
const FEATURES: usize = SUPER_BLOCK.start + 0x60;

/// The bit in [`FEATURES`] that makes a mount replay the journal.
const NEEDS_RECOVERY: u8 = 4;

/// Formats that may contain an ext4 which is not active yet.
const CONTAINERS: [(&str, Signature); 2] = [("LVM", (512, b"LABELONE")), ("LUKS", (0, b"LUKS\xba\xbe"))];

/// The first blocks of a device.
struct Head(AlignedBuffer);

impl Head {
    fn read(device: &str, flags: OFlags) -> Result<Self, String> {
        let mut head = AlignedBuffer::blocks(HEAD_BLOCKS);
        open(device.as_ref(), flags)
            .map_err(io::Error::from)
            .and_then(|disk| File::from(disk).read_exact_at(head.bytes_mut(), 0))
            .map_err(|error| format!("a read has failed: {error}"))?;
        Ok(Self(head))
    }

    fn has(&self, (offset, bytes): Signature) -> bool {
        self.0.bytes()[offset..].starts_with(bytes)
    }

    fn super_block(&self) -> &[u8] {
        &self.0.bytes()[SUPER_BLOCK]
    }

    fn needs_recovery(&self) -> bool {
        self.0.bytes()[FEATURES] & NEEDS_RECOVERY != 0
    }
}

/// Lets the next mount of `device` replay its journal, if it is an ext4.
///
/// # Errors
/// A message for the operator, who must not mount the device.
pub fn rescue_journal(device: &str) -> Result<(), String> {
    rescue(device).map_err(|why| format!("{device} cannot be mounted: {why}"))
}

fn rescue(device: &str) -> Result<(), String> {
    let real = Head::read(device, OFlags::DIRECT)?;
    if !real.has(EXT4) {
        return match CONTAINERS.iter().find(|(_, signature)| real.has(*signature)) {
            Some((name, _)) => Err(format!("found {name}; expected the device inside it")),
            None => Ok(()),
        };
    }
    // The purge before a start cannot drop every page.
    if real.super_block() != Head::read(device, OFlags::empty())?.super_block() {
        return Err("end its readers, which keep an old super block in the kernel's cache".to_owned());
    }
    if real.has(FAILED_UNMOUNT) {
        mark_for_recovery(device).map_err(|why| {
            format!(
                "an unmount has failed, and debugfs cannot save the journal: {why}. If this repeats, see \
                 'A failed unmount of ext4' in OPERATING.md"
            )
        })?;
    }
    Ok(())
}

fn mark_for_recovery(device: &str) -> Result<(), String> {
    quiet("debugfs")
        .args(["-wn", "-R", "feature needs_recovery", device])
        .output()
        .map_err(|error| format!("it cannot be run: {error}"))?;
    // `debugfs` exits with 0 after a failed write, and the kernel may keep that write in its cache.
    match Head::read(device, OFlags::DIRECT)?.needs_recovery() {
        true => Ok(()),
        false => Err("the disk has not changed".to_owned()),
    }
}
