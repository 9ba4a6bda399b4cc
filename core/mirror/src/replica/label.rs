//! Verifies and updates the replica's *label*, which holds its replication state, the header (`Head`).
//!
//! A replica is standalone (`Standing::Alone`) if it is the only up-to-date one, paired if it was in sync
//! when it recorded that, and otherwise out of date (`Standing::Behind`). An *invitation* is a leader's
//! offer to resync its peer, and carries a new pair id.
//!
//! An update first flushes the data and creates the undo file, if the new label depends on them. It then
//! rereads the old label, to detect a wiped or replaced device, and writes the histories. Writing both
//! copies of the label commits it.

use alloc::boxed::Box;
use alloc::vec::Vec;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, DiskError, Duration, Instant};

use super::intent::IntentBitmap;
use super::scan::Scan;
use super::{IoPurpose, Replica, State, Transfers};
use crate::blocks::{self, BITMAP, CopyLabel, LABELS, Label, ReplicaHistories, history_blocks, undo_id};
use crate::io::{Device, Io, Settings};
use crate::regions::RegionMap;
use crate::report::ReplicaTrouble;
use crate::rules::{Head, Occasion, Rule, Standing};

/// Periodic reads of the label detect a wiped replica.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An unchanged label is rewritten this often.
const REWRITE_INTERVAL: Duration = Duration::from_secs(10);

const BLOCKS_READ_MAX: usize = 7;

/// Both copies of the label, the bitmap, and two copies each of the histories of even and of odd labels. The
/// bitmap and the histories are read only when the replica is opened.
fn blocks_read() -> [BlockNo; BLOCKS_READ_MAX] {
    let [even, odd] = [0, 1].map(history_blocks);
    [LABELS[0], LABELS[1], BITMAP, even[0], even[1], odd[0], odd[1]]
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// A periodic check, outside any update.
    Periodic,
    /// The first step of an update. The others follow in this order, each after the previous has completed.
    /// Without the flush, a power failure could keep the new label, but lose the data that it describes.
    Flush,
    /// Creates the undo file before a label names it. A crash in between leaves only an unused file.
    PrepareUndo,
    /// Rereads the label, because writing a new one would make a wiped or replaced disk look current.
    Check,
    /// Writes to the blocks that the current label does not use. After a crash before the next step, that
    /// label still has its own histories.
    WriteHistories,
    /// Writes both copies. A crash may leave one old and one new. The next open then takes the new one,
    /// and rewrites both before anything relies on it.
    Write,
}

/// The transfers of one step.
#[derive(Debug, Default)]
pub(super) struct LabelIo {
    /// How many have not completed.
    in_flight: usize,
    /// The bytes of [`blocks_read`]. An unreadable block has none.
    found: [Vec<u8>; BLOCKS_READ_MAX],
}

/// A label that is being written, or waits to be.
#[derive(Debug)]
pub(super) struct NextLabel {
    label: CopyLabel,
    pub(super) histories: ReplicaHistories,
    reason: Occasion,
}

/// The label of an open replica, and the work that may change it.
#[derive(Debug)]
pub(super) struct Labels {
    /// The label on the device, and its histories.
    pub(super) stored: CopyLabel,
    pub(super) histories: ReplicaHistories,
    pub(super) next: Option<NextLabel>,
    /// No update begins during a scan, whose result decides the next label.
    pub(super) scan: Option<Scan>,
    /// The step in progress: a periodic check, or a part of the update to `next`.
    step: Option<(Step, LabelIo)>,
    checked_at: Option<Instant>,
    /// When this process last wrote the label.
    written_at: Option<Instant>,
}

impl LabelIo {
    fn read(now: Instant, io: &mut Io, transfers: &mut Transfers, blocks: &[BlockNo]) -> Self {
        for (index, &at) in blocks.iter().enumerate() {
            transfers.track(now, io.read(Device::Copy, at, 1), IoPurpose::LabelRead(index));
        }
        Self::awaiting(blocks.len())
    }

    fn awaiting(in_flight: usize) -> Self {
        Self {
            in_flight,
            ..Self::default()
        }
    }

