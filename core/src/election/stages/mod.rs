//! A voter's stages. A successful election passes through `Follow`, `PreVote`, `Candidate`, `Seal`,
//! `Silence`, `Claim`, `Lead` and finally `Stop`.
//!
//! `cycle` calls the current stage after a collect (a read of the whole quorum region) or a superblock
//! read. The stage returns a `Transition`: its successor, and the next I/O.
//!
//! A ballot that its candidate gives up is *void*, and needs no fence. *Seats* are the two leader slots of a
//! volume without a fence. The `safety` module describes the numbered rules and assumptions.

pub(super) mod candidate;
pub(super) mod claim;
pub(super) mod clean_stop;
pub(super) mod fence_predecessors;
pub(super) mod follow;
pub(super) mod lead;
mod power_fence;
pub(super) mod prevote;

use candidate::Candidate;
use claim::Claim;
use clean_stop::Stop;
use fence_predecessors::{Silence, Victim, Withdraw};
use follow::{ElectionTimer, Entry};
use lead::Lead;
use prevote::{BackOff, PreVote};

use crate::election::rules::succession;
use crate::election::voter::Voter;
use crate::format::ids::Ballot;
use crate::platform::event::{Event, GaveUp};
use crate::platform::time::{Duration, Instant};
use crate::safety::{self, Rule};
use crate::superblock::Reading;

/// The stage of a voter. From `Candidate` on it has a ballot of its own.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u32)]
pub(super) enum VoterStage {
    /// Takes no part and does no I/O.
    Off,
    /// Waits before its first write, because no server has admitted it yet (A5).
    Entry(Entry),
    /// Takes part, and waits for its election timer.
    Follow(ElectionTimer),
    /// Asks whether a quorum would vote for it.
    PreVote(PreVote),
    /// Waits for a while, because the leader answers and this voter has too few votes.
    BackOff(BackOff),
    /// Raised the term and voted for itself.
    Candidate(Candidate),
    /// Has won the votes, and writes its ballot to so many blocks that every later collect sees it (R4). With
    /// seats and no rival, one block is enough.
    Seal(Ballot),
    /// Makes sure that no lower ballot writes any more, by fencing if necessary (R7).
    Silence(Silence),
    /// All predecessors are silent: reads the superblock again and names itself there (R8).
    Claim(Claim),
    /// Gives up its ballot once its fences are answered (R3).
    Withdraw(Withdraw),
    /// Leads.
    Lead(Lead),
    /// Has stopped leading, and must still write the clean stop (R9).
    Stop(Stop),
    /// Can neither stop cleanly nor declare its ballot void, and takes no further part.
    Abandoned(Ballot),
}

/// The next step of the cycle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub(super) enum Next {
    /// Pauses, then starts a new cycle.
    Pause(Duration),
    /// Does nothing until the node wakes the election.
    Sleep,
    /// Reads the superblock, then the region.
    ReadSuper,
    /// Reads the region.
    Collect,
    /// Reads the superblock again.
    ReadSuperAgain,
    /// Writes its vote to a block of the region.
    Vote,
    /// Reads the doorbell.
    ReadBell,
    /// Writes the claim or the clean stop, starting from the read that has just ended.
    Update,
    /// The read shows the claim complete. The server's updates start from that read.
    Claimed,
}

/// The next stage, and the next step. `None` keeps the stage, which takes less code than a move.
pub(super) type Transition = (Option<VoterStage>, Next);

impl Next {
    /// Starts a new cycle at once.
    pub(super) const AT_ONCE: Self = Self::Pause(Duration::ZERO);
}

impl VoterStage {
    /// The ballot of this node that is neither void nor stopped cleanly.
    pub(super) const fn ballot(&self) -> Option<Ballot> {
        match self {
            Self::Off | Self::Entry(_) | Self::Follow(_) | Self::PreVote(_) | Self::BackOff(_) => None,
            Self::Candidate(Candidate { ballot, .. })
            | Self::Seal(ballot)
            | Self::Silence(Silence { ballot, .. })
            | Self::Claim(Claim { ballot, .. })
            | Self::Withdraw(Withdraw { ballot, .. })
            | Self::Lead(Lead { ballot, .. })
            | Self::Stop(Stop { ballot, .. })
            | Self::Abandoned(ballot) => Some(*ballot),
        }
    }

