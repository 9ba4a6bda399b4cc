//! A replica's position in the store's write-ahead log.
//!
//! It is derived from the store's own blocks, so it costs no extra write, and a snapshot of the disk
//! always has the position of its content.

use ostrakon_core::SuperBlock;
use ostrakon_core::platform::checksum::Checksum;
use ostrakon_core::store::Block;
use ostrakon_core::store::rules::LogName;
use ostrakon_core::store::tools::{Codec, Origin, RecordSummary, Root};
use serde::{Deserialize, Serialize};

use crate::rules::REVISIONS_PER_LEAP;

/// How far a replica has got. The first two fields are indexes of log records.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    /// A later write proves that the log was durable up to here, on both replicas if they were paired.
    pub committed: u64,
    /// The last record that begins on the replica.
    pub logged: u64,
    /// The store's last revision.
    pub revision: u64,
}

impl Position {
    /// A promotion exceeds each revision that the witness shows by at least this much (C17).
    pub const REVISION_MARGIN: u64 = REVISIONS_PER_LEAP / 2;

    /// Changes before the revision outgrows that margin, as in an import.
    pub(crate) const fn coarse_revision(self) -> u64 {
        self.revision / Self::REVISION_MARGIN
    }

    /// The later value of each field.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        Self {
            committed: self.committed.max(other.committed),
            logged: self.logged.max(other.logged),
            revision: self.revision.max(other.revision),
        }
    }

    /// The result of a scan, or the recorded position if the scan has found no checkpoint. Such a store
    /// cannot serve before its peer repairs it. Any other one serves what the scan has found.
    #[must_use]
    pub fn or_recorded(self, recorded: Self) -> Self {
        if self == Self::default() {
            Self {
                logged: recorded.committed,
                ..recorded
            }
        } else {
            self
        }
    }
}

/// Follows the position through a replica's log blocks and [checkpoint records](Root).
#[derive(Clone, Copy, Debug, Default)]
pub struct LogTracker {
    /// `None` until the store's label was seen.
    codec: Option<Codec>,
    /// The generation of the newest block seen, and the next block number in its log.
    next: (u64, u64),
    /// The last block with a complete record header, and that record's index.
    last_header: Option<(LogName, u64)>,
    /// The position so far.
    pub position: Position,
}

impl LogTracker {
    /// Finds the position on a disk. `read` takes a block number within the store, and returns no bytes
    /// for an unreadable block.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn scan<B: AsRef<[u8]>, E>(
        state: &SuperBlock,
        checksum: Checksum,
        mut read: impl FnMut(u64) -> Result<B, E>,
    ) -> Result<Self, E> {
        let mut tracker = Self::default();
        for at in Codec::LABELS {
            if tracker.codec.is_none() {
                tracker.codec =
                    Codec::of_label(state, checksum, read(at)?.as_ref(), at).map(|decoded| decoded.0);
            }
        }
        let Some(codec) = tracker.codec else {
            return Ok(tracker);
        };
        let codec = codec.following_roots(&mut read)?;
        let mut newest: Option<Root> = None;
        for at in codec.root_blocks() {
            let checkpoints = newest.into_iter().chain(codec.read_root(read(at)?.as_ref(), at));
            newest =
                checkpoints.max_by_key(|checkpoint| (checkpoint.name.generation.number, checkpoint.name.seq));
        }
        if let Some(checkpoint) = newest {
            tracker.observe_checkpoint(&checkpoint);
            tracker.scan_log(&codec, &checkpoint, read)?;
        }
        Ok(tracker)
    }

    /// A missing block ends the log, unless a later one shows that it was durable.
    fn scan_log<B: AsRef<[u8]>, E>(
        &mut self,
        codec: &Codec,
        checkpoint: &Root,
        mut read: impl FnMut(u64) -> Result<B, E>,
    ) -> Result<(), E> {
        let mut end = checkpoint.log_from;
        for number in codec.log_numbers(checkpoint) {
            if number > end + codec.log_overshoot() {
                break;
            }
            for at in codec.log_blocks(checkpoint.name, number) {
                let bytes = read(at)?;
                if let Some((name, durable)) = codec.read_log(bytes.as_ref(), at)
                    && (name.generation, name.number) == (checkpoint.name.generation, number)
                    && (number == end || durable.max(checkpoint.log_until) > end)
                {
                    self.observe_log_block(name, durable, codec.read_records(bytes.as_ref(), at).last());
                    end = number + 1;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Notes a block that is written at this block number within the store.
    pub(crate) fn observe(&mut self, state: &SuperBlock, checksum: Checksum, at: u64, block: &Block) {
        match (self.codec, Origin::of(block)) {
            (None, _) if Codec::LABELS.contains(&at) => {
                self.codec = Codec::of_label(state, checksum, block, at).map(|decoded| decoded.0);
            }
            (Some(codec), Some(Origin::Root(_))) => {
                if let Some(checkpoint) = &codec.read_root(block, at) {
                    self.observe_checkpoint(checkpoint);
                }
            }
            // This skips second copies, and repairs of older blocks.
            (Some(codec), Some(Origin::Log(name))) if (name.generation.number, name.number) >= self.next => {
                if let Some((_, durable)) = codec.read_log(block, at) {
                    self.observe_log_block(name, durable, codec.read_records(block, at).last());
                }
            }
            _ => {}
        }
    }

    /// Forgets the position, because a resync replaces the log.
    pub(crate) fn reset(&mut self) {
        *self = Self {
            codec: self.codec,
            ..Self::default()
        };
    }

    fn observe_checkpoint(&mut self, checkpoint: &Root) {
        self.next = self.next.max((checkpoint.name.generation.number, 0));
        self.position = self.position.merged(Position {
            committed: checkpoint.counters.applied,
            logged: checkpoint.counters.applied,
            revision: checkpoint.counters.revision,
        });
    }

    /// The log was durable below block `durable` when this one was written.
    fn observe_log_block(&mut self, name: LogName, durable: u64, last: Option<RecordSummary>) {
        let previous = self
            .last_header
            .filter(|header| header.0.generation == name.generation);
        self.position = self.position.merged(Position {
            // The newest records may be a group commit that a crash interrupts, and that is never
            // acknowledged. So a record counts as committed only if this block shows that the one with its
            // header was durable.
            committed: previous
                .filter(|header| header.0.number < durable)
                .map_or(0, |header| header.1),
            logged: last.map_or(0, |record| record.index),
            revision: last.map_or(0, |record| record.revision),
        });
        self.next = (name.generation.number, name.number.saturating_add(1));
        self.last_header = last.map(|record| (name, record.index)).or(previous);
    }
}
