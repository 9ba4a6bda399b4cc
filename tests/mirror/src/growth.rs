//! The store and both replicas grow online, as with `ostrakon grow` (C15).

use std::ops::Range;

use ostrakon_mirror::blocks::{Label, store};
use ostrakon_simulator::store::growth::GROWN_BLOCKS_MAX;

use crate::process::Process;
use crate::volume;
use crate::world::World;

/// Each growth adds this many blocks.
pub(crate) const STEP_BLOCKS: u64 = 300;

/// A host needs about this many polls to extend its replica.
const ALLOCATION_POLLS: u64 = 20;

/// The store's size in blocks: as the operator has requested it, and as the last leader reported it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    requested: u64,
    reached: u64,
}

impl World {
    pub(crate) fn request_growth(&mut self) {
        let blocks = self.growth.requested.max(self.state.geometry.reserved_blocks) + STEP_BLOCKS;
        if blocks <= GROWN_BLOCKS_MAX {
            self.growth.requested = blocks;
        }
    }

    pub(crate) const fn has_grown(&self) -> bool {
        self.growth.reached == self.growth.requested
    }

    /// The blocks that either replica has for the store.
    pub(crate) fn store_blocks(&self) -> Range<u64> {
        let blocks = store(&self.state.geometry);
        let extents = self
            .hosts
            .iter()
            .filter_map(|host| match volume::label(&host.replica)? {
                Label::Copy(label) => Some(label.extent),
                Label::Witness(_) => None,
            });
        blocks.start..extents.fold(blocks.end, u64::max)
    }
}

impl Process {
    pub(crate) fn poll_growth(&mut self, world: &mut World) {
        let (Some(mirror), blocks @ 1..) = (&mut self.mirror, world.growth.requested) else {
            return;
        };
        let ends = &mut self.mount.service().0;
        let extent = volume::state().geometry.reserved.0 + blocks;
        let present = ends.backend.store.dimensions().map(|store| store.layout.blocks());
        world.growth.reached = present.unwrap_or(world.growth.reached);
        if let Some(missing) = mirror.missing_extent(present.map_or(0, |_| extent))
            && world.dice.one_in(ALLOCATION_POLLS)
        {
            mirror.handle_extended(missing);
        }
        if present < Some(blocks) && mirror.shared_extent() >= extent {
            ends.grow(|_| blocks);
        }
    }
}
