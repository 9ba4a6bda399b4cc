//! Builds the two blocks that `cycle` writes: a quorum region block, with this voter's vote and merged
//! log, and the doorbell, which asks the leader to show that it is alive.

use crate::format::ids::{BlockNo, Rid, WriteNr};
use crate::format::{Doorbell, QuorumHead, VoteKind, encode_entries};

use super::stages::VoterStage;
use super::{Election, PROMISE};

impl Election {
    /// Encodes the vote for block `index` of the region, under a new write number.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn encode_vote(&mut self, index: usize, block: &mut [u8]) -> Option<BlockNo> {
        let at = self.voter.seen.region_block(index)?;
        let volume = self.voter.seen.volume?.id;

        // The number also announces a short failure-detection time to the other voters.
        let write_nr =
            WriteNr((self.voter.published.write_nr.0 + 1) | self.voter.detection.if_short().announcement());
        self.voter.published.write_nr = write_nr;
        self.voter.published.blocks.set(index, true);

        let head = self.head();
        let config = &self.voter.config;
        let seen = &mut self.voter.seen;
        let entries = seen.entries_to_write().copied();
        encode_entries(&head, entries, at, volume, config.checksum, block);

        // Recorded before the write completes. If it fails, `SealCheck::fail` takes that back.
        seen.seal.wrote(index, config.rid, write_nr);
        if matches!(self.stage, VoterStage::Seal(_)) {
            seen.seal.spread_to(index);
        }
        Some(at)
    }

    /// All that this voter publishes in a region block, apart from the log.
    fn head(&self) -> QuorumHead {
        let (kind, vote_for, round) = self.next_vote();
        let voter = &self.voter;
        let stage = &self.stage;
        // A candidate that is giving up clears this flag, so that others do not wait for it. Its
        // ballot stays live until its fences are answered.
        let won = stage.has_won();
        QuorumHead {
            writer: voter.config.rid,
            host: voter.config.host,
            boot: voter.config.boot,
            write_nr: voter.published.write_nr,
            term: voter.published.term,
            kind,
            vote_for,
            own: stage.ballot(),
            void_term: voter.published.void_term,
            won,
            sealed: won && stage.is_sealed(),
            // A leader sets this flag only to ask a reachable voter to take over.
            unreachable: voter.inputs.fitness.is_cut_off
                || (voter.yielded.was_alone() && !matches!(stage, VoterStage::Lead(_))),
            doublings: voter.yielded.next_doublings(voter.seen.collect_began),
            round,
            answer: match stage {
                VoterStage::Lead(lead) => lead.answer(voter),
                _ => None,
            },
            cycle: voter.latency.cycle(),
        }
    }

    /// The kind of the next vote, whom it is for, and its round.
    fn next_vote(&self) -> (VoteKind, Option<Rid>, u32) {
        let me = self.voter.config.rid;
        let published = &self.voter.published;
        // A voter's vote for itself ends with its candidacy.
        let vote = published.voted.filter(|&rid| rid != me);
        match &self.stage {
            VoterStage::Candidate(_) => (VoteKind::Vote, Some(me), published.round),
            VoterStage::PreVote(_) => (VoteKind::Ask, Some(me), published.round),
            VoterStage::Follow(_) => match self.voter.seen.pre_candidate_to_support(published.term) {
                Some((asker, round)) => (VoteKind::Yes, Some(asker), round),
                None => (VoteKind::Vote, vote, published.round),
            },
            stage if stage.has_won() => (VoteKind::Leader, Some(me), published.round),
            _ => (VoteKind::Vote, vote, published.round),
        }
    }

    /// Encodes a ring. Its number is new, so that the leader can tell it from the previous one.
    pub(super) fn encode_ring(&mut self, promises: bool, block: &mut [u8]) -> Option<BlockNo> {
        let volume = self.voter.seen.volume?;
        self.voter.published.ring += 1;
        let bell = Doorbell {
            rid: Some(self.voter.config.rid),
            ring: self.voter.published.ring | if promises { PROMISE } else { 0 },
            term: self.voter.published.term,
        };
        bell.encode(volume.doorbell, volume.id, self.voter.config.checksum, block);
        Some(volume.doorbell)
    }
}
