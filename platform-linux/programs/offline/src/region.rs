//! Reads the *quorum region* for the offline tools.
//!
//! These are the blocks in which voters write their votes, and their copies of the election log: the list
//! of possible leaders that a successor must fence.

use std::collections::BTreeMap;

use ostrakon_core::format::{BlockError, Mark, QuorumHead, RegionBlock};
use ostrakon_core::{Ballot, BlockNo, LogEntry, Rid, Term, VolumeId};

use super::{Damage, Volume, checksum};

/// State of a block of the quorum region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RegionState {
    /// The block was formatted, but never written since.
    Empty,
    /// A voter's vote and log.
    Written(QuorumHead, Vec<LogEntry>),
    /// The block is invalid or unreadable.
    Damaged(Damage),
}

/// All blocks of the quorum region, in order.
#[derive(Clone, Debug)]
pub struct Region {
    /// Number of the first block.
    pub first: BlockNo,
    /// States of the blocks.
    pub blocks: Vec<RegionState>,
}

impl Region {
    /// Reads the region. A corrupt block is recorded, and is not an error.
    pub fn read(volume: &Volume) -> Self {
        let first = volume.state().geometry.region;
        let id = volume.state().volume;
        let decoded = volume.read_with_retries(
            first,
            volume.state().geometry.format.region_blocks(),
            |at, bytes| decode(bytes, at, id),
        );
        let blocks = decoded
            .into_iter()
            .map(|decoded| decoded.unwrap_or_else(RegionState::Damaged));
        Self {
            first,
            blocks: blocks.collect(),
        }
    }

    /// Damaged blocks, with the reason.
    pub fn damaged(&self) -> impl Iterator<Item = (BlockNo, &Damage)> {
        let numbered = (self.first.0..).map(BlockNo).zip(&self.blocks);
        numbered.filter_map(|(at, state)| match state {
            RegionState::Damaged(damage) => Some((at, damage)),
            _ => None,
        })
    }

    fn written(&self) -> impl Iterator<Item = (&QuorumHead, &Vec<LogEntry>)> {
        self.blocks.iter().filter_map(|state| match state {
            RegionState::Written(head, log) => Some((head, log)),
            _ => None,
        })
    }

    /// Every voter that has a block in the region, with its newest block header. The writes may be old.
    pub fn voters(&self) -> BTreeMap<Rid, QuorumHead> {
        let mut voters: BTreeMap<Rid, QuorumHead> = BTreeMap::new();
        for (head, _) in self.written() {
            let newest = voters.entry(head.writer).or_insert(*head);
            if head.write_nr > newest.write_nr {
                *newest = *head;
            }
        }
        voters
    }

    /// Number of blocks that carry this ballot in their log (rule R4). 0 for `None`.
    pub fn carriers(&self, ballot: Option<Ballot>) -> usize {
        let carries = |log: &&Vec<LogEntry>| log.iter().any(|entry| Some(entry.ballot) == ballot);
        self.written().map(|(_, log)| log).filter(carries).count()
    }

    /// The merged log (rule R1): the union of all entries, except those that `fenced` covers or that
    /// their own candidate has voided.
    pub fn live_entries(&self, fenced: Mark) -> BTreeMap<Ballot, LogEntry> {
        let mut voids: BTreeMap<Rid, Term> = BTreeMap::new();
        for (head, _) in self.written() {
            let void = voids.entry(head.writer).or_default();
            *void = head.void_term.max(*void);
        }
        let is_void = |ballot: Ballot| voids.get(&ballot.rid).is_some_and(|&void| void >= ballot.term);

        let entries = self.written().flat_map(|(_, log)| log);
        let mut live = BTreeMap::new();
        for entry in entries.filter(|entry| !fenced.covers(entry.ballot) && !is_void(entry.ballot)) {
            // Blocks that were written before the fence lack the flag.
            live.entry(entry.ballot).or_insert(*entry).fence_confirmed |= entry.fence_confirmed;
        }
        live
    }
}

fn decode(bytes: &[u8], at: BlockNo, id: VolumeId) -> Result<RegionState, BlockError> {
    Ok(match RegionBlock::decode(bytes, at, id, checksum)? {
        RegionBlock::Empty => RegionState::Empty,
        RegionBlock::Written(head, entries) => RegionState::Written(head, entries.collect()),
    })
}
