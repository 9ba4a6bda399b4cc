//! The last stage before leading (R8). Once no predecessor can issue writes, the winner rereads the
//! superblock and *claims* it: one update names its ballot as server, and marks all lower ballots as
//! silent.

use super::lead::Lead;
use super::{Next, Transition, VoterStage};
use crate::election::rules::succession;
use crate::election::voter::Voter;
use crate::format::ids::Ballot;
use crate::platform::time::Instant;
use crate::superblock::Reading;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct Claim {
    pub(in crate::election) ballot: Ballot,
    /// The write was issued, so the ballot may be serving, and cannot simply be declared void (R3).
    pub(in crate::election) issued: bool,
}

impl Claim {
    pub(super) const fn begin(ballot: Ballot) -> Self {
        Self {
            ballot,
            issued: false,
        }
    }

    /// Decides on a fresh superblock read whose `silent_up_to` is below this ballot: leads if the claim
    /// is complete, seals again if an unknown server is named, waits for late writes, or else writes the
    /// claim.
    pub(super) fn advance(&self, now: Instant, reading: &Reading, voter: &mut Voter) -> Transition {
        let ballot = self.ballot;
        voter.renew_lease(succession::look_gives_right(&voter.seen.log, reading, ballot));

        let waits = match voter.failed_writes.failed_copy {
            // The claim will be in only one copy, where a fenced predecessor's late write would destroy it.
            Some(_) if self.issued => now < voter.victims_quiet_at,
            // A copy that refused a write of an earlier ballot is tried again.
            Some(_) => false,
            // Two writes failed. The second one may still land over what the server writes.
            None => voter.failed_writes.may_outdate_reading(),
        };
        if reading.names(ballot) && reading.is_complete() && !waits {
            return (Some(Lead::begin(now, ballot, voter)), Next::Claimed);
        }

        let silenced = voter.victims.iter().map(|victim| victim.ballot);
        if !voter.seen.has_seats() && succession::is_named_beside(reading, ballot, silenced) {
            if self.issued {
                return (Some(voter.stop_leading(now, ballot, None)), Next::AT_ONCE);
            }
            // The region did not list the named server. Its entry is in the log now, so it is
            // silenced after the next seal.
            return (Some(VoterStage::Seal(ballot)), Next::Vote);
        }

        if waits {
            // Keep writing to the region, so that no voter takes this node for dead.
            return (None, Next::Vote);
        }
        (None, Next::Update)
    }
}
