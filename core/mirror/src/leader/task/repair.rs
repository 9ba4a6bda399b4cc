//! Repairs the blocks that a read or a comparison finds corrupt, or different on the two replicas.
//!
//! Copying in the wrong direction destroys the only good block. So a corrupt block does not replace an intact
//! one (C9), and version numbers decide between two intact ones (C13). One rule overrides both: nothing is
//! taken from a peer that may hold writes which a promotion (a forced failover) abandoned (C16).
//!
//! [`Repair::Give`] copies to the peer, and [`Repair::Take`] from it.

use alloc::vec;
use core::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;

use super::{Context, Peer, Stage, Task, TaskKind};
use crate::blocks::nth_block;
use crate::io::Io;
use crate::message::{Blocks, Mask, Operation, OperationResult};
use crate::rules::{Condition, Lineage, Newer, Repair, Rules};
use crate::version::{Checkpoints, Version};

/// The limit on unresolved mismatches that are kept for the report.
const MISMATCHED_MAX: usize = 256;

fn indices(mask: Mask) -> impl Iterator<Item = usize> {
    (0..Mask::BITS as usize).filter(move |index| mask >> index & 1 == 1)
}

fn mask_of(indices: impl Iterator<Item = usize>) -> Mask {
    indices.map(|index| 1 << index).sum()
}

/// The runs of consecutive set bits in a mask.
fn runs(mut mask: Mask) -> impl Iterator<Item = Range<usize>> {
    core::iter::from_fn(move || {
        if mask == 0 {
            return None;
        }

        let first = mask.trailing_zeros();
        let end = first + (mask >> first).trailing_ones();
        mask &= Mask::MAX.checked_shl(end).unwrap_or(0);
        Some(first as usize..end as usize)
    })
}

impl Task {
    fn condition(&self, io: &Io, blocks: Option<&Blocks>, index: usize) -> Condition {
        match blocks.and_then(|blocks| blocks.get(index)) {
            None => Condition::Unreadable,
            Some(block) if io.settings.is_intact(self.blocks.start + index as u64, block) => {
                Condition::Intact
            }
            Some(_) => Condition::Invalid,
        }
    }

    fn own_condition(&self, io: &Io, index: usize) -> Condition {
        self.condition(io, self.ours.as_ref().ok(), index)
    }

    /// Chooses between an intact local block and the peer's differing one, by their versions (C13).
    fn arbitrate(&self, context: &Context<'_>, peer: Peer, index: usize, theirs: Option<Version>) -> Repair {
        let checkpoints = Checkpoints {
            newest: context.replica.newest.checkpoint,
            // Another history's checkpoint numbers do not show what this disk once had (C13).
            shared: if peer.lineage == Lineage::Shared {
                context.replica.intent.shared_checkpoint()
            } else {
                None
            },
        };
        let ours = self.ours.as_ref().ok().and_then(|ours| ours.version(index));
        match checkpoints.newer(ours, theirs) {
            // The store verifies a page or map against the pointer to it, so a wrong one does no further
            // harm.
            Some(Newer::Theirs { .. })
                if self.is_rejected(context, index)
                    && matches!(ours, Some(Version::Page { .. } | Version::Map { .. })) =>
            {
                Repair::Take
            }
            newer => context.io.rules().arbitrate(newer, peer.is_in_sync),
        }
    }

    /// Whether the store has reported the local block as corrupt.
    fn is_rejected(&self, context: &Context<'_>, index: usize) -> bool {
        context
            .replica
            .damage
            .corrupt
            .contains(&(self.blocks.start + index as u64))
    }

    /// Whether an unreadable local block may become readable again, and be newer than the peer's (C9).
    fn may_be_only_current(&self, context: &Context<'_>, peer: Peer, index: usize) -> bool {
        let at = self.blocks.start + index as u64;
        let replica = &context.replica;
        !self.is_rejected(context, index)
            && (replica.damage.mismatched.contains(&at) || (!peer.is_in_sync && replica.fails_slowly(at)))
    }

