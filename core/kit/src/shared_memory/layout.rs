//! Where everything lies on the chip. This is stored data: any change needs a new [`Layout`].
//!
//! A flipped address bit sends a write elsewhere. Layout 2 therefore keeps every redundant pair more than one
//! transfer apart: the settings, their headers, the superblock copies and the labels. The doorbells take nearly all
//! writes, so they lie where a single flip sends them into the region. Most of the region, the first
//! superblock copy and the second copy of the settings stay where layout 1 has them, so that a conversion can switch
//! between the two with a single write.
//!
//! ```text
//! 1: label | votes 0-63 | super 0 | super 1 | doorbells | copy 0 | copy 1 | header 0 | header 1 | label
//! 2: label | votes 0-15 | super 1 | doorbells | votes 17-63 | super 0 | (label) | header 0 | copy 0 | vote 16 |
//!    copy 1 | header 1 | label
//! ```
//!
//! A *label* identifies a formatted area by its layout version and its bounds. Boards that disagreed on those
//! would not see each other's votes, and would both lead. [`frame`](super::frame) defines a frame.

use core::ops::Range;

use ostrakon_core::format::VolumeFormat;
use ostrakon_core::platform::checksum;

use super::Error;

/// A layout version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Layout {
    /// Releases up to 0.9.1 format this one.
    One = 1,
    /// Release 0.10.0 formats this one, and a conversion leads to it.
    Two = 2,
    /// Has the places of layout 2, and a volume for a pair, which uses only the first region frames.
    Three = 3,
}

impl Layout {
    /// The layout after a conversion, which keeps the volume's limit on voters.
    #[cfg(feature = "embedded-hal")]
    pub(super) const fn converted(self) -> Self {
        match self {
            Self::One | Self::Two => Self::Two,
            Self::Three => Self::Three,
        }
    }

    pub(super) const fn volume_format(self) -> VolumeFormat {
        match self {
            Self::One | Self::Two => VolumeFormat::Original,
            Self::Three => VolumeFormat::Pair,
        }
    }
}

pub(super) const VERSION: u32 = Layout::Three as u32;
const MAGIC: [u8; 8] = *b"OSTRFRAM";
pub(super) const LABEL_BYTES: usize = 24;
const LABEL_CHECKSUM_AT: usize = 20;
pub(super) type Label = [u8; LABEL_BYTES];

/// The longest fence parameter, without its zero padding.
pub const FENCE_PARAM_BYTES_MAX: usize = 8;
/// A region frame holds this many log entries, whatever their values. A test in `packing` checks that.
pub(super) const LOG_ENTRIES_MAX: u8 = 8;

pub(super) const REGION_FRAME_BYTES: usize = 368;
/// The size of a superblock frame, and in layout 1 of a doorbell frame.
pub(super) const SMALL_FRAME_BYTES: usize = 128;
pub(super) const DOORBELL_FRAME_BYTES: usize = 56;
pub(super) const HEADER_FRAME_BYTES: usize = 24;

// The number of the first frame of each kind. Region frames begin at 0.
pub(super) const SUPER_FRAME: u8 = 64;
pub(super) const SECOND_SUPER_FRAME: u8 = 66;
pub(super) const DOORBELL_FRAME: u8 = 68;
pub(super) const HEADER_FRAME: u8 = 70;
pub(super) const FRAMES: u8 = 72;

const SMALL_FRAMES_AT: usize = LABEL_BYTES + SUPER_FRAME as usize * REGION_FRAME_BYTES;
const SETTINGS_AT: usize = SMALL_FRAMES_AT + (HEADER_FRAME - SUPER_FRAME) as usize * SMALL_FRAME_BYTES;
/// In layout 2, the place of a first label that cannot begin the area. The first header and its copy follow.
const INNER_LABEL_AT: usize = SMALL_FRAMES_AT + 2 * SMALL_FRAME_BYTES;
const FIRST_HEADER_AT: usize = INNER_LABEL_AT + LABEL_BYTES;
const FIRST_COPY_AT: usize = FIRST_HEADER_AT + HEADER_FRAME_BYTES;
/// In layout 2, the second superblock copy and the doorbells take the place of this region frame, which separates
/// the copies of the settings instead.
pub(super) const MOVED_FRAME: u8 = 16;
const SECOND_SUPER_AT: usize = LABEL_BYTES + MOVED_FRAME as usize * REGION_FRAME_BYTES;
const DOORBELLS_AT: usize = SECOND_SUPER_AT + 2 * SMALL_FRAME_BYTES;
const _: () = assert!(DOORBELLS_AT + 2 * DOORBELL_FRAME_BYTES == SECOND_SUPER_AT + REGION_FRAME_BYTES);
const _: () = assert!(SETTINGS_AT - FIRST_COPY_AT > TRANSFER_BYTES_MAX);
/// The space for both settings headers and the last label.
const TAIL_BYTES: usize = 2 * HEADER_FRAME_BYTES + LABEL_BYTES;

