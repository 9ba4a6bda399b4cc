//! The bytes of the device, and their meaning.

use std::collections::{BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

use ostrakon_core::Geometry;
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::format::stated_sectors;
use ostrakon_core::server::stream::Transfer;

use super::{Piece, SECTORS};
use crate::checksum::{CacheGuard, Memory};
use crate::clock::Turn;
use crate::dice::Dice;

/// Purpose of a block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Area {
    /// A superblock copy.
    Super(usize),
    /// A block of the quorum region.
    Region(usize),
    /// The doorbell.
    Doorbell,
    /// A copy of a block of the client table.
    Table {
        /// Number of the block in the table.
        block: usize,
        /// 0 or 1.
        copy: usize,
    },
    /// A block of the store.
    Store,
    /// A block that nobody may write.
    Outside,
}

/// A moment in the device's history. The device remembers overwritten sectors while anybody keeps
/// an older moment.
#[derive(Clone, Debug)]
pub struct Moment {
    _kept: Rc<usize>,
}

/// A sector before it was overwritten.
#[derive(Clone, Debug)]
struct Overwritten {
    sector: usize,
    turn: Turn,
    before: [u8; SECTOR_BYTES],
}

/// The device.
#[derive(Debug)]
pub struct Device {
    bytes: Vec<u8>,
    geometry: Geometry,
    bad: BTreeSet<u64>,
    refusing: BTreeSet<u64>,
    known: Memory,
    /// The time of all current changes.
    turn: Turn,
    /// Sectors overwritten since the oldest moment that is kept, in order, and how many there were
    /// before.
    overwritten: VecDeque<Overwritten>,
    forgotten: usize,
    moments: VecDeque<Weak<usize>>,
}

impl Device {
    /// A device with this content.
    pub fn new(bytes: Vec<u8>, geometry: Geometry) -> Self {
        Self {
            known: Memory::new(bytes.len() / BLOCK_BYTES),
            bytes,
            geometry,
            bad: BTreeSet::new(),
            refusing: BTreeSet::new(),
            turn: Turn::default(),
            overwritten: VecDeque::new(),
            forgotten: 0,
            moments: VecDeque::new(),
        }
    }

    /// The layout of the volume.
    pub const fn geometry(&self) -> &Geometry {
        &self.geometry
    }

    /// Whether these blocks exist. Only the used part of the device does.
    pub fn holds(&self, first: u64, count: u32) -> bool {
        count > 0 && (first + u64::from(count)) as usize * BLOCK_BYTES <= self.bytes.len()
    }

    /// Purpose of these blocks. [`Area::Outside`] if they have different purposes.
    pub fn area(&self, first: u64, count: u32) -> Area {
        let last = first + u64::from(count.max(1)) - 1;
        let kind = self.kind(first);
        let end = self.kind(last);
        let one_kind = match (kind, end) {
            (Area::Region(_), Area::Region(_)) | (Area::Store, Area::Store) => true,
            (Area::Table { copy: a, .. }, Area::Table { copy: b, .. }) => a == b,
            _ => first == last,
        };
        if one_kind { kind } else { Area::Outside }
    }

    fn kind(&self, block: u64) -> Area {
        if let Some(copy) = SUPER_COPIES.iter().position(|copy| copy.0 == block) {
            return Area::Super(copy);
        }
        let layout = &self.geometry;
        let within = |first: u64, blocks: u64| block >= first && block < first + blocks;
        if within(layout.region.0, layout.format.region_blocks() as u64) {
            return Area::Region((block - layout.region.0) as usize);
        }
        if (layout.doorbell.0..layout.doorbell.0 + layout.doorbells()).contains(&block) {
            return Area::Doorbell;
        }
        let blocks = u64::from(layout.clients_blocks);
        if within(layout.clients.0, 2 * blocks) {
            let index = block - layout.clients.0;
            return Area::Table {
                block: (index % blocks) as usize,
                copy: (index / blocks) as usize,
            };
        }
        // A store may grow up to the end of the device.
        if within(layout.reserved.0, layout.reserved_blocks)
            || block >= layout.reserved.0 && self.holds(block, 1)
            || block == Transfer::locate(layout.reserved, Transfer::OWNER).0
        {
            return Area::Store;
        }
        Area::Outside
    }

    /// A random block of the region.
    pub fn random_region_block(&self, dice: &mut Dice) -> u64 {
        self.geometry.region.0 + dice.below(self.geometry.format.region_blocks() as u64)
    }

    /// Content of these blocks.
    pub fn blocks(&self, first: u64, count: u32) -> &[u8] {
        &self.bytes[first as usize * BLOCK_BYTES..][..count as usize * BLOCK_BYTES]
    }

    /// Content of the whole device, with garbage in unreadable blocks.
    pub(crate) fn image(&self) -> Vec<u8> {
        let mut image = self.bytes.clone();
        for &block in &self.bad {
            image[block as usize * BLOCK_BYTES..][..BLOCK_BYTES].fill(0xee);
        }
        image.resize(
            image
                .len()
                .max(self.geometry.total_blocks() as usize * BLOCK_BYTES),
            0,
        );
        image
    }

