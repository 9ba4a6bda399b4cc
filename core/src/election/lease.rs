//! The read lease: whether this node has the *right* to act as leader, and until when.
//!
//! A leader with a lease renews it by reading the quorum region and then the superblock, and finding no
//! successor. A successor can therefore wait instead of fencing. Without a lease, the right never
//! expires.

use super::Election;
use super::stages::VoterStage;
use super::voter::Voter;
use crate::format::ids::Ballot;
use crate::platform::time::Instant;
use crate::safety::{self, Rule};

impl Election {
    /// The ballot under which this node may act as leader now. `None` if it does not lead, its lease
    /// has expired, or it is in an outage.
    pub(crate) fn right(&self, now: Instant) -> Option<Ballot> {
        let acts = match &self.stage {
            VoterStage::Lead(_) => !self.has_outage(),
            // Once the server is off, only the clean stop is left to write.
            VoterStage::Stop(_) => !self.voter.inputs.server.is_off,
            _ => false,
        };
        let ballot = self.stage.ballot()?;
        (acts && self.voter.lease_holds(now)).then_some(ballot)
    }

    /// Like [`right`](Self::right), with its end. It also covers the claim and the clean stop.
    pub(crate) fn writes_until(&self, now: Instant) -> Option<(Ballot, Instant)> {
        let writes = matches!(
            self.stage,
            VoterStage::Claim(_) | VoterStage::Lead(_) | VoterStage::Stop(_)
        );
        let ballot = self.stage.ballot()?;
        (writes && self.voter.lease_holds(now)).then(|| (ballot, self.right_until()))
    }

    pub(crate) const fn has_lease(&self) -> bool {
        self.voter.settings.lease.is_some()
    }

    /// When the right to act ends. Without a lease it never ends.
    pub(crate) const fn right_until(&self) -> Instant {
        match self.voter.settings.lease {
            Some(_) => self.voter.lease_until,
            None => Instant::NEVER,
        }
    }
}

impl Voter {
    /// Whether a leader may act now: always, unless it promised a lease that has expired.
    pub(super) fn lease_holds(&self, now: Instant) -> bool {
        self.settings.lease.is_none() || now < self.lease_until || safety::left_out(Rule::WithinRight)
    }

    /// Renews the lease if `gives_right`. It counts from the start of the region read, because a
    /// successor may have sealed since then. A partial merge may have missed a successor, and renews
    /// nothing (R12).
    pub(super) fn renew_lease(&mut self, gives_right: bool) {
        let gives_right = gives_right && !self.seen.overflow.is_partial;
        if let Some(lease) = self.settings.lease
            && gives_right
        {
            self.lease_until = self.lease_until.max(self.seen.collect_began + lease);
        }
    }
}
