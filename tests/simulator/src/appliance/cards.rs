//! Memory declarations, and the cards that may come to a pair from elsewhere.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{ClientRecord, SUPER_COPIES, encode_table_block};
use ostrakon_core::store::tools::Codec;
use ostrakon_core::store::{CallSlot, Frame, Layout, NewStore};
use ostrakon_core::{
    Ballot, BlockNo, BootId, FenceParam, Geometry, HostId, LogEntry, NewVolume, Rid, SuperBlock, Term,
    VolumeId, VolumeKey,
};
use ostrakon_kit::kv::raw::{Parts, Sizes};
use ostrakon_kit::kv::{Error, OpenError};

use super::{BLOCKS, Chassis, Medium, VALUE_BYTES};

/// The size of a card, which fits every declaration of the tests.
pub const CARD_BYTES: usize = 4 << 20;

/// A host that no board can fence.
pub(super) const FOREIGN_FENCE_PARAM: FenceParam = FenceParam([9; _]);

/// The offsets of the format version in any block, and of the store's format in its label.
const VERSION_AT: usize = 8;
const STORE_FORMAT_AT: usize = 64;

/// The offset of the superblock's flags.
const FLAGS_AT: usize = 138;

/// The parameters of `kv::memory!`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct Declaration {
    pub volume_bytes: u64,
    pub value_bytes: usize,
    pub watches: usize,
}

impl Declaration {
    /// What a board declares unless a test changes it.
    pub const DEFAULT: Self = Self {
        volume_bytes: BLOCKS * BLOCK_BYTES as u64,
        value_bytes: VALUE_BYTES,
        watches: 1,
    };

    /// Resizes the default memory at run time, as the C interface does.
    pub(super) fn resize(self, default: Parts) -> Parts {
        if self == Self::DEFAULT {
            return default;
        }
        let sizes = Sizes::declared(self.volume_bytes, self.value_bytes, self.watches);
        Parts {
            sizes,
            frames: vec![Frame::EMPTY; sizes.pages].leak(),
            calls: vec![CallSlot::EMPTY; sizes.calls].leak(),
            bytes: vec![0; sizes.bytes].leak(),
            ..default
        }
    }
}

/// A card that a pair with the default declaration cannot serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum ForeignCard {
    ManyClients,
    LongRequests,
    Electors,
    NoStore,
    LostLabels,
    NoFence,
    Replica,
    QuorumOfThree,
    /// The volume is larger than the card.
    Truncated,
    /// Its last leader was a host that this pair cannot fence.
    StrangeLeader,
    NewerVolume,
    /// The same with one corrupt superblock.
    TornNewerVolume,
    /// It also has too many clients.
    NewerStore,
    /// Its superblocks have an unknown flag.
    NewerFlag,
    /// Only its labels have a newer header.
    NewerLabels,
    /// An offline layout change was interrupted.
    ClosedLabels,
}

impl ForeignCard {
    /// Each kind, with the error of a read.
    pub const ALL: [(Self, Error); 16] = [
        (Self::ManyClients, Error::VolumeMismatch),
        (Self::LongRequests, Error::VolumeMismatch),
        (Self::Electors, Error::VolumeMismatch),
        (Self::NoStore, Error::VolumeMismatch),
        (Self::LostLabels, Error::Damaged),
        (Self::NoFence, Error::VolumeMismatch),
        (Self::Replica, Error::Volume(OpenError::Version(2))),
        (Self::QuorumOfThree, Error::VolumeMismatch),
        (Self::Truncated, Error::VolumeMismatch),
        (Self::StrangeLeader, Error::Unavailable),
        (Self::NewerVolume, Error::Volume(OpenError::Version(2))),
        (Self::TornNewerVolume, Error::Volume(OpenError::Corrupt)),
        (Self::NewerStore, Error::StoreFormat(5)),
        (Self::NewerFlag, Error::Volume(OpenError::Corrupt)),
        (Self::NewerLabels, Error::Volume(OpenError::Version(2))),
        (Self::ClosedLabels, Error::Damaged),
    ];

    /// The error of a reformat, if the card must not be erased.
    pub const fn protection(self) -> Option<Error> {
        match self {
            Self::NewerVolume | Self::TornNewerVolume | Self::NewerLabels => {
                Some(Error::Volume(OpenError::Version(2)))
            }
            Self::NewerStore => Some(Error::StoreFormat(5)),
            Self::NewerFlag => Some(Error::Volume(OpenError::Version(1))),
            Self::ClosedLabels => Some(Error::Damaged),
            _ => None,
        }
    }

    /// The offset from which a pair must leave a protected card unchanged.
    pub fn protected_from(self) -> usize {
        match self {
            // The pair mounts this volume, and holds elections on it.
            Self::ClosedLabels => self.format().1.geometry.reserved.0 as usize * BLOCK_BYTES,
            _ => 0,
        }
    }

