//! Saves each block to the undo file before a resync first overwrites it, so that the replica can be
//! rolled back and promoted if the source is lost (C12).
//!
//! A queued write reads the old blocks, reads any existing entries, and durably writes the merged
//! entries. If the undo file fails, the resync continues only if both hosts allow that (C21), and only
//! after the label has stopped referring to it.

use alloc::collections::BTreeMap;
use alloc::vec;
use core::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, DiskError, Duration, Instant};

use super::reads::{ReadPolicy, Reader};
use super::{IoPurpose, Replica, Transfers};
use crate::blocks::{CopyLabel, UNDO_HEADER, UndoHeader, UndoId, store};
use crate::io::{Device, Io};
use crate::message::{Blocks, Ticket, UndoPolicy};
use crate::report::ReplicaTrouble;

const WORD_BITS: u64 = u64::BITS as u64;

/// How long a resync that requires the undo file waits after its failure.
pub(crate) const UNDO_RETRY_DELAY: Duration = Duration::from_secs(3);

/// An I/O on the undo file. The ticket identifies a queued write.
#[derive(Debug)]
pub(super) enum UndoStep {
    Create,
    Verify(UndoId),
    /// Reads the entries that an earlier write or process has left. It carries the replica's blocks.
    Lookup(Ticket, Blocks),
    Save(Ticket),
    Remove,
}

#[derive(Debug, Default)]
pub(super) struct Undo {
    /// A sparse bit set of the blocks that this process has saved. The key is the index of a 64-bit word.
    saved: BTreeMap<u64, u64>,
    /// The file cannot be used, so the label must stop referring to it.
    pub(super) has_failed: bool,
    /// The file has failed in a session that requires it. The label stays, and the next session tries again.
    pub(super) is_blocking: bool,
    /// It has failed and saved no block since, but the label has not dropped it: the fault may be transient.
    pub(super) is_suspect: bool,
    /// The removal of the file was requested, so that later label writes do not repeat it.
    is_removed: bool,
}

impl Undo {
    /// Creates the file before a label names it, or verifies the one of an earlier process or failed session.
    /// `label` is the one on the device.
    pub(super) fn prepare(
        &mut self,
        now: Instant,
        io: &mut Io,
        transfers: &mut Transfers,
        label: &CopyLabel,
        id: UndoId,
    ) {
        *self = Self {
            is_suspect: self.is_suspect,
            ..Self::default()
        };
        if label.undo == Some(id) {
            let read = io.read(Device::Undo, UNDO_HEADER, 1);
            return transfers.track(now, read, IoPurpose::Undo(UndoStep::Verify(id)));
        }

        let blocks = store(&io.settings.state.geometry).end.max(label.extent);
        let header = io.settings.codec.undo_header(UndoHeader { id, blocks }).to_vec();
        let write = io.write(Device::Undo, UNDO_HEADER, header, true);
        transfers.track(now, write, IoPurpose::Undo(UndoStep::Create));
    }

    const fn fail(&mut self, policy: UndoPolicy) {
        self.is_suspect = true;
        match policy {
            UndoPolicy::Optional => self.has_failed = true,
            UndoPolicy::Required => self.is_blocking = true,
        }
    }

    fn has_saved(&self, block: u64) -> bool {
        self.saved
            .get(&(block / WORD_BITS))
            .is_some_and(|word| word >> (block % WORD_BITS) & 1 == 1)
    }
}

impl Replica {
    /// The undo file that the label names.
    pub(super) fn undo_id(&self) -> Option<UndoId> {
        self.label()?.undo
    }

    pub(crate) const fn waits_for_undo(&self) -> bool {
        self.undo.is_blocking
    }

    /// Whether the session will end at its first write, unless the undo file works again.
    pub(crate) fn is_retrying_undo(&self) -> bool {
        self.undo.is_suspect && self.undo_policy == UndoPolicy::Required
    }

    /// Discards the undo file once the label no longer names it. That need not be durable, because nothing
    /// uses a file that no label names.
    pub(super) fn remove_unused_undo(&mut self, now: Instant, io: &mut Io) {
        if self.undo_id().is_none() && !core::mem::replace(&mut self.undo.is_removed, true) {
            self.undo.saved.clear();
            self.undo.is_suspect = self.undo.is_blocking;
            let id = io.write(Device::Undo, UNDO_HEADER, vec![0; BLOCK_BYTES], false);
            self.transfers.track(now, id, IoPurpose::Undo(UndoStep::Remove));
        }
    }

    pub(super) fn is_removing_undo(&self) -> bool {
        self.transfers
            .purposes()
            .any(|purpose| matches!(purpose, IoPurpose::Undo(UndoStep::Remove)))
    }

