//! The admin commands of the `ostrakon` program. Their numbers overlap with those of applications, so they
//! are withheld from a leader whose handshake says that it does not implement them.

use super::Mount;
use crate::format::ClientRecord;
use crate::format::wire::{Command, RequestId};
use crate::server::Memory;
use crate::server::service::Service;

impl<M: Memory, S: Service> Mount<M, S> {
    /// Like [`submit`](Self::submit). A leader without admin commands responds with `UnknownCommand`.
    #[doc(hidden)]
    pub fn submit_admin(&mut self, command: Command, body: &[u8]) -> Option<RequestId> {
        self.submit(command, body)
            .inspect(|&id| self.client.requests.mark_admin(id))
    }

    /// Whether the connected leader has announced that it has no admin commands.
    #[doc(hidden)]
    pub fn leader_lacks_admin(&self) -> bool {
        self.connected_to().is_some() && self.client.requests.withholds_admin
    }

    /// Whether the leader has announced more than 64 request slots for each client. `None` without a leader.
    #[doc(hidden)]
    #[cfg(feature = "store-large")]
    pub fn leader_has_wide_lanes(&self) -> Option<bool> {
        self.client.server_has_wide_lanes()
    }

    /// Whether this node has begun to [`unmount`](Self::unmount), and so submits no more requests.
    #[doc(hidden)]
    pub fn is_unmounting(&self) -> bool {
        self.is_leaving()
    }

    /// Whether this node's server delays a voter's farewell, because other nodes need its vote.
    #[doc(hidden)]
    pub fn holds_farewell(&self) -> bool {
        self.server.holds_farewell()
    }

    /// Passes each client of this node's server to `visit`, and whether it waits for the response to its
    /// farewell. This scans the whole client table.
    #[doc(hidden)]
    pub fn visit_members(&mut self, visit: impl FnMut(&ClientRecord, bool)) {
        self.server.visit_members(visit);
    }
}
