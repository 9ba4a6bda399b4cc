//! Finds the newest checkpoint record ([`Root`], S3), and detects whether a newer one was lost (S9).
//! Recovery and the offline tools share this code.
//!
//! A record that a crash prevented and one that was corrupted later look the same. Falling back to the older
//! checkpoint is right in the first case, but silently drops acknowledged writes in the second. So
//! [`LossScan`] looks for blocks that a [generation](crate::store#generations) writes only after its record
//! is durable.
//!
//! Each generation writes to one of four *block sets*, which has a log ring, and two *slots* for a checkpoint
//! record with its allocation map. Its recovery copies the newest checkpoint's log into that ring, and then
//! writes a first checkpoint. A *successor* here is a generation after that of the newest valid record.
//!
//! Slots are numbered across all block sets, so `slot / SLOTS` is the set, and `slot % SLOTS` the slot
//! within it. An empty `bytes` stands for a block that the device cannot read.

use super::Context;
use super::blocks::{LogBlock, Root};
use super::layout::{CHECKPOINT_RECORDS, CHECKPOINT_SLOTS, COPIES, MAPS};
use super::log_scan::{LogScan, LogStep};
use crate::store::limits::Format;
use crate::store::rules::{FoundRoots, Generation, RootName, SLOTS, TURNS};

/// Reads both copies of every checkpoint record.
#[derive(Clone, Debug)]
pub(super) struct CheckpointScan {
    /// The next block to read.
    next: u64,
    pub(super) newest: Option<Root>,
    /// The number of valid copies of `newest`.
    copies: u64,
    /// The second newest valid record.
    previous: Option<RootName>,
    /// For each slot, the copies that the device cannot read.
    unreadable: [u8; CHECKPOINT_SLOTS as usize],
}

impl CheckpointScan {
    pub(super) const NEW: Self = Self {
        next: CHECKPOINT_RECORDS,
        newest: None,
        copies: 0,
        previous: None,
        unreadable: [0; _],
    };

    /// The first block and the length of the next read. Its length is 0 at the end.
    pub(super) const fn next_read(&self, context: &Context) -> (u64, u64) {
        // There are two areas: the records before the maps, and any second copies among the lowest pages.
        let end = if self.next < MAPS {
            MAPS
        } else {
            context.layout.page(context.layout.first_page())
        };
        (self.next, end - self.next)
    }

    /// Handles the next block, and returns whether it was the last.
    pub(super) fn handle_block(&mut self, context: &Context, at: u64, bytes: &[u8]) -> bool {
        let layout = &context.layout;
        if let Some(slot) = (0..CHECKPOINT_SLOTS).find(|&slot| layout.checkpoint_copies(slot).contains(&at)) {
            self.unreadable[slot as usize] += u8::from(bytes.is_empty());
            if let Some(checkpoint) = &context.headers.read_checkpoint(bytes, at) {
                self.count(context, checkpoint);
            }
        }

        // From format 3 on, the second copies lie in the lowest pages, far from the first ones.
        self.next = if at + 1 == MAPS { layout.page(1) } else { at + 1 };
        self.next_read(context).1 == 0
    }

    /// Ranks a valid copy against the two newest records so far.
    fn count(&mut self, context: &Context, checkpoint: &Root) {
        // Whichever of this record and `newest` is older becomes a candidate for `previous`.
        let older = match &self.newest {
            Some(newest) if newest.name == checkpoint.name => return self.copies += 1,
            Some(newest) if !context.rules.is_newer(checkpoint.name, newest.name) => Some(checkpoint.name),
            _ => {
                self.copies = 1;
                self.newest.replace(*checkpoint).map(|checkpoint| checkpoint.name)
            }
        };

        let is_nearer = |older: &RootName| {
            self.previous
                .is_none_or(|before| context.rules.is_newer(*older, before))
        };
        self.previous = older.filter(is_nearer).or(self.previous);
    }

    /// What recovery needs to choose its block set. While the newest record has only one copy, the previous
    /// one is the fallback, and its log ring must not be reused (S1).
    pub(super) fn found(&self) -> FoundRoots {
        FoundRoots {
            newest: self
                .newest
                .map_or(0, |checkpoint| checkpoint.name.generation.number),
            fallback: match self.previous {
                Some(name) if self.copies < COPIES => Some(name.generation.number),
                _ => None,
            },
        }
    }
}

