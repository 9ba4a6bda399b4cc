//! The errors of opening a chip, and of loading and saving its settings.

use core::fmt;

use ostrakon_core::DiskError;

use super::layout::{AREA_BYTES_MIN, VERSION};

/// Why a chip was not opened, or its settings were not loaded or saved. Sizes and offsets are in bytes.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The elector did not start, or has ended with this error.
    Kit(crate::Error),
    /// Transfers kept failing, or reads kept disagreeing. Trying again is safe.
    Bus(DiskError),
    /// The area is smaller than [`AREA_BYTES_MIN`].
    AreaTooSmall {
        /// Its size.
        found: u32,
    },
    /// The area ends beyond the chip.
    ChipTooSmall {
        /// The chip's size.
        found: u32,
        /// The area's end.
        needed: u32,
    },
    /// The label appears at a wrong address, as on a chip that is smaller than declared.
    Aliased {
        /// That address.
        offset: u32,
    },
    /// The area is neither blank nor formatted.
    Foreign {
        /// The first byte that is not blank.
        offset: u32,
    },
    /// The chip was formatted with an area that does not lie within the given one.
    OtherArea {
        /// That area's start.
        start: u32,
        /// That area's end.
        end: u32,
    },
    /// This release does not know the chip's layout version.
    Version {
        /// That version.
        found: u32,
    },
    /// One of the two labels was overwritten, and so were more frames than bus noise explains.
    LabelCorrupt,
    /// A write could not be read back.
    Unwritable {
        /// Where it began.
        offset: u32,
    },
    /// Only the leader may save.
    NotLeader,
    /// The leadership ended during the save, which may or may not have taken effect.
    Deposed,
    /// The save would overwrite settings that this board has not loaded.
    Stale,
    /// The settings do not fit the area.
    TooLong {
        /// Their length.
        found: usize,
        /// The longest that fit.
        capacity: usize,
    },
    /// The settings do not fit the buffer.
    BufferTooSmall {
        /// Their length.
        needed: usize,
    },
    /// No copy of the newest settings is intact. A save replaces them.
    SettingsCorrupt,
    /// The leader saved during each attempt to load.
    Busy,
    /// A conversion could not hold the peer in reset.
    PeerNotHeld,
}

impl Error {
    /// The error of a write that began at `offset`.
    pub(super) const fn of_write(offset: u32, error: DiskError) -> Self {
        match error {
            DiskError::Medium => Self::Unwritable { offset },
            DiskError::Failed | DiskError::TimedOut => Self::Bus(error),
        }
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        Self::Kit(error)
    }
}

impl From<DiskError> for Error {
    fn from(error: DiskError) -> Self {
        Self::Bus(error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kit(error) => error.fmt(f),
            Self::Bus(error) => write!(
                f,
                "a transfer failed ({error:?}): check the chip, and that the driver resets a peer that holds the bus"
            ),
            Self::AreaTooSmall { found } => write!(
                f,
                "the area has {found} bytes, expected at least {AREA_BYTES_MIN}: use a larger range or chip"
            ),
            Self::ChipTooSmall { found, needed } => write!(
                f,
                "the chip has {found} bytes, but the area ends at {needed}: use a lower range or a larger chip"
            ),
            Self::Aliased { offset } => write!(
                f,
                "the label appears at the wrong offset {offset}: check the chip's size and the driver's addressing"
            ),
            Self::Foreign { offset } => write!(
                f,
                "byte {offset} holds foreign data, expected a blank or formatted area: check the chip's \
                 size, then use another range, or erase this range and lose its data"
            ),
            Self::OtherArea { start, end } => write!(
                f,
                "the chip was formatted with the range \
                {start}..{end}, expected one within the given area: use it on both boards, or erase the chip (settings are lost)"
            ),
            Self::Version { found } => write!(
                f,
                "the chip has layout version {found}, expected at most {VERSION}: run the firmware that wrote it"
            ),
            Self::LabelCorrupt => f.write_str(
                "a label and a large part of the area were overwritten: stop the other writer, \
                then restore the 24-byte label (OSTRFRAM...) from its copy",
            ),
            Self::Unwritable { offset } => write!(
                f,
                "the write at offset {offset} cannot be read back: check the chip's size and write protection"
            ),
            Self::NotLeader => f.write_str("this board is not the leader: save on the leader"),
            Self::Deposed => f.write_str(
                "leadership was lost during the save: load to see whether it took \
                effect",
            ),
            Self::Stale => {
                f.write_str("the chip has settings that this board has not loaded: load, then save again")
            }
            Self::TooLong { found, capacity } => write!(
                f,
                "the settings have {found} bytes, expected at \
                most {capacity}"
            ),
            Self::BufferTooSmall { needed } => {
                write!(f, "the buffer is too small, expected at least {needed} bytes")
            }
            Self::SettingsCorrupt => f.write_str("the settings are corrupt: save new ones"),
            Self::Busy => f.write_str("the settings kept changing during the load: try again"),
            Self::PeerNotHeld => f.write_str(
                "the peer cannot be held in reset, which a conversion needs: check the reset line, and pass \
                a ResetLine instead of a closure",
            ),
        }
    }
}

impl core::error::Error for Error {}
