//! One unit of the leader's work: a disk request from the store, a comparison of the replicas, or a
//! bitmap sync point. `Tasks` decides when each may start.
//!
//! Writes go to both replicas. Reads and comparisons read locally, fetch the peer's data if blocks are
//! corrupt or differ, and repair them (C9, C13, C16).
//! `Repair::Give` copies to the peer, and `Repair::Take` from it.

use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskError, Instant, IoId};

use crate::blocks::nth_block;
use crate::io::Io;
use crate::message::{Blocks, Body, Command, Mask, Operation, OperationResult, SyncPoint, Ticket};
use crate::regions::Regions;
use crate::replica::{ReadPolicy, Replica};
use crate::rules::{Access, Condition, Confirmation, Lineage, Newer, Repair, Rules, Standing};

use crate::version::{Checkpoints, Version};

/// The limit on unresolved mismatches that are kept for the report.
const MISMATCHED_MAX: usize = 256;

#[derive(Debug)]
pub(super) enum TaskKind {
    /// The data, which is moved out when the task begins, and whether the write must be durable.
    Write(IoId, Vec<u8>, bool),
    Flush(IoId),
    Read(IoId),
    /// Compares the replicas, and repairs what differs.
    Compare,
    /// Like `Compare`, for a block that the store has rejected although its checksum may be valid.
    RepairRejected,
    /// Both replicas record this point. The leader keeps these regions marked.
    SyncPoint(SyncPoint, Regions),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Not started yet.
    Waiting,
    Reading,
    /// Waiting for the peer's data, to repair these blocks.
    Fetching(Mask),
    /// Reading the local blocks a second time, to rule out a transient misread (C9).
    Rereading(Mask),
    /// Waiting for the last I/O, and for permission to acknowledge the request (C3).
    Completing,
}

/// The peer, once it has accepted a resync.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) session: Ticket,
    /// The seed for block hashes.
    pub(super) seed: u64,
    pub(super) is_in_sync: bool,
    pub(super) has_bitmap: bool,
    pub(super) lineage: Lineage,
}

/// All that a task acts on.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) io: &'a mut Io,
    pub(super) replica: &'a mut Replica,
    pub(super) peer: Option<Peer>,
    pub(super) repaired_blocks: &'a mut u64,
}

/// A local read has failed, so the resync cannot continue.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResyncFailed;

#[derive(Debug)]
pub(super) struct Task {
    ticket: Ticket,
    pub(super) blocks: Range<u64>,
    kind: TaskKind,
    stage: Stage,
    /// When the task was created, entered its stage, or last completed a local I/O.
    pub(super) since: Instant,
    local_pending: u32,
    peer_pending: u32,
    confirmation: Confirmation,
    ours: Result<Blocks, DiskError>,
    theirs: OperationResult,
}

fn indices(mask: Mask) -> impl Iterator<Item = usize> {
    (0..Mask::BITS as usize).filter(move |index| mask >> index & 1 == 1)
}

fn mask_of(indices: impl Iterator<Item = usize>) -> Mask {
    indices.map(|index| 1 << index).sum()
}

/// The runs of consecutive set bits in a mask.
fn runs(mut mask: Mask) -> impl Iterator<Item = Range<usize>> {
    core::iter::from_fn(move || {
        let first = (mask != 0).then(|| mask.trailing_zeros())?;
        let end = first + (mask >> first).trailing_ones();
        mask &= Mask::MAX.checked_shl(end).unwrap_or(0);
        Some(first as usize..end as usize)
    })
}

impl Task {
    pub(super) fn new(now: Instant, ticket: Ticket, blocks: Range<u64>, kind: TaskKind) -> Self {
        Self {
            ticket,
            blocks,
            kind,
            stage: Stage::Waiting,
            since: now,
            local_pending: 0,
            peer_pending: 0,
            confirmation: Confirmation::Unasked,
            ours: Ok(Blocks::default()),
            theirs: OperationResult::Nothing,
        }
    }

