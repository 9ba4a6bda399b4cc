//! The leader's queue of disk requests and replica comparisons, in arrival order.
//!
//! It acts as a range lock: a task waits for earlier ones on the same blocks, unless both only read (C7).
//! Otherwise two writes could land in a different order on each replica, or a comparison could copy an old
//! block over a concurrent write. The queue also detects a peer that stalls the store.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use ostrakon_core::{DiskError, Instant};

use super::task::{Context, ResyncFailed, Task, TaskKind};
use crate::io::Io;
use crate::message::{OperationResult, Ticket};
use crate::replica::Completion;
use crate::rules::Rules;

#[derive(Debug, Default)]
pub(super) struct Tasks(BTreeMap<Ticket, Task>);

impl Tasks {
    pub(super) fn add(&mut self, now: Instant, io: &mut Io, blocks: Range<u64>, kind: TaskKind) {
        let ticket = io.ticket();
        self.0.insert(ticket, Task::new(now, ticket, blocks, kind));
    }

    /// The blocks of each comparison that has not ended.
    pub(super) fn comparisons(&self) -> impl Iterator<Item = &Range<u64>> {
        self.0
            .values()
            .filter(|task| task.is_comparison())
            .map(|task| &task.blocks)
    }

    pub(super) fn only_read(&self) -> bool {
        self.0.values().all(Task::only_reads)
    }

    /// Whether a write or flush of the store has yet to be acknowledged.
    pub(super) fn has_store_writes(&self) -> bool {
        (self.0.values()).any(|task| task.request_id().is_some() && !task.only_reads())
    }

    pub(super) fn has_sync_point(&self) -> bool {
        self.0.values().any(Task::is_sync_point)
    }

    /// Whether every request in progress was forwarded to the peer.
    pub(super) fn are_all_forwarded(&self) -> bool {
        !self.0.values().any(Task::bypasses_peer)
    }

    pub(super) fn handle_local_completion(&mut self, now: Instant, (ticket, result): Completion) {
        if let Some(task) = self.0.get_mut(&ticket) {
            task.handle_local_completion(now, result);
        }
    }

    /// Returns `None` on a protocol violation.
    pub(super) fn handle_peer_completion(&mut self, ticket: Ticket, result: OperationResult) -> Option<()> {
        self.0.get_mut(&ticket)?.handle_peer_completion(result)
    }

    pub(super) fn handle_session_end(&mut self) {
        self.0.retain(|_, task| task.handle_session_end());
    }

    pub(super) fn fail_all(self, io: &mut Io) {
        for id in self.0.values().filter_map(Task::request_id) {
            io.complete(id, Err(DiskError::Failed));
        }
    }

    /// Whether the peer has timed out. A comparison may hit a slow block that its next write could
    /// repair, so it also gets the disk timeout, unless a store request is blocked.
    pub(super) fn has_peer_timed_out(&self, now: Instant, io: &Io) -> bool {
        let peer_timeout = io.settings.peer_timeout();
        let is_blocked = |task: &Task| {
            task.request_id().is_some() && task.is_waiting() && now.since(task.since) > peer_timeout
        };
        let is_urgent = self.0.values().any(is_blocked);

        self.0
            .values()
            .filter(|task| task.waits_only_for_peer())
            .any(|task| {
                let timeout = match task.request_id() {
                    None if !is_urgent => io.settings.write_time_max + peer_timeout,
                    _ => peer_timeout,
                };
                now.since(task.since) > timeout
            })
    }

    /// Advances running tasks, then starts unblocked ones. Without a peer, tasks start only on a
    /// standalone replica (C2).
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Result<(), ResyncFailed> {
        let mut outcome = Ok(());
        self.0.retain(|_, task| {
            !task.advance(context).unwrap_or_else(|failed| {
                outcome = Err(failed);
                false
            })
        });
        if outcome.is_err() || (context.peer.is_none() && !context.replica.is_standalone()) {
            return outcome;
        }

        let rules = context.io.rules();
        let unblocked: Vec<Ticket> = (self.0.iter())
            .filter(|&(&ticket, task)| task.is_waiting() && !self.must_wait(rules, ticket, task))
            .map(|(&ticket, _)| ticket)
            .collect();
        for ticket in unblocked {
            self.0.entry(ticket).and_modify(|task| task.begin(context));
        }
        outcome
    }

    /// Whether an earlier task locks the blocks of this one. It counts even if it still waits, so that no
    /// task overtakes one on the same blocks.
    fn must_wait(&self, rules: Rules, ticket: Ticket, task: &Task) -> bool {
        self.0.range(..ticket).any(|(_, earlier)| {
            let overlaps = earlier.blocks.start < task.blocks.end && task.blocks.start < earlier.blocks.end;
            rules.must_wait(overlaps, earlier.only_reads() && task.only_reads())
        })
    }
}
