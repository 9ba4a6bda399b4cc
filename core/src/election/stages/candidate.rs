//! The candidate stage, which follows a successful pre-vote: raises the term and counts the votes. The
//! winner adds its ballot to the election log, which starts the seal. If that log is crowded, it fences
//! its predecessors first, so that their entries can be purged.

use super::VoterStage;
use super::claim::Claim;
use super::fence_predecessors::Silence;
use super::follow::{ElectionTimer, TimerKind};
use crate::election::voter::Voter;
use crate::format::PackedEntry;
use crate::format::ids::Ballot;
use crate::platform::event::{Event, Fault, GaveUp};
use crate::platform::time::Instant;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct Candidate {
    pub(super) ballot: Ballot,
    /// The candidate gives up if it has too few votes when this expires.
    timer: ElectionTimer,
}

impl Candidate {
    /// Becomes a candidate in a new term, and votes for itself. Returns `None` if the log has no space,
    /// or if the term would exceed `TERM_MAX`.
    pub(super) fn begin(now: Instant, voter: &mut Voter) -> Option<Self> {
        let rid = voter.config.rid;
        // In a crowded log, a winner with a seat needs no entry, and one that can fence frees entries first.
        let can_free_log = voter.seen.has_seats() || voter.settings.can_fence;
        let term = voter.highest_term().next();
        if term.0 > crate::bounds::TERM_MAX || !(can_free_log || voter.has_log_space(now)) {
            voter.emit(Event::Fault(Fault::LogAlmostFull));
            return None;
        }

        voter.published.term = term;
        voter.published.voted = Some(rid);
        voter.holdoff.note_candidacy(now);
        Some(Self {
            ballot: Ballot { term, rid },
            timer: voter.timer(now, TimerKind::Plain),
        })
    }

    /// Counts the votes. Returns the next stage if this candidate wins or gives up.
    pub(super) fn count_votes(&self, now: Instant, voter: &mut Voter) -> Option<VoterStage> {
        let ballot = self.ballot;
        let votes = 1 + voter.seen.peers.votes(ballot.term, ballot.rid);
        let outdone = voter.seen.peers.candidates_term() > ballot.term;
        // A voter that is already taking over has precedence, however many votes this one has.
        Some(if let Some(rival) = voter.seen.rival() {
            voter.give_up(now, ballot, false, GaveUp::Higher(rival))
        } else if votes >= voter.seen.quorum_count() {
            if voter.seen.has_seats() && voter.seen.log.is_crowded() {
                // Only a claim empties the log, and with seats, safety does not depend on the seal.
                voter.emit(Event::Elected(ballot));
                voter.emit(Event::Sealed(ballot));
                VoterStage::Claim(Claim::begin(ballot))
            } else if voter.settings.can_fence && voter.seen.log.is_crowded() {
                // Fence before sealing, so that the log stops growing while fences are refused.
                VoterStage::Silence(Silence::begin(now, ballot, false, voter))
            } else {
                voter.begin_seal(ballot)
            }
        } else if outdone || voter.has_expired(now, self.timer) {
            voter.give_up(now, ballot, false, GaveUp::TooFewVotes)
        } else {
            return None;
        })
    }
}

impl Voter {
    /// The active voters, including this one.
    pub(in crate::election) fn count_voters(&self, now: Instant) -> usize {
        1 + self.seen.peers.count_active(self.recently(now))
    }

    /// Whether the log has a free entry for each active voter.
    pub(super) fn has_log_space(&self, now: Instant) -> bool {
        self.seen
            .log
            .has_room_for(self.config.rid, self.count_voters(now))
            && !self.seen.overflow.is_partial
    }

    /// With seats, safety does not depend on the seal. So a ballot that the log lists needs none, unless a rival
    /// may be about to claim the same term. Of two winners, at least one reads the other's first vote. Its seal
    /// then takes so long that it finds the other's claim.
    pub(in crate::election) fn skips_seal(&self, own: Ballot) -> bool {
        let seen = &self.seen;
        let is_expected = |ballot: Ballot| ballot == own || seen.server() == Some(ballot);
        seen.has_seats() && seen.log.ballots().all(is_expected) && seen.rival().is_none()
    }

    /// Adds the ballot to the log, so that each later write carries it (R4).
    pub(super) fn begin_seal(&mut self, ballot: Ballot) -> VoterStage {
        let entry = PackedEntry::from(&self.entry(ballot));
        self.seen.add_own(&entry);
        self.seen.seal.begin_spreading();
        self.emit(Event::Elected(ballot));
        VoterStage::Seal(ballot)
    }
}
