//! Generates the blocks of an empty store, for formatting and factory reset: epoch records, one
//! checkpoint record with its allocation map, an empty B+tree leaf, and the labels.
//!
//! The labels are written last, because a leader opens no store without one. Formatting leaves the log
//! rings and other pages alone: what an earlier volume left there has another volume id, and so is invalid.

use super::blocks::{Headers, Label, MAP_BYTES, Root};
use super::checkpoint::checkpoint_tag;
use super::layout::{CHECKPOINT_RECORDS, EPOCH_RECORDS, Layout, SEAT_EPOCH_RECORDS, SEATS_END};
use crate::format::ids::BlockNo;
use crate::format::{Kind, SuperBlock};
use crate::platform::checksum::Checksum;
use crate::store::counters::Counters;
use crate::store::limits::Block;
use crate::store::rules::{Marker, RootName, Rules, SLOTS};
use crate::store::tree::tools::bit_of;
use crate::store::tree::{Link, Page};

/// The writes that put an empty store into the reserved blocks of a new volume. Make them before
/// those of [`NewVolume`](crate::NewVolume), so that no leader finds the volume without its store.
#[derive(Clone, Copy, Debug)]
pub struct NewStore {
    pub(super) headers: Headers,
    pub(super) layout: Layout,
    pub(super) reserved_blocks: u64,
}

impl NewStore {
    /// Prepares a store for the volume with this initial superblock.
    ///
    /// # Panics
    /// If the layout exceeds the volume's reserved blocks, or the two disagree on whether there are seats.
    pub fn new(state: &SuperBlock, layout: Layout, checksum: Checksum) -> Self {
        assert!(
            layout.blocks() <= state.geometry.reserved_blocks,
            "the store fits"
        );
        assert!(
            layout.has_seats == state.geometry.has_seats(),
            "both have seats, or neither"
        );

        let headers = Headers::of(state, checksum);
        Self {
            headers,
            layout,
            reserved_blocks: state.geometry.reserved_blocks,
        }
    }

    /// Calls `write` for each block, which must be durable before `write` returns.
    ///
    /// # Errors
    /// The first error of `write`. The volume then has no store.
    #[doc(alias = "format")]
    pub fn lay_out<E>(
        &self,
        block: &mut Block,
        mut write: impl FnMut(BlockNo, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut step = 0;
        while let Some(at) = self.write(step, block) {
            write(at, block)?;
            step += 1;
        }
        Ok(())
    }

    /// Puts the block of this step into `block`, and returns its number. `None` after the last step.
    pub(crate) fn write(&self, step: u64, block: &mut Block) -> Option<BlockNo> {
        let layout = &self.layout;
        let mut step = step;
        let [checkpoint, copy] = layout.checkpoint_copies(0);
        let leaf = layout.page(layout.first_page());
        let runs = [
            // All four must be valid, because a leadership check takes an invalid one for a successor's
            // (S5).
            EPOCH_RECORDS..CHECKPOINT_RECORDS,
            checkpoint..checkpoint + 1,
            copy..copy + 1,
            // Only a store without a fence has these blocks. Otherwise the run is empty.
            SEAT_EPOCH_RECORDS..if layout.has_seats {
                SEATS_END
            } else {
                SEAT_EPOCH_RECORDS
            },
            layout.map(0, 0)..layout.map(0, 1),
            leaf..leaf + 1,
        ];

        // `step` indexes the blocks of all runs in order. Each run that it passes reduces it by that run's
        // length, so what remains after the last run indexes the labels.
        let in_run = runs.iter().find_map(|run| {
            let at = run.start + step;
            step = at.saturating_sub(run.end);
            run.contains(&at).then_some(at)
        });
        // The labels come last, so that an interrupted format leaves no half-written store to open.
        let at = in_run.or_else(|| layout.labels().nth(step as usize))?;

        self.fill(block, at, &self.checkpoint(RootName::default(), Counters::NEW));
        Some(self.headers.block(at))
    }

    /// A checkpoint record for the empty store.
    pub(super) fn checkpoint(&self, name: RootName, counters: Counters) -> Root {
        let tree = Link {
            place: self.layout.first_page(),
            birth: checkpoint_tag(name),
        };
        Root {
            name,
            tree,
            used: 1,
            counters,
            ..Root::default()
        }
    }

    /// Generates block `at` of the empty store with this checkpoint record. Unused blocks are zeroed.
    pub(super) fn fill(&self, block: &mut Block, at: u64, checkpoint: &Root) {
        let headers = &self.headers;
        let layout = self.layout;
        let number = checkpoint.name.generation.number;
        let block_set = Rules::ALL.turn(number);
        let slot = Rules::ALL.slot(checkpoint.name.seq);
        let map = layout.map(block_set, slot);

        if layout.labels().any(|label| label == at) {
            headers.write_label(
                block,
                at,
                Label {
                    layout,
                    is_closed: false,
                },
                self.reserved_blocks,
            );
        } else if (EPOCH_RECORDS..CHECKPOINT_RECORDS).contains(&at) {
            headers.write_epoch_record(block, at, number);
        } else if layout.checkpoint_copies(block_set * SLOTS + slot).contains(&at) {
            headers.write_checkpoint(block, at, checkpoint);
        } else if layout.has_seats && (SEAT_EPOCH_RECORDS..SEATS_END).contains(&at) {
            headers.write_seat_epoch_record(block, at, Marker { number, host: None });
        } else if (map..map + layout.map_blocks()).contains(&at) {
            // The map marks one page as used, the empty leaf. All its other blocks hold only zeros.
            let (byte, bit) = bit_of(checkpoint.tree.place, layout.zone_pages);
            let mut part = [0; MAP_BYTES];
            part[byte % MAP_BYTES] = if (byte / MAP_BYTES) as u64 == at - map {
                bit
            } else {
                0
            };
            headers.write_map(block, at, checkpoint.name, &part);
        } else if at == layout.page(checkpoint.tree.place) {
            Page::of_mut(block).clear(0, checkpoint.tree.birth);
            headers.finish(block, Kind::StorePage, at);
        } else {
            block.fill(0);
        }
    }
}
