//! The disk writes of online growth, which `store::growth` sequences. In order:
//!
//! 1. A checkpoint record ([`Root`]) announces the new layout, so that every successor knows which new
//!    blocks this leader may write (G1).
//! 2. The allocation map is written to its new location.
//! 3. A checkpoint record with the new layout commits the growth (G4).
//! 4. The labels are updated. Until then, the checkpoint record overrides them (G3).
//!
//! A crash before step 3 leaves the old layout in force, with the same data.

use super::blocks::{Label, MAP_BYTES, Root};
use super::layout::Layout;
use super::recovery::RecoveryStage;
use super::{Context, Disk, GROWTH_TAG};
use crate::server::stream::{Action, Transfer};
use crate::store::limits::Block;
use crate::store::rules::Rule;
use crate::store::tree::{Retired, grown_map_byte};

const fn transfer(action: Action, first: u64, count: u32) -> Transfer {
    Transfer {
        tag: GROWTH_TAG,
        action,
        first,
        count,
    }
}

impl Context {
    /// The page numbers that must never be allocated: they held former maps and log rings, where an earlier
    /// leader's delayed write may still land (G2).
    pub(in crate::store) fn retired(&self) -> Retired {
        if self.rules.hold(Rule::RetireBlocks) {
            self.layout.retired
        } else {
            Retired::NONE
        }
    }

    /// The layout in this checkpoint record, if it differs from the current one. The newest checkpoint
    /// decides the layout, and not the label (G3).
    #[inline(always)]
    pub(super) fn other_layout(&self, checkpoint: &Root) -> Option<Layout> {
        let named = checkpoint.layout.get()?;
        let differs = named.is_same_store(&self.layout) && *named != self.layout;
        (differs && self.rules.hold(Rule::RootDecidesLayout)).then_some(*named)
    }

    /// Reads or writes one label copy, and puts its expected content in `out`. `None` after the last copy.
    pub(in crate::store) fn label_transfer(
        &self,
        copy: usize,
        action: Action,
        reserved_blocks: u64,
        out: &mut Block,
    ) -> Option<Transfer> {
        let at = self.layout.labels().nth(copy)?;
        let layout = self.layout;
        self.headers.write_label(
            out,
            at,
            Label {
                layout,
                is_closed: false,
            },
            reserved_blocks,
        );
        Some(transfer(action, at, 1))
    }
}

impl Disk<'_> {
    /// The layout with which recovery must restart, if the label was outdated (G3).
    pub(in crate::store) fn needed_layout(&self) -> Option<Layout> {
        match self.recovery.stage {
            RecoveryStage::OtherLayout => self
                .context
                .other_layout(self.recovery.checkpoints.newest.as_ref()?),
            _ => None,
        }
    }

    pub(in crate::store) fn planned_layout(&self) -> Option<Layout> {
        self.checkpoint.record.planned.get().copied()
    }

    /// Lets the checkpoint that has just begun, and all later ones, announce this layout (G1).
    pub(in crate::store) fn announce(&mut self, planned: Layout) {
        debug_assert!(
            !self.checkpoint.is_settled(),
            "a plan counts as announced once its checkpoint settles (G1)"
        );
        self.checkpoint.record.layout.set(Some(self.context.layout));
        self.checkpoint.record.planned.set(Some(planned));
    }

    /// The new layout has new log rings, so a record left in the old ring would be lost (G4).
    pub(in crate::store) fn may_commit(&self, new: &Layout) -> bool {
        let is_announced = self.checkpoint.record.planned.get() == Some(new);
        let is_log_empty = self.log.state.from == self.log.state.end;
        self.checkpoint.is_settled() && self.context.rules.may_commit_growth(is_announced, is_log_empty)
    }

    /// The commit's next write, after `written` durable blocks: first the last checkpoint's allocation
    /// map at its new location, then a checkpoint record with the new layout (G4). `None` when done.
    pub(in crate::store) fn commit_write(
        &self,
        new: &Layout,
        written: u64,
        out: &mut [Block],
    ) -> Option<Transfer> {
        let context = self.context;
        let mut checkpoint = self.checkpoint.record;
        checkpoint.name.seq += 1;
        checkpoint.layout.set(Some(*new));
        checkpoint.planned.set(None);

        // The record comes last. If it landed first, a crash would leave the newest checkpoint without a
        // map.
        if let Some(copy) = written.checked_sub(new.map_blocks()) {
            let at = *context.checkpoint_copies(checkpoint.name).get(copy as usize)?;
            context.headers.write_checkpoint(&mut out[0], at, &checkpoint);
            return Some(transfer(Action::WriteDurably, at, 1));
        }

        let map = new.map(context.block_set(), context.rules.slot(checkpoint.name.seq));
        let zones = [context.layout.zone_pages, new.zone_pages];
        let mut count = 0;
        for (block, index) in out.iter_mut().zip(written..new.map_blocks()) {
            let part: [u8; MAP_BYTES] = core::array::from_fn(|at| {
                grown_map_byte(self.frozen_map, zones, index as usize * MAP_BYTES + at)
            });
            context
                .headers
                .write_map(block, map + index, checkpoint.name, &part);
            count += 1;
        }
        Some(transfer(Action::WriteDurably, map + written, count))
    }
}
