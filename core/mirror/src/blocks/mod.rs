//! The disk format of the mirror's metadata, shared by the running mirror and the offline tools.
//!
//! A *label* identifies a replica or a witness. The witness also holds each host's status record
//! ([`StatusRecord`]), and the *slots* in which a host claims the right to run standalone.
//! `docs/internals/two-copies.md` has the byte layout.

mod bitmap;
mod history;
#[cfg(test)]
mod tests;
mod undo;

use core::net::{IpAddr, Ipv6Addr, SocketAddr};
use core::num::NonZeroU64;
use core::ops::Range;

use ostrakon_core::bounds::{BLOCK_BYTES, DEVICE_BLOCKS_LIMIT};
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::platform::checksum::Checksum;
use ostrakon_core::store::{Block, SeatHolder, SeatNumber};
use ostrakon_core::{BlockNo, Geometry, HostId, VolumeId};

pub use self::bitmap::BITMAP;
pub(crate) use self::bitmap::Bitmap;
pub use self::history::{ReplicaHistories, SeatHistories, WitnessView, history_blocks, seat_history_block};
pub use self::undo::{UNDO_HEADER, UndoHeader};

use crate::rules::{Head, PairId, Rank, Slot, Standing, WitnessId, checked_counter};

/// The two copies of the label. They sit where a plain volume has its superblocks, so releases without
/// mirroring refuse the device.
pub const LABELS: [BlockNo; 2] = SUPER_COPIES;

/// The number of claim slots per seat.
pub const SLOTS: u64 = 64;

/// The client limit. Each host keeps the client table in memory, and it must fit on a 4 MiB witness.
pub const CLIENTS_MAX: u32 = 8_192;

/// The offset of the claim slots in a witness's store area. Only the store's label precedes them.
const SLOTS_FROM: u64 = 64;

const MAGIC: [u8; 4] = *b"OSTR";

/// A volume has version 1.
const VERSION: u16 = 2;

/// The version of the bitmap, the undo file, and the label's fields for them. Release 0.5.0 ignores
/// those fields and rewrites them as zeros, which invalidates the other two.
const RESYNC_VERSION: u16 = 3;

/// The first of the label's fields for the bitmap and the undo file has `RESYNC_VERSION` in its low
/// byte, then these flags, then the undo file's id.
const DIVERGED_FLAG: u64 = 1 << 8;
const HISTORIES_FLAG: u64 = 1 << 9;
const CONFIRMED_FLAG: u64 = 1 << 10;
const UNDO_ID_SHIFT: u32 = 16;

/// The version of the history blocks. A label or status record names them in a field that releases before
/// 0.8.0 ignore and rewrite as zero, which invalidates them.
const HISTORY_VERSION: u16 = 4;

/// The version of an undo file's header that states the file's length.
const UNDO_LENGTH_VERSION: u16 = 5;

/// The offset of the volume's id in a header.
const VOLUME_FROM: usize = 16;

/// The offset of the mirror's id in a header.
const MIRROR_FROM: usize = 40;

/// Identifies a write-intent bitmap.
pub type BitmapId = NonZeroU64;

/// Identifies an undo file. It has 48 bits.
pub type UndoId = NonZeroU64;

pub(crate) fn undo_id(random: NonZeroU64) -> UndoId {
    UndoId::new(random.get() >> UNDO_ID_SHIFT).unwrap_or(UndoId::MIN)
}

/// The fields of each block are numbers of 8 bytes, and fit into its first sector.
const FIELDS: usize = 13;
const HEADER_BYTES: usize = 64;

type Fields = [u64; FIELDS];

#[derive(Clone, Copy)]
#[repr(u16)]
enum Kind {
    ReplicaLabel = 1,
    WitnessLabel = 2,
    StatusRecord = 3,
    Slot = 4,
    Bitmap = 5,
    UndoHeader = 6,
    UndoEmpty = 7,
    ReplicaHistories = 8,
    SeatHistories = 9,
}