    const fn is_done(&self) -> bool {
        self.in_flight == 0
    }

    /// The label that was read, if this host may use it. Two blocks of zeros are a blank replica.
    fn usable_label(&self, settings: &Settings) -> Option<CopyLabel> {
        let copies: [&[u8]; 2] = [&self.found[0], &self.found[1]];
        if let Some((identity, Label::Copy(label))) = blocks::identify(copies, settings.codec.checksum) {
            let is_own =
                identity == settings.codec.identity && label.seat.is_none_or(|seat| seat == settings.seat);
            return is_own.then_some(label);
        }

        let is_blank = copies.iter().all(|bytes| **bytes == [0; BLOCK_BYTES]);
        is_blank.then(CopyLabel::default)
    }
}

impl NextLabel {
    fn write_histories(&mut self, now: Instant, io: &mut Io, transfers: &mut Transfers) -> LabelIo {
        self.label.names_histories = true;

        let seq = self.label.seq;
        let copies = history_blocks(seq);
        for at in copies {
            let block = io
                .settings
                .codec
                .replica_histories(at, seq, &self.histories)
                .to_vec();
            transfers.track(now, io.write(Device::Copy, at, block, true), IoPurpose::LabelStep);
        }
        LabelIo::awaiting(copies.len())
    }

    fn write(&self, now: Instant, io: &mut Io, transfers: &mut Transfers) -> LabelIo {
        assert!(
            self.reason != Occasion::Role
                || !transfers.has_writes_in_flight()
                || !io.rules().hold(Rule::OwnWritesEnd),
            "C1: a role begins when the writes of the last one have ended"
        );

        for at in LABELS {
            let block = io.settings.codec.label(at, &Label::Copy(self.label)).to_vec();
            transfers.track(now, io.write(Device::Copy, at, block, true), IoPurpose::LabelStep);
        }
        LabelIo::awaiting(LABELS.len())
    }
}

impl Labels {
    /// Whether this process has written the label. An earlier one may have updated only one of its two copies.
    pub(super) const fn is_written(&self) -> bool {
        self.written_at.is_some()
    }

    /// The next label, or else the stored one.
    pub(super) fn newest(&self) -> &CopyLabel {
        self.next.as_ref().map_or(&self.stored, |next| &next.label)
    }
}

impl Replica {
    /// Schedules a header write. No other one may be pending: see `settled_header`.
    ///
    /// The `reason` decides what must happen before the label is written:
    ///
    /// - `Occasion::Role`: this host opens the replica, or starts to lead or follow. Queued writes are
    ///   dropped, and those in flight complete and are flushed, so none lands in the new role (C1).
    /// - `Occasion::Pair`: this replica's resync has ended. A flush makes the copied blocks durable before
    ///   the label says that it is in sync (C8).
    /// - `Occasion::Other`: no flush, because the header does not depend on earlier writes.
    pub(crate) fn write_header(&mut self, io: &mut Io, header: Head, reason: Occasion) {
        let State::Open(labels) = &mut self.state else {
            return;
        };
        let label = labels.stored;
        let is_out_of_date = header.standing == Standing::Behind;
        // In an out-of-date header, a new pair id means that this replica accepts an invitation, so a
        // resync is about to overwrite it. The leader's header gets that id later, with the pairing.
        let has_new_pair_id = header.pair.is_some() && header.pair != label.head.pair;

        if is_out_of_date && label.head.standing == Standing::Alone {
            // Its history is abandoned, so no sync point relates it to the peer's. The label names the new bitmap.
            self.intent = IntentBitmap::empty(io.random_id());
        }
        if reason == Occasion::Role {
            self.transfers.queue.clear();
        }

        // Only a consistent replica is worth saving. A resumed resync keeps its first undo file (C12).
        let starts_undo = has_new_pair_id && io.rules().starts_undo(label.is_consistent);
        let next = CopyLabel {
            seq: label.seq + 1,
            head: header,
            // A paired or standalone replica is a point-in-time image of the store. Becoming out of date
            // changes no block, so the flag keeps its value. An invitation clears it, because the resync
            // mixes old and new blocks. Until the pairing, a promotion then needs the undo file (C12).
            is_consistent: !is_out_of_date || (label.is_consistent && !has_new_pair_id),
            // Normalized, because the next check compares this label with what it reads back.
            peer: blocks::normalize_addr(self.kept.peer),
            seat: Some(io.settings.seat),
            bitmap: self.intent.id,
            // The label that ends a resync drops the undo file, and so commits the resync (C12).
            undo: if is_out_of_date && starts_undo {
                Some(undo_id(io.random_id()))
            } else if is_out_of_date && !self.undo.has_failed {
                label.undo
            } else {
                None
            },
            // A change of state clears split brain. If it persists, a later poll records it again (C14).
            has_diverged: label.has_diverged && header.standing == label.head.standing,
            extent: label.extent.max(self.file.allocated),
            // `Step::WriteHistories` sets this.
            names_histories: false,
            // An operator confirms only one start (C19).
            is_confirmed: false,
        };

        assert!(labels.next.is_none(), "one header write at a time");
        labels.next = Some(NextLabel {
            label: next,
            histories: ReplicaHistories {
                own: labels.histories.own.clone(),
                rival: self.diverged_peer.clone(),
            },
            reason,
        });
    }

