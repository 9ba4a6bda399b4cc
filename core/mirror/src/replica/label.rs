//! Verifies and updates the replica's *label*, which holds its replication state, the header (`Head`).
//!
//! A replica is standalone (`Standing::Alone`) if it is the only up-to-date one, paired if it was in sync
//! when it recorded that, and otherwise out of date (`Standing::Behind`). An *invitation* is a leader's
//! offer to resync its peer, and carries a new pair id.
//!
//! An update first flushes the data and creates the undo file, if the new label depends on them. It then
//! rereads the old label, to detect a wiped or replaced device, and writes the histories. Writing both
//! copies of the label commits it.

use alloc::vec::Vec;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, Duration, Instant};

use super::intent::IntentBitmap;
use super::scan::Scan;
use super::{DeviceState, IoPurpose, Replica};
use crate::blocks::{self, BITMAP, CopyLabel, LABELS, Label, ReplicaHistories, history_blocks, undo_id};
use crate::io::{Device, Io, Settings};
use crate::regions::RegionMap;
use crate::report::ReplicaTrouble;
use crate::rules::{Head, Occasion, Rule, Standing};

/// Periodic reads of the label detect a wiped replica.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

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
    Probe,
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

/// A check of the labels, and perhaps a write of new ones.
#[derive(Debug)]
pub(super) struct LabelUpdate {
    step: Step,
    /// The transfers of this step that have not completed.
    in_flight: usize,
    /// The bytes of [`blocks_read`]. An unreadable block has none.
    found: [Vec<u8>; BLOCKS_READ_MAX],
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
        let Some(label) = self.label else { return };
        let is_out_of_date = header.standing == Standing::Behind;
        // In an out-of-date header, a new pair id means that this replica accepts an invitation, so a
        // resync is about to overwrite it. The leader's header gets that id later, with the pairing.
        let has_new_pair_id = header.pair.is_some() && header.pair != label.head.pair;

