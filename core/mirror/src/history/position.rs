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
    /// The log is known to have been durable up to here, on both replicas if they were paired.
    pub committed: u64,
    /// The last record that a scan has found whole, or whose write has begun since.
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

    /// Whether this result of a scan lacks a record that was durable at the position `known`. A crash alone
    /// can lose the later ones.
    pub fn falls_short_of(self, known: Self) -> bool {
        self.or_recorded(known).logged < known.committed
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

/// Where a log ends. Unlike a [`Position`], it also counts the blocks that only continue a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct LogEnd {
    generation: u64,
    next_block: u64,
}

impl LogEnd {
    /// Block numbers of different generations are not comparable.
    pub(crate) const fn falls_short_of(self, known: Self) -> bool {
        self.generation == known.generation && self.next_block < known.next_block
    }

    const fn before(name: LogName) -> Self {
        Self {
            generation: name.generation.number,
            next_block: name.number,
        }
    }
}

/// The last record whose header was seen. Its other blocks may be missing.
#[derive(Clone, Copy, Debug)]
struct LastRecord {
    index: u64,
    /// The block with its header.
    first: LogName,
    /// The number of the block in which it ends.
    last_block: u64,
}

impl LastRecord {
    /// The last record that is known to end below this block number, or 0.
    const fn whole_below(self, block: u64) -> u64 {
        if self.last_block < block {
            self.index
        } else if self.first.number < block {
            // This record is incomplete, but its predecessor ends no later than the block in which it begins.
            self.index.saturating_sub(1)
        } else {
            0
        }
    }
}

/// Follows the position through a replica's log blocks and [checkpoint records](Root).
#[derive(Clone, Copy, Debug, Default)]
pub struct LogTracker {
    /// `None` until the store's label was seen.
    codec: Option<Codec>,
    /// The end of the newest log seen.
    pub(crate) end: LogEnd,
    /// The generation of the newest checkpoint. `None` if a resync may have hidden it.
    settled_generation: Option<u64>,
    /// The scan has missed a block that is known to have been durable, and the store has not recovered since.
    pub(crate) has_gap: bool,
    last_record: Option<LastRecord>,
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
            tracker.settled_generation = Some(checkpoint.name.generation.number);
            // The store's recovery drops a record whose end is missing.
            tracker.position.logged = tracker.last_whole_record().max(checkpoint.counters.applied);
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
                // `end` is the first missing block. A later block counts only if it or the
                // checkpoint shows that `end` was durable, which makes the missing part a gap.
                if let Some((name, durable)) = codec.read_log(bytes.as_ref(), at)
                    && (name.generation, name.number) == (checkpoint.name.generation, number)
                    && (number == end || durable.max(checkpoint.log_until) > end)
                {
                    self.observe_log_block(name, durable, codec.read_records(bytes.as_ref(), at).last());
                    self.has_gap |= number != end;
                    end = number + 1;
                    break;
                }
            }
        }

        self.has_gap |= end < checkpoint.log_until;
        self.end.next_block = end;
        Ok(())
    }

    /// The last record of the newest log that has all its blocks, or 0.
    fn last_whole_record(&self) -> u64 {
        self.last_record
            .filter(|record| record.first.generation.number == self.end.generation)
            .map_or(0, |record| record.whole_below(self.end.next_block))
    }

    /// Counts all that the running store has appended as committed.
    pub(crate) fn commit_appended(&mut self) {
        self.position.committed = self.position.committed.max(self.last_whole_record());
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
            (Some(codec), Some(Origin::Log(name))) if self.is_appended(name) => {
                if let Some((_, durable)) = codec.read_log(block, at) {
                    self.observe_log_block(name, durable, codec.read_records(block, at).last());
                }
            }
            _ => {}
        }
    }

    /// False for second copies, for repairs of older blocks, and for the copy of the log that a generation
    /// makes before its first checkpoint.
    fn is_appended(&self, name: LogName) -> bool {
        let is_settled = |settled| name.generation.number <= settled;
        LogEnd::before(name) >= self.end && self.settled_generation.is_none_or(is_settled)
    }

    /// Forgets the position, because a resync replaces the log.
    pub(crate) fn reset(&mut self) {
        *self = Self {
            codec: self.codec,
            ..Self::default()
        };
    }

    /// A resync also copies a half-written record that the leader's recovery has dropped. So only the leader
    /// knows what is committed.
    pub(crate) const fn end_resync(&mut self, leader: Position) {
        self.position.committed = leader.committed;
        self.last_record = None;
    }

    fn observe_checkpoint(&mut self, checkpoint: &Root) {
        let generation = checkpoint.name.generation.number;
        self.end = self.end.max(LogEnd {
            generation,
            next_block: 0,
        });
        // The checkpoint of a newer generation shows that the store has recovered, which ends the gap.
        self.has_gap &= Some(generation) <= self.settled_generation;
        self.settled_generation = self.settled_generation.map(|settled| settled.max(generation));
        self.position = self.position.merged(Position {
            committed: checkpoint.counters.applied,
            logged: checkpoint.counters.applied,
            revision: checkpoint.counters.revision,
        });
    }

    /// The log was durable below block `durable` when this one was written.
    fn observe_log_block(&mut self, name: LogName, durable: u64, last: Option<RecordSummary>) {
        let previous = self
            .last_record
            .filter(|record| record.first.generation == name.generation);
        let begun = last.map(|record| LastRecord {
            index: record.index,
            first: name,
            last_block: name.number.saturating_add(record.later_blocks),
        });
        self.last_record = begun.or(previous);

        self.position = self.position.merged(Position {
            // The newest records may be a group commit that a crash interrupts, and that is never
            // acknowledged. So a record counts as committed only if this block shows that all of it was durable.
            committed: previous.map_or(0, |record| record.whole_below(durable)),
            logged: self.last_record.map_or(0, |record| record.index),
            revision: last.map_or(0, |record| record.revision),
        });
        self.end = LogEnd {
            generation: name.generation.number,
            next_block: name.number.saturating_add(1),
        };
    }
}