    /// Whether the local block replaces the peer's, as far as can be told without fetching that one.
    fn does_local_win(&self, context: &Context<'_>, peer: Peer, index: usize) -> bool {
        let theirs = match &self.theirs {
            OperationResult::Digests(_, versions) => versions[index],
            _ => None,
        };
        self.own_condition(context.io, index) == Condition::Intact
            && !self.is_rejected(context, index)
            && self.arbitrate(context, peer, index, theirs) == Repair::Give
    }

    /// Finds the blocks that need repair. Sends them if the local ones clearly win, and otherwise fetches
    /// the peer's.
    pub(super) fn compare(&mut self, context: &mut Context<'_>, peer: Peer) {
        let all = 0..self.count() as usize;
        let io = &*context.io;
        let to_repair = match &self.theirs {
            OperationResult::Digests(theirs, _) => {
                let ours = self
                    .ours
                    .as_ref()
                    .map_or(vec![None; all.end], |ours| ours.hashes(peer.seed));
                // A missing hash means an unreadable block. That of an unrelated peer may become readable
                // later, so it is overwritten even if the local one is unreadable too (C16).
                let is_trusted = io.rules().may_take(peer.lineage, false);
                mask_of(all.filter(|&index| {
                    ours[index] != theirs[index] || (theirs[index].is_none() && !is_trusted)
                }))
            }
            // A read of the store has no hashes to compare, so only the local blocks' condition counts.
            _ => mask_of(all.filter(|&index| io.rules().heals_read(self.own_condition(io, index)))),
        };

        // Forget the recorded mismatches of these blocks. `repair` records those again that remain.
        if let (true, Ok(ours)) = (self.is_comparison(), &self.ours) {
            let is_rechecked =
                |at: &u64| self.blocks.contains(at) && ours.get((at - self.blocks.start) as usize).is_some();
            context.replica.damage.mismatched.retain(|at| !is_rechecked(at));
        }

        let does_local_win = |index| self.does_local_win(context, peer, index);
        // Most comparisons of a resync need none of the peer's bytes.
        if to_repair == 0 || (!peer.is_in_sync && indices(to_repair).all(does_local_win)) {
            self.stage = Stage::Completing;
            return self.copy_to_peer(context, to_repair, false);
        }

        let first = self.blocks.start;
        let count = self.count();
        self.stage = Stage::Fetching(to_repair);
        self.command(context, Operation::Fetch { first, count });
    }

