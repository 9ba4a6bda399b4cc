//! The startup delay of a node with a *seat*, one of the two leader slots on a volume without a fence.
//!
//! It becomes a candidate only when no write from its host's previous run can land (rule F2 in
//! docs/internals/store-without-fence.md), and only votes until then. The election keeps polling while
//! there is no server, so this needs no deadline.

use super::Mount;
use crate::format::ids::Term;
use crate::platform::time::Instant;
use crate::server::Memory;
use crate::server::service::Service;

impl<M: Memory, S: Service> Mount<M, S> {
    /// Ends the wait of a node with a seat. Call this only if it is certain that no write of an
    /// earlier mount with this seat can land, as after its clean end.
    pub fn skip_seat_wait(&mut self) {
        self.seat_quiet_at = self.seat_quiet_at.map(|_| Instant(0));
    }

    /// For the mirror: makes this voter's next ballot exceed `term`, which a lost replica may have used.
    #[doc(hidden)]
    pub fn raise_term(&mut self, term: Term) {
        if let Some(election) = &mut self.election {
            election.raise_term(term);
        }
    }

    /// For the mirror's clients: when the server last responded.
    #[doc(hidden)]
    pub const fn last_response_at(&self) -> Instant {
        self.client.heard()
    }

    pub(super) fn use_seat_when_quiet(&mut self, now: Instant) {
        if self.seat_quiet_at.take_if(|at| now >= *at).is_some()
            && let (Some(election), Some(backend)) = (&mut self.election, self.server.service().backend())
            && backend.has_seat()
        {
            election.use_seat();
        }
    }
}
