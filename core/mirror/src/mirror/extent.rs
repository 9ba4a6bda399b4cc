//! Online growth: the platform extends both replicas before the store may use the new blocks (C15).
//!
//! An *extent* is the size of an entire replica, in blocks. Each host first extends its replica, and then
//! records the extent in its label. A crash between the two leaves only unused space. In the opposite
//! order, the store could write to blocks that one replica does not have.

use super::Mirror;

impl Mirror {
    /// The size to which the platform should extend the replica: the peer's, or the one that the operator
    /// has `requested`. `None` if it is large enough.
    pub fn missing_extent(&self, requested: u64) -> Option<u64> {
        let replica = &self.node.replica;
        let wanted = requested.max(self.node.peer_extent());
        let wanted = wanted.min(self.node.io.regions.extended(wanted).store().end);
        (replica.header().is_some() && wanted > replica.extent().max(replica.file.allocated))
            .then_some(wanted)
    }

    /// The platform has durably extended the open replica to this size.
    pub fn handle_extended(&mut self, blocks: u64) {
        self.node.replica.file.allocated = self.node.replica.file.allocated.max(blocks);
    }

    /// The store may grow up to this size, because both labels record it.
    pub fn shared_extent(&self) -> u64 {
        self.node.replica.extent().min(self.node.peer_extent())
    }
}