/// A checkpoint record that was durable and is newer than the newest valid one, but has no valid copy. Or
/// a bad block without which such a record cannot be ruled out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct LostRoot {
    /// Its first copy, or that block.
    pub at: u64,
    /// The reconstructed record, if it was its generation's first, which repeats the previous checkpoint.
    pub content: Option<Root>,
}

/// The stages of a [`LossScan`], in order. The last two run only if the maps show a successor.
#[derive(Clone, Debug)]
#[repr(u8)]
enum Stage {
    /// Reads the first block of this slot's map.
    Map(u64),
    /// Measures the log that the successors have copied.
    Log(LogScan),
    /// Reads the first block past the `copied` ones in a successor's log ring.
    Ring { block_set: u64, copy: u64, copied: u64 },
}

/// Stands for a successor whose allocation map is unreadable. No log block has this generation.
const UNKNOWN: Generation = Generation { number: 0, term: 0 };

/// Searches for lost checkpoint records. A later generation without one either crashed during recovery,
/// or lost its records. Two things prove a loss, because it writes them only after its first checkpoint
/// has settled: its second checkpoint's allocation map, or a log block past those that it copied.
#[derive(Clone, Debug)]
pub(super) struct LossScan {
    stage: Stage,
    /// Per block set, the generation that started the checkpoint following the newest valid one.
    successors: [Option<Generation>; TURNS as usize],
    /// For each slot, the copies of its checkpoint record that the device cannot read.
    unreadable: [u8; CHECKPOINT_SLOTS as usize],
    /// Another record shares the newest one's sequence number, so a successor may have copied that record's
    /// log instead. The number of copied blocks is then unknown, and its ring proves nothing.
    has_duplicate_seq: bool,
    /// Every copy of the current successor's log block so far was unreadable.
    is_ring_unreadable: bool,
}

impl LossScan {
    pub(super) fn new(checkpoints: &CheckpointScan) -> Self {
        Self {
            stage: Stage::Map(0),
            successors: [None; _],
            is_ring_unreadable: false,
            unreadable: checkpoints.unreadable,
            has_duplicate_seq: checkpoints.previous.map(|name| name.seq)
                == checkpoints.newest.map(|checkpoint| checkpoint.name.seq),
        }
    }

    /// The first block and the length of the next read.
    pub(super) fn next_read(&self, context: &Context) -> (u64, u64) {
        match self.stage {
            Stage::Map(slot) => (context.layout.map(slot / SLOTS, slot % SLOTS), 1),
            Stage::Log(ref scan) => scan.next_read(context, context.layout.batch_blocks()),
            Stage::Ring {
                block_set,
                copy,
                copied,
            } => (context.layout.log(block_set, copied, copy).0, 1),
        }
    }

    /// Handles the next block. Returns the result once it is known: `Ok` if no record was lost.
    pub(super) fn handle_block(
        &mut self,
        context: &Context,
        newest: &Root,
        at: u64,
        bytes: &[u8],
    ) -> Option<Result<(), LostRoot>> {
        // A read may include blocks that the scan does not need.
        if at != self.next_read(context).0 {
            return None;
        }

        match self.stage {
            Stage::Map(slot) => {
                let map = context.headers.read_map(bytes, at).map(|(name, _)| name);
                if let Some(slot) = self.check_map(context, newest.name, slot, map, bytes.is_empty()) {
                    let [at, _] = context.layout.checkpoint_copies(slot);
                    return Some(Err(LostRoot { at, content: None }));
                }

                self.stage = match slot + 1 {
                    // No later generation has begun a checkpoint, so there is no ring to examine.
                    CHECKPOINT_SLOTS if self.successors == [None; TURNS as usize] => return Some(Ok(())),
                    CHECKPOINT_SLOTS => Stage::Log(LogScan::new(newest)),
                    slot => Stage::Map(slot),
                };
                None
            }
            Stage::Log(ref mut scan) => match scan.handle_block(context, at, bytes) {
                LogStep::Ends(end) => self.next_successor(0, end - newest.log_from),
                // Without the log's length, the rings cannot be examined. Fail here instead of leaving that
                // to the log copy: it might succeed in reading the block, and miss a lost record.
                LogStep::Lost(end) => Some(Err(LostRoot {
                    at: scan.address(context, end),
                    content: None,
                })),
                _ => None,
            },
            Stage::Ring {
                block_set,
                copy,
                copied,
            } => {
                // `has_checkpoint` tells an appended block from a copied one. Formats before 3 lack it. If
                // the old log has lost its last blocks there, their copies look appended too.
                let is_own =
                    |block: &&LogBlock| block.has_checkpoint != 0 || context.layout.format < Format::Three;
                let block = context.headers.read_log(bytes, at).filter(is_own);

                // The map names the successor. If that was unreadable, take the generation from the block
                // itself, provided that it is later than the newest record's.
                let later = block.map(|block| block.name().generation);
                let later = later.filter(|later| later.number > newest.name.generation.number);
                let known = self.successors[block_set as usize].filter(|&successor| successor != UNKNOWN);
                let generation = known.or(later).unwrap_or(UNKNOWN);
                // The first copy starts this flag afresh for each block, and any readable copy clears it.
                self.is_ring_unreadable = bytes.is_empty() && (self.is_ring_unreadable || copy == 0);

                // Recovery copies only the blocks below `copied`. This one was appended while serving, so
                // the first checkpoint record existed. It held the same tree, and can be rebuilt.
                if block.is_some_and(|block| context.rules.has_served(generation, copied, block.name())) {
                    let seq = newest.name.seq + 1;
                    let checkpoint = Root {
                        name: RootName { generation, seq },
                        log_from: 0,
                        log_until: copied,
                        ..*newest
                    };
                    let [at, _] = context.checkpoint_copies(checkpoint.name);
                    let content = Some(checkpoint);
                    return Some(Err(LostRoot { at, content }));
                } else if copy + 1 == context.layout.log_copies() {
                    // An unreadable block might be that proof, so it cannot count as absent.
                    return if self.is_ring_unreadable {
                        Some(Err(LostRoot { at, content: None }))
                    } else {
                        self.next_successor(block_set + 1, copied)
                    };
                }

                // This copy proves nothing, so try the block's next one.
                let copy = copy + 1;
                self.stage = Stage::Ring {
                    block_set,
                    copy,
                    copied,
                };
                None
            }
        }
    }

