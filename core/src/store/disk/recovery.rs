//! Recovery, which starts every [generation](crate::store#generations) after `opening` (S1 to S3). The
//! predecessor may have crashed at any point, and its last writes may still be in flight.
//!
//! 1. Write the epoch record, claiming one of four block sets. Earlier leaders now fail their leadership
//!    checks, so the following reads see everything that they ever acknowledge.
//! 2. Read all checkpoint records, and take the newest. If it lies in the claimed block set,
//!    restart with the next number. Check that no newer record was lost (S9).
//! 3. Load its allocation map.
//! 4. Copy its write-ahead log into this generation's ring, where the predecessor's delayed writes cannot
//!    change it.
//! 5. Write a first checkpoint, with the old tree and the copied log. The old ring is then obsolete.
//! 6. Replay the copied log, with ordinary checkpoints: see `replay`.
//!
//! Nothing that the old checkpoint needs is changed, so after a crash before step 5 has committed, the next
//! leader recovers from that same checkpoint. A corrupt block without an intact copy halts recovery (it is
//! *stuck*), because continuing could silently drop acknowledged writes.
//!
//! In a store without a fence, only two hosts may lead, and each holds a *seat*. Leadership checks then
//! follow the reads of steps 2 and 4: see `seat_steps`.

use super::blocks::MAP_BYTES;
use super::checkpoint_scan::{CheckpointScan, LossScan};
use super::layout::{CHECKPOINT_RECORDS, COPIES, EPOCH_RECORDS};
use super::leadership_check::RequiredCheck;
use super::log_scan::{LogScan, LogStep};
use super::reader::BlockReader;
use super::replay::Replay;
use super::seat_steps::{BlockSetClaim, SeatRecovery};
use super::{Disk, Tag};
use crate::platform::disk::DiskOutcome;
use crate::platform::time::Instant;
use crate::server::stream::{Action, Transfer};
use crate::store::counters::Counters;
use crate::store::limits::Block;
use crate::store::rules::{Rule, TURNS};
use crate::store::tree::Link;

#[derive(Clone, Debug)]
#[repr(u8)]
pub(super) enum RecoveryStage {
    /// Step 1.
    EpochRecord {
        is_issued: bool,
    },
    /// Step 2: reads the checkpoint records.
    Checkpoints,
    /// The newest checkpoint record names another layout, so the store must resize its memory (G3).
    OtherLayout,
    /// Seats only: waits for this leadership check (F4).
    CheckBeforeCopy(RequiredCheck),
    /// Seats only: rewrites this copy of the newest checkpoint record (F1).
    CompleteCheckpoint {
        copy: u64,
        is_issued: bool,
    },
    /// Step 2: checks that no newer record was lost.
    LostCheckpoint(LossScan),
    /// Step 3, from this block of the map on.
    Map {
        next: u64,
    },
    /// Step 4.
    Copy(LogScan),
    /// Seats only: waits for this leadership check (F5).
    CheckBeforeCheckpoint(RequiredCheck),
    /// Step 5.
    FirstCheckpoint,
    /// Step 6.
    Replay(Replay),
    Done,
}

#[derive(Clone, Debug)]
pub(in crate::store) struct Recovery {
    /// While recovery is stuck, this is the stage at which it will retry.
    pub(super) stage: RecoveryStage,
    pub(super) reader: BlockReader,
    pub(super) checkpoints: CheckpointScan,
    /// The corrupt block that has halted recovery, and the leadership check that must confirm it (S7).
    pub(super) stuck: Option<(u64, RequiredCheck)>,
    pub(super) seat: SeatRecovery,
}

impl Recovery {
    /// Whether recovery has reached step 5, and is not stuck.
    pub(super) const fn allows_checkpoints(&self) -> bool {
        self.stuck.is_none()
            && matches!(
                self.stage,
                RecoveryStage::FirstCheckpoint | RecoveryStage::Replay(_) | RecoveryStage::Done
            )
    }

    pub(in crate::store) const fn is_writing(&self) -> bool {
        self.stuck.is_none()
            && matches!(
                self.stage,
                RecoveryStage::EpochRecord { .. } | RecoveryStage::CompleteCheckpoint { .. }
            )
    }

    pub(in crate::store) fn new(claim: Option<BlockSetClaim>) -> Self {
        let mut seat = SeatRecovery::default();
        seat.pending_copies = claim.map_or(&[], |claim| claim.copies);
        Self {
            seat,
            stage: RecoveryStage::EpochRecord { is_issued: false },
            reader: BlockReader::default(),
            checkpoints: CheckpointScan::NEW,
            stuck: None,
        }
    }

    /// Starts at step 2, for a generation whose epoch record is already durable.
    pub(in crate::store) fn after_epoch_record() -> Self {
        Self {
            stage: RecoveryStage::Checkpoints,
            ..Self::new(None)
        }
    }