    pub(super) fn next_label_mut(&mut self) -> Option<&mut NextLabel> {
        self.labels_mut()?.next.as_mut()
    }

    /// Like `write_header`, and also records split brain or its end (C14).
    pub(crate) fn set_diverged(&mut self, io: &mut Io, header: Head, has_diverged: bool) {
        self.write_header(io, header, Occasion::Other);
        if let Some(next) = self.next_label_mut() {
            next.label.has_diverged = has_diverged;
        }
    }

    const fn label_io(&mut self) -> Option<&mut LabelIo> {
        match &mut self.state {
            State::Closed => None,
            State::Opening(reads) => reads.as_mut(),
            State::Open(labels) => match &mut labels.step {
                Some((_, label_io)) => Some(label_io),
                None => None,
            },
        }
    }

    pub(super) fn label_read(&mut self, io: &mut Io, index: usize, result: Result<&[u8], DiskError>) {
        let bytes = match result {
            Ok(bytes) => bytes,
            // A bad label block reads as empty, because the label has a second copy.
            Err(DiskError::Medium) => &[],
            Err(_) => return self.fail(io, ReplicaTrouble::Fails),
        };

        if let Some(reads) = self.label_io() {
            reads.found[index] = bytes.to_vec();
        }
        self.label_step_done();
    }

    pub(super) const fn label_step_done(&mut self) {
        if let Some(label_io) = self.label_io() {
            label_io.in_flight -= 1;
        }
    }

    /// Ends a step whose transfers have completed, and begins the next one that is due.
    pub(super) fn poll_label(&mut self, now: Instant, io: &mut Io) {
        match &mut self.state {
            State::Closed => {}
            State::Opening(reads @ None) => {
                *reads = Some(LabelIo::read(now, io, &mut self.transfers, &blocks_read()));
            }
            State::Opening(reads @ Some(_)) => {
                if let Some(reads) = reads.take_if(|reads| reads.is_done()) {
                    self.end_opening(io, &reads);
                }
            }
            State::Open(labels) => {
                if let Some((step, done)) = labels.step.take_if(|(_, label_io)| label_io.is_done()) {
                    self.end_step(now, io, step, &done);
                }
                if self
                    .labels()
                    .is_some_and(|labels| labels.step.is_none() && labels.scan.is_none())
                {
                    self.begin_due_step(now, io);
                }
            }
        }
    }

