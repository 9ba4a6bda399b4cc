//! The on-disk format of the client table: the cluster's membership, with one record per admitted node.
//! The leader writes it before it acknowledges a join or a leave, and its successor loads it. Each block
//! has two copies.

use core::mem::offset_of;
use core::net::SocketAddr;

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute_mut, transmute_ref};

use super::field::{self, AddrBytes, BadField, zero};
use super::header::{self, HEADER_BYTES, Header};
use super::ids::{BlockNo, BootId, Fingerprint, HostId, Rid, VolumeId};
use super::{BlockError, Field, Kind};
use crate::base::checksum::Checksum;
use crate::bounds::BLOCK_BYTES;

/// Bytes between the header and the first record, chosen so that the records fill the block.
const TABLE_HEAD_BYTES: usize = 36;

/// Records in one block of the table.
pub const CLIENTS_PER_BLOCK: usize =
    (BLOCK_BYTES - HEADER_BYTES - TABLE_HEAD_BYTES) / size_of::<RecordBytes>();

/// One mounted client.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ClientRecord {
    /// The client.
    pub rid: Rid,
    /// The superblock's *unmount barrier* when the client mounted. The leader raises that counter to release
    /// the last nodes together, so a higher barrier in the superblock deletes the record.
    pub barrier: u64,
    /// Takes part in elections.
    pub voter: bool,
    /// The client did not reconnect in time. An evicted voter keeps its voter slot until it is known to
    /// write no more.
    pub evicted: bool,
    /// The client's machine.
    pub host: HostId,
    /// The boot of its machine.
    pub boot: BootId,
    /// Where a voter would serve.
    pub addr: Option<SocketAddr>,
    /// Fingerprint of the client's public key. Only the node that has that key is this client.
    pub fingerprint: Fingerprint,
}

const FLAG_VOTER: u32 = 1;
const FLAG_EVICTED: u32 = 2;
const FLAGS_KNOWN: u32 = FLAG_VOTER | FLAG_EVICTED;

/// A record on the device. A free slot is all zero.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Debug)]
#[repr(C)]
struct RecordBytes {
    rid: U64,
    barrier: U64,
    host: U64,
    boot: [u8; 16],
    addr: AddrBytes,
    flags: U32,
    fingerprint: [u8; 16],
    reserved_84: [u8; 24],
}

const _: () = assert!(size_of::<RecordBytes>() == 108);
const _: () = assert!(offset_of!(RecordBytes, barrier) == 8);
const _: () = assert!(offset_of!(RecordBytes, host) == 16);
const _: () = assert!(offset_of!(RecordBytes, boot) == 24);
const _: () = assert!(offset_of!(RecordBytes, addr) == 40);
const _: () = assert!(offset_of!(RecordBytes, flags) == 64);
const _: () = assert!(offset_of!(RecordBytes, fingerprint) == 68);
const _: () = assert!(offset_of!(RecordBytes, reserved_84) == 84);

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct TableBytes {
    header: Header,
    seq: U64,
    reserved_72: [u8; TABLE_HEAD_BYTES - 8],
    records: [RecordBytes; CLIENTS_PER_BLOCK],
}

const _: () = assert!(size_of::<TableBytes>() == BLOCK_BYTES);
const _: () = assert!(offset_of!(TableBytes, seq) == 64);
const _: () = assert!(offset_of!(TableBytes, reserved_72) == 72);
const _: () = assert!(offset_of!(TableBytes, records) == 100);
const _: () = assert!(CLIENTS_PER_BLOCK == 37);

impl From<&ClientRecord> for RecordBytes {
    fn from(record: &ClientRecord) -> Self {
        let mut flags = 0;
        if record.voter {
            flags |= FLAG_VOTER;
        }
        if record.evicted {
            flags |= FLAG_EVICTED;
        }
        Self {
            rid: record.rid.value().into(),
            barrier: record.barrier.into(),
            host: record.host.0.into(),
            boot: record.boot.0,
            addr: record.addr.into(),
            flags: flags.into(),
            fingerprint: record.fingerprint.0,
            reserved_84: [0; 24],
        }
    }
}

impl RecordBytes {
    fn validate(&self) -> Result<(), BadField> {
        if self.rid.get() == 0 {
            // A deleted record is written as zeros.
            return zero(Field::Record, self.as_bytes());
        }
        zero(Field::RecordReserved84, &self.reserved_84)?;
        field::flags(Field::RecordFlags, self.flags.get().into(), FLAGS_KNOWN.into())?;
        self.addr.validate()
    }

    /// The record, which must have passed [`validate`](Self::validate).
    fn get(&self) -> Option<ClientRecord> {
        let flags = self.flags.get();
        Some(ClientRecord {
            rid: Rid::new(self.rid.get())?,
            barrier: self.barrier.get(),
            voter: flags & FLAG_VOTER != 0,
            evicted: flags & FLAG_EVICTED != 0,
            host: HostId(self.host.get()),
            boot: BootId(self.boot),
            addr: self.addr.get(),
            fingerprint: Fingerprint(self.fingerprint),
        })
    }
}

/// A verified block of the table.
#[derive(Clone, Copy, Debug)]
pub struct TableBlock<'a> {
    /// Grows with each write to either copy of this block. The copy with the higher number is
    /// newer.
    pub seq: u64,
    records: &'a [RecordBytes; CLIENTS_PER_BLOCK],
}

impl<'a> TableBlock<'a> {
    /// Verifies and decodes a copy read at `at`.
    ///
    /// # Errors
    /// The first fault found in the block. Every record is checked.
    pub fn decode(
        bytes: &'a [u8],
        at: BlockNo,
        volume: VolumeId,
        checksum: Checksum,
    ) -> Result<Self, BlockError> {
        let block = header::verify(bytes, at, Kind::Clients, Some(&volume), checksum)?;
        let bytes: &TableBytes = transmute_ref!(block);
        zero(Field::Reserved72, &bytes.reserved_72)?;
        for record in &bytes.records {
            record.validate()?;
        }

        Ok(Self {
            seq: bytes.seq.get(),
            records: &bytes.records,
        })
    }

    /// The record at `index` (below [`CLIENTS_PER_BLOCK`]), or `None` for a free slot.
    pub fn record(&self, index: usize) -> Option<ClientRecord> {
        self.records.get(index)?.get()
    }

    /// Whether the record of this rid says that it was evicted. `None` if the block has no such
    /// record.
    pub(crate) fn is_evicted(&self, rid: Rid) -> Option<bool> {
        let record = self
            .records
            .iter()
            .find(|record| record.rid.get() == rid.value())?;
        Some(record.flags.get() & FLAG_EVICTED != 0)
    }
}

/// Encodes a copy of a table block for block `at`. `records` yields at most [`CLIENTS_PER_BLOCK`] slots
/// in order. The remaining slots are free.
///
/// # Panics
/// If `block` is not exactly one block long, or `records` yields too many slots.
pub fn encode_table_block(
    seq: u64,
    records: impl Iterator<Item = Option<ClientRecord>>,
    at: BlockNo,
    volume: VolumeId,
    checksum: Checksum,
    block: &mut [u8],
) {
    let block = header::begin(block);
    let bytes: &mut TableBytes = transmute_mut!(&mut *block);
    bytes.seq = seq.into();
    for (index, record) in records.enumerate() {
        assert!(index < CLIENTS_PER_BLOCK, "more records than places in a block");
        if let Some(record) = record {
            bytes.records[index] = (&record).into();
        }
    }
    header::finish(block, Kind::Clients, at, volume, checksum);
}
