//! The write-ahead log. `serve` appends one record per mutating request, and responds only once it is
//! durable. After a crash, recovery replays the records that the newest checkpoint lacks.
//!
//! Records are packed into numbered blocks in a memory buffer, and written to a *ring*: a circular area of
//! the device. Each [generation](crate::store) uses another ring than its predecessor, whose delayed writes
//! may still land (S1). From format 2 on, each block is written twice, and counts as durable only when both
//! copies are. So one corrupt copy loses no acknowledged record (S5).
//!
//! The log uses group commit: one batch of blocks is in flight at a time, and the next takes the blocks
//! that have accumulated meanwhile.

use core::ops::Range;

use super::blocks::{LOG_BYTES, LogBlock};
use super::{Context, Tag};
use crate::format::Kind;
use crate::server::stream::{Action, Transfer};
use crate::store::limits::{Block, Format};
use crate::store::protocol::bytes::{Input, Output};
use crate::store::protocol::frames::Outcome;
use crate::store::protocol::request::LeaseId;
use crate::store::rules::LogName;

/// A log record's header. The encoded request follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::store) struct RecordHeader {
    pub(in crate::store) request_bytes: u32,
    /// Counts the records of the store, from 1.
    pub(in crate::store) index: u64,
    /// The client's mount id, or 0 for an internal request. A client sends one request at a time in each
    /// *request slot* (`lane`), and numbers them (`ticket`), so the three together identify a retry.
    pub(in crate::store) client: u64,
    pub(in crate::store) lane: u8,
    pub(in crate::store) ticket: u64,
    pub(in crate::store) outcome: Outcome,
    /// The lease clock. 0 in format 1.
    pub(in crate::store) clock: u64,
    /// The id of a granted lease. In format 1, it equals `index`.
    pub(in crate::store) lease: LeaseId,
}

impl RecordHeader {
    pub(super) const BYTES_MAX: usize = Self::bytes(Format::Two);

    pub(super) const fn bytes(format: Format) -> usize {
        match format {
            Format::One => 29 + Outcome::BYTES,
            Format::Two | Format::Three | Format::Four => 45 + Outcome::BYTES,
        }
    }

    /// Format 1 stores only a prefix of these bytes.
    fn to_bytes(self) -> [u8; Self::BYTES_MAX] {
        let mut bytes = [0; _];
        let mut out = Output::new(&mut bytes);
        out.u32(self.request_bytes).u64(self.index).u64(self.client);
        self.outcome.encode(out.u8(self.lane).u64(self.ticket));
        out.u64(self.clock).u64(self.lease.0);
        bytes
    }

    pub(super) fn decode(input: &mut Input<'_>, format: Format) -> Option<Self> {
        let mut header = Self {
            request_bytes: input.u32()?,
            index: input.u64()?,
            client: input.u64()?,
            lane: input.u8()?,
            ticket: input.u64()?,
            outcome: Outcome::decode(input)?,
            ..Self::default()
        };
        (header.clock, header.lease.0) = match format {
            Format::One => (0, header.index),
            _ => (input.u64()?, input.u64()?),
        };
        Some(header)
    }
}

/// Log positions, as block numbers: `from <= durable <= copied <= issued <= end`.
#[derive(Clone, Debug, Default)]
pub(in crate::store) struct LogState {
    /// Recovery from the last settled checkpoint replays the blocks from here on, so they must not be
    /// overwritten. A checkpoint is settled once it is durable, and a check has found no successor (S4).
    pub(super) from: u64,
    /// The blocks below this one are durable.
    pub(in crate::store) durable: u64,
    /// All copies of the blocks below this one were issued, so their buffer slots are free.
    copied: u64,
    /// The blocks below this one take no more records, because their first copy was issued.
    issued: u64,
    /// The blocks below this one exist.
    pub(in crate::store) end: u64,
    /// Transfers in flight.
    writes: u32,
    /// This leader's first checkpoint is settled, and the log that it inherited is durable (S9).
    pub(super) has_checkpoint: bool,
}

pub(in crate::store) struct Log<'a> {
    pub(in crate::store) state: &'a mut LogState,
    pub(in crate::store) buffer: &'a mut [Block],
}

