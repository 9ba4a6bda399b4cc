//! The last step of recovery: reassembles records from the write-ahead log that this leader has copied
//! into its own ring. `serve::execute` applies them.
//!
//! If the whole log fits in the log buffer, it is still there and needs no reads.
//!
//! Replay changes only the cached tree, and ordinary checkpoints save its progress. After a crash, the next
//! leader continues from the last of those.

use super::log::{Log, RecordHeader};
use super::recovery::RecoveryStage;
use super::{Context, Disk};
use crate::store::limits::{Format, SERVES_LARGE};
use crate::store::protocol::bytes::Input;
use crate::store::protocol::list::Limits;
use crate::store::protocol::parsed::Parsed;
use crate::store::rules::LogName;
use crate::store::tree::Tree;

#[derive(Clone, Debug)]
pub(super) struct Replay {
    /// The block and the offset of the next byte.
    block: u64,
    offset: usize,
    /// The buffer has the blocks from `block` up to this one.
    loaded: u64,
    /// How many copies of block `loaded` were invalid.
    bad_copies: u64,
    format: Format,
    /// The block in which the current record starts, and how many of its bytes were read.
    begins: u64,
    done: usize,
    header: [u8; RecordHeader::BYTES_MAX],
}

impl Replay {
    pub(super) fn new(log: &Log<'_>, format: Format) -> Self {
        // The copy starts at block 0. If it fits in the buffer, none of its blocks has been overwritten.
        let is_in_buffer = log.state.end <= log.buffer.len() as u64;
        Self {
            block: 0,
            offset: 0,
            loaded: if is_in_buffer { log.state.end } else { 0 },
            bad_copies: 0,
            format,
            begins: 0,
            done: 0,
            header: [0; _],
        }
    }

    /// The first block and the length of the next read.
    pub(super) fn next_read(&self, context: &Context, log: &Log<'_>) -> (u64, u64) {
        let until = log.state.end.min(self.block + log.buffer.len() as u64);
        let (first, _) = context
            .layout
            .log(context.block_set(), self.loaded, self.bad_copies);
        let count = (until - self.loaded) * context.layout.log_stride();
        (first, if self.bad_copies == 0 { count } else { count.min(1) })
    }

    /// Buffers a copy of the next block. Returns `false` if all its copies are invalid.
    pub(super) fn load(&mut self, context: &Context, log: &mut Log<'_>, at: u64, bytes: &[u8]) -> bool {
        let generation = context.generation;
        let number = self.loaded;
        if at != context.layout.log(context.block_set(), number, self.bad_copies).0 || number == log.state.end
        {
            // Not the copy that is needed next.
            return true;
        }

        let block = context.headers.read_log(bytes, at);
        // A valid checksum is not enough: after a lost write, the ring still holds an older block here.
        let is_valid = block.is_some_and(|block| block.name() == LogName { generation, number });
        if is_valid {
            log.buffer[log.slot(number)].copy_from_slice(bytes);
            self.loaded += 1;
        }

        self.bad_copies = if is_valid { 0 } else { self.bad_copies + 1 };
        self.bad_copies < context.layout.log_copies()
    }

    /// Assembles the next record. `None` if the buffered blocks run out, and `Err` if it is invalid.
    fn next(&mut self, log: &Log<'_>, request: &mut [u8]) -> Result<Option<RecordHeader>, ()> {
        let header_bytes = RecordHeader::bytes(self.format);
        while self.block < self.loaded {
            let block = log.block(self.block);
            if self.offset == 0 && (self.done == 0 || block.continued == 0) {
                // A block starts with `continued` bytes of an earlier record. If no record is open, they end
                // one that the checkpoint already has, so skip them. If one is open and the block continues
                // nothing, a crash cut that record short, so discard it.
                self.offset = block.continued.get().into();
                self.done = 0;
            }

            while let bytes @ [_, ..] = &block.records()[self.offset..] {
                if self.done == 0 {
                    self.begins = self.block;
                }
                // `done` counts the header's bytes first, and then the request's.
                let rest = match self.done.checked_sub(header_bytes) {
                    None => &mut self.header[self.done..header_bytes],
                    Some(done) => request
                        .get_mut(done..self.header()?.request_bytes as usize)
                        .ok_or(())?,
                };
                let length = rest.len().min(bytes.len());
                rest[..length].copy_from_slice(&bytes[..length]);
                self.offset += length;
                self.done += length;

                if let Some(done) = self.done.checked_sub(header_bytes)
                    && done == self.header()?.request_bytes as usize
                {
                    self.done = 0;
                    return self.header().map(Some);
                }
            }

            self.block += 1;
            self.offset = 0;
        }
        Ok(None)
    }

