//! The tasks of a leader, in the order in which they came (C7).

use std::collections::BTreeMap;
use std::ops::Range;

use ostrakon_core::{DiskError, Duration, Instant};

use super::task::{Failed, Kind, Means, Task};
use crate::copy::Finished;
use crate::io::Io;
use crate::message::{Found, Ticket};

/// A request of the store waits this long for the peer, after the own disk has done its part.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Tasks(BTreeMap<Ticket, Task>);

impl Tasks {
    pub(super) fn add(&mut self, now: Instant, io: &mut Io, blocks: Range<u64>, kind: Kind) {
        let ticket = io.ticket();
        self.0.insert(ticket, Task::new(now, ticket, blocks, kind));
    }

    pub(super) fn comparisons(&self) -> usize {
        self.0.values().filter(|task| task.asker().is_none()).count()
    }

    /// Whether the peer has a part in each request that has begun.
    pub(super) fn are_all_forwarded(&self) -> bool {
        !self.0.values().any(Task::is_unconfirmed)
    }

    pub(super) fn own_finished(&mut self, now: Instant, (ticket, result): Finished) {
        if let Some(task) = self.0.get_mut(&ticket) {
            task.own_finished(now, result);
        }
    }

    /// `None` if the peer breaks the protocol.
    pub(super) fn peer_finished(&mut self, ticket: Ticket, found: Found) -> Option<()> {
        self.0.get_mut(&ticket)?.peer_finished(found)
    }

    pub(super) fn lose_peer(&mut self) {
        self.0.retain(|_, task| task.lose_peer());
    }

    pub(super) fn fail_all(self, io: &mut Io) {
        for id in self.0.values().filter_map(Task::asker) {
            io.answer(id, Err(DiskError::Failed));
        }
    }

    /// Whether the session holds the store up. A comparison may meet a slow block, which its next write
    /// could mend. So it gets as long as the peer's disk does, unless a request waits behind it.
    pub(super) fn is_peer_late(&self, now: Instant, io: &Io) -> bool {
        let is_blocked =
            |task: &Task| task.asker().is_some() && task.is_waiting() && now.since(task.since) > PATIENCE;
        let is_urgent = self.0.values().any(is_blocked);
        self.0
            .values()
            .filter(|task| task.waits_only_for_peer())
            .any(|task| {
                let patience = match task.asker() {
                    None if !is_urgent => io.settings.write_time_max + PATIENCE,
                    _ => PATIENCE,
                };
                now.since(task.since) > patience
            })
    }

    /// Ends and begins tasks. Without a peer, they begin only on a copy that is alone (C2).
    pub(super) fn poll(&mut self, means: &mut Means<'_>) -> Result<(), Failed> {
        let mut outcome = Ok(());
        self.0.retain(|_, task| {
            !task.advance(means).unwrap_or_else(|failed| {
                outcome = Err(failed);
                false
            })
        });
        if means.peer.is_none() && !means.copy.is_alone() {
            return outcome;
        }
        let (rules, waiting) = (
            means.io.rules(),
            self.0.iter().filter(|(_, task)| task.is_waiting()),
        );
        let may_begin = |(&ticket, task): (&Ticket, &Task)| {
            let blocks = |(_, earlier): (_, &Task)| {
                let is_shared =
                    earlier.blocks.start < task.blocks.end && task.blocks.start < earlier.blocks.end;
                rules.must_wait(is_shared, earlier.only_reads() && task.only_reads())
            };
            (!self.0.range(..ticket).any(blocks)).then_some(ticket)
        };
        for ticket in Vec::from_iter(waiting.filter_map(may_begin)) {
            self.0.entry(ticket).and_modify(|task| task.begin(means));
        }
        outcome
    }
}