impl Log<'_> {
    pub(super) fn slot(&self, number: u64) -> usize {
        (number % self.buffer.len() as u64) as usize
    }

    pub(super) fn block(&self, number: u64) -> &LogBlock {
        LogBlock::of(&self.buffer[self.slot(number)])
    }

    /// The last block, if more records may go into it.
    fn open(&self) -> Option<u64> {
        // A block is closed once its write is issued, even if it is nearly empty. Extending it would take a
        // second write to the same address, and a crash that tears that write would destroy the
        // acknowledged records in the block.
        let last = (self.state.issued..self.state.end).next_back();
        last.filter(|&last| self.block(last).records().len() < LOG_BYTES)
    }

    /// The block in which the next record begins, or the one before.
    pub(in crate::store) fn position(&self) -> u64 {
        self.open().unwrap_or(self.state.end)
    }

    /// How many more blocks fit in both the buffer and the ring.
    pub(in crate::store) fn free_blocks(&self, context: &Context) -> u64 {
        let in_buffer = self.buffer.len() as u64 - (self.state.end - self.state.copied);
        // The ring is reused only up to `from`, however much of it has been applied: until a checkpoint
        // settles, those blocks are what recovery depends on (S4).
        in_buffer.min(context.layout.ring() - (self.state.end - self.state.from))
    }

    /// Adds a block that starts with the remaining `continued` bytes of a record.
    fn add_block(&mut self, continued: usize) -> &mut LogBlock {
        let block = &mut self.buffer[self.slot(self.state.end)];
        self.state.end += 1;
        block.fill(0);
        let block = LogBlock::of_mut(block);
        // Replay may start at any block, and needs this to find the first record boundary. A 0 in the
        // middle of a record tells it that a crash cut that record short.
        block.continued = (continued.min(LOG_BYTES) as u16).into();
        block
    }

    /// Appends a copy of an earlier leader's log block, during recovery. That leader's delayed writes could
    /// still change the original, so only the copy is replayed (S2).
    pub(super) fn adopt(&mut self, old: &LogBlock) {
        let block = self.add_block(old.continued.get().into());
        block.used = old.used;
        block.bytes = old.bytes;
    }

    /// Appends a record from byte `done` on. Returns `false` if the log filled up: call again to continue.
    pub(in crate::store) fn append(
        &mut self,
        context: &Context,
        header: RecordHeader,
        request: &[u8],
        done: &mut usize,
    ) -> bool {
        let header = &header.to_bytes()[..RecordHeader::bytes(context.layout.format)];
        let total = header.len() + request.len();

        while *done < total {
            let block = match self.open() {
                Some(open) => LogBlock::of_mut(&mut self.buffer[self.slot(open)]),
                // The part appended so far may be written meanwhile. That is safe, because replay ignores
                // an incomplete record (S3).
                None if self.free_blocks(context) == 0 => return false,
                None => self.add_block(if *done == 0 { 0 } else { total - *done }),
            };
            // `done` counts the header's bytes first, and then the request's.
            let rest = done
                .checked_sub(header.len())
                .map_or_else(|| &header[*done..], |done| &request[done..]);

            let used = block.records().len();
            let length = rest.len().min(LOG_BYTES - used);
            block.bytes[used..][..length].copy_from_slice(&rest[..length]);
            block.used = ((used + length) as u16).into();
            *done += length;
        }
        true
    }

    /// The next write. A batch starts once the previous one is durable. Its two copies need separate
    /// writes, unless they are adjacent and the platform allows multi-block transfers.
    pub(super) fn poll_disk(&mut self, context: &Context, out: &mut [Block]) -> Option<Transfer> {
        let state = &mut *self.state;
        let layout = &context.layout;
        let from = state.copied;
        let blocks_max = out.len() as u64;

        let (copies, count) = if state.copied < state.issued {
            // The batch's second copy does not wait for the first to complete.
            (1..2, (state.issued - from).min(blocks_max))
        } else if state.issued < state.end && state.durable == state.issued {
            // Because the previous batch is durable, a crash leaves at most one batch incomplete. That
            // bounds how far `LogScan` must look past a gap to tell a crash from corruption.
            // Where the copies of a block are neighbours (format 2), one write carries both, if it may
            // have two blocks. Otherwise `together` is 1, and the branch above issues the second copy.
            let together = layout.log_stride().min(blocks_max);
            let count = (state.end - from)
                .min(layout.log(context.block_set(), from, 0).1)
                .min(layout.batch_blocks())
                .min(blocks_max / together);
            state.issued += count;
            (0..together, count)
        } else {
            return None;
        };

        if copies.end == layout.log_copies() {
            state.copied += count;
        }
        debug_assert!(
            state.durable <= state.copied && state.copied <= state.issued && state.issued <= state.end,
            "log positions are ordered"
        );

        state.writes += 1;
        Some(self.write(context, from..from + count, copies, out))
    }

    /// Builds one write. The given copies of these blocks must be contiguous on the device.
    fn write(
        &self,
        context: &Context,
        numbers: Range<u64>,
        copies: Range<u64>,
        out: &mut [Block],
    ) -> Transfer {
        let generation = context.generation;
        let layout = &context.layout;
        let (first, to_ring_end) = layout.log(context.block_set(), numbers.start, copies.start);
        assert!(
            numbers.end - self.state.from <= layout.ring() && numbers.end - numbers.start <= to_ring_end,
            "a write of the log stays in its ring, and spares the blocks that the settled root needs"
        );

        // With `width` copies in this write, each log block appears that many times in a row.
        let width = copies.end - copies.start;
        let count = (numbers.end - numbers.start) * width;
        for (block, offset) in out.iter_mut().zip(0..count) {
            let number = numbers.start + offset / width;
            *block = self.buffer[self.slot(number)];
            let fields = LogBlock::of_mut(block);
            // The ring still holds intact blocks from earlier laps and generations. The name lets recovery
            // reject them (S3).
            fields.set_name(LogName { generation, number });
            // If an earlier block is lost later, this proves that it was durable. Recovery then reports
            // corruption, instead of taking the gap for the end of the log.
            fields.durable = self.state.durable.into();
            // If this generation's checkpoint records are all lost, this shows that it did not die during
            // its recovery, and may have acknowledged writes (S9).
            fields.has_checkpoint =
                u32::from(self.state.has_checkpoint && layout.format >= Format::Three).into();
            context.headers.finish(block, Kind::StoreLog, first + offset);
        }

        Tag::Log.transfer(Action::WriteDurably, first, count)
    }

    /// A write has completed.
    pub(super) const fn wrote(&mut self) {
        self.state.writes -= 1;
        // No write in flight is not enough: the second copy may not have been issued yet (S5).
        if self.state.writes == 0 && self.state.copied == self.state.issued {
            self.state.durable = self.state.issued;
        }
    }

    /// Whether no batch is in flight.
    pub(in crate::store) const fn is_idle(&self) -> bool {
        self.state.durable == self.state.issued
    }

    /// The blocks of the batch in flight.
    pub(super) const fn writing(&self) -> Range<u64> {
        self.state.durable..self.state.issued
    }
}

#[cfg(test)]
mod tests;