        if is_out_of_date && label.head.standing == Standing::Alone {
            // Its history is abandoned, so no sync point relates it to the peer's.
            self.intent = IntentBitmap::empty(io.random_id());
        }
        if reason == Occasion::Role {
            self.cancel_queued_writes();
        }
        self.pending_histories = ReplicaHistories {
            own: self.histories.own.clone(),
            rival: self.diverged_peer.clone(),
        };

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
            peer: blocks::normalize_addr(self.peer),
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
            extent: label.extent.max(self.allocated),
            // `Step::WriteHistories` sets this.
            names_histories: false,
            is_confirmed: false,
        };
        assert!(
            self.pending_label.replace((next, reason)).is_none(),
            "one header write at a time"
        );
    }

    /// Like `write_header`, and also records split brain or its end (C14).
    pub(crate) fn set_diverged(&mut self, io: &mut Io, header: Head, has_diverged: bool) {
        self.write_header(io, header, Occasion::Other);
        if let Some((next, _)) = &mut self.pending_label {
            next.has_diverged = has_diverged;
        }
    }

    pub(super) fn label_read(&mut self, index: usize, bytes: &[u8]) {
        if let Some(update) = &mut self.update {
            update.found[index] = bytes.to_vec();
        }
        self.label_step_done();
    }

    pub(super) fn label_step_done(&mut self) {
        if let Some(update) = &mut self.update {
            update.in_flight -= 1;
        }
    }

    /// Ends a step whose transfers have completed. If no other follows, begins a pending update, or a
    /// probe.
    pub(super) fn poll_label(&mut self, now: Instant, io: &mut Io) {
        if let Some(update) = self.update.take_if(|update| update.in_flight == 0) {
            self.end_step(now, io, &update);
        }
        if self.update.is_some() || self.device == DeviceState::Closed || self.scan.is_some() {
            return;
        }

        // Queued writes wait until the label drops a failed undo file (C12), and online growth waits until
        // it records the new size (C15).
        if let Some(header) = self.settled_header()
            && ((self.undo.has_failed && self.undo_id().is_some()) || self.allocated > self.extent())
        {
            self.write_header(io, header, Occasion::Other);
        }

        let step = match self.pending_label {
            // A role begins only when the writes of the previous one have ended (C1).
            Some((_, Occasion::Role)) if !io.rules().may_take_role(self.has_writes_in_flight()) => return,
            // The removal in flight could delete the new undo file.
            Some((next, _)) if next.undo.is_some() && self.is_removing_undo() => return,
            Some((_, reason)) if io.rules().flushes_for(reason) => Step::Flush,
            Some(_) => self.step_after_flush(),
            None if self.probed_at.is_none_or(|at| now.since(at) >= PROBE_INTERVAL) => Step::Probe,
            None => return,
        };
        self.begin_step(now, io, step);
    }

    /// Prepares the undo file if the next label names one that this process cannot rely on yet.
    fn step_after_flush(&self) -> Step {
        match self.pending_label.map(|(next, reason)| (next.undo, reason)) {
            // The file is new, or an earlier process has left it.
            // The replica is not ready until this process has written its label once.
            Some((next @ Some(_), _)) if next != self.undo_id() || !self.is_ready() => Step::PrepareUndo,
            // It has failed in the previous session, and this one tries it again.
            Some((Some(_), Occasion::Role)) if self.undo.is_blocking => Step::PrepareUndo,
            _ => Step::Check,
        }
    }

    /// Issues the transfers of a step.
    fn begin_step(&mut self, now: Instant, io: &mut Io, step: Step) {
        debug_assert!(
            self.update.is_none(),
            "a label step starts after the previous one has completed"
        );

        let before = self.transfers.len();
        match (step, self.pending_label) {
            (Step::Flush, _) => self.track(now, io.flush(Device::Copy), IoPurpose::LabelStep),
            (Step::PrepareUndo, Some((CopyLabel { undo: Some(id), .. }, _))) => {
                self.prepare_undo(now, io, id);
            }
            (Step::WriteHistories, Some((mut label, reason))) => {
                label.names_histories = true;
                self.pending_label = Some((label, reason));
                for at in history_blocks(label.seq) {
                    let block = io
                        .settings
                        .codec
                        .replica_histories(at, label.seq, &self.pending_histories)
                        .to_vec();
                    self.track(now, io.write(Device::Copy, at, block, true), IoPurpose::LabelStep);
                }
            }
            (Step::Write, Some((label, reason))) => {
                assert!(
                    reason != Occasion::Role
                        || !self.has_writes_in_flight()
                        || !io.rules().hold(Rule::OwnWritesEnd),
                    "C1: a role begins when the writes of the last one have ended"
                );
                for at in LABELS {
                    let block = io.settings.codec.label(at, &Label::Copy(label)).to_vec();
                    self.track(now, io.write(Device::Copy, at, block, true), IoPurpose::LabelStep);
                }
            }
            // `Probe` and `Check` read.
            _ => {
                let blocks: &[BlockNo] = if self.label.is_none() {
                    &blocks_read()
                } else {
                    &LABELS
                };
                for (index, &at) in blocks.iter().enumerate() {
                    self.track(now, io.read(Device::Copy, at, 1), IoPurpose::LabelRead(index));
                }
            }
        }

        self.update = Some(LabelUpdate {
            step,
            in_flight: self.transfers.len() - before,
            found: Default::default(),
        });
    }

    /// Acts on a completed step, and begins the next one of its update. The match is on the step, the label
    /// that this process knows, and the one that the step has read.
    fn end_step(&mut self, now: Instant, io: &mut Io, update: &LabelUpdate) {
        let [first, second, bitmap, histories @ ..] = &update.found;
        match (
            update.step,
            self.label,
            usable_label(&io.settings, [first, second]),
        ) {
            (Step::Flush, ..) => self.begin_step(now, io, self.step_after_flush()),
            // The replica refuses the invitation, and so stays consistent (C21).
            (Step::PrepareUndo, ..) if self.undo.is_blocking => self.pending_label = None,
            (Step::PrepareUndo, ..) => {
                // The resync may go on without the file, so the label must not name it.
                if let Some((next, _)) = &mut self.pending_label
                    && self.undo.has_failed
                {
                    next.undo = None;
                }
                self.begin_step(now, io, Step::Check);
            }
            (Step::WriteHistories, ..) => self.begin_step(now, io, Step::Write),
            (Step::Write, before, _) => {
                self.label = self.pending_label.take().map(|(label, _)| label);

                // The replica has accepted an invitation. The resync overwrites its log, so the known end of
                // that log no longer applies.
                if let Some((before, CopyLabel { head, .. })) = before.zip(self.label)
                    && head.standing == Standing::Behind
                    && head.pair.is_some()
                    && head.pair != before.head.pair
                {
                    self.log.reset();
                    self.durable_end = self.log.end;
                }

                // A resync has ended, and has restored any writes that the disk had lost.
                if let Some((before, after)) = before.zip(self.label)
                    && before.head.standing != Standing::Paired
                    && after.head.standing == Standing::Paired
                {
                    self.has_paired = true;
                    self.has_lost_writes = false;
                }

                // Both copies are durable, so the new state takes effect.
                self.histories = core::mem::take(&mut self.pending_histories);
                self.update_position();
                self.device = DeviceState::Ready;
                self.fault = None;
                io.regions =
                    RegionMap::of(blocks::store(&io.settings.state.geometry)).extended(self.extent());
                self.probed_at = Some(now);
                self.written_at = Some(now);
                self.intent.set_replica_state(self.state().unwrap_or_default());

                // Only after the label has dropped it. In the opposite order, a crash would leave a replica
                // that is still marked inconsistent, and cannot be rolled back (C12).
                self.remove_unused_undo(now, io);
            }
            // Only `Probe` and `Check` get past the arms above, and both have read the label. This is the
            // first read since the replica was opened.
            (_, None, Some(found)) => {
                self.label = Some(found);
                self.peer = self.peer.or(found.peer);

                // C11: whoever writes without marking first clears the bitmap's id in the label. An empty
                // bitmap has no sync point, so the next resync compares everything.
                self.intent = match io.settings.codec.read_bitmap(bitmap) {
                    Some((id, bitmap)) if io.rules().trusts_bitmap(found.bitmap == Some(id)) => {
                        IntentBitmap::load(id, bitmap)
                    }
                    _ => IntentBitmap::empty(io.random_id()),
                };
                if io.rules().hold(Rule::Ancestry) {
                    // Even and odd labels use different blocks for their histories: see `blocks_read`.
                    let copies = [0, 1].map(|copy| &histories[found.seq as usize % 2 * 2 + copy][..]);
                    let random = io.random_id();
                    self.histories = io.settings.codec.read_replica_histories(&found, copies, random);
                }

                // C19: a standalone replica may have been replaced while it was closed. Any other replica
                // goes standalone only through the witness or its peer.
                self.is_confirmed = found.head.standing != Standing::Alone
                    || found.is_confirmed
                    || (self.histories.own.as_ref()).is_some_and(|own| Some(own.tip) == self.confirmed_tip);
                self.diverged_peer = self.histories.rival.clone();
                self.scan = Some(Scan::default());
            }
            // The first read has found neither a label of this replica nor a blank device.
            (_, None, None) => self.fail(io, ReplicaTrouble::Foreign),
            // A new label would hide that the replica was wiped or replaced.
            (_, known, found) if known != found => self.fail(io, ReplicaTrouble::Foreign),
            (Step::Check, ..) if self.pending_histories.own.is_some() => {
                self.begin_step(now, io, Step::WriteHistories);
            }
            (Step::Check, ..) => self.begin_step(now, io, Step::Write),
            (Step::Probe, Some(label), _) => {
                self.probed_at = Some(now);
                if self.settled_header().is_some()
                    && self.written_at.is_none_or(|at| now.since(at) >= REWRITE_INTERVAL)
                {
                    self.write_header(io, label.head, Occasion::Other);
                }
            }
        }
    }
}

/// The label in these bytes, if this host may use it. Two blocks of zeros are a blank replica.
fn usable_label(settings: &Settings, found: [&[u8]; 2]) -> Option<CopyLabel> {
    match blocks::identify(found, settings.codec.checksum) {
        Some((identity, Label::Copy(label))) => {
            let is_own =
                identity == settings.codec.identity && label.seat.is_none_or(|seat| seat == settings.seat);
            is_own.then_some(label)
        }
        _ => found
            .iter()
            .all(|bytes| **bytes == [0; BLOCK_BYTES])
            .then(CopyLabel::default),
    }
}