    /// Examines one slot's allocation map, and notes a successor. Returns the slot of a lost record, if any.
    fn check_map(
        &mut self,
        context: &Context,
        newest: RootName,
        slot: u64,
        map: Option<RootName>,
        is_map_unreadable: bool,
    ) -> Option<u64> {
        // The generations between the newest record's and this one, none of which has a valid record.
        // The block sets rotate, so the first `TURNS` of them already cover every set.
        let mut later = (newest.generation.number + 1..context.generation.number).take(TURNS as usize);
        let is_newer = map.is_some_and(|map| context.rules.is_newer(map, newest));
        let is_successor_slot = later.any(|number| context.rules.turn(number) == slot / SLOTS);

        if is_successor_slot
            && is_map_unreadable
            && slot % SLOTS == context.rules.slot(newest.seq + 1)
            && !self.has_duplicate_seq
        {
            // This may be the map of a successor's first checkpoint, so its ring must be examined too.
            self.successors[(slot / SLOTS) as usize] = Some(UNKNOWN);
        }

        // A slot without a readable copy counts as lost, if it may hold a newer record.
        let may_have_checkpoint = is_successor_slot
            // A newer map may have a record too. Copies that lie far apart rarely both fail permanently, so
            // stop and retry, instead of falling back to an older checkpoint.
            || (is_newer && context.layout.has_distant_copies());
        if may_have_checkpoint && u64::from(self.unreadable[slot as usize]) == COPIES {
            return Some(slot);
        }

        // The remaining tests concern only the maps of successors.
        let map = map.filter(|map| map.generation.number > newest.generation.number)?;

        // A map is written before its record. So a first checkpoint's map alone proves no loss: its leader
        // may have crashed between the two. The ring decides.
        if map.seq == newest.seq + 1 && !self.has_duplicate_seq {
            self.successors[(slot / SLOTS) as usize] = Some(map.generation);
        }

        // A checkpoint starts only once the previous record is durable (S4), so a gap in the sequence numbers
        // proves a loss. Report the other slot of this block set. It held that record, unless this generation
        // built on an earlier generation's record, which is the lost one.
        (map.seq >= newest.seq + 2).then_some(slot ^ 1)
    }

    /// Moves to the next successor's ring, from block set `from` on. If there is none, nothing was lost.
    fn next_successor(&mut self, from: u64, copied: u64) -> Option<Result<(), LostRoot>> {
        let Some(block_set) = (from..TURNS).find(|&block_set| self.successors[block_set as usize].is_some())
        else {
            return Some(Ok(()));
        };

        self.stage = Stage::Ring {
            block_set,
            copy: 0,
            copied,
        };
        None
    }
}