    /// The request of the store, if this is one.
    pub(super) const fn request_id(&self) -> Option<IoId> {
        match self.kind {
            TaskKind::Write(id, ..) | TaskKind::Flush(id) | TaskKind::Read(id) => Some(id),
            TaskKind::Compare | TaskKind::RepairRejected | TaskKind::SyncPoint(..) => None,
        }
    }

    pub(super) const fn is_comparison(&self) -> bool {
        matches!(self.kind, TaskKind::Compare | TaskKind::RepairRejected)
    }

    pub(super) const fn is_sync_point(&self) -> bool {
        matches!(self.kind, TaskKind::SyncPoint(..))
    }

    pub(super) const fn only_reads(&self) -> bool {
        matches!(self.kind, TaskKind::Read(_))
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.stage == Stage::Waiting
    }

    pub(super) const fn waits_only_for_peer(&self) -> bool {
        self.local_pending == 0 && self.peer_pending > 0
    }

    /// Whether this is a request that has begun without the peer.
    pub(super) fn bypasses_peer(&self) -> bool {
        self.request_id().is_some() && !self.is_waiting() && self.confirmation == Confirmation::Unasked
    }

    const fn count(&self) -> u32 {
        (self.blocks.end - self.blocks.start) as u32
    }

    fn command(&mut self, context: &mut Context<'_>, operation: Operation) {
        if let Some(peer) = context.peer {
            self.peer_pending += 1;
            context.io.send(Body::Command(
                peer.session,
                Command::Operation(self.ticket, operation),
            ));
        }
    }

    fn read(&mut self, context: &mut Context<'_>) {
        self.local_pending += 1;
        let policy = match self.stage {
            _ if !self.is_comparison() => ReadPolicy::FailFast,
            Stage::Rereading(_) => ReadPolicy::Isolate,
            _ => ReadPolicy::SkipKnownBad,
        };
        context
            .replica
            .read(context.now, context.io, self.ticket, self.blocks.clone(), policy);
    }

    fn write(&mut self, context: &mut Context<'_>, first: u64, bytes: Vec<u8>, durable: bool) {
        self.local_pending += 1;
        context
            .replica
            .write(context.now, context.io, self.ticket, (first, bytes), durable);
    }

    pub(super) fn begin(&mut self, context: &mut Context<'_>) {
        let first = self.blocks.start;
        let count = self.count();
        let is_current = context.replica.is_standalone()
            || context.peer.is_some_and(|peer| peer.is_in_sync)
                && context.replica.state() > Some(Standing::Behind);
        assert!(
            is_current || context.io.rules() != Rules::ALL,
            "C2: a leader works only on a standalone replica, or on both"
        );
        let is_forwarded = context
            .peer
            .is_some_and(|peer| context.io.rules().forwards(peer.is_in_sync));
        (self.stage, self.since) = (Stage::Completing, context.now);
        let operation = match &mut self.kind {
            &mut TaskKind::Write(_, ref mut bytes, durable) => {
                let bytes = core::mem::take(bytes);
                let theirs = if is_forwarded { bytes.clone() } else { Vec::new() };
                self.write(context, first, bytes, durable);
                Operation::Write {
                    first,
                    bytes: theirs,
                    durable,
                }
            }
            TaskKind::Flush(_) => {
                self.local_pending += 1;
                context.replica.flush(context.now, context.io, self.ticket);
                Operation::Flush
            }
            TaskKind::Read(_) => {
                self.stage = Stage::Reading;
                self.read(context);
                Operation::Confirm
            }
            TaskKind::Compare | TaskKind::RepairRejected => {
                let seed = context.peer.map_or(0, |peer| peer.seed);
                self.stage = Stage::Reading;
                self.read(context);
                let operation = if context.peer.is_some_and(|peer| peer.has_bitmap) {
                    Operation::Digest { first, count, seed }
                } else {
                    Operation::Hash { first, count, seed }
                };
                return self.command(context, operation);
            }
            &mut TaskKind::SyncPoint(point, ref mut marks) => {
                self.local_pending += 1;
                context.replica.set_sync_point(
                    context.now,
                    context.io,
                    self.ticket,
                    point,
                    core::mem::take(marks),
                );
                return self.command(context, Operation::SyncPoint(point));
            }
        };
        if is_forwarded {
            self.confirmation = Confirmation::Awaited;
            self.command(context, operation);
        }
    }

