//! The store and both replicas grow, as `ostrakon grow` orders it (C15).

use std::ops::Range;

use ostrakon_mirror::blocks::{Label, store};
use ostrakon_tests::sim::store::growth::GROWN_BLOCKS_MAX;

use crate::process::Process;
use crate::volume;
use crate::world::World;

/// Each growth adds this many blocks.
pub(crate) const STEP_BLOCKS: u64 = 300;

/// A host needs about this many turns to extend its replica.
const ALLOCATION_TURNS: u64 = 20;

/// The blocks of the store that the operator wants, and those of the last leader that served.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    ordered: u64,
    reached: u64,
}

impl World {
    pub(crate) fn order_growth(&mut self) {
        let blocks: u64 = self.growth.ordered.max(self.state.geometry.reserved_blocks) + STEP_BLOCKS;
        if blocks <= GROWN_BLOCKS_MAX {
            self.growth.ordered = blocks;
        }
    }

    pub(crate) const fn has_grown(&self) -> bool {
        self.growth.reached == self.growth.ordered
    }

    /// The blocks that either replica has for the store.
    pub(crate) fn store_blocks(&self) -> Range<u64> {
        let blocks: Range<u64> = store(&self.state.geometry);
        let extents = self
            .hosts
            .iter()
            .filter_map(|host| match volume::label(&host.copy)? {
                Label::Copy(label) => Some(label.extent),
                Label::Witness(_) => None,
            });
        blocks.start..extents.fold(blocks.end, u64::max)
    }
}

impl Process {
    pub(crate) fn turn_growth(&mut self, world: &mut World) {
        let (Some(mirror), blocks @ 1..) = (&mut self.mirror, world.growth.ordered) else {
            return;
        };
        let (ends, extent) = (
            &mut self.mount.service().0,
            volume::state().geometry.reserved.0 + blocks,
        );
        let present: Option<u64> = ends.backend.store.dimensions().map(|store| store.layout.blocks());
        world.growth.reached = present.unwrap_or(world.growth.reached);
        if let Some(missing) = mirror.missing_extent(present.map_or(0, |_| extent))
            && world.dice.one_in(ALLOCATION_TURNS)
        {
            mirror.handle_extended(missing);
        }
        if present < Some(blocks) && mirror.shared_extent() >= extent {
            ends.grow(|_| blocks);
        }
    }
}
