//! Checks one voter's writes to the region: its write numbers and terms never decrease, it votes at most once
//! per term, and it has one live ballot (R3).

use ostrakon_core::format::{QuorumHead, VoteKind, WriteNr};
use ostrakon_core::{Ballot, Rid, Term};

use crate::world::{World, violate};

/// The contents of a voter's newest complete write.
#[derive(Clone, Copy, Debug)]
pub struct VoterState {
    /// Number of the write.
    pub write_nr: WriteNr,
    /// Term of the voter.
    pub term: Term,
    /// The voter's choice in that term.
    pub vote: Option<Rid>,
    /// The voter's live ballot.
    pub own: Option<Ballot>,
    /// The voter's ballots up to this term are void.
    pub void_term: Term,
}

impl VoterState {
    /// The state after a new write, or the reason why it contradicts `before`.
    fn after(before: Option<Self>, head: &QuorumHead) -> Result<Self, &'static str> {
        let counts = matches!(head.kind, VoteKind::Vote | VoteKind::Leader);
        let now = Self {
            write_nr: head.write_nr,
            term: head.term,
            vote: if counts { head.vote_for } else { None },
            own: head.own,
            void_term: head.void_term,
        };
        let Some(before) = before else { return Ok(now) };
        if now.write_nr <= before.write_nr {
            return Err("gives two writes one number, or a lower one (R4)");
        }
        if now.term < before.term {
            return Err("goes back to an earlier term");
        }
        if now.void_term < before.void_term {
            return Err("takes a void back (R3)");
        }
        let vote = if now.term == before.term {
            before.vote
        } else {
            None
        };
        if vote.is_some() && now.vote.is_some() && vote != now.vote {
            return Err("votes twice in one term");
        }
        if now.own.is_some_and(|own| own.term <= now.void_term) {
            return Err("names a ballot that is void (R3)");
        }
        Ok(Self {
            vote: now.vote.or(vote),
            ..now
        })
    }
}

impl World {
    /// Checks a complete write to the region.
    pub(super) fn check_vote_write(&mut self, head: &QuorumHead) {
        let before = self.check.voter_states.get(&head.writer).copied();
        match VoterState::after(before, head) {
            Ok(now) => {
                self.check.voter_states.insert(head.writer, now);
                if let Some(left) = before.and_then(|before| before.own)
                    && now.own != Some(left)
                {
                    self.check_left(left, now.void_term);
                }
            }
            Err(what) => violate!(self, "{} {what}", self.voter_named(head.writer)),
        }
    }

    /// A voter must name its ballot until it is void, has stopped, or was overtaken.
    fn check_left(&mut self, ballot: Ballot, void_term: Term) {
        let over = void_term >= ballot.term || self.check.silent_up_to.covers(ballot);
        if !over {
            violate!(
                self,
                "{} names {ballot} no longer, which is neither void nor covered (R3)",
                self.voter_named(ballot.rid)
            );
        }
    }

    fn voter_named(&self, rid: Rid) -> String {
        match self.by_rid.get(&rid) {
            Some(&proc) => self.procs[proc].name.clone(),
            None => rid.to_string(),
        }
    }
}