    /// Lets the checksum routines use the device's cache while the guard lives.
    pub(crate) fn use_checksum_cache(&self) -> CacheGuard<'_> {
        self.known.activate(&self.bytes)
    }

    /// Sets the time of the changes that follow.
    pub(crate) const fn begin_turn(&mut self, turn: Turn) {
        self.turn = turn;
    }

    /// The current moment.
    pub fn now(&mut self) -> Moment {
        let at = self.forgotten + self.overwritten.len();
        // If nothing was overwritten since the last moment, it is the same one.
        let last = self.moments.back().and_then(Weak::upgrade);
        if let Some(same) = last.filter(|last| **last == at) {
            return Moment { _kept: same };
        }
        let moment = Rc::new(at);
        self.moments.push_back(Rc::downgrade(&moment));
        Moment { _kept: moment }
    }

    /// Exposes the device to a reader, with these blocks as they were when each piece was read.
    pub fn as_seen<R>(
        &mut self,
        first: u64,
        count: u32,
        pieces: &[Piece],
        show: impl FnOnce(&Self, &[u8]) -> R,
    ) -> R {
        let start = first as usize * SECTORS;
        let was_seen = |old: &&Overwritten| {
            let seen = |piece: &Piece| {
                let looked = piece.looks.is_some_and(|turn| turn < old.turn);
                looked && (start + piece.from..start + piece.to).contains(&old.sector)
            };
            pieces.iter().any(seen)
        };
        // The newest change comes first, so that the oldest content remains if a sector was
        // overwritten twice.
        let mut changes: Vec<Overwritten> = if pieces.is_empty() {
            Vec::new()
        } else {
            self.overwritten.iter().rev().filter(was_seen).cloned().collect()
        };
        for change in &mut changes {
            self.swap(change);
        }
        let shown = show(self, self.blocks(first, count));
        for change in changes.iter_mut().rev() {
            self.swap(change);
        }
        shown
    }

    /// Exchanges the current content of a sector with an older one.
    fn swap(&mut self, Overwritten { sector, before, .. }: &mut Overwritten) {
        let block = *sector / SECTORS;
        self.known.forget(block..=block);
        self.bytes[*sector * SECTOR_BYTES..][..SECTOR_BYTES].swap_with_slice(before);
    }

    /// Notes that these bytes change.
    fn touch(&mut self, start: usize, length: usize) {
        self.known
            .forget(start / BLOCK_BYTES..=(start + length - 1) / BLOCK_BYTES);
        while self
            .moments
            .front()
            .is_some_and(|moment| moment.strong_count() == 0)
        {
            self.moments.pop_front();
        }
        let Some(oldest) = self.moments.front().and_then(Weak::upgrade) else {
            self.forgotten += self.overwritten.len();
            self.overwritten.clear();
            return;
        };
        self.overwritten.drain(..*oldest - self.forgotten);
        self.forgotten = *oldest;
        for sector in start / SECTOR_BYTES..=(start + length - 1) / SECTOR_BYTES {
            let before = self.bytes[sector * SECTOR_BYTES..][..SECTOR_BYTES]
                .try_into()
                .expect("a sector is that long");
            let turn = self.turn;
            self.overwritten.push_back(Overwritten { sector, turn, before });
        }
    }

    /// Overwrites sectors, counted from block `first`. This repairs unreadable blocks.
    pub fn write_sectors(&mut self, first: u64, from: usize, bytes: &[u8]) {
        let start = first as usize * BLOCK_BYTES + from * SECTOR_BYTES;
        self.touch(start, bytes.len());
        self.bytes[start..start + bytes.len()].copy_from_slice(bytes);
        if !self.bad.is_empty() {
            let blocks = start / BLOCK_BYTES..=(start + bytes.len() - 1) / BLOCK_BYTES;
            self.bad.retain(|&block| !blocks.contains(&(block as usize)));
        }
    }

    /// Changes a few bits, or a whole sector, of a block.
    pub fn rot(&mut self, block: u64, dice: &mut Dice) {
        let start = block as usize * BLOCK_BYTES;
        self.touch(start, BLOCK_BYTES);
        if dice.one_in(3) {
            let sector = start + dice.below(SECTORS as u64) as usize * SECTOR_BYTES;
            dice.fill(&mut self.bytes[sector..sector + SECTOR_BYTES]);
        } else {
            let byte = start + dice.below(BLOCK_BYTES as u64) as usize;
            let change = dice.between(1, 255) as u8;
            self.bytes[byte] ^= change;

            // The block must not become a short one, because these hosts do not expand what they read.
            if stated_sectors(&self.bytes[start..]) < SECTORS {
                self.bytes[byte] ^= 0x80;
            }
        }
    }

    /// Makes a block unreadable until it is written again.
    pub fn spoil(&mut self, block: u64) {
        self.bad.insert(block);
    }

    /// Makes a block refuse all writes. It can still be read.
    pub fn refuse(&mut self, block: u64) {
        self.refusing.insert(block);
    }

    /// Makes a block accept writes again.
    pub fn accept(&mut self, block: u64) {
        self.refusing.remove(&block);
    }

    /// Whether one of these blocks refuses writes.
    pub fn refuses(&self, first: u64, count: u32) -> bool {
        self.refusing
            .range(first..first + u64::from(count))
            .next()
            .is_some()
    }

    /// Whether any block refuses writes.
    pub fn refuses_any(&self) -> bool {
        !self.refusing.is_empty()
    }

    /// Whether one of these blocks is unreadable.
    pub fn is_bad(&self, first: u64, count: u32) -> bool {
        self.bad.range(first..first + u64::from(count)).next().is_some()
    }
}
