//! The volume's layout: where the quorum region, doorbell, client table and store are. It is planned at
//! format time, and stored in the superblock, whose two copies have fixed positions.

use core::mem::offset_of;

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::field::{BadField, check, zero};
use super::{CLIENTS_PER_BLOCK, Field, SHORT_VERSION, VERSION};
use crate::bounds::{
    CLIENTS_LIMIT, DEVICE_BLOCKS_LIMIT, PAIR_REGION_BLOCKS, PAIR_VOTERS_MAX, REGION_BLOCKS, VOTERS_MAX,
    seal_blocks,
};
use crate::format::ids::BlockNo;

/// Copies of the superblock.
pub const SUPER_COPIES: [BlockNo; 2] = [BlockNo(16), BlockNo(32)];

/// Where `plan` puts the quorum region: at 256 KiB, well after both superblock copies.
const REGION_FIRST: u64 = 64;

const _: () = assert!(REGION_FIRST > SUPER_COPIES[1].0 && SUPER_COPIES[1].0 > SUPER_COPIES[0].0);

/// A volume's format version, and its limit on voters.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum VolumeFormat {
    /// Version 1, which every release opens. It has 16 voters, and blocks are written whole.
    Original,
    /// Version 5, in which a block may state its length. It has 16 voters.
    Short,
    /// Version 5 with 4 voters, and so with a smaller quorum region and a faster election.
    Pair,
}

impl VolumeFormat {
    /// The version in the superblock.
    pub const fn version(self) -> u16 {
        match self {
            Self::Original => VERSION,
            Self::Short | Self::Pair => SHORT_VERSION,
        }
    }

    /// P: the most voters that may take part in an election at once (A5).
    pub const fn voters_max(self) -> usize {
        match self {
            Self::Original | Self::Short => VOTERS_MAX,
            Self::Pair => PAIR_VOTERS_MAX,
        }
    }

    /// N: the blocks that must carry a ballot before it is sealed (R4).
    pub const fn seal_blocks(self) -> usize {
        seal_blocks(self.voters_max())
    }

    /// Q: the blocks of the quorum region.
    pub const fn region_blocks(self) -> usize {
        match self {
            Self::Original | Self::Short => REGION_BLOCKS,
            Self::Pair => PAIR_REGION_BLOCKS,
        }
    }
}

/// The volume's layout, in blocks. Chosen when the volume is formatted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Geometry {
    /// The version, and the size of the quorum region.
    pub format: VolumeFormat,
    /// First block of the quorum region. Every format leaves space for [`crate::bounds::REGION_BLOCKS`] blocks.
    pub region: BlockNo,
    /// The block that a voter writes to ask whether the leader is alive. On a volume for *electors* (voters
    /// without a network), the next block is a second doorbell.
    pub doorbell: BlockNo,
    /// First block of the client table. Logical block `i` has its copies at `clients + i` and
    /// `clients + clients_blocks + i`.
    pub clients: BlockNo,
    /// Logical blocks of the table (half of what it takes on the device).
    pub clients_blocks: u32,
    /// The table's capacity, in clients.
    pub clients_max: u32,
    /// First block of the reserved area, which holds the store if there is one.
    pub reserved: BlockNo,
    /// Blocks in the reserved area.
    pub reserved_blocks: u64,
}

impl Geometry {
    /// Lays out a volume of `device_blocks` for `clients_max` clients. The rest of the device is reserved
    /// for a store. A volume for no clients is for electors.
    ///
    /// # Errors
    /// The number of blocks needed, if the device is too small.
    ///
    /// # Panics
    /// If `clients_max` is above [`CLIENTS_LIMIT`].
    pub const fn plan(device_blocks: u64, clients_max: u32) -> Result<Self, u64> {
        assert!(
            clients_max <= CLIENTS_LIMIT,
            "more clients than a volume can have"
        );

        let region = REGION_FIRST;
        let doorbell = region + REGION_BLOCKS as u64;
        let clients = doorbell + doorbell_blocks(clients_max);
        let clients_blocks = table_blocks(clients_max);
        let reserved = clients + 2 * clients_blocks as u64;
        if device_blocks < reserved {
            return Err(reserved);
        }

        Ok(Self {
            format: VolumeFormat::Original,
            region: BlockNo(region),
            doorbell: BlockNo(doorbell),
            clients: BlockNo(clients),
            clients_blocks,
            clients_max,
            reserved: BlockNo(reserved),
            reserved_blocks: crate::base::clamp(device_blocks, 0, DEVICE_BLOCKS_LIMIT) - reserved,
        })
    }

    /// The same new volume in another format.
    #[must_use]
    pub const fn in_format(self, format: VolumeFormat) -> Self {
        Self { format, ..self }
    }

    /// Whether the volume has no client table. Only electors use such a volume, and they use no
    /// other.
    pub const fn is_for_electors(&self) -> bool {
        self.clients_max == 0
    }

    /// The same new volume without a fence. Its store must have seats.
    #[cfg(feature = "store")]
    #[must_use]
    pub const fn with_seats(self) -> Self {
        Self {
            doorbell: BlockNo(self.region.0 - 1),
            ..self
        }
    }