    pub(super) fn handle_local_completion(&mut self, now: Instant, result: Result<Blocks, DiskError>) {
        (self.local_pending, self.since) = (self.local_pending - 1, now);
        if !result.as_ref().is_ok_and(|blocks| blocks.bytes.is_empty()) {
            self.ours = result;
        }
    }

    /// Returns `None` on a protocol violation.
    pub(super) fn handle_peer_completion(&mut self, result: OperationResult) -> Option<()> {
        let count = self.count() as usize;
        let is_expected = match (&result, self.stage) {
            (OperationResult::Hashes(hashes), Stage::Reading) => {
                self.request_id().is_none() && hashes.len() == count
            }
            (OperationResult::Digests(hashes, versions), Stage::Reading) => {
                self.is_comparison() && [hashes.len(), versions.len()] == [count; 2]
            }
            (OperationResult::Blocks(blocks), Stage::Fetching(_)) => {
                blocks.bytes.len() == count * BLOCK_BYTES
            }
            (OperationResult::Nothing, Stage::Reading) => self.request_id().is_some(),
            (result, stage) => matches!((result, stage), (OperationResult::Nothing, Stage::Completing)),
        };
        if !is_expected {
            return None;
        }
        self.peer_pending = self.peer_pending.checked_sub(1)?;
        if self.confirmation == Confirmation::Awaited {
            self.confirmation = Confirmation::Given;
        }
        self.theirs = result;
        Some(())
    }

    /// Handles the end of the session, and returns whether to keep the task. A comparison is kept only to
    /// lock its blocks until its local writes complete.
    pub(super) fn handle_session_end(&mut self) -> bool {
        let is_kept =
            self.request_id().is_some() || self.stage == Stage::Completing && self.local_pending > 0;
        self.peer_pending = 0;
        if self.confirmation == Confirmation::Awaited {
            self.confirmation = Confirmation::Unasked;
        }
        if matches!(self.stage, Stage::Fetching(_) | Stage::Rereading(_)) {
            self.stage = Stage::Completing;
        }
        is_kept
    }

