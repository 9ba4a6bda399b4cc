//! The errors of `Opener`, with messages that tell an operator what to do. `survey` also uses them to
//! classify a disk without a valid superblock.

use core::fmt;

use crate::format::{SHORT_VERSION, VERSION};
use crate::{BlockNo, DiskError};

/// Why a volume was not opened. Trying again with a new [`Opener`](super::Opener) is always safe.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OpenError {
    /// The disk is blank. Only an opener that may not format reports this.
    Blank,
    /// A format is in progress, or was interrupted. Only an opener that may not format reports this.
    Unfinished,
    /// This block holds other data, such as a partition table.
    Foreign(BlockNo),
    /// The disk holds a volume, but neither copy of its superblock is valid.
    Corrupt,
    /// A read from this block on has failed or was incomplete, so the disk may hold anything.
    Unreadable(BlockNo, DiskError),
    /// A write from this block on has failed, or was not read back: the write or the read does not work.
    Unwritable(BlockNo, DiskError),
    /// The other board may still write, and could not be fenced.
    FenceFailed,
    /// Another board uses the same slot.
    SlotInUse,
    /// The volume has this format version, which this release cannot read. An opener never erases it.
    Version(u16),
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => f.write_str(
                "the disk reads as blank, and formatting is disabled on this board: \
                check the disk and driver, then format it",
            ),
            Self::Unfinished => f.write_str(
                "the disk is partly formatted, and formatting is disabled on \
                this board: reformat it",
            ),
            Self::Foreign(at) => write!(
                f,
                "block {at} holds foreign data, expected a volume or a blank \
                disk: erase it only if that data is not needed"
            ),
            Self::Corrupt => f.write_str(
                "both copies of the superblock are corrupt: restore a backup, or \
                erase the disk (all data is lost)",
            ),
            Self::Unreadable(at, error) => write!(
                f,
                "cannot read block {at} ({error:?}): check the disk, its size, and that the driver fills the whole buffer"
            ),
            Self::Unwritable(at, error) => write!(
                f,
                "cannot write block {at} and read it back ({error:?}): check the disk and its driver"
            ),
            Self::FenceFailed => f.write_str(
                "cannot fence the other board, which may still write: restart \
                it, and try again",
            ),
            Self::Version(found) => write!(
                f,
                "the volume has format version {found}, expected {VERSION} or {SHORT_VERSION}: use the release that wrote it"
            ),
            Self::SlotInUse => f.write_str("another board has the same slot: give each board its own"),
        }
    }
}

impl core::error::Error for OpenError {}
