//! Advances an `Opener` with the results of its disk requests and its fence.
//!
//! The parent module lists the steps. A *control read* reads this board's own lock block, whose content is
//! known, to prove that reads work. A *renewal* is a control read, and then a rewrite of that block.
//! The *survey* is the scan that finds out whether a disk without a valid superblock is blank.

use super::{Opener, Purpose, Renewal, Stage};
use crate::bounds::BLOCK_BYTES;
use crate::format::{BlockError, SUPER_COPIES};
use crate::volume::lock::{LockAction, LockBlock, RENEWAL_INTERVAL, WATCH_INTERVAL};
use crate::volume::survey::{Survey, is_blank};
use crate::volume::{OpenError, Slot};
use crate::{Ballot, DiskError, DiskOutcome, DiskRequest, FenceOutcome, Instant, IoId, SuperError};

impl Opener {
    /// Handles the completion of a disk request. An unknown ID is ignored.
    pub fn handle_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        let Some(request) = self.issued.take_if(|request| request.id() == id) else {
            return;
        };

        // A broken driver may report success for a buffer that it has not filled, or has filled from
        // the wrong block. Such a read must not permit a format, so it counts as failed (V5).
        let outcome: DiskOutcome<'_> = match (request, outcome) {
            (DiskRequest::Read { first, .. }, DiskOutcome::Read(bytes))
                // The buffer was filled with a mark before the read, which real data overwrites.
                if self.mark().remains_in(bytes)
                    || self
                        .lock
                        .as_ref()
                        .is_some_and(|lock| lock.is_echoed(first, bytes)) =>
            {
                DiskOutcome::Failed(DiskError::Failed)
            }
            _ => outcome,
        };

        match (request, self.stage) {
            // This was the write that releases the lock after a failure. Its outcome changes nothing.
            (_, Stage::Done(_)) => self.renewal = Renewal::None,
            (DiskRequest::Flush { .. }, _) => {}
            // The volume works, so an error only leaves this block to the next boot.
            (_, Stage::Unlock { slot, erases }) => {
                let must_erase_lock =
                    !erases && !matches!(outcome, DiskOutcome::Read(bytes) if is_blank(bytes));
                self.stage = if must_erase_lock {
                    Stage::Unlock { slot, erases: true }
                } else {
                    match slot {
                        Slot::First => Stage::Unlock {
                            slot: Slot::Second,
                            erases: false,
                        },
                        Slot::Second => Stage::Done(Ok(())),
                    }
                };
            }
            // A write of the format or the erasure, or else of this board's lock block (`Renewal::Write`).
            (DiskRequest::Write { first, .. }, _) => {
                match (outcome.write_error(), self.renewal, &self.lock) {
                    (Some(error), ..) => self.abandon(OpenError::Unwritable(first, error)),
                    // Keep rewriting the block, because the other board fences an owner that stalls.
                    (None, Renewal::Write, Some(lock)) if lock.is_wanted => {
                        self.renewal = Renewal::At(now + RENEWAL_INTERVAL);
                    }
                    (None, Renewal::Write, _) => self.renewal = Renewal::None,
                    (None, ..) => {}
                }
            }
            // A read of a superblock copy. A control read during this stage takes the next arm.
            (_, Stage::Supers { is_surveyed }) if self.purpose == Purpose::Stage => {
                match self.supers.handle_disk(id, outcome, self.checksum) {
                    Some(Ok(reading)) => self.open(reading.state),
                    Some(Err(SuperError::Io(error))) => {
                        self.fail(OpenError::Unreadable(SUPER_COPIES[0], error));
                    }
                    // Both copies name another format version. Such a volume is never erased.
                    Some(Err(SuperError::Invalid([one @ BlockError::Version { found }, other])))
                        if one == other =>
                    {
                        self.fail(OpenError::Version(found));
                    }
                    // A copy was valid, so the disk has a volume.
                    Some(Err(SuperError::Unsettled)) => {
                        self.fail(OpenError::Unreadable(SUPER_COPIES[0], DiskError::Failed));
                    }
                    // There is no valid superblock, so the survey decides what the disk holds.
                    Some(Err(_)) if is_surveyed => self.finish_survey(now),
                    Some(Err(_)) => {
                        self.stage = Stage::Survey;
                        self.survey = Survey::default();
                    }
                    None => {}
                }
            }
            (DiskRequest::Read { first, count, .. }, _) => match outcome {
                DiskOutcome::Read(bytes) if bytes.len() == count as usize * BLOCK_BYTES => {
                    // Of a control read, only the last block counts: it is the lock block.
                    let skipped = if self.purpose == Purpose::Control {
                        count as usize - 1
                    } else {
                        0
                    };
                    for block in bytes.chunks(BLOCK_BYTES).skip(skipped) {
                        self.on_block(now, block);
                    }
                }
                // A failed read does not say which of its blocks is bad.
                DiskOutcome::Failed(DiskError::Medium) if count > 1 => self.transfer_blocks = 1,
                DiskOutcome::Failed(DiskError::Medium) => self.on_block(now, &[]),
                DiskOutcome::Failed(error) => self.fail(OpenError::Unreadable(first, error)),
                DiskOutcome::Read(_) | DiskOutcome::Done => {
                    self.fail(OpenError::Unreadable(first, DiskError::Failed));
                }
            },
        }
    }

    /// Handles one block of a control read, a lock read or the scan. `bytes` is empty after a medium error.
    fn on_block(&mut self, now: Instant, bytes: &[u8]) {
        match (self.purpose, self.stage, &mut self.lock) {
            (Purpose::Control, _, Some(lock)) => match (
                LockBlock::decode(bytes, lock.slot, self.checksum),
                lock.slot.block(),
            ) {
                // The read has returned the last write, so a renewal may continue with its own write.
                (LockBlock::Wanted { by, seq }, _) if by.ballot == lock.own.ballot && seq == lock.seq => {
                    if self.renewal == Renewal::Check {
                        self.renewal = Renewal::Write;
                    }
                }
                // Another board writes this block too, so both were given the same slot.
                // A reboot changes a board's ballot but not its fence parameter. So another ballot
                // alone counts only at the second mismatch.
                (LockBlock::Wanted { by, .. }, _)
                    if (self.has_lost_lock && by.ballot != lock.own.ballot)
                        || by.fence_param != lock.own.fence_param =>
                {
                    self.abandon(OpenError::SlotInUse);
                }
                // This is the second mismatch, so the disk does not return what was written.
                (_, at) if self.has_lost_lock => self.fail(OpenError::Unwritable(at, DiskError::Failed)),
                // The other board has erased the block because the volume is ready, or the read is wrong.
                // Start again from the superblock, which tells them apart.
                _ => {
                    lock.is_wanted = false;
                    self.holds_lock = false;
                    self.has_lost_lock = true;
                    self.renewal = Renewal::None;
                    self.read_supers(false);
                }
            },
            (_, Stage::Watch, Some(lock)) => {
                let other = LockBlock::decode(bytes, lock.slot.other(), self.checksum);
                match lock.next_action(other, self.write_time_max) {
                    LockAction::Want(is_wanted) => {
                        lock.is_wanted = is_wanted;
                        self.renewal = Renewal::Write;
                    }
                    LockAction::Confirm => {}
                    LockAction::Wait => self.paused_until = now + WATCH_INTERVAL,
                    LockAction::Fence(victim) => self.stage = Stage::Fence { victim, until: None },
                    // Classify the disk again: this board may have been frozen since its first survey.
                    LockAction::Acquire => {
                        self.holds_lock = true;
                        self.read_supers(false);
                    }
                }
            }
            _ => self.survey.add_block(&self.plan, bytes),
        }
    }

    /// Handles the outcome of the fence of this victim.
    pub fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        let (
            Stage::Fence {
                victim: asked,
                until: Some(_),
            },
            Some(lock),
        ) = (self.stage, &mut self.lock)
        else {
            return;
        };
        if asked.ballot != victim {
            return;
        } else if outcome == FenceOutcome::Failed {
            return self.fail(OpenError::FenceFailed);
        }

        // Wait even after `Drained`, which does not cover writes from this board's previous boot.
        self.paused_until = now + self.write_time_max;
        // A holder of the lock fences before an erasure. Any other board has fenced a stalled owner.
        if self.holds_lock {
            self.stage = Stage::Erase {
                below: self.plan.geometry().total_blocks(),
            }
        } else {
            self.stage = Stage::Watch;
            lock.fenced = Some(victim.rid);
        }
    }

    /// Acts on the scan's result: fails, contends for the lock, fences before an erasure, or formats.
    fn finish_survey(&mut self, now: Instant) {
        let verdict = self.survey.verdict();
        // Only a blank or half formatted disk is formatted without an operator's request, which sets
        // `peer` (V1).
        self.must_erase |= !matches!(verdict, OpenError::Blank | OpenError::Unfinished);
        let may_format = self.peer.is_some() || (self.formats_blank && !self.must_erase);
        let lock = match &mut self.lock {
            Some(lock) if may_format => lock,
            _ => return self.fail(verdict),
        };

        if !self.holds_lock {
            // A write from this board's previous boot may still land (V3). Reads are not trusted yet, so
            // always pause. An old lock block stays in force until the pause ends.
            self.stage = Stage::Watch;
            self.paused_until = now + self.write_time_max;
            lock.is_stale = self.survey.locks[lock.slot as usize];
        } else if let Some(fence_param) = self.peer
            && self.must_erase
        {
            // The other board may still lead the volume that is about to be erased.
            self.stage = Stage::Fence {
                victim: lock.peer(fence_param),
                until: None,
            };
        } else {
            self.begin_format();
        }
    }
}