    /// Advances as far as possible. Returns whether the task has finished.
    pub(super) fn advance(&mut self, context: &mut Context<'_>) -> Result<bool, ResyncFailed> {
        while self.local_pending == 0 && self.peer_pending == 0 {
            match (self.stage, context.peer) {
                (Stage::Waiting, _) => break,
                (Stage::Completing, _) => return Ok(self.end(context)),
                (_, None) => self.stage = Stage::Completing,
                // A transient read error must not let an out-of-date replica's blocks win.
                (_, Some(peer)) if self.ours.is_err() && !peer.is_in_sync => {
                    self.request_id().ok_or(ResyncFailed)?;
                    self.stage = Stage::Completing;
                }
                (Stage::Reading, Some(peer)) => self.compare(context, peer),
                (Stage::Fetching(to_repair) | Stage::Rereading(to_repair), Some(peer)) => {
                    self.repair(context, peer, to_repair);
                }
            }
            self.since = context.now;
        }
        Ok(false)
    }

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
            newest: context.replica.newest_checkpoint,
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
            .corrupt
            .contains(&(self.blocks.start + index as u64))
    }

    /// Whether an unreadable local block may become readable again, and be newer than the peer's (C9).
    fn may_be_only_current(&self, context: &Context<'_>, peer: Peer, index: usize) -> bool {
        let at = self.blocks.start + index as u64;
        let replica = &context.replica;
        !self.is_rejected(context, index)
            && (replica.mismatched.contains(&at) || !peer.is_in_sync && replica.fails_slowly(at))
    }

    /// Finds the blocks that need repair. Sends them if the local ones clearly win, and otherwise fetches
    /// the peer's.
    fn compare(&mut self, context: &mut Context<'_>, peer: Peer) {
        let all = 0..self.count() as usize;
        let io = &*context.io;
        let to_repair =
            match &self.theirs {
                OperationResult::Hashes(theirs) | OperationResult::Digests(theirs, _) => {
                    let ours = self
                        .ours
                        .as_ref()
                        .map_or(vec![None; all.end], |ours| ours.hashes(peer.seed));
                    // An unreadable block of an unrelated peer may become readable later.
                    let is_trusted = io.rules().may_take(peer.lineage, false);
                    mask_of(all.filter(|&index| {
                        ours[index] != theirs[index] || theirs[index].is_none() && !is_trusted
                    }))
                }
                _ => mask_of(all.filter(|&index| io.rules().heals_read(self.own_condition(io, index)))),
            };
        if let (true, Ok(ours)) = (self.is_comparison(), &self.ours) {
            let is_rechecked =
                |at: &u64| self.blocks.contains(at) && ours.get((at - self.blocks.start) as usize).is_some();
            context.replica.mismatched.retain(|at| !is_rechecked(at));
        }
        let does_local_win = |index: usize| {
            let theirs = match &self.theirs {
                OperationResult::Digests(_, versions) => versions[index],
                _ => None,
            };
            self.own_condition(io, index) == Condition::Intact
                && !self.is_rejected(context, index)
                && self.arbitrate(context, peer, index, theirs) == Repair::Give
        };
        // Most comparisons of a resync need none of the peer's bytes.
        if to_repair == 0 || !peer.is_in_sync && indices(to_repair).all(does_local_win) {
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
    fn repair(&mut self, context: &mut Context<'_>, peer: Peer, to_repair: Mask) {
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
            let is_leap_ahead =
                other == Condition::Intact && context.replica.is_leap_ahead(theirs.version(index));
            let confined = rules.confine(repair, peer.lineage, is_leap_ahead);
            has_refused |= repair == Repair::Take && confined != repair;
            match confined {
                // The versions are inconclusive, but the store has rejected the local block (C13).
                Repair::Leave
                    if matches!(self.kind, TaskKind::RepairRejected) && other == Condition::Intact =>
                {
                    (from_peer, repaired) = (from_peer | 1 << index, repaired + 1);
                }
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
            (self.stage, self.theirs) = (Stage::Rereading(to_repair), OperationResult::Blocks(theirs));
            return self.read(context);
        }
        debug_assert!(from_peer & to_peer == 0, "a block is repaired in one direction");
        let free = MISMATCHED_MAX - context.replica.mismatched.len();
        let unresolved = indices(unresolved).map(|index| self.blocks.start + index as u64);
        context.replica.mismatched.extend(unresolved.take(free));
        *context.repaired_blocks += repaired;
        self.stage = Stage::Completing;
        self.copy_to_peer(context, to_peer, peer.is_in_sync);
        // The peer is in sync before the label says so.
        let was_paired = context
            .replica
            .header()
            .is_some_and(|header| header.pair.is_some());
        assert!(
            from_peer == 0
                || peer.is_in_sync
                || was_paired && peer.lineage != Lineage::Unrelated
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

    /// Completes the store's request if the peer has acknowledged it, or the replica is standalone (C3).
    /// Returns whether the task has finished.
    fn end(&mut self, context: &mut Context<'_>) -> bool {
        let Some(id) = self.request_id() else { return true };
        let access = if self.only_reads() {
            Access::Read
        } else {
            Access::Write
        };
        if !context
            .io
            .rules()
            .may_complete(access, self.confirmation, context.replica.is_standalone())
        {
            return false;
        }
        assert!(
            self.confirmation == Confirmation::Given
                || context.replica.is_standalone()
                || context.io.rules() != Rules::ALL,
            "C3: a request is acknowledged by both replicas, or by a standalone one"
        );
        let outcome = match &mut self.ours {
            _ if access == Access::Write => Ok(None),
            Ok(blocks) if blocks.unreadable != 0 => Err(DiskError::Medium),
            Ok(blocks) => Ok(Some(core::mem::take(&mut blocks.bytes))),
            Err(error) => Err(*error),
        };
        context.io.complete(id, outcome);
        true
    }
}

#[cfg(test)]
mod tests {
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
