//! Decides how the server treats a *greeting*, a client's request to join or reconnect.
//!
//! This is a pure function. `arrivals.rs` acts on its result.

use crate::format::ids::Ballot;
use crate::server::memory::MemberState;

/// What to do with a greeting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// A new client: write its record, then accept it.
    Admit,
    /// A reconnect to this server: the session continues.
    Resume,
    /// A reconnect after a failover: the client gets a new session.
    Renew,
    /// The client wants to leave, and has no record to delete. Accept it without creating one.
    Forgotten,
    /// The client was evicted.
    Evicted,
    /// The client's old record is still being deleted, so it must retry.
    Later,
}

/// `last_server` last accepted the client, and `farewell` says whether the client wants to leave. A
/// repeated greeting succeeds.
pub(crate) fn decide(
    state: MemberState,
    last_server: Option<Ballot>,
    this: Ballot,
    farewell: bool,
) -> Admission {
    let known = match last_server {
        Some(server) if server != this => Admission::Renew,
        _ => Admission::Resume,
    };
    // The third part says whether a server has ever accepted the client. If one has, a missing record means
    // that the client was evicted.
    match (state, farewell, last_server.is_some()) {
        (MemberState::Arriving | MemberState::Mounted, _, _) => known,
        // Such a client may reconnect only to finish its farewell.
        (MemberState::EvictedVoter | MemberState::Leaving, true, _) => known,
        (MemberState::Free, true, _) => Admission::Forgotten,
        (MemberState::Free, false, false) => Admission::Admit,
        (MemberState::Leaving, false, false) => Admission::Later,
        (MemberState::EvictedVoter, false, _) | (MemberState::Free | MemberState::Leaving, false, true) => {
            Admission::Evicted
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::ids::{Rid, Term};

    #[test]
    fn join_request_decision_covers_every_client_state() {
        use Admission::{Admit, Evicted, Forgotten, Later, Renew, Resume};
        use MemberState::{Arriving, EvictedVoter, Free, Leaving, Mounted};
        let ballot = |term| Ballot {
            term: Term(term),
            rid: Rid::new(7).unwrap(),
        };
        let this = Some(ballot(5));
        let other = Some(ballot(4));
        // standing, server met last, wants to leave => verdict
        let table = [
            (Free, None, false, Admit),
            (Free, None, true, Forgotten),
            (Free, this, false, Evicted),
            (Free, other, false, Evicted),
            (Free, this, true, Forgotten),
            (Free, other, true, Forgotten),
            (Arriving, None, false, Resume),
            (Arriving, None, true, Resume),
            (Mounted, None, false, Resume),
            (Mounted, this, false, Resume),
            (Mounted, other, false, Renew),
            (Mounted, other, true, Renew),
            (EvictedVoter, None, false, Evicted),
            (EvictedVoter, this, false, Evicted),
            (EvictedVoter, other, false, Evicted),
            (EvictedVoter, this, true, Resume),
            (EvictedVoter, other, true, Renew),
            (Leaving, None, false, Later),
            (Leaving, this, false, Evicted),
            (Leaving, this, true, Resume),
            (Leaving, other, true, Renew),
        ];
        for (standing, met, farewell, expected) in table {
            let verdict = decide(standing, met, ballot(5), farewell);
            assert_eq!(verdict, expected, "{standing:?}, met {met:?}, leaving {farewell}");
        }
    }
}