    /// Whether the volume has no fence, so that only the holders of its two *seats* (leader slots) may
    /// lead. Its doorbell is just before the region, so builds without seat support reject it.
    pub const fn has_seats(&self) -> bool {
        cfg!(feature = "store") && self.doorbell.0 < self.region.0
    }

    /// The number of doorbells, which follow one another.
    pub const fn doorbells(&self) -> u64 {
        doorbell_blocks(self.clients_max)
    }

    /// Blocks that the volume takes, from the start of the device.
    pub fn total_blocks(&self) -> u64 {
        self.reserved.0.saturating_add(self.reserved_blocks)
    }
}

/// Electors have two doorbells, so that their heartbeat survives one bad block.
const fn doorbell_blocks(clients_max: u32) -> u64 {
    if clients_max == 0 { 2 } else { 1 }
}

/// Logical blocks of a table for this many clients.
const fn table_blocks(clients_max: u32) -> u32 {
    clients_max.div_ceil(CLIENTS_PER_BLOCK as u32)
}

/// The geometry as stored in the superblock.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct GeometryBytes {
    region: U64,
    doorbell: U64,
    clients: U64,
    clients_blocks: U32,
    clients_max: U32,
    reserved_176: [u8; 8],
    reserved: U64,
    reserved_blocks: U64,
}

const _: () = assert!(size_of::<GeometryBytes>() == 56);
const _: () = assert!(offset_of!(GeometryBytes, doorbell) == 8);
const _: () = assert!(offset_of!(GeometryBytes, clients) == 16);
const _: () = assert!(offset_of!(GeometryBytes, clients_blocks) == 24);
const _: () = assert!(offset_of!(GeometryBytes, clients_max) == 28);
const _: () = assert!(offset_of!(GeometryBytes, reserved_176) == 32);
const _: () = assert!(offset_of!(GeometryBytes, reserved) == 40);
const _: () = assert!(offset_of!(GeometryBytes, reserved_blocks) == 48);

impl From<&Geometry> for GeometryBytes {
    fn from(geometry: &Geometry) -> Self {
        Self {
            region: geometry.region.0.into(),
            doorbell: geometry.doorbell.0.into(),
            clients: geometry.clients.0.into(),
            clients_blocks: geometry.clients_blocks.into(),
            clients_max: geometry.clients_max.into(),
            reserved_176: [0; 8],
            reserved: geometry.reserved.0.into(),
            reserved_blocks: geometry.reserved_blocks.into(),
        }
    }
}

impl GeometryBytes {
    /// Verifies that the parts follow one another in the order of the fields, and fit on a device.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn validate(&self) -> Result<(), BadField> {
        let clients_max = self.clients_max.get();
        check(
            clients_max <= CLIENTS_LIMIT,
            Field::ClientsMax,
            u64::from(clients_max),
        )?;

        let clients_blocks = self.clients_blocks.get();
        check(
            (table_blocks(clients_max)..=table_blocks(CLIENTS_LIMIT)).contains(&clients_blocks),
            Field::ClientsBlocks,
            u64::from(clients_blocks),
        )?;

        let after_supers = SUPER_COPIES[1].0 + 1;
        let after_region = check_extent(Field::Region, after_supers, self.region, REGION_BLOCKS as u64)?;
        // No flag marks a volume with seats. Its doorbell is in the block before the region, instead of after
        // it. A build without the store applies the usual check, and so rejects that volume.
        let before_region = Some(self.region.get() - 1).filter(|&block| block >= after_supers);
        let has_seats =
            cfg!(feature = "store") && clients_max > 0 && before_region == Some(self.doorbell.get());
        let after_doorbell = if has_seats {
            after_region
        } else {
            check_extent(
                Field::Doorbell,
                after_region,
                self.doorbell,
                doorbell_blocks(clients_max),
            )?
        };

        let table = 2 * u64::from(clients_blocks);
        let after_clients = check_extent(Field::Clients, after_doorbell, self.clients, table)?;
        zero(Field::Reserved176, &self.reserved_176)?;
        check_extent(Field::Reserved, after_clients, self.reserved, 0)?;

        let blocks_left = DEVICE_BLOCKS_LIMIT - self.reserved.get();
        check(
            self.reserved_blocks.get() <= blocks_left,
            Field::ReservedBlocks,
            self.reserved_blocks.get(),
        )
    }

    /// The geometry, which must have passed [`validate`](Self::validate).
    pub(super) fn get(&self, format: VolumeFormat) -> Geometry {
        Geometry {
            format,
            region: BlockNo(self.region.get()),
            doorbell: BlockNo(self.doorbell.get()),
            clients: BlockNo(self.clients.get()),
            clients_blocks: self.clients_blocks.get(),
            clients_max: self.clients_max.get(),
            reserved: BlockNo(self.reserved.get()),
            reserved_blocks: self.reserved_blocks.get(),
        }
    }
}

/// Checks that a part lies between `earliest` and the size limit. Returns the first block after it.
fn check_extent(name: Field, earliest: u64, first: U64, blocks: u64) -> Result<u64, BadField> {
    let first = first.get();
    // Checked against the limit before adding, so that the sum cannot overflow.
    check(first >= earliest && first <= DEVICE_BLOCKS_LIMIT, name, first)?;
    let end = first + blocks;
    check(end <= DEVICE_BLOCKS_LIMIT, name, first)?;
    Ok(end)
}