impl Kind {
    const fn version(self) -> u16 {
        match self {
            Self::ReplicaLabel | Self::WitnessLabel | Self::StatusRecord | Self::Slot => VERSION,
            Self::Bitmap | Self::UndoHeader | Self::UndoEmpty => RESYNC_VERSION,
            Self::ReplicaHistories | Self::SeatHistories => HISTORY_VERSION,
        }
    }
}

fn fields_of(bytes: &[u8]) -> Option<Fields> {
    let words = bytes.get(HEADER_BYTES..)?.as_chunks().0.first_chunk::<FIELDS>()?;
    Some(words.map(u64::from_le_bytes))
}

pub(crate) const fn blocks_in(bytes: &[u8]) -> u32 {
    (bytes.len() / BLOCK_BYTES) as u32
}

/// The bytes of the block with this index.
pub(crate) fn nth_block(bytes: &[u8], index: usize) -> &[u8] {
    &bytes[index * BLOCK_BYTES..][..BLOCK_BYTES]
}

/// Maps a volume block to its location on a replica or witness. Only the superblocks move, by one block.
#[doc(alias = "physical block")]
pub fn place(block: BlockNo) -> BlockNo {
    BlockNo(block.0 + u64::from(SUPER_COPIES.contains(&block)))
}

/// The election blocks, including the superblocks and the client table, as volume block numbers.
pub fn election(geometry: &Geometry) -> impl Iterator<Item = BlockNo> + use<> {
    let rest = (geometry.doorbell.0..geometry.reserved.0).map(BlockNo);
    SUPER_COPIES.into_iter().chain(rest)
}

/// The replicated blocks, excluding those that online growth has added.
pub fn store(geometry: &Geometry) -> Range<u64> {
    geometry.reserved.0..geometry.total_blocks()
}

/// The block of a seat's status record. One read covers the witness's first label and both records.
pub const fn status_record_block(seat: SeatNumber) -> BlockNo {
    BlockNo(LABELS[0].0 + 2 + seat.index())
}

/// One of the [`SLOTS`] of a seat.
pub const fn slot_block(geometry: &Geometry, seat: SeatNumber, slot: u64) -> BlockNo {
    BlockNo(geometry.reserved.0 + SLOTS_FROM + seat.index() * SLOTS + slot)
}

/// The size of a witness in blocks.
pub const fn witness_blocks(geometry: &Geometry) -> u64 {
    slot_block(geometry, SeatNumber::Two, SLOTS).0
}

/// The seat of the peer.
pub const fn other(seat: SeatNumber) -> SeatNumber {
    SeatNumber::ALL[1 - seat.index() as usize]
}

/// The fixed seat holder in the store's epoch records. It stands for whichever host has that seat's replica.
pub fn holder(seat: SeatNumber) -> SeatHolder {
    SeatHolder::new(HostId(seat.index() + 1), ([0, 0, 0, 0], 1).into())
}

/// Identifies a mirror: two replicas and their witness. Each conversion of a volume creates a new identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The volume.
    pub volume: VolumeId,
    /// The random mirror id.
    pub mirror: [u8; 16],
}

/// The replica label. The default describes a blank replica.
#[doc(alias = "replica label")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CopyLabel {
    /// Of two valid labels, the one with the higher sequence number wins.
    pub seq: u64,
    /// `None` until a voter has used the replica.
    pub seat: Option<SeatNumber>,
    /// The replication state.
    pub head: Head,
    /// Whether the blocks form a point-in-time image. A resync mixes old and new ones.
    pub is_consistent: bool,
    /// Where the other host listened last.
    pub peer: Option<SocketAddr>,
    /// The bitmap that has marked all writes. Whoever writes without marking clears this first (C11).
    pub bitmap: Option<BitmapId>,
    /// The undo file that makes mixed blocks consistent again (C12).
    pub undo: Option<UndoId>,
    /// Split brain was detected, and the operator has not chosen a replica yet (C14).
    pub has_diverged: bool,
    /// The replica's size in blocks after online growth, or 0 if it has the size in the superblock (C15).
    pub extent: u64,
    /// Whether the [`history_blocks`] of this sequence number are valid. They decide whether a resync may
    /// overwrite this replica (C10).
    pub names_histories: bool,
    /// The operator has confirmed the next start of this standalone replica (C19). A voter of any release
    /// clears this with its first label.
    pub is_confirmed: bool,
}

