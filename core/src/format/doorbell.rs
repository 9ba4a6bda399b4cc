//! The on-disk format of the doorbell, a one-block mailbox that the leader polls. A voter that cannot
//! reach the leader *rings* it, by writing the block, to ask for a sign of life. Electors also use it for
//! their heartbeat.

use core::mem::offset_of;

use zerocopy::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute_mut, transmute_ref};

use super::field::{self, check, zero};
use super::header::{self, Header};
use super::ids::{BlockNo, Rid, Term, VolumeId};
use super::{BlockError, Field, Kind};
use crate::base::checksum::Checksum;
use crate::bounds::BLOCK_BYTES;

/// The last write to the leader's mailbox block. A corrupt one is ignored, because voters ring again.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Doorbell {
    /// The voter that rang; `None` on a new volume.
    pub rid: Option<Rid>,
    /// Changes with each write of this rid; 0 if nobody rang. Electors also encode status bits in it.
    pub ring: u64,
    /// The writer's term; 0 if nobody rang.
    pub term: Term,
}

pub(super) const RESERVED_FROM: usize = 88;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct DoorbellBytes {
    header: Header,
    rid: U64,
    ring: U64,
    term: U64,
    reserved_88: [u8; BLOCK_BYTES - RESERVED_FROM],
}

const _: () = assert!(size_of::<DoorbellBytes>() == BLOCK_BYTES);
const _: () = assert!(offset_of!(DoorbellBytes, rid) == 64);
const _: () = assert!(offset_of!(DoorbellBytes, ring) == 72);
const _: () = assert!(offset_of!(DoorbellBytes, term) == 80);
const _: () = assert!(offset_of!(DoorbellBytes, reserved_88) == RESERVED_FROM);

impl Doorbell {
    /// A bell that nobody has rung.
    pub const SILENT: Self = Self {
        rid: None,
        ring: 0,
        term: Term(0),
    };

    /// Writes the bell for block `at` into `block`.
    ///
    /// # Panics
    /// If `block` is not one whole block long.
    pub fn encode(&self, at: BlockNo, volume: VolumeId, checksum: Checksum, block: &mut [u8]) {
        let block = header::begin(block);
        let bytes: &mut DoorbellBytes = transmute_mut!(&mut *block);
        if let Some(rid) = self.rid {
            bytes.rid = rid.value().into();
            bytes.ring = self.ring.into();
            bytes.term = self.term.0.into();
        }
        header::finish(block, Kind::Doorbell, at, volume, checksum);
    }

    /// Verifies and decodes the doorbell read at `at`.
    ///
    /// # Errors
    /// The first fault found in the block.
    pub fn decode(
        bytes: &[u8],
        at: BlockNo,
        volume: VolumeId,
        checksum: Checksum,
    ) -> Result<Self, BlockError> {
        let block = header::verify(bytes, at, Kind::Doorbell, Some(&volume), checksum)?;
        let bytes: &DoorbellBytes = transmute_ref!(block);
        zero(Field::Reserved88, &bytes.reserved_88)?;

        let bell = Self {
            rid: Rid::new(bytes.rid.get()),
            ring: bytes.ring.get(),
            term: field::term(Field::Term, bytes.term)?,
        };
        if bell.rid.is_none() {
            check(bell.ring == 0, Field::Ring, bell.ring)?;
            check(bell.term == Term(0), Field::Term, bell.term.0)?;
        }
        Ok(bell)
    }
}
