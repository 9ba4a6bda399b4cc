//! Permanent failures: the loss of the whole region, and unwritable blocks.

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{Kind, SUPER_COPIES};

use super::disk::Area;
use super::trace::note;
use super::world::World;

/// Offset of `kind` in the header of a block.
const KIND_AT: usize = 10;

pub(super) fn is_of_kind(block: &[u8], kind: Kind) -> bool {
    block[KIND_AT..].starts_with(&(kind as u16).to_le_bytes())
}

impl World {
    /// Makes a block refuse all writes. It can still be read.
    pub fn refuse_writes(&mut self, block: BlockNo) {
        note!(self, "disk", "block {block} takes no write any more");
        self.device.refuse(block.0);
    }

    /// Makes a block accept writes again.
    pub fn accept_writes(&mut self, block: BlockNo) {
        self.device.accept(block.0);
    }

    /// Makes a block refuse all writes: of the region, of the client table, or a superblock copy. At
    /// most one block may do so.
    pub(super) fn refuse_some_writes(&mut self) -> bool {
        if self.uses_2019_rules() || self.device.refuses_any() {
            return false;
        }
        let copy = self.dice.below(2) as usize;
        let block = if self.dice.one_in(2) {
            SUPER_COPIES[copy].0
        } else if self.dice.one_in(2) {
            let layout = self.device.geometry();
            if layout.is_for_electors() {
                layout.doorbell.0 + self.dice.below(2)
            } else {
                layout.clients.0 + self.dice.below(2 * u64::from(layout.clients_blocks))
            }
        } else if self.spend_torn() {
            self.device.random_region_block(&mut self.dice)
        } else {
            return false;
        };
        self.refuse_writes(BlockNo(block));
        self.disturb_all();
        true
    }

    /// May let a block refuse this write and all later ones. The write chooses the block, because
    /// a short run never writes most blocks of the store.
    pub(super) fn maybe_wear_out(&mut self, first: u64, bytes: &[u8]) {
        for (at, block) in (first..).zip(bytes.chunks(BLOCK_BYTES)) {
            let Some((kind, writes)) = &mut self.options.disk.wears_out else {
                return;
            };
            if self.device.refuses_any() || !is_of_kind(block, *kind) {
                continue;
            }
            if *writes > 0 {
                *writes -= 1;
                continue;
            }
            self.stats.worn_out = Some((*kind, BlockNo(at)));
            self.refuse_writes(BlockNo(at));
            self.disturb_all();
        }
    }

    /// Repairs a doorbell or a marker that wore out, as an operator must. Other blocks stay bad.
    /// See "What happens when something fails" in the design document.
    pub fn repair_worn_block(&mut self) {
        // A seat has only two turns, so it may need any of their blocks.
        let is_needed = |kind| self.options.has_seats() || matches!(kind, Kind::Doorbell | Kind::StoreMarker);
        if let Some((_, block)) = self.stats.worn_out.filter(|&(kind, _)| is_needed(kind)) {
            self.options.disk.wears_out = None;
            self.accept_writes(block);
        }
    }

    /// Fills the whole quorum region with zeros.
    pub fn erase_region(&mut self) {
        note!(self, "disk", "the region is erased");
        for leader in self.check.leaders.values_mut() {
            leader.forgotten = true;
        }
        let first = self.device.geometry().region.0;
        for index in 0..self.options.format.region_blocks() {
            self.device
                .write_sectors(first + index as u64, 0, &[0; BLOCK_BYTES]);
            self.corrupted(Area::Region(index));
        }
    }

    /// Erases the region, unless only the region lists a leader that may still claim the superblock. See "A
    /// lost region" in the design document.
    pub(super) fn lose_region(&mut self) -> bool {
        let may = !self.uses_2019_rules() && (self.options.has_seats() || !self.has_candidate());
        if may {
            self.erase_region();
            self.disturb_all();
        }
        may
    }
}
