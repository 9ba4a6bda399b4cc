//! Keeps the replica's [history](crate::history) in step with its label and its log. The history decides
//! whether a resync may overwrite the replica (C10), so it must describe what is really on the disk.
//!
//! Its branches are stored with each label. The stored position lags behind the store's writes, so `scan`
//! reads the log's end, and later writes advance the position in memory.

use super::{Replica, State};
use crate::history::{BranchId, History};
use crate::io::{ExportName, Io};
use crate::rules::{Head, Occasion, Rule, Standing};

impl Replica {
    /// The durable history, with the current position. `None` while the replica is unusable.
    pub(crate) fn history(&self) -> Option<&History> {
        if !self.is_ready() {
            return None;
        }
        self.labels()?.histories.own.as_ref()
    }

    /// Names an export of the content from before any unfinished resync.
    pub(crate) fn export_name(&self, header: &Head) -> ExportName {
        let (branch, position) = match self.history() {
            Some(own) => (own.tip.get(), own.position),
            None => (header.epoch << 32, self.log.tracker.position),
        };
        ExportName {
            revision: position.revision,
            id: branch ^ position.logged,
        }
    }

    /// Schedules a standalone header with a new branch. One label write commits both, so no crash leaves a
    /// replica that has just gone standalone in the branch which it shares with its peer.
    pub(crate) fn begin_branch(&mut self, io: &mut Io, header: Head, reason: Occasion) {
        let before = self.history();
        let at = self.log.tracker.position;
        let next = History::standalone(before, &header, at, io.random_id(), header.epoch);
        self.write_header_and_history(io, header.with(Standing::Alone), Some(next), reason);
    }

    /// All writes of the running store are durable, on both replicas if they are paired. So even the last group
    /// commit counts, which no later block proves.
    pub(crate) fn note_acknowledged(&mut self) {
        self.log.tracker.commit_appended();
        self.note_durable_end();
        self.update_position();
    }

    /// Remembers how far the disk has acknowledged the log, unless a write is outstanding.
    pub(crate) fn note_durable_end(&mut self) {
        if !self.transfers.has_writes_in_flight() && self.transfers.queue.is_empty() {
            self.log.durable_end = self.log.tracker.end;
        }
    }

    /// A standby learns only from its leader that the last group commit is durable on both replicas.
    pub(crate) fn adopt_committed(&mut self, leader: &History) {
        if self.state() == Some(Standing::Paired) && self.history().is_some_and(|own| own.tip == leader.tip) {
            let position = &mut self.log.tracker.position;
            position.committed = leader
                .position
                .committed
                .min(position.logged)
                .max(position.committed);
            self.update_position();
        }
    }

    /// Adds [`History::note_loss_of`] to the label that is about to be written.
    pub(crate) fn note_loss_of(&mut self, branch: BranchId) {
        if let Some(next) = self.next_label_mut()
            && let Some(history) = &mut next.histories.own
        {
            history.note_loss_of(branch);
        }
    }

    /// Like `write_header`, and also replaces the history.
    pub(crate) fn write_header_and_history(
        &mut self,
        io: &mut Io,
        header: Head,
        history: Option<History>,
        reason: Occasion,
    ) {
        self.write_header(io, header, reason);

        // A resync target has not seen the part of the log that was equal already, so it takes the leader's
        // position.
        if let Some(history) = &history {
            self.log.tracker.position = self.log.tracker.position.merged(history.position);
            if reason == Occasion::Pair {
                self.log.tracker.end_resync(history.position);
            }
        }

        if let Some(next) = self.next_label_mut() {
            next.histories.own = if io.rules().hold(Rule::Ancestry) {
                history
            } else {
                None
            };
        }
    }

    /// Whether the label lacks the latest state of the other replica in split brain.
    pub(crate) fn has_unrecorded_diverged_peer(&self) -> bool {
        self.diverged_peer.as_ref() != self.labels().and_then(|labels| labels.histories.rival.as_ref())
    }

    pub(super) fn observe_write(&mut self, io: &Io, first: u64, bytes: &[u8]) {
        let state = &io.settings.state;
        let checksum = io.settings.codec.checksum;
        for (at, block) in (first.saturating_sub(state.geometry.reserved.0)..).zip(bytes.as_chunks().0) {
            self.log.tracker.observe(state, checksum, at, block);
        }
        self.update_position();
    }

    /// An out-of-date replica keeps its position, because its undo file restores that state.
    pub(super) fn update_position(&mut self) {
        if let State::Open(labels) = &mut self.state
            && let Some(history) = &mut labels.histories.own
            && labels.stored.head.standing != Standing::Behind
        {
            history.position = self.log.tracker.position;
        }
    }
}
