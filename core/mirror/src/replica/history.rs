//! Keeps the replica's [history](crate::history) in step with its label and its log. The history decides
//! whether a resync may overwrite the replica (C10), so it must describe what is really on the disk.
//!
//! Its branches are stored with each label. The stored position lags behind the store's writes, so opening
//! a replica scans the log for its end, and later writes advance the position in memory.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use ostrakon_core::{DiskError, Instant};

use super::Replica;
use super::reads::{ReadPolicy, Reader};
use crate::history::{BranchId, History, LogTracker};
use crate::io::{ExportName, Io};
use crate::message::Blocks;
use crate::report::ReplicaTrouble;
use crate::rules::{Head, Occasion, Rule, Standing};

/// The blocks of one read of the scan.
const SCAN_BLOCKS: u64 = 16;

/// The blocks that the scan for the log's end has read. An unreadable one has no bytes.
pub(super) type Scanned = BTreeMap<u64, Vec<u8>>;

impl Replica {
    /// The durable history, with the current position. `None` while the replica is unusable.
    pub(crate) fn history(&self) -> Option<&History> {
        if !self.is_ready() {
            return None;
        }
        self.histories.own.as_ref()
    }

    /// Names an export of the content from before any unfinished resync.
    pub(crate) fn export_name(&self, header: &Head) -> ExportName {
        let (branch, position) = match self.history() {
            Some(own) => (own.tip.get(), own.position),
            None => (header.epoch << 32, self.log.position),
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
        let at = self.log.position;
        let next = History::standalone(before, &header, at, io.random_id(), header.epoch);
        self.write_header_and_history(io, header.with(Standing::Alone), Some(next), reason);
    }

    /// Adds [`History::note_loss_of`] to the label that is about to be written.
    pub(crate) fn note_loss_of(&mut self, branch: BranchId) {
        if let Some(next) = &mut self.pending_histories.own {
            next.note_loss_of(branch);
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
            self.log.position = self.log.position.merged(history.position);
        }
        self.pending_histories.own = history.filter(|_| io.rules().hold(Rule::Ancestry));
    }

    /// Whether the label lacks the latest state of the other replica in split brain.
    pub(crate) fn has_unrecorded_diverged_peer(&self) -> bool {
        self.diverged_peer != self.histories.rival
    }

    pub(super) fn observe_write(&mut self, io: &Io, first: u64, bytes: &[u8]) {
        let state = &io.settings.state;
        let checksum = io.settings.codec.checksum;
        for (at, block) in (first.saturating_sub(state.geometry.reserved.0)..).zip(bytes.as_chunks().0) {
            self.log.observe(state, checksum, at, block);
        }
        self.update_position();
    }

    /// An out-of-date replica keeps its position, because its undo file restores that state.
    pub(super) fn update_position(&mut self) {
        if let Some(history) = &mut self.histories.own
            && self
                .label
                .is_some_and(|label| label.head.standing != Standing::Behind)
        {
            history.position = self.log.position;
        }
    }

    /// Reads the next blocks that the scan needs. After the last, the label is written for the first time.
    pub(super) fn continue_scan(&mut self, now: Instant, io: &mut Io) {
        let (Some(scanned), Some(label)) = (&self.scanned, self.label) else {
            return;
        };
        let state = io.settings.state;
        let checksum = io.settings.codec.checksum;
        let end = state.geometry.total_blocks().max(label.extent);
        let read = |offset: u64| match state.geometry.reserved.0 + offset {
            at if at >= end => Ok(&[][..]),
            at => scanned.get(&at).map(Vec::as_slice).ok_or(at),
        };
        match LogTracker::scan(&state, checksum, read) {
            Err(at) => self.begin_read(
                now,
                io,
                Reader::Scan,
                at..end.min(at + SCAN_BLOCKS),
                ReadPolicy::SkipKnownBad,
            ),
            Ok(log) => {
                let recorded = self
                    .histories
                    .own
                    .as_ref()
                    .map(|history| history.position)
                    .unwrap_or_default();
                self.log = log;
                self.scanned = None;
                self.log.position = log.position.or_recorded(recorded);
                self.update_position();
                // An earlier process may have crashed with unflushed writes, or between the label's two
                // copies. So flush and rewrite both before the replica is used (C1).
                self.write_header(io, label.head, Occasion::Role);
            }
        }
    }

    pub(super) fn scan_read(
        &mut self,
        now: Instant,
        io: &mut Io,
        first: u64,
        result: Result<Blocks, DiskError>,
    ) {
        let (Ok(blocks), Some(scanned)) = (result, &mut self.scanned) else {
            return self.fail(io, ReplicaTrouble::Fails);
        };
        let bytes = (0..blocks.count()).map(|index| blocks.get(index).unwrap_or_default().to_vec());
        scanned.extend((first..).zip(bytes));
        self.continue_scan(now, io);
    }
}