    /// Repairs the blocks in `to_repair`, once the peer's data has arrived.
    ///
    /// 1. Choose each block's direction by integrity (C9) or version (C13).
    /// 2. Override that if the peer's block may come from an abandoned history (C16).
    /// 3. In a resync, read doubtful local blocks once more and start over, because the peer's may be stale.
    /// 4. Write the repairs, and record the mismatches that remain.
    pub(super) fn repair(&mut self, context: &mut Context<'_>, peer: Peer, to_repair: Mask) {
        let OperationResult::Blocks(theirs) = core::mem::replace(&mut self.theirs, OperationResult::Nothing)
        else {
            return self.stage = Stage::Completing;
        };

        let io = &*context.io;
        let rules = context.io.rules();
        let mut from_peer: Mask = 0;
        let mut to_peer: Mask = 0;
        let mut unresolved: Mask = 0;
        let mut repaired: u64 = 0;
        let mut has_refused = false;

        for index in indices(to_repair) {
            let ours = self.own_condition(io, index);
            let other = self.condition(io, Some(&theirs), index);
            let own = self.ours.as_ref().ok().and_then(|blocks| blocks.get(index));
            let are_both_intact = [ours, other] == [Condition::Intact; 2];
            let repair = if !are_both_intact {
                rules.repair(ours, other, peer.is_in_sync)
            } else if own == theirs.get(index) {
                // One of the first reads was garbled.
                continue;
            } else {
                self.arbitrate(context, peer, index, theirs.version(index))
            };

            // A promotion advances the store's generation by a large step, a leap. A block that is so far
            // ahead of this replica may come from another history (C16).
            let is_leap_ahead =
                other == Condition::Intact && context.replica.is_leap_ahead(theirs.version(index));
            let confined = rules.confine(repair, peer.lineage, is_leap_ahead);
            has_refused |= repair == Repair::Take && confined != repair;

            match confined {
                // The versions are inconclusive, but the store has rejected the local block (C13).
                Repair::Leave
                    if matches!(self.kind, TaskKind::RepairRejected) && other == Condition::Intact =>
                {
                    from_peer |= 1 << index;
                    repaired += 1;
                }
                // Overwriting the local block could destroy the only current version.
                Repair::Take
                    if ours == Condition::Unreadable && self.may_be_only_current(context, peer, index) =>
                {
                    unresolved |= 1 << index;
                }
                Repair::Take => {
                    from_peer |= 1 << index;
                    // Filling a blank block in a resync is not counted: the peer may just hold an
                    // unacknowledged write of the last leader.
                    repaired += u64::from(peer.is_in_sync || own != Some(&[0; BLOCK_BYTES]));
                }
                // Only comparisons write to the peer. A read of the store repairs just the local replica.
                Repair::Give if self.request_id().is_none() => {
                    to_peer |= 1 << index;
                    repaired += u64::from(peer.is_in_sync && ours == Condition::Intact);
                }
                Repair::Leave if are_both_intact => unresolved |= 1 << index,
                Repair::Give | Repair::Leave => {}
            }
        }

        // A misread block must neither be replaced, nor reach the peer.
        let has_corrupt = indices(to_repair).any(|index| self.own_condition(io, index) == Condition::Invalid);
        if (from_peer != 0 || has_refused || has_corrupt)
            && rules.reads_again(peer.is_in_sync)
            && self.stage == Stage::Fetching(to_repair)
        {
            self.stage = Stage::Rereading(to_repair);
            self.theirs = OperationResult::Blocks(theirs);
            return self.read(context);
        }

        debug_assert!(from_peer & to_peer == 0, "a block is repaired in one direction");
        let free = MISMATCHED_MAX - context.replica.damage.mismatched.len();
        let unresolved = indices(unresolved).map(|index| self.blocks.start + index as u64);
        context.replica.damage.mismatched.extend(unresolved.take(free));
        *context.repaired_blocks += repaired;

        self.stage = Stage::Completing;
        // A resync's writes need not be durable yet: the peer flushes before it records the pairing (C8).
        self.copy_to_peer(context, to_peer, peer.is_in_sync);

        // Check `is_in_sync` first, because the peer is in sync before the label records the pairing.
        let was_paired = context
            .replica
            .header()
            .is_some_and(|header| header.pair.is_some());
        assert!(
            from_peer == 0
                || peer.is_in_sync
                || (was_paired && peer.lineage != Lineage::Unrelated)
                || rules != Rules::ALL,
            "C16: a leader takes no block from a replica that may hold another history"
        );
        self.copy_from_peer(context, from_peer, &theirs);
    }

    fn copy_to_peer(&mut self, context: &mut Context<'_>, mask: Mask, durable: bool) {
        for run in runs(mask) {
            let Ok(ours) = &self.ours else { return };
            let bytes = ours.bytes[run.start * BLOCK_BYTES..run.end * BLOCK_BYTES].to_vec();
            let first = self.blocks.start + run.start as u64;
            self.command(
                context,
                Operation::Write {
                    first,
                    bytes,
                    durable,
                },
            );
        }
    }

    /// Overwrites local blocks with the peer's, both on disk and in the result of this read.
    fn copy_from_peer(&mut self, context: &mut Context<'_>, mask: Mask, theirs: &Blocks) {
        if mask != 0 && self.ours.is_err() {
            self.ours = Ok(Blocks::unreadable(self.count()));
        }
        if let Ok(ours) = &mut self.ours {
            for index in indices(mask) {
                ours.bytes[index * BLOCK_BYTES..][..BLOCK_BYTES]
                    .copy_from_slice(nth_block(&theirs.bytes, index));
            }
            ours.unreadable &= !mask;
        }

        for run in runs(mask) {
            let bytes = theirs.bytes[run.start * BLOCK_BYTES..run.end * BLOCK_BYTES].to_vec();
            self.write(context, self.blocks.start + run.start as u64, bytes, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn bit_runs_include_last_bit_of_mask() {
        assert_eq!(
            runs(0b1_0110 | 1 << 127).collect::<Vec<_>>(),
            [1..3, 4..5, 127..128]
        );
        assert_eq!(runs(Mask::MAX).map(|run| run.len()).collect::<Vec<_>>(), [128]);
    }
}