    /// The content of such a card.
    pub fn image(self) -> Vec<u8> {
        let (mut card, mut state) = self.format();
        let labels = Codec::LABELS.map(|index| state.geometry.reserved.0 + index);
        for at in SUPER_COPIES {
            match self {
                Self::Replica => {
                    state.encode(at, crc32c::crc32c, card.block(at.0 + 1));
                    patch(card.block(at.0), VERSION_AT, 2);
                }
                Self::TornNewerVolume if at == SUPER_COPIES[0] => card.block(at.0).fill(0),
                Self::NewerVolume | Self::TornNewerVolume => patch(card.block(at.0), VERSION_AT, 2),
                Self::NewerFlag => patch(card.block(at.0), FLAGS_AT, 2),
                Self::StrangeLeader => {
                    let leader = foreign_node();
                    state.server = Some(leader.ballot);
                    state.encode_led(Some(&(&leader).into()), at, crc32c::crc32c, card.block(at.0));
                }
                _ => {}
            }
        }
        for at in labels {
            match self {
                Self::NewerLabels => patch(card.block(at), VERSION_AT, 2),
                Self::ClosedLabels => {
                    let index = at - state.geometry.reserved.0;
                    if let Some((codec, _)) = Codec::of_label(&state, crc32c::crc32c, card.block(at), index) {
                        card.block(at).copy_from_slice(&codec.label(index, true).1);
                    }
                }
                Self::LostLabels => card.block(at).fill(0),
                Self::NewerStore => patch(card.block(at), STORE_FORMAT_AT, 5),
                _ => {}
            }
        }
        card.bytes
    }

    fn format(self) -> (Medium, SuperBlock) {
        let clients: u32 = match self {
            Self::ManyClients | Self::NewerStore => 64,
            Self::Electors => 0,
            _ => 8,
        };
        let mut geometry = Geometry::plan(BLOCKS, clients).expect("the volume fits");
        let request_bytes: usize = if self == Self::LongRequests { 4_000 } else { 0 };
        let mut layout = Layout::plan_for(geometry.reserved_blocks - Layout::SEAT_BLOCKS, request_bytes)
            .expect("the store fits");
        match self {
            Self::NoFence | Self::Replica => {
                (geometry, layout) = (geometry.with_seats(), layout.with_seats());
            }
            Self::Truncated => geometry.reserved_blocks *= 100,
            _ => {}
        }
        let quorum: u16 = if self == Self::QuorumOfThree { 3 } else { 1 };
        let state = SuperBlock::of_new_volume(VolumeId([7; _]), VolumeKey([8; _]), quorum, geometry);
        let mut card = Medium::default();
        card.bytes = vec![0; CARD_BYTES];
        let mut write = |at: BlockNo, block: &[u8]| -> Result<(), std::convert::Infallible> {
            card.block(at.0).copy_from_slice(block);
            Ok(())
        };
        if !matches!(self, Self::Electors | Self::NoStore) {
            let Ok(()) = NewStore::new(&state, layout, crc32c::crc32c).lay_out(&mut [0; _], &mut write);
        }
        let Ok(()) = NewVolume { state }.lay_out(crc32c::crc32c, &mut [0; BLOCK_BYTES], write);
        (card, state)
    }
}

fn foreign_node() -> LogEntry {
    LogEntry {
        ballot: Ballot {
            term: Term(1),
            rid: Rid::new(9).expect("not zero"),
        },
        host: HostId(9),
        boot: BootId([9; _]),
        addr: ([10, 0, 0, 9], 7000).into(),
        quiet_ms: 0,
        fence_confirmed: false,
        fence_param: FOREIGN_FENCE_PARAM,
    }
}

/// Changes one byte of a block, and corrects its checksum.
fn patch(block: &mut [u8], at: usize, byte: u8) {
    block[at] = byte;
    let sum = crc32c::crc32c(&block[4..]);
    block[..4].copy_from_slice(&sum.to_le_bytes());
}

impl Chassis {
    /// Replaces the card. Unflushed and late writes leave with the old one.
    pub fn insert_card(&mut self, image: &[u8]) {
        self.disk.flush();
        self.disk.late.clear();
        self.disk.unreadable.clear();
        image.clone_into(&mut self.disk.bytes);
        (self.volume, self.erasable_volume) = (self.disk.volume(), None);
    }

    /// Writes the client table as a leader does that has admitted a third node.
    pub fn add_foreign_client(&mut self) {
        let at = SUPER_COPIES[0];
        let state = SuperBlock::decode(self.disk.block(at.0), at, None, crc32c::crc32c).expect("a volume");
        let node = foreign_node();
        let at = state.geometry.clients;
        let client = ClientRecord {
            rid: node.ballot.rid,
            barrier: state.unmount_barrier,
            voter: false,
            evicted: false,
            host: node.host,
            boot: node.boot,
            addr: None,
            fingerprint: state.server_fingerprint,
        };
        encode_table_block(
            1_000,
            [Some(client)].into_iter(),
            at,
            state.volume,
            crc32c::crc32c,
            self.disk.block(at.0),
        );
    }

    /// Allows a reformat to erase the present volume.
    pub fn allow_reformat(&mut self) {
        (self.volume, self.erasable_volume) = (None, self.disk.volume());
    }
}
