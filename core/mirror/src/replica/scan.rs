//! Reads the end of the store's log from the disk: when the replica is opened, when its host begins to lead,
//! and before it leaves a pairing (C10).
//!
//! The position in memory counts what was sent to the disk. If the disk has lost some of that, a branch that
//! began there would cover the peer, and a resync would destroy the only replica that still has those records.
//! The store's recovery cannot prevent that: it runs after the branch has begun, and takes the loss for a crash.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use ostrakon_core::{DiskError, Instant};

use super::Replica;
use super::intent::IntentBitmap;
use super::label::Labels;
use super::reads::{ReadPolicy, Reader};
use crate::history::{LogTracker, Position};
use crate::io::Io;
use crate::message::Blocks;
use crate::report::ReplicaTrouble;
use crate::rules::{Head, Occasion, Rule, Standing};

/// The blocks of one read.
const SCAN_BLOCKS: u64 = 32;

/// A search for the log's end. No state changes meanwhile.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// False while earlier writes are outstanding.
    has_begun: bool,
    /// Whether an earlier pass has missed records. One misread must not put a replica out of date.
    is_repeated: bool,
    /// The blocks read so far. An unreadable one has no bytes.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Replica {
    /// Schedules a scan, after which the replica may be out of date. The header must be settled, and the caller
    /// starts no write until it is settled again.
    pub(crate) fn scan_log(&mut self, io: &Io) {
        if io.rules().hold(Rule::LogEnd) {
            self.set_scan(Some(Scan::default()));
        }
    }

    fn set_scan(&mut self, scan: Option<Scan>) {
        if let Some(labels) = self.labels_mut() {
            labels.scan = scan;
        }
    }

    fn scan_mut(&mut self) -> Option<&mut Scan> {
        self.labels_mut()?.scan.as_mut()
    }

    /// Whether the store cannot recover, because a block in the middle of its log is lost.
    pub(crate) const fn has_log_gap(&self) -> bool {
        self.log.tracker.has_gap
    }

    pub(super) fn poll_scan(&mut self, now: Instant, io: &mut Io) {
        let is_idle = io.rules().may_take_role(self.transfers.has_writes_in_flight())
            && self.transfers.queue.is_empty();
        if let Some(scan) = self.scan_mut()
            && is_idle
            && !scan.has_begun
        {
            scan.has_begun = true;
            self.continue_scan(now, io);
        }
    }

    pub(super) fn scan_read(
        &mut self,
        now: Instant,
        io: &mut Io,
        first: u64,
        result: Result<Blocks, DiskError>,
    ) {
        let (Ok(blocks), Some(scan)) = (result, self.scan_mut()) else {
            return self.fail(io, ReplicaTrouble::Fails);
        };

        let bytes = (0..blocks.count()).map(|index| blocks.get(index).unwrap_or_default().to_vec());
        scan.blocks.extend((first..).zip(bytes));
        self.continue_scan(now, io);
    }

    /// Reads the next blocks that the scan needs, or ends it.
    fn continue_scan(&mut self, now: Instant, io: &mut Io) {
        let Some(&Labels {
            scan: Some(ref scan),
            stored: label,
            ..
        }) = self.labels()
        else {
            return;
        };

        let state = io.settings.state;
        let checksum = io.settings.codec.checksum;
        let end = state.geometry.total_blocks().max(label.extent);
        // `LogTracker::scan` cannot wait for I/O. So a block that was not read yet fails it with that
        // block's number, and it runs again from the start once the block has arrived.
        let read = |offset: u64| match state.geometry.reserved.0 + offset {
            at if at >= end => Ok(&[][..]),
            at => scan.blocks.get(&at).map(Vec::as_slice).ok_or(at),
        };

        match LogTracker::scan(&state, checksum, read) {
            Err(at) => {
                let blocks = at..end.min(at + SCAN_BLOCKS);
                self.begin_read(now, io, Reader::Scan, blocks, ReadPolicy::SkipKnownBad);
            }
            Ok(log) if !scan.is_repeated && self.lacks_durable_records(io, &log) => {
                self.set_scan(Some(Scan {
                    is_repeated: true,
                    ..Scan::default()
                }));
            }
            Ok(log) => self.end_scan(io, label.head, log),
        }
    }

    /// The position in the label, or the later one that this process has followed.
    fn known_position(&self) -> Position {
        let history = self.labels().and_then(|labels| labels.histories.own.as_ref());
        history.map_or_else(Position::default, |history| history.position)
    }

    fn is_out_of_date(&self) -> bool {
        self.label()
            .is_none_or(|label| label.head.standing == Standing::Behind)
    }

    fn lacks_durable_records(&self, io: &Io, log: &LogTracker) -> bool {
        // The peer of a paired replica has the whole log. A standalone one needs the records behind a gap, so it
        // waits for a repair (C9).
        let is_paired = self
            .label()
            .is_some_and(|label| label.head.standing == Standing::Paired);
        let is_short = (is_paired && log.has_gap)
            || log.position.falls_short_of(self.known_position())
            || log.end.falls_short_of(self.log.durable_end);
        is_short && !self.is_out_of_date() && io.rules().hold(Rule::LogEnd)
    }

    fn end_scan(&mut self, io: &mut Io, header: Head, log: LogTracker) {
        let has_lost_writes = self.lacks_durable_records(io, &log);
        let known = self.known_position();
        let mut position = log.position.or_recorded(known);
        let is_current = !self.is_out_of_date();
        if is_current && !has_lost_writes {
            // The log need not show yet that its last records were committed, so keep what was known.
            position.committed = known.committed.min(position.logged).max(position.committed);
        }

        self.set_scan(None);
        // A running store without a readable checkpoint record writes its next one from memory.
        if log.position != Position::default() || !self.is_ready() {
            self.log.tracker = log;
        }
        self.log.tracker.position = position;
        if let Some(labels) = self.labels_mut()
            && let Some(history) = &mut labels.histories.own
            && is_current
            && io.rules().hold(Rule::LogEnd)
        {
            history.end_at(position);
        }
        self.update_position();

        if has_lost_writes {
            self.log.has_lost_writes = true;
            // The bitmap may have no marks for the lost blocks, so the next resync must compare everything.
            self.intent = IntentBitmap::empty(io.random_id());
            // A paired replica has acknowledged nothing without its peer, so it may still consent (C5). A
            // standalone one cannot tell what it has acknowledged.
            let out_of_date = match header.standing {
                Standing::Paired => header.with(Standing::Behind),
                Standing::Alone | Standing::Behind => header.out_of_date(),
            };
            self.write_header(io, out_of_date, Occasion::Role);
        } else if !self.is_ready() {
            // An earlier process may have crashed with unflushed writes, or between the label's two copies. So
            // flush and rewrite both before the replica is used (C1).
            self.write_header(io, header, Occasion::Role);
        }
    }
}
