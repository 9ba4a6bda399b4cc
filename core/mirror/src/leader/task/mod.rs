//! One unit of the leader's work: a disk request from the store, a comparison of the replicas, or a bitmap
//! sync point. `Tasks` decides when each may start.
//!
//! Writes go to both replicas, and reads to the local one. A request completes only once the peer has
//! acknowledged it, or the local replica is standalone, so that a failover loses no acknowledged write
//! (C3). `repair` handles the blocks that a read or comparison finds corrupt or different.

mod repair;

use alloc::vec::Vec;
use core::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskError, Instant, IoId};

use crate::io::Io;
use crate::message::{Blocks, Body, Command, Mask, Operation, OperationResult, SyncPoint, Ticket};
use crate::regions::Regions;
use crate::replica::{ReadPolicy, Replica};
use crate::rules::{Access, Confirmation, Lineage, Rules, Standing};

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
    /// The operations in flight on the local replica, and on the peer. The stage ends when both are zero.
    local_pending: u32,
    peer_pending: u32,
    /// Whether the peer has acknowledged the store's request.
    confirmation: Confirmation,
    /// The result of the last local read.
    ours: Result<Blocks, DiskError>,
    /// The peer's last response.
    theirs: OperationResult,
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

    /// Whether this is a request that has begun without the peer, or has lost its session before the peer
    /// acknowledged it.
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
        let policy = if !self.is_comparison() {
            ReadPolicy::FailFast
        } else {
            match self.stage {
                Stage::Rereading(_) => ReadPolicy::Isolate,
                _ => ReadPolicy::SkipKnownBad,
            }
        };
        context
            .replica
            .read(context.now, context.io, self.ticket, self.blocks.clone(), policy);
    }

    fn write(&mut self, context: &mut Context<'_>, first: u64, bytes: Vec<u8>, durable: bool) {
        self.local_pending += 1;
        context
            .replica
            .write(context.now, context.io, self.ticket, first, bytes, durable);
    }

    pub(super) fn begin(&mut self, context: &mut Context<'_>) {
        let first = self.blocks.start;
        let count = self.count();
        let is_current = context.replica.is_standalone()
            || (context.peer.is_some_and(|peer| peer.is_in_sync)
                && context.replica.state() > Some(Standing::Behind));
        assert!(
            is_current || context.io.rules() != Rules::ALL,
            "C2: a leader works only on a standalone replica, or on both"
        );

        let is_forwarded = context
            .peer
            .is_some_and(|peer| context.io.rules().forwards(peer.is_in_sync));
        self.stage = Stage::Completing;
        self.since = context.now;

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
                // The peer sends no data. Its reply shows that it still follows this leader, and so has not
                // gone standalone and accepted newer writes (C3).
                Operation::Confirm
            }
            TaskKind::Compare | TaskKind::RepairRejected => {
                let seed = context.peer.map_or(0, |peer| peer.seed);
                self.stage = Stage::Reading;
                self.read(context);
                return self.command(context, Operation::Digest { first, count, seed });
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
        self.local_pending -= 1;
        self.since = now;
        // A write or flush completes without blocks, and must not replace those that were read.
        // Errors are always kept.
        if !result.as_ref().is_ok_and(|blocks| blocks.bytes.is_empty()) {
            self.ours = result;
        }
    }

    /// Returns `None` on a protocol violation.
    pub(super) fn handle_peer_completion(&mut self, result: OperationResult) -> Option<()> {
        let count = self.count() as usize;
        let is_expected = match (&result, self.stage) {
            (OperationResult::Digests(hashes, versions), Stage::Reading) => {
                self.is_comparison() && [hashes.len(), versions.len()] == [count; 2]
            }
            (OperationResult::Blocks(blocks), Stage::Fetching(_)) => {
                blocks.bytes.len() == count * BLOCK_BYTES
            }
            // The peer confirms a read of the store without sending data.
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
            self.request_id().is_some() || (self.stage == Stage::Completing && self.local_pending > 0);
        self.peer_pending = 0;
        // The peer may never have executed the request, so it now waits until the replica is standalone
        // (C3).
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
                // Without a peer, there is nothing to compare with or repair from.
                (_, None) => self.stage = Stage::Completing,
                // A transient read error must not let an out-of-date replica's blocks win.
                (_, Some(peer)) if self.ours.is_err() && !peer.is_in_sync => {
                    if self.request_id().is_none() {
                        return Err(ResyncFailed);
                    }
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

        let outcome = if access == Access::Write {
            Ok(None)
        } else {
            match &mut self.ours {
                Ok(blocks) if blocks.unreadable != 0 => Err(DiskError::Medium),
                Ok(blocks) => Ok(Some(core::mem::take(&mut blocks.bytes))),
                Err(error) => Err(*error),
            }
        };
        context.io.complete(id, outcome);
        true
    }
}