impl CopyLabel {
    /// The label of a new mirror's first replica, which starts standalone.
    pub fn first(witness: WitnessId) -> Self {
        let header = Head {
            standing: Standing::Alone,
            witness: Some(witness),
            ..Head::default()
        };
        Self {
            seq: 1,
            head: header,
            is_consistent: true,
            ..Self::default()
        }
    }
}

/// A label says whether its device is a replica or a witness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Label {
    /// A replica.
    Copy(CopyLabel),
    /// A witness. It has no id until it is fully formatted.
    Witness(Option<WitnessId>),
}

/// A host's status record on the witness, for its peer to read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct StatusRecord {
    /// Begins at a random number, and grows with each write of a voter. An offline command writes 0.
    pub stamp: u64,
    /// Where the host listens for its peer.
    pub addr: SocketAddr,
    /// The rank of its replica. `None` if that is out of date or unusable.
    pub own: Option<Rank>,
    /// The highest rank that the host has seen.
    pub newest: Rank,
    /// Whether its [`seat_history_block`] is valid. The histories there decide whether a resync may overwrite
    /// a replica (C10).
    pub names_histories: bool,
}

/// Encodes and decodes the blocks of one mirror.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    /// The mirror.
    pub identity: Identity,
    /// The platform's CRC-32C.
    pub checksum: Checksum,
}

/// Decodes a device's two [`LABELS`], and returns the mirror's identity and the newest valid label.
pub fn identify(labels: [&[u8]; 2], checksum: Checksum) -> Option<(Identity, Label)> {
    let found = LABELS.into_iter().zip(labels).filter_map(|(at, bytes)| {
        let identity = Identity {
            volume: VolumeId(*bytes.get(VOLUME_FROM..)?.first_chunk()?),
            mirror: *bytes.get(MIRROR_FROM..)?.first_chunk()?,
        };
        Some((identity, Codec { identity, checksum }.read_label(at, bytes)?))
    });

    // A crash between the writes of the two copies leaves them different. The higher sequence number wins.
    found.min_by_key(|(_, label)| match label {
        Label::Copy(replica) => u64::MAX - replica.seq,
        Label::Witness(_) => 0,
    })
}

impl Codec {
    fn write(&self, kind: Kind, at: BlockNo, fields: &[u64]) -> Block {
        self.write_version(kind, kind.version(), at, fields)
    }

    fn write_version(&self, kind: Kind, version: u16, at: BlockNo, fields: &[u64]) -> Block {
        let mut block = [0; BLOCK_BYTES];
        let version = version.to_le_bytes();
        let kind = (kind as u16).to_le_bytes();
        let volume = self.identity.volume.0;
        let mirror = self.identity.mirror;
        let header = [
            &MAGIC[..],
            &version,
            &kind,
            &[0; 4],
            &volume,
            &at.0.to_le_bytes(),
            &mirror,
        ]
        .concat();

        // The first four bytes are left for the checksum.
        block[4..][..header.len()].copy_from_slice(&header);
        for (bytes, field) in block[HEADER_BYTES..].chunks_mut(8).zip(fields) {
            bytes.copy_from_slice(&field.to_le_bytes());
        }
        self.with_checksum(block)
    }

    fn with_checksum(&self, mut block: Block) -> Block {
        let sum = (self.checksum)(&block[4..]);
        block[..4].copy_from_slice(&sum.to_le_bytes());
        block
    }

