//! The right to act as leader. Under a lease each look at the device gives it for a while (see the
//! read lease in `docs/internals/design.md`). Without a lease a leader always has it.

use super::Election;
use super::stages::Stage;
use super::voter::Voter;
use crate::format::ids::Ballot;
use crate::platform::time::Instant;
use crate::safety::{self, Rule};

impl Election {
    /// The ballot under which this mount may act as leader at this moment (see the read lease in
    /// `docs/internals/design.md`).
    pub fn right(&self, now: Instant) -> Option<Ballot> {
        let acts = match &self.stage {
            Stage::Lead(_) => true,
            // Once the server is off, only the clean stop is left to write.
            Stage::Stop(_) => !self.voter.told.server_off,
            _ => false,
        };
        self.stage
            .ballot()
            .filter(|_| acts && self.voter.lease_holds(now))
    }

    /// Like [`right`](Self::right), with its end. It also covers the claim and the clean stop.
    pub(crate) fn writes_until(&self, now: Instant) -> Option<(Ballot, Instant)> {
        let writes = matches!(self.stage, Stage::Claim(_) | Stage::Lead(_) | Stage::Stop(_));
        let ballot = self
            .stage
            .ballot()
            .filter(|_| writes && self.voter.lease_holds(now))?;
        Some((ballot, self.right_until()))
    }

    /// When the right to act ends. Without a lease it never ends.
    pub const fn right_until(&self) -> Instant {
        match self.voter.settings.lease {
            Some(_) => self.voter.right_until,
            None => Instant::NEVER,
        }
    }
}

impl Voter {
    /// Whether a leader may act now: always, unless it promised a lease that has run out.
    pub(super) fn lease_holds(&self, now: Instant) -> bool {
        self.settings.lease.is_none() || now < self.right_until || safety::left_out(Rule::WithinRight)
    }

    /// Ends a look. If it gives the right to act, the right lasts one lease from the beginning of
    /// the collect. A partial collect may have missed a successor, and gives none (R12).
    pub(super) fn extend_right(&mut self, gives_right: bool) {
        let gives_right: bool = gives_right && !self.seen.overflow.is_partial;
        if let Some(lease) = self.settings.lease.filter(|_| gives_right) {
            self.right_until = self.right_until.max(self.seen.collect_began + lease);
        }
    }
}