    /// Starts to save the old content of `blocks`. Returns true if there is nothing to save.
    pub(super) fn begin_saving(
        &mut self,
        now: Instant,
        io: &mut Io,
        key: Ticket,
        blocks: &Range<u64>,
    ) -> bool {
        let is_saved = self.undo_id().is_none() || blocks.clone().all(|block| self.undo.has_saved(block));
        if !is_saved {
            let reader = Reader::Undo {
                key,
                is_repeated: false,
            };
            self.begin_read(now, io, reader, blocks.clone(), ReadPolicy::SkipKnownBad);
        }
        is_saved
    }

    /// The undo file and the blocks of a write that still waits for them to be saved.
    fn unsaved(&self, key: Ticket) -> Option<(UndoId, Range<u64>)> {
        Some((self.undo_id()?, self.transfers.queue.get(&key)?.blocks.clone()))
    }

    pub(super) fn old_blocks_read(
        &mut self,
        now: Instant,
        io: &mut Io,
        key: Ticket,
        is_repeated: bool,
        old: Result<Blocks, DiskError>,
    ) {
        let Some((_, blocks)) = self.unsaved(key) else {
            return;
        };
        let Ok(old) = old else {
            return self.fail(io, ReplicaTrouble::Fails);
        };

        let is_corrupt =
            |(at, block): (u64, &[u8])| block != [0; BLOCK_BYTES] && !io.settings.is_intact(at, block);
        // A corrupt block is saved as empty, so one misread would lose it. Read it a second time first.
        if !is_repeated && blocks.clone().zip(old.bytes.chunks(BLOCK_BYTES)).any(is_corrupt) {
            let reader = Reader::Undo {
                key,
                is_repeated: true,
            };
            return self.begin_read(now, io, reader, blocks, ReadPolicy::SkipKnownBad);
        }

        // An earlier write, perhaps before a crash, may have saved and overwritten these blocks. `old` is
        // then already resync data, and must not replace their entries.
        let id = io.read(Device::Undo, BlockNo(blocks.start), old.count() as u32);
        self.transfers
            .track(now, id, IoPurpose::Undo(UndoStep::Lookup(key, old)));
    }

    pub(super) fn continue_undo(
        &mut self,
        now: Instant,
        io: &mut Io,
        step: UndoStep,
        result: Result<&[u8], DiskError>,
    ) {
        // On a timeout, reopen the replica and keep the undo file: it holds the only consistent state.
        let is_saving = matches!(step, UndoStep::Create | UndoStep::Lookup(..) | UndoStep::Save(_));
        if is_saving && result == Err(DiskError::TimedOut) {
            return self.fail(io, ReplicaTrouble::Fails);
        }

        let bytes = result.ok();
        match (step, bytes) {
            (UndoStep::Create, _) => {
                if bytes.is_none() {
                    self.undo.fail(self.undo_policy);
                }
                self.label_step_done();
            }
            // After a read error, the file stays until a write needs it.
            (UndoStep::Verify(id), _) => {
                self.undo.is_suspect |= bytes.is_none();
                self.undo.has_failed =
                    bytes.is_some_and(|found| !io.settings.codec.is_undo_header_of(id, found));
                self.label_step_done();
            }
            (UndoStep::Lookup(key, _) | UndoStep::Save(key), None) => {
                if self.unsaved(key).is_some() {
                    self.undo.fail(self.undo_policy);
                }
            }
            (UndoStep::Lookup(key, old), Some(entries)) => self.save(now, io, key, old, entries),
            (UndoStep::Save(key), Some(_)) => {
                let Some(write) = self.transfers.queue.get_mut(&key) else {
                    return;
                };
                // The entries are durable, so the write may start. A crash before it lands is harmless: a
                // rollback restores what is already there. In the opposite order, a crash would lose the
                // old blocks.
                write.is_saved = true;
                self.undo.is_suspect = false;
                for block in write.blocks.clone() {
                    *self.undo.saved.entry(block / WORD_BITS).or_default() |= 1 << (block % WORD_BITS);
                }
            }
            (UndoStep::Remove, _) => {}
        }
    }

    /// Existing entries are written again unchanged, because they may not be durable yet. So are corrupt
    /// ones: the replica may hold the resync's data in their place.
    fn save(&mut self, now: Instant, io: &mut Io, key: Ticket, mut old: Blocks, entries: &[u8]) {
        let Some((undo, blocks)) = self.unsaved(key) else {
            return;
        };

        let codec = io.settings.codec;
        let first = BlockNo(blocks.start);
        for ((at, block), entry) in blocks
            .map(BlockNo)
            .zip(old.bytes.as_chunks_mut().0)
            .zip(entries.as_chunks().0)
        {
            let exists = codec.read_undo_entry(undo, at, entry, || *block).is_some();
            *block = if io.rules().keeps_undo_entry(exists) {
                *entry
            } else {
                codec.undo_entry(undo, at, *block)
            };
        }

        self.transfers.track(
            now,
            io.write(Device::Undo, first, old.bytes, true),
            IoPurpose::Undo(UndoStep::Save(key)),
        );
    }
}