    /// This node's ballot, once its seal has begun.
    pub(super) fn ballot_in_log(&self) -> Option<Ballot> {
        let in_log = match self {
            Self::Candidate(_) => false,
            Self::Silence(silence) => silence.sealed,
            Self::Withdraw(withdraw) => withdraw.in_log,
            _ => true,
        };
        if in_log { self.ballot() } else { None }
    }

    /// Whether this node's ballot is sealed (R4), and this node is not giving it up.
    pub(super) const fn is_sealed(&self) -> bool {
        match self {
            Self::Silence(silence) => silence.sealed,
            Self::Claim(_) | Self::Lead(_) | Self::Stop(_) => true,
            _ => false,
        }
    }

    /// Whether the claim of the ballot was issued (R8).
    pub(super) const fn is_claimed(&self) -> bool {
        match self {
            Self::Claim(claim) => claim.issued,
            Self::Lead(_) | Self::Stop(_) | Self::Abandoned(_) => true,
            _ => false,
        }
    }

    /// Whether the ballot has won the votes, and is taking over or leading.
    pub(super) const fn has_won(&self) -> bool {
        matches!(
            self,
            Self::Seal(_) | Self::Silence(_) | Self::Claim(_) | Self::Lead(_)
        )
    }

    /// Decides on a complete and merged collect.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn decide(&mut self, now: Instant, voter: &mut Voter) -> Transition {
        match self {
            Self::Off | Self::Abandoned(_) => (None, Next::AT_ONCE),
            Self::Lead(lead) => lead.decide(now, voter),
            Self::Stop(_) => (None, Next::ReadSuperAgain),
            _ => match self.ballot() {
                Some(own) => self.decide_with_ballot(now, own, voter),
                None => self.follow(now, voter),
            },
        }
    }

    /// Decides for a ballot that does not lead yet. Every reason to give up is checked before the stage
    /// may advance. Once the claim was issued, the ballot must be stopped instead of voided (R3).
    fn decide_with_ballot(&mut self, now: Instant, own: Ballot, voter: &mut Voter) -> Transition {
        let higher = succession::aborts_for(&voter.seen.log, own);
        // This node may have been fenced and still run. No successor will silence it again, so it
        // must end its ballot by itself.
        let fenced = voter.seen.log.fence_confirmed(own);
        // R12: a partial collect may have missed any ballot. With seats, a claim needs no seal.
        let is_partial = voter.seen.overflow.is_partial
            && self.ballot_in_log().is_some()
            && !(voter.seen.has_seats() && matches!(self, Self::Claim(_)));

        if self.is_claimed() {
            // Any higher ballot ends this one, even if the higher one is not sealed.
            let by = match (fenced || is_partial, higher) {
                (true, _) => None,
                (false, Some(_)) => higher,
                (false, None) => return (None, Next::ReadSuperAgain),
            };
            return (Some(voter.stop_leading(now, own, by)), Next::AT_ONCE);
        }

        // The arms are in order of precedence. A running power fence (`is_committed`) cannot be recalled, so
        // its ballot stays even if the server is reached again.
        let why = if fenced {
            Some(GaveUp::Overtaken)
        } else {
            match higher {
                Some(higher) => Some(GaveUp::Higher(higher)),
                None if is_partial => Some(GaveUp::Overtaken),
                None if voter.inputs.membership.wanted => None,
                None if voter.inputs.membership.is_leaving => Some(GaveUp::Unmounting),
                None if matches!(self, Self::Silence(silence) if silence.is_committed) => None,
                None => Some(GaveUp::ServerReached),
            }
        };
        if let Some(why) = why {
            self.withdraw(now, voter, why);
        }

        match self {
            Self::Candidate(candidate) => (candidate.count_votes(now, voter), Next::Vote),
            // The leader's death is not confirmed yet, so no fence may follow the seal.
            Self::Seal(_) if voter.inputs.leader.holds_back => (None, Next::Vote),
            // Before it fences anyone, a sealed candidate checks in the superblock that it was not
            // overtaken (R6).
            Self::Seal(_) if voter.seen.seal.is_sealed() || safety::left_out(Rule::Seal) => {
                (None, Next::ReadSuperAgain)
            }
            // With seats and no rival, it is enough that one block of the region carries the ballot.
            Self::Seal(_) if voter.skips_seal(own) && voter.seen.seal.carriers().count() > 0 => {
                (None, Next::ReadSuperAgain)
            }
            Self::Silence(silence) => silence.advance(now, voter),
            Self::Claim(_) => (None, Next::ReadSuperAgain),
            Self::Withdraw(withdraw) => (withdraw.advance(now, voter), Next::Vote),
            _ => (None, Next::Vote),
        }
    }

    /// Gives up at once, or when the requested fences are answered.
    pub(super) fn withdraw(&mut self, now: Instant, voter: &mut Voter, why: GaveUp) {
        assert!(
            succession::may_void(self.is_claimed(), 0),
            "R3: nothing is voided after its R8 write was issued"
        );
        *self = match self {
            Self::Silence(silence) => silence.withdraw(why),
            Self::Withdraw(_) => return,
            _ => match self.ballot() {
                Some(ballot) => voter.give_up(now, ballot, self.ballot_in_log().is_some(), why),
                None => return,
            },
        };
    }

    /// Whether the superblock forbids this node's ballot to serve (R6).
    pub(super) fn is_overtaken(&self, reading: &Reading) -> bool {
        self.ballot().is_some_and(|own| {
            succession::is_overtaken(reading, own)
                || (!self.is_claimed() && succession::is_term_taken(reading, own))
        })
    }

    /// Ends this node's ballot, because `silent_up_to` covers it or another leader has claimed its term.
    pub(super) fn overtaken(&mut self, now: Instant, voter: &mut Voter) {
        if matches!(self, Self::Stop(_)) {
            return;
        }
        let Some(ballot) = self.ballot() else {
            return;
        };
        if !self.is_claimed() {
            return self.withdraw(now, voter, GaveUp::Overtaken);
        }

        // Nothing is left to void or to stop: a successor has silenced this ballot.
        if let Some(by) = voter.seen.server() {
            voter.emit(Event::Superseded { ballot, by });
        }
        voter.emit(Event::StoppedServing { ballot, clean: false });
        *self = voter.stand_back(now);
    }

    /// Decides on a superblock read that follows a collect: after the seal (R6), before the claim (R8),
    /// or to complete a lease renewal.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn decide_on_superblock(
        &mut self,
        now: Instant,
        reading: &Reading,
        voter: &mut Voter,
    ) -> Transition {
        match self {
            // With seats, predecessors are not silenced, so the claim follows the seal directly.
            Self::Seal(ballot) if voter.seen.has_seats() => {
                let ballot = *ballot;
                let claim = Claim::begin(ballot);
                *self = Self::Claim(claim);
                voter.emit(Event::Sealed(ballot));
                claim.advance(now, reading, voter)
            }
            Self::Seal(ballot) => {
                let silence = Silence::begin(now, *ballot, true, voter);
                *self = Self::Silence(silence);
                let (stage, next) = silence.advance(now, voter);
                // A fence is often faster than the next write, so wait for it. Its answer ends the
                // pause.
                let fences = stage.is_none() && voter.victims.iter().all(Victim::is_fence_due);
                (
                    stage,
                    if fences {
                        Next::Pause(voter.latency.cycle())
                    } else {
                        next
                    },
                )
            }
            Self::Claim(claim) => claim.advance(now, reading, voter),
            Self::Lead(lead) => lead.finish_check(now, reading, voter),
            Self::Stop(stop) => stop.advance(now, reading, true, voter),
            _ => (None, Next::AT_ONCE),
        }
    }

    /// Whether to ring the doorbell: in a pre-vote, or for a predecessor that may still stop.
    pub(super) fn wants_to_ring(&self, now: Instant, voter: &Voter) -> bool {
        match self {
            Self::PreVote(pre_vote) => pre_vote.wants_to_ring(now, voter),
            Self::Silence(silence) => !voter.inputs.kind.has_heartbeat && silence.wants_to_ring(now, voter),
            _ => false,
        }
    }

    pub(super) fn has_rung(&mut self, now: Instant) {
        match self {
            Self::PreVote(pre_vote) => pre_vote.has_rung(now),
            Self::Silence(silence) => silence.has_rung(now),
            _ => {}
        }
    }
}