/// The settings are transferred in pieces of this size, between which the elector runs.
pub(super) const CHUNK_BYTES: usize = 128;
pub(super) static ZEROS: [u8; CHUNK_BYTES] = [0; _];
/// The longest transfer that a driver must handle.
pub const TRANSFER_BYTES_MAX: usize = REGION_FRAME_BYTES;
/// Where a *splice* changes from one copy of the settings to the other. In layout 1 they are adjacent, so one
/// stray write can damage the end of the first and the start of the second. It is too short to reach this far.
pub(super) const SPLICE_AT: usize = TRANSFER_BYTES_MAX.next_multiple_of(CHUNK_BYTES);
/// The size of an area without settings. Each byte of settings needs two more.
pub const AREA_BYTES_MIN: u32 = (SETTINGS_AT + TAIL_BYTES) as u32;
/// The longest settings record in any area.
pub const SETTINGS_BYTES_MAX: usize = 4096;

/// The part of a chip that ostrakon may write. It must be the same on both boards. A chip that was formatted
/// with a range within it keeps that range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Area {
    pub(super) chip_bytes: u32,
    pub(super) start: u32,
    pub(super) end: u32,
    pub(super) layout: Layout,
}

impl Area {
    /// The bytes `range` of a chip that has `chip_bytes` in all.
    ///
    /// # Errors
    /// If the range is shorter than [`AREA_BYTES_MIN`], or ends beyond the chip.
    pub const fn new(chip_bytes: u32, range: Range<u32>) -> Result<Self, Error> {
        let Range { start, end } = range;
        let found = end.saturating_sub(start);
        if found < AREA_BYTES_MIN {
            return Err(Error::AreaTooSmall { found });
        }
        if end > chip_bytes {
            return Err(Error::ChipTooSmall {
                found: chip_bytes,
                needed: end,
            });
        }

        Ok(Self {
            chip_bytes,
            start,
            end,
            layout: Layout::Three,
        })
    }

    pub(super) const fn in_layout(self, layout: Layout) -> Self {
        Self { layout, ..self }
    }

    /// The area of this range, if it lies within this one.
    pub(super) fn narrowed_to(&self, range: Range<u32>) -> Option<Self> {
        if range.start < self.start || range.end > self.end {
            return None;
        }
        Self::new(self.chip_bytes, range).ok()
    }

    /// The longest settings record that fits.
    pub const fn settings_bytes(&self) -> usize {
        match (self.end - self.start - AREA_BYTES_MIN) as usize / 2 {
            bytes @ ..SETTINGS_BYTES_MAX => bytes,
            _ => SETTINGS_BYTES_MAX,
        }
    }

    #[inline(never)]
    pub(super) const fn settings_offset(&self, copy: usize) -> u32 {
        let at = match (self.layout, copy) {
            (Layout::Two | Layout::Three, 0) => FIRST_COPY_AT,
            _ => SETTINGS_AT + copy * self.settings_bytes(),
        };
        self.start + at as u32
    }

    pub(super) const fn frame_offset(&self, frame: u8) -> u32 {
        // The arms overlap, so their order matters: layout 2's exceptions precede the places that both share.
        let at = match (self.layout, frame) {
            (Layout::Two | Layout::Three, MOVED_FRAME) => {
                SETTINGS_AT + self.settings_bytes() - REGION_FRAME_BYTES
            }
            (_, ..SUPER_FRAME) => LABEL_BYTES + frame as usize * REGION_FRAME_BYTES,
            (Layout::Two | Layout::Three, SECOND_SUPER_FRAME..DOORBELL_FRAME) => {
                SECOND_SUPER_AT + (frame - SECOND_SUPER_FRAME) as usize * SMALL_FRAME_BYTES
            }
            (Layout::Two | Layout::Three, DOORBELL_FRAME..HEADER_FRAME) => {
                DOORBELLS_AT + (frame - DOORBELL_FRAME) as usize * DOORBELL_FRAME_BYTES
            }
            (Layout::Two | Layout::Three, HEADER_FRAME) => FIRST_HEADER_AT,
            (_, SUPER_FRAME..HEADER_FRAME) => {
                SMALL_FRAMES_AT + (frame - SUPER_FRAME) as usize * SMALL_FRAME_BYTES
            }
            _ => {
                // The remaining headers lie just before the last label, at the area's end.
                return self.end - (TAIL_BYTES - (frame - HEADER_FRAME) as usize * HEADER_FRAME_BYTES) as u32;
            }
        };
        self.start + at as u32
    }

