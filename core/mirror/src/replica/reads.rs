//! Reads from the local replica, for the leader or follower role and for the undo file.
//!
//! After an error, the blocks are read one by one to isolate the unreadable ones. A *control read* of the
//! replica's label distinguishes a bad block that times out from a disk that has stopped responding.

use core::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, DiskError, Duration, Instant};

use super::{IoPurpose, Replica, newest_checkpoint_in};
use crate::blocks::LABELS;
use crate::io::{Device, Io};
use crate::message::{Blocks, Ticket};

/// A disk may take longer to report a medium error than the platform waits. So a block is also unreadable
/// after this many failed single-block reads, if the disk responds to a control read after each.
const FAILURES_MAX: u8 = 2;

/// How many slow bad blocks are remembered, and for how long. A resumed resync does not wait for them again.
const BAD_BLOCKS_MAX: usize = 4_096;
const BAD_BLOCK_TIME: Duration = Duration::from_secs(600);

/// How a read handles a timeout, or any other error that is not a medium error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadPolicy {
    /// Fail the read. The store retries by itself.
    FailFast,
    /// Find the blocks that cause the error.
    Isolate,
    /// Like `Isolate`, but skip blocks that are already known to fail slowly.
    SkipKnownBad,
}

/// Who gets the result: the leader or follower role, a queued write that saves the old blocks, or the scan
/// for the log's end.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reader {
    Role(Ticket),
    Undo { key: Ticket, is_repeated: bool },
    Scan,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    All,
    Single { at: u64, failures: u8 },
    Control { at: u64, failures: u8 },
}

#[derive(Debug)]
pub(super) struct Read {
    reader: Reader,
    blocks: Range<u64>,
    policy: ReadPolicy,
    step: Step,
    /// The result of the single reads.
    found: Blocks,
    /// A write may have repaired a block since its read failed.
    is_overwritten: bool,
}

impl Read {
    pub(super) fn tolerates_bad_blocks(&self) -> bool {
        self.policy != ReadPolicy::FailFast
    }

    const fn count(&self) -> u32 {
        (self.blocks.end - self.blocks.start) as u32
    }
}

impl Replica {
    pub(crate) fn read(
        &mut self,
        now: Instant,
        io: &mut Io,
        ticket: Ticket,
        blocks: Range<u64>,
        policy: ReadPolicy,
    ) {
        self.begin_read(now, io, Reader::Role(ticket), blocks, policy);
    }

    pub(super) fn begin_read(
        &mut self,
        now: Instant,
        io: &mut Io,
        reader: Reader,
        blocks: Range<u64>,
        policy: ReadPolicy,
    ) {
        self.damage
            .slow_bad_blocks
            .retain(|_, at| now.since(*at) < BAD_BLOCK_TIME);
        let has_known_bad = self.damage.slow_bad_blocks.range(blocks.clone()).next().is_some();
        let step = match policy {
            // A read of the whole range would stall on the known bad block, so go block by block.
            ReadPolicy::SkipKnownBad if has_known_bad => Step::Control {
                at: blocks.start,
                failures: 0,
            },
            _ => Step::All,
        };

        let read = Read {
            reader,
            blocks,
            policy,
            step,
            found: Blocks::default(),
            is_overwritten: false,
        };
        self.issue_read(now, io, read, step);
    }

    fn issue_read(&mut self, now: Instant, io: &mut Io, read: Read, step: Step) {
        let (first, count) = match step {
            Step::All => (BlockNo(read.blocks.start), read.count()),
            Step::Single { at, .. } => (BlockNo(at), 1),
            Step::Control { .. } => (LABELS[0], 1),
        };
        self.transfers.track(
            now,
            io.read(Device::Copy, first, count),
            IoPurpose::Read(Read { step, ..read }),
        );
    }

