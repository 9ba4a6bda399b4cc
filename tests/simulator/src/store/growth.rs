//! Stores that grow online while the faults continue.

use ostrakon_core::store::{Dimensions, Layout};

use super::Ends;
use super::ledger::VALUE_BYTES_MAX;
use crate::trace::note;
use crate::world::World;

/// The blocks that the device has for a store that grows.
pub const GROWN_BLOCKS_MAX: u64 = 1_400;

/// One burst of requests in this many orders a growth.
const BURSTS_PER_GROWTH: u64 = 6;

/// The blocks of [`layout`](super::layout) in format 4.
pub fn growable_layout(has_seats: bool) -> Layout {
    let layout = Layout::plan_large(super::layout(false).blocks(), Some(VALUE_BYTES_MAX + 256))
        .expect("the store fits");
    if has_seats { layout.with_seats() } else { layout }
}

impl Ends {
    /// Resumes an interrupted growth, or else grows to this many blocks. `false` if none begins.
    pub fn grow(&mut self, blocks: impl FnOnce(&Layout) -> u64) -> bool {
        let Some(Dimensions { layout, planned, .. }) = self.backend.store.dimensions() else {
            return false;
        };
        let blocks = blocks(&layout).min(GROWN_BLOCKS_MAX);
        // The limits of a larger store, so that the zones and the rings grow too.
        let like = Layout::plan_large(blocks + 1_400, Some(VALUE_BYTES_MAX + 256)).expect("the store fits");
        let new = planned.or_else(|| layout.grown_online(blocks, &like));
        new.inspect(|&new| self.backend.store.grow(new).expect("the layout follows"))
            .is_some()
    }
}

impl World {
    /// May order a growth from each host that believes that it leads.
    pub(super) fn maybe_grow(&mut self) {
        for host in 0..self.options.voters {
            let Some(proc) = self.process_on(host).filter(|&proc| self.is_running(proc)) else {
                continue;
            };
            let is_due = self.dice.one_in(BURSTS_PER_GROWTH);
            let more = self.dice.between(200, 350);
            let ends = self.hosts[host]
                .process
                .as_mut()
                .and_then(|process| process.mount.store());
            if is_due && ends.is_some_and(|ends| ends.grow(|layout| layout.blocks() + more)) {
                note!(self, &self.procs[proc].name, "begins to grow the store");
                self.check.counts.growths += 1;
                self.touch(host);
            }
        }
    }
}
