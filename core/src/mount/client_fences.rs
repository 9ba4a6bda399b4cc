//! What a platform that fences an application's clients exchanges with the election and the server.

use super::Mount;
use crate::format::LogEntry;
use crate::format::ids::Rid;
use crate::platform::time::Instant;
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

    /// Sets whether the named leader may have requested a power fence of this host, for a lost client. A winner
    /// then waits for that request as for a candidate's, or both hosts could end up off.
    #[doc(hidden)]
    pub fn set_may_be_fenced(&mut self, now: Instant, may_be_fenced: bool) {
        if let Some(election) = &mut self.election {
            election.set_may_be_fenced(now, may_be_fenced);
        }
    }
}
