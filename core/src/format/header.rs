//! The 64-byte header of every block. It holds the checksum, the block's kind, its volume and its own
//! block number, so that readers detect torn, foreign and misdirected writes.

use core::mem::offset_of;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute_mut, transmute_ref};

use super::field::zero_array;
use super::ids::{BlockNo, VolumeId};
use super::{BlockError, Field, VolumeFormat};
use crate::base::checksum::{Checksum, Zeros};
use crate::bounds::BLOCK_BYTES;

/// The original format version, which the blocks of every volume may have.
pub const VERSION: u16 = 1;

/// The format version of a volume that allows short blocks. Versions 2 to 4 belong to replicas.
pub const SHORT_VERSION: u16 = 5;

/// Where a short block states its number of sectors. That byte is zero in a whole block.
pub(super) const SECTORS_AT: usize = offset_of!(Header, reserved_12);

/// The kind of a block.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u16)]
pub enum Kind {
    /// One of the two copies of the superblock.
    Super = 1,
    /// A block of the quorum region.
    Quorum = 2,
    /// The doorbell.
    Doorbell = 3,
    /// A block of the client table.
    Clients = 4,
    /// The size and the limits of the store.
    StoreLabel = 5,
    /// An epoch record: names the generation that last claimed a block set. The `store` module defines both.
    StoreMarker = 6,
    /// A checkpoint record of the store.
    StoreRoot = 7,
    /// A block of the store's page allocation map.
    StoreMap = 8,
    /// A block of the store's write-ahead log.
    StoreLog = 9,
    /// A page of the store's B+tree.
    StorePage = 10,
}

/// `OSTR` in a hex dump.
const MAGIC: u32 = u32::from_le_bytes(*b"OSTR");

/// The checksum covers everything after itself, to the end of the block.
const CHECKSUM_BYTES: usize = 4;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Header {
    crc: U32,
    magic: U32,
    pub(super) version: U16,
    kind: U16,
    reserved_12: [u8; 4],
    volume: [u8; 16],
    block: U64,
    reserved_40: [u8; 24],
}

pub(crate) const HEADER_BYTES: usize = 64;

const _: () = assert!(size_of::<Header>() == HEADER_BYTES);
const _: () = assert!(offset_of!(Header, magic) == CHECKSUM_BYTES);
const _: () = assert!(offset_of!(Header, version) == 8);
const _: () = assert!(offset_of!(Header, kind) == 10);
const _: () = assert!(offset_of!(Header, volume) == 16);
const _: () = assert!(offset_of!(Header, block) == 32);
const _: () = assert!(offset_of!(Header, reserved_40) == 40);

impl Header {
    const fn has_known_version(&self) -> bool {
        matches!(self.version.get(), VERSION | SHORT_VERSION)
    }
}

/// What the header of an unverified block says.
pub(super) struct Claim {
    pub(super) version: u16,
    pub(super) kind: u16,
    pub(super) sectors: u8,
    pub(super) volume: VolumeId,
    pub(super) at: BlockNo,
}

/// `None` unless `bytes` begin with a header of a version that this build reads.
pub(super) fn claim(bytes: &[u8]) -> Option<Claim> {
    let (header, _) = Header::ref_from_prefix(bytes).ok()?;
    (header.magic.get() == MAGIC && header.has_known_version()).then(|| Claim {
        version: header.version.get(),
        kind: header.kind.get(),
        sectors: header.reserved_12[0],
        volume: VolumeId(header.volume),
        at: BlockNo(header.block.get()),
    })
}

/// A block seen as its header and whatever follows.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct AnyBlock {
    header: Header,
    rest: [u8; BLOCK_BYTES - HEADER_BYTES],
}

/// A whole block whose header and checksum were verified.
pub(crate) type VerifiedBytes<'a> = &'a [u8; BLOCK_BYTES];

/// The part of a block that the checksum covers.
pub(super) const fn covered(block: &[u8; BLOCK_BYTES]) -> &[u8] {
    block.split_at(CHECKSUM_BYTES).1
}

/// Verifies the header and the checksum of a block.
///
/// The checks are ordered to report the likeliest cause: a foreign block, a newer format, corruption, and
/// last an intact block in the wrong place.
pub(crate) fn verify<'a>(
    bytes: &'a [u8],
    at: BlockNo,
    kind: Kind,
    volume: Option<&VolumeId>,
    checksum: Checksum,
) -> Result<VerifiedBytes<'a>, BlockError> {
    verify_summed(bytes, at, kind, volume, checksum, None)
}

/// Like [`verify`], but uses the `known` checksum if the caller has computed it.
pub(super) fn verify_summed<'a>(
    bytes: &'a [u8],
    at: BlockNo,
    kind: Kind,
    volume: Option<&VolumeId>,
    checksum: Checksum,
    known: Option<u32>,
) -> Result<VerifiedBytes<'a>, BlockError> {
    let Ok(block) = <&[u8; BLOCK_BYTES]>::try_from(bytes) else {
        return Err(BlockError::Length { found: bytes.len() });
    };

    let AnyBlock { header, .. } = transmute_ref!(block);
    if header.magic.get() != MAGIC {
        return Err(BlockError::Magic {
            found: header.magic.get(),
        });
    }
    if !header.has_known_version() {
        return Err(BlockError::Version {
            found: header.version.get(),
        });
    }

    let computed = known.unwrap_or_else(|| checksum(covered(block)));
    if header.crc.get() != computed {
        return Err(BlockError::Checksum {
            found: header.crc.get(),
            computed,
        });
    }

    if header.kind.get() != kind as u16 {
        return Err(BlockError::Kind {
            found: header.kind.get(),
            expected: kind,
        });
    }
    if volume.is_some_and(|volume| volume.0 != header.volume) {
        return Err(BlockError::Volume {
            found: VolumeId(header.volume),
        });
    }
    if header.block.get() != at.0 {
        return Err(BlockError::Misplaced {
            found: BlockNo(header.block.get()),
            expected: at,
        });
    }

    zero_array(Field::Reserved12, &header.reserved_12)?;
    zero_array(Field::Reserved40, &header.reserved_40)?;
    Ok(block)
}

