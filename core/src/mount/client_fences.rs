//! What a platform needs to know to fence the clients on a fenced predecessor's host.

use super::Mount;
use crate::format::LogEntry;
use crate::format::ids::Rid;
use crate::server::Memory;
use crate::server::service::Service;

impl<M: Memory, S: Service> Mount<M, S> {
    /// A predecessor's entry in the election log. It may be purged once this node leads.
    #[doc(hidden)]
    pub fn predecessor(&self, rid: Rid) -> Option<LogEntry> {
        self.election.as_ref()?.log_entry(rid)
    }

    /// Whether this client has a connection to this node's server.
    #[doc(hidden)]
    pub fn is_client_connected(&mut self, client: Rid) -> bool {
        self.server.is_connected(client)
    }

    /// Whether a voter on a later boot of this predecessor's host is connected to this node's server. Cloned
    /// machines may share a host ID, but not an address.
    #[doc(hidden)]
    pub fn has_rebooted(&mut self, predecessor: &LogEntry) -> bool {
        self.server.has_connected_voter(|voter| {
            voter.host.0 != 0
                && voter.host == predecessor.host
                && voter.addr.is_some_and(|addr| addr.ip() == predecessor.addr.ip())
                && voter.boot.differs_from(&predecessor.boot)
        })
    }
}
