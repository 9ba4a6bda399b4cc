//! What the kit needs for a switchover or a departure that must leave a working node behind: a current
//! count of the standbys, and a way to take a voter out of that count before it says farewell.

use super::{Leadership, Mount};
use crate::format::ids::Rid;
use crate::format::wire::RequestId;
use crate::platform::time::Instant;
use crate::server::Memory;
use crate::server::service::Service;

impl<M: Memory, S: Service> Mount<M, S> {
    /// Whether this node leads, is not stepping down, and has no fault that would make it hand over.
    #[doc(hidden)]
    pub fn keeps_leading(&self, now: Instant) -> bool {
        matches!(self.leadership(now), Leadership::Lead { .. })
            && self.disk_trouble().is_none()
            && !self.is_medium_in_doubt(now)
            && !self.fitness.seeks_successor()
    }

    /// Whether a disk request has failed so recently that no planned handover may begin.
    #[doc(hidden)]
    pub fn is_medium_in_doubt(&self, now: Instant) -> bool {
        self.election
            .as_ref()
            .is_some_and(|election| election.is_medium_in_doubt(now))
    }

    /// Makes this leader write once. A failure puts the medium [in doubt](Self::is_medium_in_doubt).
    /// Repeat the call while the write is owed, because it also ends the pause after a read in flight.
    #[doc(hidden)]
    pub fn request_test_write(&mut self, now: Instant) {
        if let Some(election) = self.election.as_mut() {
            election.request_test_write(now);
        }
    }

    /// Whether that write has yet to succeed.
    #[doc(hidden)]
    pub fn owes_test_write(&self) -> bool {
        self.election
            .as_ref()
            .is_some_and(|election| election.owes_test_write())
    }

    /// Makes each connected voter respond at once, for [`has_standby_since`](Self::has_standby_since).
    #[doc(hidden)]
    pub fn ping_standbys(&mut self) {
        self.server.ping_voters();
    }

    /// Whether the standbys that were active at `since` or later could elect a successor. Unlike
    /// [`spares`](Self::spares), this is not debounced.
    #[doc(hidden)]
    pub fn has_standby_since(&mut self, since: Instant) -> bool {
        self.spares()
            .is_some_and(|spares| self.server.count_standbys(since, spares.needed).suffice())
    }

    /// Stops counting on a standby that may leave. It counts again once a ping says that it is ready.
    #[doc(hidden)]
    pub fn discount_standby(&mut self, rid: Rid) {
        self.server.discount_standby(rid);
    }

    /// While this is set, the voter's pings say that it would not lead. It still takes over if its leader dies.
    #[doc(hidden)]
    pub const fn set_asks_to_leave(&mut self, asks_to_leave: bool) {
        self.fitness.asks_to_leave = asks_to_leave;
    }

    /// Like [`answer`](Self::answer), but `None` until the response has arrived.
    #[doc(hidden)]
    pub fn poll_answer(&self, id: RequestId) -> Option<&[u8]> {
        self.client.requests.poll_response(id)
    }
}