    /// Validates a block by encoding its fields again and comparing all bytes.
    fn read(&self, kind: Kind, at: BlockNo, bytes: &[u8]) -> Option<Fields> {
        let fields = fields_of(bytes)?;
        (self.write(kind, at, &fields) == bytes).then_some(fields)
    }

    /// Encodes one of the two [`LABELS`].
    pub fn label(&self, at: BlockNo, label: &Label) -> Block {
        match *label {
            Label::Witness(id) => self.write(Kind::WitnessLabel, at, &[encode_id(id)]),
            Label::Copy(CopyLabel {
                seq,
                seat,
                head: header,
                is_consistent,
                peer,
                bitmap,
                undo,
                has_diverged,
                extent,
                names_histories,
                is_confirmed,
            }) => {
                let flags = u64::from(has_diverged) * DIVERGED_FLAG
                    + u64::from(names_histories) * HISTORIES_FLAG
                    + u64::from(is_confirmed) * CONFIRMED_FLAG;
                let resync_state = u64::from(RESYNC_VERSION) | flags | encode_id(undo) << UNDO_ID_SHIFT;

                let seat = seat.map_or(0, |seat| seat.index() + 1);
                let replica_state = header.standing as u64;
                let pair = encode_id(header.pair);
                let witness = encode_id(header.witness);
                let fields = [
                    seq,
                    seat,
                    replica_state,
                    header.epoch,
                    pair,
                    witness,
                    is_consistent.into(),
                ];
                self.write(
                    Kind::ReplicaLabel,
                    at,
                    &[
                        &fields[..],
                        &encode_addr(peer),
                        &[resync_state, encode_id(bitmap), extent],
                    ]
                    .concat(),
                )
            }
        }
    }

    /// `None` unless this is a label of this mirror.
    pub fn read_label(&self, at: BlockNo, bytes: &[u8]) -> Option<Label> {
        if let Some([id, ..]) = self.read(Kind::WitnessLabel, at, bytes) {
            return Some(Label::Witness(WitnessId::new(id)));
        }

        let [
            seq,
            seat,
            replica_state,
            epoch,
            pair,
            witness,
            is_consistent,
            port,
            ip_high,
            ip_low,
            resync_state,
            bitmap,
            extent,
        ] = self.read(Kind::ReplicaLabel, at, bytes)?;
        if extent > DEVICE_BLOCKS_LIMIT {
            return None;
        }

        // An older release leaves these fields zero, and then none of them counts.
        let is_known_version = u16::from(resync_state as u8) == RESYNC_VERSION;
        Some(Label::Copy(CopyLabel {
            seq: checked_counter(seq)?,
            seat: choose(seat, [None, Some(SeatNumber::One), Some(SeatNumber::Two)])?,
            head: Head {
                standing: choose(
                    replica_state,
                    [Standing::Behind, Standing::Paired, Standing::Alone],
                )?,
                epoch: checked_counter(epoch)?,
                pair: PairId::new(pair),
                witness: WitnessId::new(witness),
            },
            is_consistent: choose(is_consistent, [false, true])?,
            peer: decode_addr([port, ip_high, ip_low]),
            bitmap: if is_known_version {
                BitmapId::new(bitmap)
            } else {
                None
            },
            undo: if is_known_version {
                UndoId::new(resync_state >> UNDO_ID_SHIFT)
            } else {
                None
            },
            has_diverged: is_known_version && resync_state & DIVERGED_FLAG != 0,
            extent,
            names_histories: is_known_version && resync_state & HISTORIES_FLAG != 0,
            is_confirmed: is_known_version && resync_state & CONFIRMED_FLAG != 0,
        }))
    }

    /// Encodes a seat's status record.
    pub fn status_record(&self, seat: SeatNumber, record: &StatusRecord) -> Block {
        let own = encode_rank(record.own);
        let newest = encode_rank(Some(record.newest));
        let version = u64::from(record.names_histories) * u64::from(HISTORY_VERSION);
        let fields = [
            &[record.stamp][..],
            &own,
            &newest,
            &encode_addr(Some(record.addr)),
            &[version],
        ]
        .concat();
        self.write(Kind::StatusRecord, status_record_block(seat), &fields)
    }