    fn header(&self) -> Result<RecordHeader, ()> {
        RecordHeader::decode(&mut Input(&self.header), self.format).ok_or(())
    }
}

impl Disk<'_> {
    /// Returns the record after index `applied` and its first block, and copies its body into `request`.
    /// `None` if a block must be read first, or recovery has ended. A gap in the indexes is corruption.
    pub(in crate::store) fn replay(
        &mut self,
        applied: u64,
        request: &mut [u8],
    ) -> Option<(RecordHeader, u64)> {
        let (RecoveryStage::Replay(replay), None) = (&mut self.recovery.stage, self.recovery.stuck) else {
            return None;
        };

        loop {
            match replay.next(&self.log, request) {
                // Replay starts at a block boundary, so the tree may already contain the first records.
                Ok(Some(header)) if header.index <= applied => continue,
                Ok(Some(header))
                    if header.index == applied + 1 && is_valid(&header, request, replay.format) =>
                {
                    return Some((header, replay.begins));
                }
                // The next block must be read first.
                Ok(None) if replay.block < self.log.state.end => {}
                // An incomplete last record is dropped. It was never durable, so never acknowledged (S3).
                Ok(None) => self.recovery.stage = RecoveryStage::Done,
                // Skipping a record would lose an acknowledged write, and later ones may depend on it.
                Ok(Some(_)) | Err(()) => {
                    let (at, _) = self
                        .context
                        .layout
                        .log(self.context.block_set(), replay.begins, 0);
                    self.mark_stuck(at);
                }
            }
            return None;
        }
    }

    /// The log block in which the next record begins, or an earlier one.
    pub(in crate::store) fn log_position(&self) -> u64 {
        match &self.recovery.stage {
            RecoveryStage::Replay(replay) => replay.begins,
            _ => self.log.position(),
        }
    }

    /// Prefetches the leaves for the next `records` records, by calling `read_for` on each request.
    pub(in crate::store) fn read_ahead(
        &mut self,
        records: usize,
        read_for: impl Fn(&mut Tree<'_>, &[u8]) -> bool,
    ) {
        let RecoveryStage::Replay(replay) = &self.recovery.stage else {
            return;
        };

        let requests = (replay.block..replay.loaded).flat_map(|number| {
            let block = self.log.block(number);
            let offset = if number == replay.block { replay.offset } else { 0 };
            let mut input = Input(&block.records()[offset.max(block.continued.get().into())..]);
            core::iter::from_fn(move || {
                let length = RecordHeader::decode(&mut input, replay.format)?.request_bytes as usize;
                input.bytes(length.min(input.0.len()))
            })
        });

        for request in requests.take(records) {
            read_for(&mut self.tree, request);
        }
    }
}

/// Whether a record is safe to apply. The applier relies on a well-formed request and on counters that
/// cannot overflow, and a checksum guarantees neither.
fn is_valid(header: &RecordHeader, request: &[u8], format: Format) -> bool {
    // Formats before 4 are all checked against the limits of format 3, the highest among them.
    let format = if SERVES_LARGE {
        format.max(Format::Three)
    } else {
        Format::Three
    };
    let limits = Limits {
        key_bytes: format.key_bytes(),
        list_length: format.list_length(),
    };

    let request = request.get(..header.request_bytes as usize);
    header.outcome.revision.max(header.clock) <= crate::bounds::COUNTER_MAX
        && request.and_then(|bytes| Parsed::check(bytes, limits)).is_some()
}
