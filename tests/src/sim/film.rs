//! Records faults, votes and changes of the superblock for a drawing. Mounts do not report these. Nothing is
//! recorded if no drawing is wanted.

use ostrakon_core::format::ids::{Ballot, BlockNo, Rid, Term};
use ostrakon_core::format::{RegionBlock, SuperBlock, VoteKind};

use super::checksum::checksum;
use super::clock::Time;
use super::host::ProcId;
use super::world::World;

/// A recorded event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Shot {
    /// A process starts.
    Starts(ProcId),
    /// A process dies. `true` if its machine has lost power, so that its connections go silent.
    Dies(ProcId, bool),
    /// A process ends by itself.
    Ends(ProcId),
    /// A process is paused.
    Pauses(ProcId),
    /// A process runs again.
    Resumes(ProcId),
    /// A fence acts on a process.
    Fenced {
        /// The process that wanted it.
        by: ProcId,
        /// The victim.
        victim: ProcId,
    },
    /// A process votes. Recorded once for each term.
    Votes {
        /// The voter.
        voter: ProcId,
        /// The term.
        term: Term,
        /// The candidate.
        candidate: ProcId,
    },
    /// The network from one host to another is cut or repaired.
    Link(usize, usize, bool),
    /// A host loses its disk or gets it back.
    Path(usize, bool),
    /// The newest state of the superblock has changed.
    Super(Box<SuperBlock>),
    /// Faults stop.
    Calm,
}

/// All recorded events.
#[derive(Clone, Debug, Default)]
pub struct Film {
    /// In order.
    pub shots: Vec<(Time, Shot)>,
    last_votes: std::collections::BTreeMap<ProcId, (Term, Rid)>,
}

impl World {
    /// Starts recording.
    pub fn record(&mut self) {
        self.film.get_or_insert_default();
    }

    /// Records an event, if a drawing is wanted.
    pub(crate) fn shoot(&mut self, shot: impl FnOnce() -> Shot) {
        if let Some(film) = &mut self.film {
            film.shots.push((self.now, shot()));
        }
    }

    /// Records a vote that a process is about to write, unless it is the same as its last one.
    pub(crate) fn shoot_vote(&mut self, voter: ProcId, first: u64, bytes: &[u8]) {
        if self.film.is_none() {
            return;
        }
        let block = RegionBlock::decode(bytes, BlockNo(first), self.volume, checksum);
        let Ok(RegionBlock::Written(head, _)) = block else {
            return;
        };
        let Some(rid) = head.vote_for.filter(|_| head.kind == VoteKind::Vote) else {
            return;
        };
        let (Some(&candidate), Some(film)) = (self.by_rid.get(&rid), &mut self.film) else {
            return;
        };
        let vote = (head.term, rid);
        if film.last_votes.insert(voter, vote) != Some(vote) {
            let term = head.term;
            self.shoot(|| Shot::Votes {
                voter,
                term,
                candidate,
            });
        }
    }

    /// Records the newest state of the superblock.
    pub(crate) fn shoot_super(&mut self) {
        let Some(state) = self.check.super_block().copied() else {
            return;
        };
        let known = self.film.as_ref().is_none_or(|film| {
            let last = film.shots.iter().rev().find_map(|(_, shot)| match shot {
                Shot::Super(state) => Some(state.seq),
                _ => None,
            });
            last >= Some(state.seq)
        });
        if !known {
            self.shoot(|| Shot::Super(Box::new(state)));
        }
    }

    /// Name of the mount with this ballot.
    pub(crate) fn name_of(&self, ballot: Ballot) -> &str {
        let proc = self.by_rid.get(&ballot.rid);
        proc.map_or("?", |&proc| &self.procs[proc].name)
    }
}