/// Zeroes the buffer of one block, so that its reserved bytes are zero.
///
/// # Panics
/// If `block` is not one whole block long.
pub(crate) fn begin(block: &mut [u8]) -> &mut [u8; BLOCK_BYTES] {
    let bytes = block.len();
    let Ok(block) = <&mut [u8; BLOCK_BYTES]>::try_from(block) else {
        panic!("a buffer of {bytes} bytes is no block");
    };
    block.fill(0);
    block
}

/// Adds the header and the checksum to a block whose other fields are written.
pub(crate) fn finish(
    block: &mut [u8; BLOCK_BYTES],
    kind: Kind,
    at: BlockNo,
    volume: VolumeId,
    checksum: Checksum,
) {
    finish_padded(block, kind, at, volume, checksum, Zeros::NONE);
}

/// Like [`finish`], for a block that ends with these zeros.
pub(super) fn finish_padded(
    block: &mut [u8; BLOCK_BYTES],
    kind: Kind,
    at: BlockNo,
    volume: VolumeId,
    checksum: Checksum,
    zeros: Zeros,
) {
    let AnyBlock { header, .. } = transmute_mut!(&mut *block);
    header.magic = MAGIC.into();
    // Only the superblock's encoder sets a version itself.
    header.version = header.version.get().max(VERSION).into();
    header.kind = (kind as u16).into();
    header.volume = volume.0;
    header.block = at.0.into();

    // Only the bytes before the trailing zeros are read. `behind` extends their checksum over the zeros.
    let crc = zeros.behind(checksum(&block[CHECKSUM_BYTES..BLOCK_BYTES - zeros.bytes()]));
    block[..CHECKSUM_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Gives a finished block the version of this format.
pub(super) fn set_version(block: &mut [u8], format: VolumeFormat, checksum: Checksum) {
    let Ok(AnyBlock { header, .. }) = AnyBlock::mut_from_bytes(block) else {
        return;
    };
    if header.version.get() != format.version() {
        header.version = format.version().into();
        let crc = checksum(&block[CHECKSUM_BYTES..]);
        block[..CHECKSUM_BYTES].copy_from_slice(&crc.to_le_bytes());
    }
}

/// The kind that a block of a known format version claims to have. Nothing is verified.
pub(crate) fn claimed_kind(block: &[u8; BLOCK_BYTES]) -> Option<u16> {
    claim(block).map(|claim| claim.kind)
}

/// The volume of a verified block.
pub(super) fn volume_of(block: VerifiedBytes<'_>) -> VolumeId {
    let AnyBlock { header, .. } = transmute_ref!(block);
    VolumeId(header.volume)
}

/// Whether the header names this kind, in the version of this release. Nothing is verified.
#[cfg(feature = "store")]
pub(crate) fn has_kind(block: &[u8; BLOCK_BYTES], kind: Kind) -> bool {
    let AnyBlock { header, .. } = transmute_ref!(block);
    (header.version.get(), header.kind.get()) == (VERSION, kind as u16)
}

/// Whether these bytes are an intact block, of any kind, that belongs at this position of this volume.
pub fn is_whole(bytes: &[u8], at: BlockNo, volume: &VolumeId, checksum: Checksum) -> bool {
    AnyBlock::ref_from_bytes(bytes).is_ok_and(|AnyBlock { header, .. }| {
        (header.magic.get(), header.volume, header.block.get()) == (MAGIC, volume.0, at.0)
            && header.crc.get() == checksum(&bytes[CHECKSUM_BYTES..])
    })
}

/// Whether the first block of `bytes` names this volume. Nothing is verified.
pub fn names_volume(bytes: &[u8], volume: &VolumeId) -> bool {
    Header::ref_from_prefix(bytes).is_ok_and(|(header, _)| header.volume == volume.0)
}

/// The format version and the volume of an intact block. Every version keeps these fields in place.
pub fn intact_header(bytes: &[u8], at: BlockNo, checksum: Checksum) -> Option<(u16, VolumeId)> {
    let header = Header::ref_from_prefix(bytes).ok()?.0;
    let volume = VolumeId(header.volume);
    is_whole(bytes, at, &volume, checksum).then_some((header.version.get(), volume))
}

/// Returns the volume that a superblock belongs to. Only the header and the checksum are verified.
///
/// # Errors
/// The first fault found in the header or the checksum.
pub fn identify(bytes: &[u8], at: BlockNo, checksum: Checksum) -> Result<VolumeId, BlockError> {
    verify(bytes, at, Kind::Super, None, checksum).map(volume_of)
}
