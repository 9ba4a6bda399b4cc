//! Records faults, votes and changes of the superblock for a drawing. Nodes do not report these. Nothing is
//! recorded if no drawing is wanted.

use ostrakon_core::format::{RegionBlock, VoteKind};
use ostrakon_core::{Ballot, BlockNo, Rid, SuperBlock, Term};

use super::checksum::checksum;
use super::clock::Time;
use super::host::ProcId;
use super::world::World;

/// A recorded event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecordedEvent {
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
    FaultsStop,
}

/// All recorded events.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    /// In order.
    pub recorded_events: Vec<(Time, RecordedEvent)>,
    last_votes: std::collections::BTreeMap<ProcId, (Term, Rid)>,
}

impl World {
    /// Starts recording.
    pub fn record(&mut self) {
        self.recording.get_or_insert_default();
    }

    /// Records an event, if a drawing is wanted.
    pub(crate) fn record_event(&mut self, recorded_event: impl FnOnce() -> RecordedEvent) {
        if let Some(recording) = &mut self.recording {
            recording.recorded_events.push((self.now, recorded_event()));
        }
    }

    /// Records a vote that a process is about to write, unless it is the same as its last one.
    pub(crate) fn record_vote(&mut self, voter: ProcId, first: u64, bytes: &[u8]) {
        if self.recording.is_none() {
            return;
        }
        let block = RegionBlock::decode(bytes, BlockNo(first), self.volume, checksum);
        let Ok(RegionBlock::Written(head, _)) = block else {
            return;
        };
        if head.kind != VoteKind::Vote {
            return;
        }
        let Some(rid) = head.vote_for else {
            return;
        };
        let (Some(&candidate), Some(recording)) = (self.by_rid.get(&rid), &mut self.recording) else {
            return;
        };
        let vote = (head.term, rid);
        if recording.last_votes.insert(voter, vote) != Some(vote) {
            let term = head.term;
            self.record_event(|| RecordedEvent::Votes {
                voter,
                term,
                candidate,
            });
        }
    }

    /// Records the newest state of the superblock.
    pub(crate) fn record_superblock(&mut self) {
        let Some(state) = self.check.super_block().copied() else {
            return;
        };
        let known = self.recording.as_ref().is_none_or(|recording| {
            let last = recording
                .recorded_events
                .iter()
                .rev()
                .find_map(|(_, recorded_event)| match recorded_event {
                    RecordedEvent::Super(state) => Some(state.seq),
                    _ => None,
                });
            last >= Some(state.seq)
        });
        if !known {
            self.record_event(|| RecordedEvent::Super(Box::new(state)));
        }
    }

    /// Name of the node with this ballot.
    pub(crate) fn name_of(&self, ballot: Ballot) -> &str {
        let proc = self.by_rid.get(&ballot.rid);
        proc.map_or("?", |&proc| &self.procs[proc].name)
    }
}