    fn read_checkpoints(&mut self) -> RecoveryStage {
        self.checkpoints = CheckpointScan::NEW;
        RecoveryStage::Checkpoints
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum RecoveryProgress {
    NotYet,
    /// The caller must now replay the log. Returned once.
    ReplayBegins,
    Done,
    /// Recovery needs this block, which is corrupt.
    Stuck(u64),
}

impl Disk<'_> {
    /// Reports progress, and starts the replay once the copied log is durable and step 5 has settled (S2).
    pub(in crate::store) fn recovery_progress(&mut self) -> RecoveryProgress {
        let is_copied = self.log.state.durable == self.log.state.end;
        match (self.recovery.stuck, &self.recovery.stage) {
            // The block may only look corrupt because a successor has reused it (S7).
            (Some((at, check)), _) if self.reads.checks.confirms(check) => RecoveryProgress::Stuck(at),
            (Some(_), _) => RecoveryProgress::NotYet,
            // Until the first checkpoint is durable, the next leader would follow the old one to the old
            // ring, and miss every record appended to this ring (S2).
            (_, RecoveryStage::FirstCheckpoint)
                if is_copied && self.context.rules.may_serve(self.checkpoint.is_settled()) =>
            {
                self.recovery.stage =
                    RecoveryStage::Replay(Replay::new(&self.log, self.context.layout.format));
                // Later log blocks carry this flag, which proves that the checkpoint record existed, should
                // both its copies be lost (S9).
                self.log.state.has_checkpoint = true;
                RecoveryProgress::ReplayBegins
            }
            (_, RecoveryStage::Done) => RecoveryProgress::Done,
            _ => RecoveryProgress::NotYet,
        }
    }

    /// Halts recovery at this corrupt block, until `retry`.
    pub(super) fn mark_stuck(&mut self, at: u64) {
        self.recovery.stuck = Some((at, self.reads.checks.require()));
    }

    /// The block set of the checkpoint being recovered.
    fn old_block_set(&self) -> u64 {
        self.context
            .rules
            .turn(self.checkpoint.record.name.generation.number)
    }

    pub(super) fn old_map(&self) -> u64 {
        let slot = self.context.rules.slot(self.checkpoint.record.name.seq);
        self.context.layout.map(self.old_block_set(), slot)
    }

    pub(super) fn epoch_block(generation: u64) -> u64 {
        EPOCH_RECORDS + generation % TURNS
    }

    pub(super) fn poll_recovery(&mut self, now: Instant, out: &mut [Block]) -> Option<Transfer> {
        let context = self.context;
        if self.recovery.stuck.is_some() {
            return None;
        }

        let (first, count) = match self.recovery.stage {
            RecoveryStage::EpochRecord { is_issued: false } if self.recovery.reader.retry_at.is_none() => {
                self.recovery.stage = RecoveryStage::EpochRecord { is_issued: true };
                if let Some(seat) = &context.seat {
                    return Some(self.write_seat_epoch_record(seat, &mut out[0]));
                }

                // Step 2 waits until this write is durable. In the opposite order, the predecessor could
                // pass a leadership check, and acknowledge a write that this recovery has not read (S5).
                let at = self.own_epoch_block();
                context
                    .headers
                    .write_epoch_record(&mut out[0], at, context.generation.number);
                return Some(Tag::EpochRecord.transfer(Action::WriteDurably, at, 1));
            }
            RecoveryStage::CompleteCheckpoint {
                copy,
                is_issued: false,
            } => {
                let at = self.newest_checkpoint_block(copy);
                context
                    .headers
                    .write_checkpoint(&mut out[0], at, &self.checkpoint.record);
                self.recovery.stage = RecoveryStage::CompleteCheckpoint {
                    copy,
                    is_issued: true,
                };
                return Some(Tag::EpochRecord.transfer(Action::WriteDurably, at, 1));
            }
            RecoveryStage::Checkpoints => self.recovery.checkpoints.next_read(context),
            RecoveryStage::LostCheckpoint(ref scan) => scan.next_read(context),
            RecoveryStage::Map { next } => (self.old_map() + next, context.layout.map_blocks() - next),
            RecoveryStage::Copy(ref scan) => scan.next_read(context, self.log.free_blocks(context)),
            RecoveryStage::Replay(ref replay) => replay.next_read(context, &self.log),
            _ => return None,
        };
        self.recovery.reader.read(now, first, count.min(out.len() as u64))
    }

    /// Retries a rejected epoch record. Stepping down would not help, because every successor needs the
    /// same block. The failed write may still land, but it has the same bytes.
    pub(super) fn retry_epoch_record(&mut self, now: Instant) {
        self.recovery.stage = RecoveryStage::EpochRecord { is_issued: false };
        self.recovery.reader.back_off(now);
    }

    /// Advances after a write of the epoch record, or of a checkpoint record's missing copy.
    pub(super) fn record_written(&mut self) {
        // With a seat, this drops the epoch record copy that was just written. Otherwise the list is empty.
        let copies = &mut self.recovery.seat.pending_copies;
        copies.split_off_first();
        self.recovery.stage = match self.recovery.stage {
            RecoveryStage::CompleteCheckpoint { copy, .. } if copy + 1 < COPIES => {
                RecoveryStage::CompleteCheckpoint {
                    copy: copy + 1,
                    is_issued: false,
                }
            }
            // A seat's epoch record has two copies. They are written in turn, so that a crash tears at most
            // one (F3).
            _ if !copies.is_empty() => RecoveryStage::EpochRecord { is_issued: false },
            _ => self.recovery.read_checkpoints(),
        };
    }

    /// Handles a completed read. Returns a new generation number if recovery must restart in another block
    /// set (S1).
    pub(super) fn handle_recovery(
        &mut self,
        now: Instant,
        outcome: DiskOutcome<'_>,
        counters: &mut Counters,
    ) -> Option<u64> {
        let context = self.context;
        for (at, bytes) in self.recovery.reader.blocks(now, outcome) {
            // The other steps also read slots and ring blocks that may never have been written.
            let must_exist = matches!(
                self.recovery.stage,
                RecoveryStage::Map { .. } | RecoveryStage::Replay(_)
            );
            let is_corrupt = context.headers.is_corrupt(bytes, at, must_exist);
            if self.recovery.reader.rereads(bytes, is_corrupt) {
                break;
            }
            self.reads.has_failed |= bytes.is_empty();

            // Whether the next block of this read belongs to the same step.
            let continues = if self.recovery.stuck.is_some() {
                false
            } else {
                match self.recovery.stage {
                    RecoveryStage::Checkpoints => {
                        if self.recovery.checkpoints.handle_block(context, at, bytes) {
                            return self.adopt_checkpoint(counters);
                        }
                        true
                    }
                    RecoveryStage::LostCheckpoint(ref mut scan) => {
                        let verdict = scan.handle_block(context, &self.checkpoint.record, at, bytes);
                        match verdict {
                            Some(Ok(())) => self.recovery.stage = RecoveryStage::Map { next: 0 },
                            // The older checkpoint is intact, but lacks what was acknowledged since (S9).
                            Some(Err(lost)) => self.mark_stuck_before_copy(lost.at),
                            None => {}
                        }
                        verdict.is_none()
                    }
                    RecoveryStage::Map { next } => self.load_map_block(next, at, bytes),
                    RecoveryStage::Copy(_) => self.copy_log_block(at, bytes, counters),
                    RecoveryStage::Replay(ref mut replay) => {
                        if !replay.load(context, &mut self.log, at, bytes) {
                            self.mark_stuck(at);
                        }
                        true
                    }
                    _ => false,
                }
            };
            if !continues {
                break;
            }
        }
        None
    }

    /// Nothing has been copied yet, so the retry restarts at step 2.
    fn mark_stuck_before_copy(&mut self, at: u64) {
        self.recovery.stage = RecoveryStage::Checkpoints;
        self.mark_stuck(at);
    }

    /// Retries after corruption. A replay restarts from the beginning, and skips the records already applied.
    pub(in crate::store) fn retry(&mut self) {
        self.tree.cache.forget_corrupt();
        self.recovery.stuck = None;
        self.reads.has_failed = false;
        match &mut self.recovery.stage {
            RecoveryStage::Checkpoints => self.recovery.checkpoints = CheckpointScan::NEW,
            RecoveryStage::Replay(replay) => {
                *replay = Replay::new(&self.log, self.context.layout.format);
                self.recovery.reader.ignore_read();
            }
            _ => {}
        }
    }

    /// Whether the recovery has ended.
    pub(in crate::store) const fn is_recovered(&self) -> bool {
        matches!(self.recovery.stage, RecoveryStage::Done)
    }

    /// Whether earlier leaders seem to have hit this corruption too: the checkpoint notes it, or is more
    /// than four generations old. `None` if no checkpoint record was found.
    pub(in crate::store) fn is_old_corruption(&self, block: crate::BlockNo) -> Option<bool> {
        let found = self.recovery.checkpoints.newest?;
        let was_noted = found.damaged != 0 && self.context.page_block(found.damaged) == block;
        Some(was_noted || self.context.generation.number > found.name.generation.number + TURNS)
    }

    /// Adopts the newest checkpoint record. Returns a new generation number if this one must not be used,
    /// because its block set holds what recovery needs (S1).
    fn adopt_checkpoint(&mut self, counters: &mut Counters) -> Option<u64> {
        let checkpoints = &self.recovery.checkpoints;
        // `Store::open` refuses a record with member devices, but one may have landed since.
        let Some(checkpoint) = checkpoints.newest.filter(|checkpoint| !checkpoint.has_mirror) else {
            self.mark_stuck_before_copy(CHECKPOINT_RECORDS);
            return None;
        };

        if self.context.other_layout(&checkpoint).is_some() {
            self.recovery.stage = RecoveryStage::OtherLayout;
            return None;
        }
        // While stuck, this leader may have served reads from a different tree. Drop its cached pages first,
        // and repeat step 2 if the cache cannot do that yet. A default link means that no tree was loaded.
        if ![checkpoint.tree, Link::default()].contains(self.tree.root) && !self.tree.cache.forget_tree() {
            self.recovery.stage = self.recovery.read_checkpoints();
            return None;
        }

        // If the checkpoint lies in the claimed block set, step 4 would overwrite the log that it is
        // copying, so take another number (S1). With a seat, `choose_recovery_step` decides that.
        let number = match self.context.seat {
            Some(_) => None,
            None => self
                .context
                .rules
                .number_after_roots(self.context.generation.number, checkpoints.found()),
        };

        self.checkpoint.record = checkpoint;
        *self.tree.root = checkpoint.tree;
        *counters = checkpoint.counters;
        self.tree.space.state.used = checkpoint.used;
        self.checkpoint.corrupt_page = checkpoint.damaged;
        // The record stores the sum of the rows' charges plus one, and 0 if it must be recounted.
        let charged_bytes = checkpoint.charged_bytes.checked_sub(1);
        self.tree.space.reset_meter(charged_bytes, counters.revision);

        self.recovery.stage = match number {
            Some(_) => RecoveryStage::EpochRecord { is_issued: false },
            None if self.context.seat.is_some() => {
                // Nothing stops a deposed leader here, and its copy could overwrite the ring that its
                // successor is about to read (F4).
                RecoveryStage::CheckBeforeCopy(self.reads.checks.require())
            }
            None => RecoveryStage::LostCheckpoint(LossScan::new(checkpoints)),
        };
        number
    }

    /// Loads one block of the allocation map. Returns whether more are needed.
    fn load_map_block(&mut self, index: u64, at: u64, bytes: &[u8]) -> bool {
        let map = self.context.headers.read_map(bytes, at);
        // An intact map of another checkpoint would show pages of this tree as free.
        let Some((_, part)) = map.filter(|&(name, _)| name == self.checkpoint.record.name) else {
            self.mark_stuck_before_copy(at);
            return false;
        };

        let rest = &mut self.tree.space.map[index as usize * MAP_BYTES..];
        let length = rest.len().min(MAP_BYTES);
        rest[..length].copy_from_slice(&part[..length]);
        if rest.len() > MAP_BYTES {
            self.recovery.stage = RecoveryStage::Map { next: index + 1 };
            return true;
        }

        self.tree.space.resume_search(self.old_block_set());
        // Only a test disables this rule, to show that the other block sets' free pages must be kept (S1).
        if !self.context.rules.hold(Rule::KeepZones) {
            self.tree.space.forget_zones();
        }
        self.recovery.stage = RecoveryStage::Copy(LogScan::new(&self.checkpoint.record));
        false
    }

    /// Copies one log block, and moves towards step 5 at the log's end. Returns `false` if a new read is
    /// needed.
    fn copy_log_block(&mut self, at: u64, bytes: &[u8], counters: &Counters) -> bool {
        let context = self.context;
        let RecoveryStage::Copy(scan) = &mut self.recovery.stage else {
            return false;
        };

        match scan.handle_block(context, at, bytes) {
            LogStep::Block(block) => self.log.adopt(block),
            LogStep::Nothing => {}
            LogStep::Reread => return false,
            // Ending the log at this block could drop acknowledged records.
            LogStep::Lost(number) => {
                let at = scan.address(context, number);
                self.mark_stuck(at);
            }
            // A leader that was paused may have copied a ring that a successor has since reused. Its
            // checkpoint would then hide acknowledged writes (F5).
            // The rule forbids a first checkpoint without a passed check, which `false` stands for.
            LogStep::Ends(_) if context.seat.is_some() && !context.rules.may_begin_first_root(false) => {
                self.recovery.stage = RecoveryStage::CheckBeforeCheckpoint(self.reads.checks.require());
            }
            LogStep::Ends(_) => {
                // The copy starts at block 0 of this ring. The checkpoint record waits until it is durable
                // (S4), so a crash leaves either the old checkpoint and log, or both new ones.
                self.begin_checkpoint(counters, 0);
                self.recovery.stage = RecoveryStage::FirstCheckpoint;
            }
        }
        true
    }
}
