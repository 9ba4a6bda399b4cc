//! Tracks the client's membership: whether a server has given it a record in the client table, and one of
//! the limited voter slots. The client asks with a *greeting*, and the server grants both in its
//! *welcome*.

use crate::format::wire::Welcome;
use crate::platform::event::Event;

/// This node's membership, which outlasts connections and failovers.
#[derive(Default)]
pub(super) struct Admission {
    /// The newest welcome.
    pub(super) welcome: Option<Welcome>,
    /// A greeting got no response, and may have created a record.
    pub(super) greeting_pending: bool,
    /// This node's own server has refused the greeting, and still runs.
    pub(super) refused_locally: bool,
    /// In the last attempt, the peer sent a handshake challenge but no valid reply.
    pub(super) handshake_rejected: bool,
    /// `Event::PlainClient` was emitted: this voter has no voter slot.
    reported_plain: bool,
}

impl Admission {
    /// Whether the client table may hold a record of this node.
    pub(super) const fn may_have_record(&self) -> bool {
        self.welcome.is_some() || self.greeting_pending
    }

    /// The ping interval that the server requested.
    pub(super) fn ping_ms(&self) -> u16 {
        self.welcome.map_or(0, |welcome| welcome.ping_ms)
    }

    pub(super) const fn set_ping_ms(&mut self, ping_ms: u16) {
        if let Some(welcome) = &mut self.welcome {
            welcome.ping_ms = ping_ms;
        }
    }

    /// Handles a connection's first welcome. Returns an event if a voter slot was newly denied, or
    /// granted after a denial.
    pub(super) fn welcomed(&mut self, welcome: Welcome, wants_slot: bool) -> Option<Event> {
        self.welcome = Some(welcome);
        if welcome.voter {
            return self.slot_granted();
        }
        (wants_slot && !core::mem::replace(&mut self.reported_plain, true)).then_some(Event::PlainClient)
    }

    /// Handles a later welcome, which responds to a repeated greeting or grants a voter slot.
    pub(super) fn welcomed_again(&mut self, again: Welcome) -> Option<Event> {
        let welcome = self.welcome.as_mut()?;
        if again.server != welcome.server || !again.voter {
            return None;
        }
        welcome.voter = true;
        self.slot_granted()
    }

    fn slot_granted(&mut self) -> Option<Event> {
        core::mem::take(&mut self.reported_plain).then_some(Event::VoterAfterAll)
    }
}
