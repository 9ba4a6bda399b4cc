//! Finds the end of a checkpoint's write-ahead log (S3), for recovery and the offline tools.
//!
//! The log has no end marker. It ends at the first block with no valid copy of the expected
//! [generation](crate::store) and number. Such a gap is normal after a crash, which tears or drops only
//! writes that were never acknowledged. But corruption looks the same, and stopping there would silently
//! lose acknowledged writes. So the scan reports a block as lost if the checkpoint record or a later block
//! says that it was durable, or if the device can read none of its copies.
//!
//! | stage | what the scan reads | next stage | result |
//! |---|---|---|---|
//! | `InLog` | a valid copy | `InLog`, or `PastEnd` if the ring is full | `Block` |
//! | `InLog` | an invalid copy, and another remains | `InLog`, at that copy | `Nothing` |
//! | `InLog` | no valid copy | `PastEnd` | `Nothing` |
//! | `InLog` | no readable copy | `InLog`, at the same block | `Lost` |
//! | either | proof that the missing block was durable | `InLog`, at that block | `Reread`, or `Lost` the second time |
//! | `PastEnd` | no such proof yet | `PastEnd` | `Nothing` |
//! | `PastEnd` | no such proof in [`LogScan::overshoot`] blocks | | `Ends` |

use super::Context;
use super::blocks::{LogBlock, Root};
use super::layout::CORRUPT_EXTENT_BLOCKS;
use crate::store::rules::{Generation, LogName};

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Every block so far is part of the log.
    InLog,
    /// `end` is the first block outside the log. Later blocks may still prove that it was once durable.
    PastEnd { end: u64 },
}

#[derive(Clone, Debug)]
pub(super) struct LogScan {
    generation: Generation,
    /// [`Root::log_from`] and [`Root::log_until`].
    from: u64,
    until: u64,
    stage: Stage,
    /// The block to read next, and how many of its copies were tried.
    number: u64,
    copies_tried: u8,
    /// From format 3 on, the copies lie far apart (*distant*). The one that was last valid is tried first.
    preferred_copy: u8,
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
    pub(super) const fn new(checkpoint: &Root) -> Self {
        Self {
            generation: checkpoint.name.generation,
            from: checkpoint.log_from,
            until: checkpoint.log_until,
            stage: Stage::InLog,
            number: checkpoint.log_from,
            copies_tried: 0,
            preferred_copy: 0,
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

    /// The preferred copy comes first, and then the other one.
    const fn next_copy(&self) -> u8 {
        self.preferred_copy ^ self.copies_tried
    }

    /// The first block and length of the next read. The caller can accept `capacity` log blocks.
    pub(super) fn next_read(&self, context: &Context, capacity: u64) -> (u64, u64) {
        let layout = &context.layout;
        let (first, to_ring_end) = layout.log(self.block_set(context), self.number, self.next_copy().into());
        let wanted = match self.stage {
            Stage::InLog => capacity,
            Stage::PastEnd { end } => end + Self::overshoot(context) + 1 - self.number,
        };
        let count = wanted.min(to_ring_end) * layout.log_stride();
        // A second copy is read for one block only.
        (
            first,
            if self.copies_tried == 0 {
                count
            } else {
                count.min(1)
            },
        )
    }

    /// Handles the next block of a read. `bytes` is empty if it is unreadable.
    pub(super) fn handle_block<'a>(&mut self, context: &Context, at: u64, bytes: &'a [u8]) -> LogStep<'a> {
        // A read may include copies that the scan does not need next. Only the address matters here, so
        // the capacity is 0.
        if at != self.next_read(context, 0).0 {
            return LogStep::Nothing;
        }

        let block = context.headers.read_log(bytes, at);
        let number = self.number;
        let end = match self.stage {
            Stage::InLog => {
                // A valid checksum is not enough, because the ring keeps blocks of earlier laps and
                // generations. One valid copy is enough, because the other may be corrupt (S3).
                let expected = LogName {
                    generation: self.generation,
                    number,
                };
                if let Some(block) = block
                    && context.rules.continues_log(expected, block.name())
                {
                    self.accept_block(context);
                    return LogStep::Block(block);
                }

                // The first copy starts this flag afresh for each block, and any readable copy clears it.
                self.is_unreadable = bytes.is_empty() && (self.is_unreadable || self.copies_tried == 0);
                self.skip_copy(context);
                let has_another_copy = self.number == number;
                if has_another_copy {
                    return LogStep::Nothing;
                }

                // An unreadable block may hold records, so it cannot count as the end.
                if self.is_unreadable {
                    self.restart_at(number);
                    return LogStep::Lost(number);
                }
                number
            }
            Stage::PastEnd { end } => {
                if context.layout.has_distant_copies() {
                    // One of two distant copies is enough, because they do not fail together.
                    self.number += 1;
                } else {
                    self.skip_copy(context);
                }
                end
            }
        };

        self.check_end(context, end, block)
    }

    /// Continues after a block of the log.
    fn accept_block(&mut self, context: &Context) {
        if context.layout.has_distant_copies() {
            self.preferred_copy = self.next_copy();
        }
        self.restart_at(self.number + 1);
        // A log cannot be longer than its ring: the next address holds its own first block.
        if self.number - self.from == context.layout.ring() {
            self.stage = Stage::PastEnd { end: self.number };
        }
    }

    /// Continues with the block's next copy, or with the next block if there is none.
    fn skip_copy(&mut self, context: &Context) {
        self.copies_tried += 1;
        if u64::from(self.copies_tried) == context.layout.log_copies() {
            self.copies_tried = 0;
            self.number += 1;
        }
    }

    /// Decides whether the log may end before block `end`, given a `block` at or after that place.
    fn check_end<'a>(&mut self, context: &Context, end: u64, block: Option<&LogBlock>) -> LogStep<'a> {
        // Each block records how much of the log was durable when it was written. So any block of this
        // generation is evidence, even one from its next lap of the ring.
        let later = block.filter(|block| block.name().generation == self.generation);
        let known_durable = later.map_or(0, |block| block.durable.get()).max(self.until);
        if end < known_durable {
            // Either the block is lost, or a predecessor's write landed just after it was read. Only a
            // second read, made after seeing the evidence, can tell which (S7).
            self.restart_at(end);
            if self.suspect.take() == Some(end) {
                return LogStep::Lost(end);
            }
            self.suspect = Some(end);
            return LogStep::Reread;
        }

        self.stage = Stage::PastEnd { end };
        if self.number > end + Self::overshoot(context) {
            LogStep::Ends(end)
        } else {
            LogStep::Nothing
        }
    }

    const fn restart_at(&mut self, number: u64) {
        self.stage = Stage::InLog;
        self.number = number;
        self.copies_tried = 0;
    }
}