    /// The frame that has `position` frames before it on the chip. `None` after the last.
    pub(super) fn frame_at_position(&self, position: u8) -> Option<u8> {
        // In layout 2, two superblock frames and both doorbells take the place of `MOVED_FRAME`.
        // The frames after them therefore come three positions later.
        Some(match (self.layout, position) {
            (_, FRAMES..) => return None,
            (Layout::Two | Layout::Three, MOVED_FRAME..20) => SECOND_SUPER_FRAME + position - MOVED_FRAME,
            (Layout::Two | Layout::Three, 20..69) => position - 3,
            (Layout::Two | Layout::Three, 69) => HEADER_FRAME,
            (Layout::Two | Layout::Three, 70) => MOVED_FRAME,
            _ => position,
        })
    }

    /// Whether these bits of an SPI chip's status register protect a part of the area. BP1 and BP0 protect
    /// the chip's upper quarter, its upper half, or all of it.
    pub(super) const fn is_protected_by(&self, status: u8) -> bool {
        // BP0 and BP1 are bits 2 and 3. Levels 1 to 3 protect the last `chip_bytes >> (3 - level)` bytes.
        let level = status >> 2 & 3;
        level > 0 && self.end > self.chip_bytes - (self.chip_bytes >> (3 - level))
    }

    /// Layout 2 has no label near the start of the chip. A stray write that wraps would hit both labels, and on
    /// I²C a read with a flipped direction bit overwrites those bytes.
    pub(super) const fn label_offsets(&self) -> [u32; 2] {
        let first = match self.layout {
            Layout::Two | Layout::Three if self.start < TRANSFER_BYTES_MAX as u32 => INNER_LABEL_AT,
            Layout::One | Layout::Two | Layout::Three => 0,
        };
        [self.start + first as u32, self.end - LABEL_BYTES as u32]
    }

    pub(super) fn label(&self) -> Label {
        let mut label: Label = [0; _];
        label[..8].copy_from_slice(&MAGIC);
        label[8..12].copy_from_slice(&(self.layout as u32).to_le_bytes());
        label[12..16].copy_from_slice(&self.start.to_le_bytes());
        label[16..20].copy_from_slice(&self.end.to_le_bytes());

        let sum = checksum::compact(&label[..LABEL_CHECKSUM_AT]);
        label[LABEL_CHECKSUM_AT..].copy_from_slice(&sum.to_le_bytes());
        label
    }

    /// Whether `bytes` begin with this area's label. One byte may be corrupt: because of the checksum,
    /// every other valid label differs in more.
    pub(super) fn has_label(&self, bytes: &[u8]) -> bool {
        self.label()
            .iter()
            .zip(bytes)
            .filter(|(own, found)| own == found)
            .count()
            >= LABEL_BYTES - 1
    }

    /// Fails if `bytes`, read at `offset`, begin with a valid label that does not belong there. An
    /// interrupted conversion leaves one of each layout.
    pub(super) fn reject_other_label(&self, offset: u32, bytes: &[u8]) -> Result<(), Error> {
        if bytes.len() < LABEL_BYTES
            || !bytes.starts_with(&MAGIC)
            || read_u32(bytes, LABEL_CHECKSUM_AT) != checksum::compact(&bytes[..LABEL_CHECKSUM_AT])
        {
            return Ok(());
        }

        let found = read_u32(bytes, 8);
        let start = read_u32(bytes, 12);
        let end = read_u32(bytes, 16);
        if !(Layout::One as u32..=VERSION).contains(&found) {
            Err(Error::Version { found })
        } else if (start, end) != (self.start, self.end) {
            Err(Error::OtherArea { start, end })
        } else if offset != start && !self.in_layout(Layout::Two).label_offsets().contains(&offset) {
            // This area's label appears where none was written, so two addresses reach the same memory.
            Err(Error::Aliased { offset })
        } else {
            Ok(())
        }
    }
}

pub(super) fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..].first_chunk().copied().unwrap_or_default())
}