    pub(super) fn continue_read(
        &mut self,
        now: Instant,
        io: &mut Io,
        mut read: Read,
        bytes: Result<&[u8], DiskError>,
        was_slow: bool,
    ) {
        let first = read.blocks.start;
        match (read.step, bytes) {
            (Step::All, Ok(bytes)) => {
                self.damage
                    .slow_bad_blocks
                    .retain(|block, _| !read.blocks.contains(block));
                let blocks = Blocks {
                    bytes: bytes.to_vec(),
                    unreadable: 0,
                };
                self.end_read(now, io, &read, Ok(blocks));
            }
            (Step::All, Err(DiskError::Medium)) => self.read_block_by_block(now, io, read, first, 0),
            (Step::Single { at, .. }, Ok(bytes)) => {
                let index = (at - first) as usize;
                read.found.bytes[index * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(bytes);
                read.found.unreadable &= !(1 << index);
                self.read_block_by_block(now, io, read, at + 1, 0);
            }
            (Step::Single { at, .. }, Err(DiskError::Medium)) if !was_slow => {
                self.read_block_by_block(now, io, read, at + 1, 0);
            }
            // The block is bad, and took long to fail. Remember it, so that the next comparison need not
            // wait again.
            (Step::Single { at, .. }, Err(DiskError::Medium))
            | (
                Step::Control {
                    at,
                    failures: FAILURES_MAX..,
                },
                Ok(_) | Err(DiskError::Medium),
            ) => {
                if !read.is_overwritten && self.damage.slow_bad_blocks.len() < BAD_BLOCKS_MAX {
                    self.damage.slow_bad_blocks.insert(at, now);
                }
                self.read_block_by_block(now, io, read, at + 1, 0);
            }
            // The disk responds, so the error was a block's. Continue at the block that is in doubt.
            (
                Step::Control {
                    at,
                    failures: failures @ ..FAILURES_MAX,
                },
                Ok(_) | Err(DiskError::Medium),
            ) => {
                self.read_block_by_block(now, io, read, at, failures);
            }
            (Step::All, Err(_)) if read.tolerates_bad_blocks() => {
                self.issue_read(
                    now,
                    io,
                    read,
                    Step::Control {
                        at: first,
                        failures: 0,
                    },
                );
            }
            (Step::Single { at, failures }, Err(_)) if read.tolerates_bad_blocks() => {
                self.issue_read(
                    now,
                    io,
                    read,
                    Step::Control {
                        at,
                        failures: failures + 1,
                    },
                );
            }
            (_, Err(error)) => self.end_read(now, io, &read, Err(error)),
        }
    }

    /// Continues block by block at `from`, which has already failed `failures` times.
    fn read_block_by_block(&mut self, now: Instant, io: &mut Io, mut read: Read, from: u64, failures: u8) {
        if read.found.bytes.is_empty() {
            read.found = Blocks::unreadable(read.count());
        }

        let is_due = |at: &u64| {
            read.policy != ReadPolicy::SkipKnownBad || !self.damage.slow_bad_blocks.contains_key(at)
        };
        match (from..read.blocks.end).find(is_due) {
            Some(at) => {
                let failures = if at == from { failures } else { 0 };
                self.issue_read(now, io, read, Step::Single { at, failures });
            }
            None => {
                let found = core::mem::take(&mut read.found);
                self.end_read(now, io, &read, Ok(found));
            }
        }
    }

    fn end_read(&mut self, now: Instant, io: &mut Io, read: &Read, result: Result<Blocks, DiskError>) {
        if let Ok(blocks) = &result {
            self.note_generations(io, read.blocks.start, &blocks.bytes);
            if let Some(seq) = newest_checkpoint_in(io, read.blocks.start, &blocks.bytes) {
                self.newest.checkpoint = self.newest.checkpoint.max(seq);
                self.intent.checkpoint_read(seq);
            }
        }

        match read.reader {
            Reader::Role(ticket) => self.transfers.completions.push_back((ticket, result)),
            Reader::Undo { key, is_repeated } => self.old_blocks_read(now, io, key, is_repeated, result),
            Reader::Scan => self.scan_read(now, io, read.blocks.start, result),
        }
    }

    /// Whether reads of this block have recently timed out or failed slowly. That may be transient.
    pub(crate) fn fails_slowly(&self, block: u64) -> bool {
        self.damage.slow_bad_blocks.contains_key(&block)
    }

    /// A disk remaps a bad sector when it is written.
    pub(super) fn forget_bad_blocks(&mut self, written: &Range<u64>) {
        self.damage
            .slow_bad_blocks
            .retain(|block, _| !written.contains(block));
        for (purpose, _) in self.transfers.in_flight.values_mut() {
            if let IoPurpose::Read(read) = purpose {
                read.is_overwritten |= read.blocks.start < written.end && written.start < read.blocks.end;
            }
        }
    }
}