    /// Takes the first label since the device was opened, and schedules the scan.
    fn end_opening(&mut self, io: &mut Io, reads: &LabelIo) {
        let Some(found) = reads.usable_label(&io.settings) else {
            return self.fail(io, ReplicaTrouble::Foreign);
        };
        let [_, _, bitmap, history_copies @ ..] = &reads.found;
        self.kept.peer = self.kept.peer.or(found.peer);

        // C11: whoever writes without marking first clears the bitmap's id in the label. An empty
        // bitmap has no sync point, so the next resync compares everything.
        self.intent = match io.settings.codec.read_bitmap(bitmap) {
            Some((id, bitmap)) if io.rules().trusts_bitmap(found.bitmap == Some(id)) => {
                IntentBitmap::load(id, bitmap)
            }
            _ => IntentBitmap::empty(io.random_id()),
        };

        let mut histories = ReplicaHistories::default();
        if io.rules().hold(Rule::Ancestry) {
            // Even and odd labels use different blocks for their histories: see `blocks_read`.
            let copies = [0, 1].map(|copy| &history_copies[found.seq as usize % 2 * 2 + copy][..]);
            let random = io.random_id();
            histories = io.settings.codec.read_replica_histories(&found, copies, random);
        }

        // C19: a standalone replica may have been replaced while it was closed. Any other replica
        // goes standalone only through the witness or its peer.
        let is_same_disk =
            (histories.own.as_ref()).is_some_and(|own| Some(own.tip) == self.kept.confirmed_tip);
        self.is_confirmed = found.head.standing != Standing::Alone || found.is_confirmed || is_same_disk;
        self.diverged_peer = histories.rival.clone();

        self.state = State::Open(Box::new(Labels {
            stored: found,
            histories,
            next: None,
            scan: Some(Scan::default()),
            step: None,
            checked_at: None,
            written_at: None,
        }));
    }

    fn begin_due_step(&mut self, now: Instant, io: &mut Io) {
        // Queued writes wait until the label drops a failed undo file (C12), and online growth waits until
        // it records the new size (C15).
        if let Some(header) = self.settled_header()
            && ((self.undo.has_failed && self.undo_id().is_some()) || self.file.allocated > self.extent())
        {
            self.write_header(io, header, Occasion::Other);
        }

        if let Some(step) = self.due_step(now, io) {
            self.begin_step(now, io, step);
        }
    }

    /// The first step of a pending update, or else a periodic check.
    fn due_step(&self, now: Instant, io: &Io) -> Option<Step> {
        let labels = self.labels()?;
        let Some(next) = &labels.next else {
            let is_check_due = labels.checked_at.is_none_or(|at| now.since(at) >= CHECK_INTERVAL);
            return is_check_due.then_some(Step::Periodic);
        };

        // A role begins only when the writes of the previous one have ended (C1).
        if next.reason == Occasion::Role && !io.rules().may_take_role(self.transfers.has_writes_in_flight()) {
            return None;
        }
        // The removal in flight could delete the new undo file.
        if next.label.undo.is_some() && self.is_removing_undo() {
            return None;
        }

        if io.rules().flushes_for(next.reason) {
            Some(Step::Flush)
        } else {
            Some(self.step_after_flush())
        }
    }

    /// Prepares the undo file if the next label names one that this process cannot rely on yet.
    fn step_after_flush(&self) -> Step {
        let Some(next) = self.labels().and_then(|labels| labels.next.as_ref()) else {
            return Step::Check;
        };

        // The file is new, or an earlier process has left it.
        let is_unknown = next.label.undo != self.undo_id() || !self.is_ready();
        // It has failed in the previous session, and this one tries it again.
        let is_retried = next.reason == Occasion::Role && self.undo.is_blocking;
        if next.label.undo.is_some() && (is_unknown || is_retried) {
            Step::PrepareUndo
        } else {
            Step::Check
        }
    }