    /// Decodes a seat's status record. `None` if it is invalid.
    pub fn read_status_record(&self, seat: SeatNumber, bytes: &[u8]) -> Option<StatusRecord> {
        let [
            stamp,
            replica_state,
            epoch,
            highest_state,
            highest_epoch,
            port,
            ip_high,
            ip_low,
            version,
            ..,
        ] = self.read(Kind::StatusRecord, status_record_block(seat), bytes)?;
        Some(StatusRecord {
            stamp,
            addr: decode_addr([port, ip_high, ip_low])?,
            own: decode_rank(replica_state, epoch),
            newest: decode_rank(highest_state, highest_epoch)?,
            names_histories: version == u64::from(HISTORY_VERSION),
        })
    }

    /// Encodes a claim slot.
    pub fn slot(&self, at: BlockNo, slot: Slot) -> Block {
        self.write(Kind::Slot, at, &[slot.witness.get(), slot.epoch])
    }

    /// The blocks to write for a new witness, except the election blocks. The labels come last, so that a
    /// crash leaves no witness that looks complete but lacks its claim slots.
    pub fn new_witness(
        &self,
        geometry: Geometry,
        witness: WitnessId,
    ) -> impl Iterator<Item = (BlockNo, Block)> {
        let records = SeatNumber::ALL.map(|seat| (status_record_block(seat), [0; BLOCK_BYTES]));
        let slots = (slot_block(&geometry, SeatNumber::One, 0).0..witness_blocks(&geometry)).map(BlockNo);
        let slots = slots.map(move |at| (at, self.slot(at, Slot { witness, epoch: 0 })));
        let labels = LABELS.map(|at| (at, self.label(at, &Label::Witness(Some(witness)))));
        records.into_iter().chain(slots).chain(labels)
    }

    /// `None` if the slot is not valid.
    pub fn read_slot(&self, at: BlockNo, bytes: &[u8]) -> Option<Slot> {
        let [witness, epoch, ..] = self.read(Kind::Slot, at, bytes)?;
        Some(Slot {
            witness: WitnessId::new(witness)?,
            epoch,
        })
    }
}

fn encode_id(id: Option<PairId>) -> u64 {
    id.map_or(0, PairId::get)
}

/// Decodes a field that stores an index into `from`. `None` if it is out of range.
fn choose<T: Copy, const N: usize>(index: u64, from: [T; N]) -> Option<T> {
    from.get(usize::try_from(index).ok()?).copied()
}

fn encode_rank(rank: Option<Rank>) -> [u64; 2] {
    // The first word is the replica state: 0 for no rank, 1 for paired and 2 for standalone.
    rank.map_or([0; 2], |rank| [1 + u64::from(rank.is_alone), rank.epoch])
}

fn decode_rank(replica_state: u64, epoch: u64) -> Option<Rank> {
    Some(Rank {
        epoch: checked_counter(epoch)?,
        is_alone: choose(replica_state, [None, Some(false), Some(true)])??,
    })
}

/// The address as it would read back from disk.
pub(crate) fn normalize_addr(addr: Option<SocketAddr>) -> Option<SocketAddr> {
    decode_addr(encode_addr(addr))
}

fn encode_addr(addr: Option<SocketAddr>) -> [u64; 3] {
    let Some(addr) = addr else { return [0; 3] };
    let ip = match addr.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    [
        addr.port().into(),
        (ip.to_bits() >> 64) as u64,
        ip.to_bits() as u64,
    ]
}

fn decode_addr([port, high, low]: [u64; 3]) -> Option<SocketAddr> {
    let ip = Ipv6Addr::from_bits(u128::from(high) << 64 | u128::from(low));
    let port = u16::try_from(port).ok().filter(|&port| port > 0)?;
    Some(SocketAddr::new(ip.to_canonical(), port))
}
