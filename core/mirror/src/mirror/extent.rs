//! Extends both replicas before the store grows (C15). Sizes count the blocks of the whole replica.

use super::Mirror;

impl Mirror {
    /// The size that the platform should give the replica, because the other one has it or the
    /// operator has `ordered` it. `None` if it is large enough.
    pub fn missing_extent(&self, ordered: u64) -> Option<u64> {
        let (replica, wanted) = (&self.node.replica, ordered.max(self.node.peer_extent()));
        let wanted: u64 = wanted.min(self.node.io.grid.extended(wanted).store().end);
        (replica.head().is_some() && wanted > replica.extent().max(replica.allocated)).then_some(wanted)
    }

    /// The open replica durably has this size.
    pub fn handle_extended(&mut self, blocks: u64) {
        self.node.replica.allocated = self.node.replica.allocated.max(blocks);
    }

    /// The store may grow up to this size, because both labels record it.
    pub fn shared_extent(&self) -> u64 {
        self.node.replica.extent().min(self.node.peer_extent())
    }
}
