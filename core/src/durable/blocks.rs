//! The blocks of an application's area, as docs/internals/formats.md specifies them. Each of two copies has
//! a label block at index 0, and the image from index 1 on.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::image::View;
use super::spec::RawLabel;
use super::{Label, wire};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::{BlockNo, VolumeId};
use crate::format::intact_header;
use crate::platform::checksum::Checksum;
use crate::server::stream::{Site, Transfer};

/// Not the magic of ostrakon's own blocks, so that tools treat the area as an application's data.
const MAGIC: [u8; 4] = *b"OSAP";
const FORMAT: u16 = 1;

/// Only for an image in which a fenced client has a write time. A leader that would not wait for it hands over.
const FORMAT_WITH_WRITE_TIMES: u16 = 2;

/// The copies alternate in stripes, so that they lie apart, and no position depends on a limit.
const STRIPE_BLOCKS: usize = 32;

/// The blocks that hold only the label, as values of `Transfer::first`. The last survives an erased area.
pub(super) const LABELS: [u64; 3] = [position(0, 0), position(1, 0), Transfer::OWNER];

/// Those, and the first image block of each copy. All have the label.
pub const LABEL_BLOCKS: [u64; 5] = [LABELS[0], LABELS[1], LABELS[2], position(0, 1), position(1, 1)];

/// The very first write goes here. A power cut may tear it, so it need not be blank.
pub const FIRST_WRITE: u64 = position(1, 1);

pub(super) const PAYLOAD_BYTES: usize = BLOCK_BYTES - size_of::<Header>();

/// Identifies the commit that has written a block. All zero in a label block.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, Default, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub(super) struct Commit {
    /// The bytes of the whole image.
    pub(super) length: U32,
    pub(super) sequence: U64,
    /// Tells a commit from an interrupted one with the same sequence number. 0 marks an import.
    pub(super) term: U64,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Header {
    crc: U32,
    magic: [u8; 4],
    format: U16,
    reserved: [u8; 6],
    volume: [u8; 16],
    block: U64,
    label: RawLabel,
    commit: Commit,
}

pub(super) enum Content<'a> {
    Intact(RawLabel, Commit, &'a [u8]),
    /// Erased, or left by an earlier volume's store on this device.
    Blank,
    /// An application's block from another volume.
    OtherVolume,
    /// A block of this volume's store.
    Store,
    NewerFormat,
    /// Unreadable, or a damaged block of this format.
    Corrupt,
    Unknown,
}

pub(super) const fn position(copy: usize, index: usize) -> u64 {
    ((index / STRIPE_BLOCKS * 2 + copy) * STRIPE_BLOCKS + index % STRIPE_BLOCKS) as u64
}

/// The blocks up to the end of the second copy of such an image.
pub(super) const fn area_blocks(image_bytes: usize) -> u64 {
    position(1, image_bytes.div_ceil(PAYLOAD_BYTES)) + 1
}

/// The format of an image's blocks.
pub(super) fn format_of(image: View<'_>) -> u16 {
    if image.has_write_times() {
        FORMAT_WITH_WRITE_TIMES
    } else {
        FORMAT
    }
}

/// `part` is the format, the commit and a part of the image, or `None` for a label block.
pub(super) fn encode(
    block: &mut [u8],
    site: &Site,
    at: u64,
    label: RawLabel,
    part: Option<(u16, Commit, &[u8])>,
) {
    let (format, commit, payload) = part.unwrap_or((FORMAT, Commit::default(), &[]));
    let header = Header {
        crc: U32::ZERO,
        magic: MAGIC,
        format: format.into(),
        reserved: [0; _],
        volume: site.volume.0,
        block: Transfer::locate(site.first, at).0.into(),
        label,
        commit,
    };

    block.fill(0);
    wire::join(block, header.as_bytes(), payload);
    let (crc, covered) = block.split_at_mut(size_of::<U32>());
    crc.copy_from_slice(&(site.checksum)(covered).to_le_bytes());
}

pub(super) fn decode(block: &[u8], at: BlockNo, volume: VolumeId, checksum: Checksum) -> Content<'_> {
    let (Ok((header, payload)), BLOCK_BYTES) = (Header::ref_from_prefix(block), block.len()) else {
        return Content::Corrupt;
    };

    if header.magic != MAGIC {
        let is_erased = matches!(block[0], 0 | 0xff) && block[1..] == block[..BLOCK_BYTES - 1];
        match intact_header(block, at, checksum) {
            Some((_, owner)) if owner == volume => Content::Store,
            None if !is_erased => Content::Unknown,
            _ => Content::Blank,
        }
    } else if header.crc.get() != checksum(&block[size_of::<U32>()..]) || header.block.get() != at.0 {
        Content::Corrupt
    } else if header.volume != volume.0 {
        Content::OtherVolume
    } else if !matches!(header.format.get(), FORMAT | FORMAT_WITH_WRITE_TIMES) || header.reserved != [0; 6] {
        Content::NewerFormat
    } else {
        Content::Intact(header.label, header.commit, payload)
    }
}

/// The application that an intact block of this volume names.
pub fn read_label(block: &[u8], at: BlockNo, volume: VolumeId, checksum: Checksum) -> Option<Label> {
    match decode(block, at, volume, checksum) {
        Content::Intact(label, ..) => Some(Label(label)),
        _ => None,
    }
}

/// Whether this is an intact block of an application on another volume.
pub fn is_of_other_volume(block: &[u8], at: BlockNo, volume: VolumeId, checksum: Checksum) -> bool {
    matches!(decode(block, at, volume, checksum), Content::OtherVolume)
}

/// Whether a block may hold data that is neither a store's nor left by an earlier volume.
pub fn holds_data(block: &[u8], at: BlockNo, volume: VolumeId, checksum: Checksum) -> bool {
    !matches!(
        decode(block, at, volume, checksum),
        Content::Blank | Content::OtherVolume | Content::Store
    )
}