    /// Issues the transfers of a step.
    fn begin_step(&mut self, now: Instant, io: &mut Io, step: Step) {
        let State::Open(labels) = &mut self.state else {
            return;
        };
        debug_assert!(
            labels.step.is_none(),
            "a label step starts after the previous one has completed"
        );

        let transfers = &mut self.transfers;
        let begun = match (step, &mut labels.next) {
            (Step::Periodic | Step::Check, _) => LabelIo::read(now, io, transfers, &LABELS),
            (Step::Flush, _) => {
                transfers.track(now, io.flush(Device::Copy), IoPurpose::LabelStep);
                LabelIo::awaiting(1)
            }
            (
                Step::PrepareUndo,
                Some(NextLabel {
                    label: CopyLabel { undo: Some(id), .. },
                    ..
                }),
            ) => {
                self.undo.prepare(now, io, transfers, &labels.stored, *id);
                LabelIo::awaiting(1)
            }
            (Step::WriteHistories, Some(next)) => next.write_histories(now, io, transfers),
            (Step::Write, Some(next)) => next.write(now, io, transfers),
            (Step::PrepareUndo | Step::WriteHistories | Step::Write, _) => {
                unreachable!("the next label stays until its update has ended")
            }
        };
        labels.step = Some((step, begun));
    }

    /// Acts on a completed step, and begins the next one of its update.
    fn end_step(&mut self, now: Instant, io: &mut Io, step: Step, done: &LabelIo) {
        // A new label would hide that the replica was wiped or replaced.
        if matches!(step, Step::Periodic | Step::Check) && done.usable_label(&io.settings) != self.label() {
            return self.fail(io, ReplicaTrouble::Foreign);
        }

        match step {
            Step::Periodic => self.end_periodic_check(now, io),
            Step::Flush => self.begin_step(now, io, self.step_after_flush()),
            Step::PrepareUndo => self.end_undo_preparation(now, io),
            Step::Check => self.begin_writing(now, io),
            Step::WriteHistories => self.begin_step(now, io, Step::Write),
            Step::Write => self.commit_label(now, io),
        }
    }

    fn end_periodic_check(&mut self, now: Instant, io: &mut Io) {
        let Some(labels) = self.labels_mut() else { return };
        labels.checked_at = Some(now);

        let is_rewrite_due = labels
            .written_at
            .is_some_and(|at| now.since(at) >= REWRITE_INTERVAL);
        if is_rewrite_due && let Some(header) = self.settled_header() {
            self.write_header(io, header, Occasion::Other);
        }
    }

    fn end_undo_preparation(&mut self, now: Instant, io: &mut Io) {
        let State::Open(labels) = &mut self.state else {
            return;
        };

        // The replica refuses the invitation, and so stays consistent (C21).
        if self.undo.is_blocking {
            labels.next = None;
            return;
        }

        // The resync may go on without the file, so the label must not name it.
        if self.undo.has_failed
            && let Some(next) = &mut labels.next
        {
            next.label.undo = None;
        }
        self.begin_step(now, io, Step::Check);
    }

    fn begin_writing(&mut self, now: Instant, io: &mut Io) {
        let has_history = self
            .next_label_mut()
            .is_some_and(|next| next.histories.own.is_some());
        let step = if has_history {
            Step::WriteHistories
        } else {
            Step::Write
        };
        self.begin_step(now, io, step);
    }

    /// Both copies of the next label are durable, so the new state takes effect.
    fn commit_label(&mut self, now: Instant, io: &mut Io) {
        let Some(labels) = self.labels_mut() else { return };
        let Some(next) = labels.next.take() else { return };

        let before = labels.stored.head;
        let after = next.label.head;
        labels.stored = next.label;
        labels.histories = next.histories;
        labels.checked_at = Some(now);
        labels.written_at = Some(now);

        // The replica has accepted an invitation. The resync overwrites its log, so the known end of that log no
        // longer applies.
        if after.standing == Standing::Behind && after.pair.is_some() && after.pair != before.pair {
            self.log.tracker.reset();
            self.log.durable_end = self.log.tracker.end;
        }

        // A resync has ended, and has restored any writes that the disk had lost.
        if before.standing != Standing::Paired && after.standing == Standing::Paired {
            self.has_paired = true;
            self.log.has_lost_writes = false;
        }

        self.update_position();
        self.kept.fault = None;
        io.regions = RegionMap::of(blocks::store(&io.settings.state.geometry)).extended(self.extent());
        self.intent.set_replica_state(after.standing);

        // Only after the label has dropped it. In the opposite order, a crash would leave a replica that is still
        // marked inconsistent, and cannot be rolled back (C12).
        self.remove_unused_undo(now, io);
    }
}
