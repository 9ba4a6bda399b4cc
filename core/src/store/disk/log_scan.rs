//! Finds the end of a checkpoint's write-ahead log (S3), for recovery and the offline tools.
//!
//! The log has no end marker. It ends at the first block with no valid copy of the expected
//! [generation](crate::store) and number. Such a gap is normal after a crash, which tears or drops only
//! writes that were never acknowledged. But corruption looks the same, and stopping there would silently
//! lose acknowledged writes. So the scan reports a block as lost if the checkpoint record or a later block
//! says that it was durable, or if the device can read none of its copies.

use super::Context;
use super::blocks::{LogBlock, Root};
use super::layout::CORRUPT_EXTENT_BLOCKS;
use crate::store::rules::{Generation, LogName};

#[derive(Clone, Debug)]
pub(super) struct LogScan {
    generation: Generation,
    /// [`Root::log_from`] and [`Root::log_until`].
    from: u64,
    until: u64,
    /// The next copy to read: block number times copies per block, plus the copies already tried.
    next: u64,
    /// Which of two distant copies to try first: the one that was last valid.
    preferred: u64,
    /// The first block that is not part of the log. The scan continues past it, because later blocks may
    /// prove that it was once durable.
    end: Option<u64>,
    /// This block seemed corrupt, and is re-read once, because a predecessor may have just written it (S7).
    suspect: Option<u64>,
    /// Every copy of the current block so far was unreadable.
    is_unreadable: bool,
}

/// The result of scanning one block.
pub(super) enum LogStep<'a> {
    /// This is the log's next block.
    Block(&'a LogBlock),
    /// No result yet. The scan continues.
    Nothing,
    /// The scan goes back, and needs a new read.
    Reread,
    /// The log is intact, and ends before this block number.
    Ends(u64),
    /// This block is lost, and was or may have been durable. Continuing the scan retries it.
    Lost(u64),
}

impl LogScan {
    pub(super) const fn new(context: &Context, checkpoint: &Root) -> Self {
        Self {
            generation: checkpoint.name.generation,
            from: checkpoint.log_from,
            until: checkpoint.log_until,
            next: checkpoint.log_from * context.layout.log_copies(),
            preferred: 0,
            end: None,
            suspect: None,
            is_unreadable: false,
        }
    }

    /// How many log blocks to read past the end: one batch, plus what 64 KiB of corruption can hide. The
    /// gap's own batch cannot say that the gap was durable, so the scan must reach a later one.
    pub(super) fn overshoot(context: &Context) -> u64 {
        let layout = &context.layout;
        (layout.batch_blocks() + CORRUPT_EXTENT_BLOCKS.div_ceil(layout.log_stride())).min(layout.ring() - 1)
    }

    /// The address of a log block's first copy.
    pub(super) fn address(&self, context: &Context, number: u64) -> u64 {
        context.layout.log(self.block_set(context), number, 0).0
    }

    fn block_set(&self, context: &Context) -> u64 {
        context.rules.turn(self.generation.number)
    }

    /// The first block and length of the next read. The caller can accept `capacity` log blocks.
    pub(super) fn next_read(&self, context: &Context, capacity: u64) -> (u64, u64) {
        let layout = &context.layout;
        let number = self.next / layout.log_copies();
        let tried = self.next % layout.log_copies();
        let (first, to_ring_end) = layout.log(self.block_set(context), number, tried ^ self.preferred);
        let wanted = self
            .end
            .map_or(capacity, |end| end + Self::overshoot(context) + 1 - number);
        let count = wanted.min(to_ring_end) * layout.log_stride();
        (first, if tried == 0 { count } else { count.min(1) })
    }

    /// Handles the next block of a read. `bytes` is empty if it is unreadable.
    pub(super) fn handle_block<'a>(&mut self, context: &Context, at: u64, bytes: &'a [u8]) -> LogStep<'a> {
        if at != self.next_read(context, 0).0 {
            // Not the copy that the scan needs next.
            return LogStep::Nothing;
        }
        let copies = context.layout.log_copies();
        let generation = self.generation;
        let number = self.next / copies;
        let copy = self.next % copies;
        let expected = LogName { generation, number };
        let block = context.headers.read_log(bytes, at);
        // A valid checksum is not enough, because the ring keeps blocks of earlier laps and generations.
        // One valid copy is enough, because the other may be corrupt (S3).
        let continues = |block: &&LogBlock| context.rules.continues_log(expected, block.name());
        if let Some(block) = block.filter(continues)
            && self.end.is_none()
        {
            self.preferred ^= copy * u64::from(context.layout.has_distant_copies());
            // A log cannot be longer than its ring: the next address holds its own first block.
            let fills_ring = number + 1 - self.from == context.layout.ring();
            (self.next, self.end) = ((number + 1) * copies, fills_ring.then_some(number + 1));
            return LogStep::Block(block);
        }
        // Past the end, one of two distant copies is enough, because they do not fail together.
        self.next += if self.end.is_some() && context.layout.has_distant_copies() {
            copies
        } else {
            1
        };
        self.is_unreadable = bytes.is_empty() && (self.is_unreadable || copy == 0);
        // Any block of this generation is evidence, even one from its next lap of the ring.
        let later = block.filter(|block| block.name().generation == generation);
        let known_durable = later.map_or(0, |block| block.durable.get()).max(self.until);
        let end = match self.end {
            None if copy + 1 < copies => return LogStep::Nothing,
            // An unreadable block may hold records, so it cannot count as the end.
            None if self.is_unreadable => return self.rewind(number, copies, LogStep::Lost(number)),
            end => end.unwrap_or(number),
        };
        if end < known_durable {
            // Either the block is lost, or a predecessor's write landed just after it was read. Only a
            // second read, made after seeing the evidence, can tell which (S7).
            let was_reread = self.suspect.take() == Some(end);
            self.suspect = (!was_reread).then_some(end);
            return self.rewind(
                end,
                copies,
                if was_reread {
                    LogStep::Lost(end)
                } else {
                    LogStep::Reread
                },
            );
        }
        self.end = Some(end);
        if self.next / copies > end + Self::overshoot(context) {
            LogStep::Ends(end)
        } else {
            LogStep::Nothing
        }
    }

    const fn rewind<'a>(&mut self, number: u64, copies: u64, step: LogStep<'a>) -> LogStep<'a> {
        (self.next, self.end) = (number * copies, None);
        step
    }
}
