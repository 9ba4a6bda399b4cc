//! Speeds up the seal: between two writes, the candidate *probes* only the block that it will overwrite,
//! instead of reading the whole region (a *collect*).
//!
//! A probe merges nothing. So if the block has changed since the last collect, a collect must follow, or
//! the write could erase a log entry (R2).

use super::Election;
use super::cycle::CycleStep;
use super::rules::block_choice;
use super::rules::seal::Blocks;
use super::stages::VoterStage;
use crate::format::RegionBlock;
use crate::platform::disk::DiskOutcome;
use crate::platform::time::Instant;
use crate::safety::{self, Rule};

impl Election {
    /// The block to probe, unless this cycle needs a collect.
    pub(super) fn block_to_probe(&mut self, now: Instant) -> Option<usize> {
        let VoterStage::Seal(ballot) = self.stage else {
            return None;
        };

        let voter = &mut self.voter;
        // If a collect takes a single request, prefer it: it also shows which blocks other voters have
        // already written for this seal.
        let collect_pays = voter.config.transfer_blocks as usize >= voter.seen.seal.format.region_blocks()
            && voter.has_active_peer(now);
        // Only a collect can confirm the seal, so probes end once enough blocks should carry the ballot.
        let done = voter.seen.seal.expected_carriers(ballot);
        let spreads = done.count() < voter.seen.seal_blocks()
            && voter.inputs.membership.wanted
            && safety::holds(Rule::Seal);
        if !spreads
            || collect_pays
            || voter.skips_seal(ballot)
            || voter.seen.overflow.is_partial
            || voter.seen.blocks_to_purge().is_some()
        {
            return None;
        }

        // The probe of an invalid block would only lead to a collect, so avoid those too.
        let random = voter.random();
        let seal = &voter.seen.seal;
        Some(block_choice::choose(
            done.or(seal.invalid_blocks()),
            Blocks::NONE,
            seal.refused(),
            random,
        ))
    }

    /// Handles the outcome of the probe of block `index`.
    pub(super) fn probed(&mut self, now: Instant, index: usize, outcome: DiskOutcome<'_>) {
        match outcome {
            DiskOutcome::Read(bytes) if self.is_merged(index, bytes) => {
                self.step = CycleStep::WriteDue(index);
            }
            _ => self.begin_collect(now),
        }
    }

    /// Whether the block is valid, and holds nothing that the last collect did not merge.
    fn is_merged(&self, index: usize, bytes: &[u8]) -> bool {
        let seen = &self.voter.seen;
        let config = &self.voter.config;
        let (Some(at), Some(volume)) = (seen.region_block(index), &seen.volume) else {
            return false;
        };
        match &RegionBlock::decode_after(bytes, at, volume.id, config.checksum, config.padded, None) {
            Ok(RegionBlock::Empty) => true,
            Ok(RegionBlock::Written(head, _)) => seen.seal.has_seen(index, head.writer, head.write_nr),
            Err(_) => false,
        }
    }
}
