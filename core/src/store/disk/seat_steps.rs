//! The extra recovery steps and leadership checks of a store without a fence (F1 to F5). Nothing stops a
//! deposed leader there: it may pause at any step, and continue after its successor has started.
//!
//! Each host's *seat* owns two of the four block sets, so the hosts never write to the same set. A
//! [generation](crate::store#generations) claims one by writing both copies of its epoch record
//! ([`Marker`]). A successor may be in any block set, so a leadership check reads all epoch records.

use super::blocks::Headers;
use super::checkpoint_scan::LossScan;
use super::layout::{COPIES, SEAT_CLAIMS, SEAT_EPOCH_RECORDS};
use super::reader::BlockReader;
use super::recovery::RecoveryStage;
use super::seat::{OwnSeat, seat_epoch_block};
use super::{Disk, DiskEvent, Tag};
use crate::platform::disk::DiskOutcome;
use crate::platform::time::Instant;
use crate::server::stream::{Action, Transfer};
use crate::store::counters::Counters;
use crate::store::limits::Block;
use crate::store::rules::{AfterRoots, Marker, MarkerWrites, Markers, Rules, TURNS};

/// All epoch records, with each holder reduced to whether it is this host.
pub(in crate::store) type EpochRecords = Markers<bool>;

/// Reads all epoch records, in one transfer unless the platform or a bad block prevents that.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EpochRecordReader {
    pub(super) reader: BlockReader,
    /// The copies read or skipped in the current pass.
    done: u64,
    records: EpochRecords,
    /// One bit per copy found unreadable earlier. A retry may take seconds, so such a copy is skipped as
    /// invalid while the other one is valid.
    unreadable: u8,
    /// The copies found unreadable in the current pass.
    failed: u8,
}

impl EpochRecordReader {
    pub(super) fn poll(&mut self, now: Instant, blocks_max: u64) -> Option<Transfer> {
        let first = SEAT_EPOCH_RECORDS + self.done;
        // Bit `n` stands for copy `n`, so this counts the copies before the next known unreadable one.
        let readable = (self.unreadable >> self.done).trailing_zeros();
        let count = blocks_max.min(SEAT_CLAIMS - first).min(readable.into());
        self.reader.read(now, first, count)
    }

    /// Returns the records once all are read, and resets for the next pass. If a record has no valid copy
    /// and some copies were skipped, it first repeats the pass without skipping.
    pub(super) fn handle(
        &mut self,
        now: Instant,
        outcome: DiskOutcome<'_>,
        headers: &Headers,
        seat: &OwnSeat,
    ) -> Option<EpochRecords> {
        for (at, bytes) in self.reader.blocks(now, outcome) {
            let seen = headers.read_seat_epoch_record(bytes, at).map(|record| Marker {
                number: record.number,
                host: record.host.map(|holder| holder == seat.holder),
            });
            self.records.as_flattened_mut()[(at - SEAT_EPOCH_RECORDS) as usize] = seen;
            self.failed |= u8::from(bytes.is_empty()) << self.done;
            self.done += 1;
        }

        self.skip_unreadable();
        if self.done < TURNS * COPIES {
            return None;
        }

        let records = self.records;
        let has_skipped = self.unreadable != 0;
        // A record without a valid copy ends the generation, so a skipped copy gets another chance first.
        let lacks_record = records.contains(&[None, None]);
        self.unreadable = if lacks_record {
            0
        } else {
            self.unreadable | self.failed
        };

        self.done = 0;
        self.failed = 0;
        self.skip_unreadable();
        // Report nothing yet if the missing record may be among the skipped copies.
        (!lacks_record || !has_skipped).then_some(records)
    }

    fn skip_unreadable(&mut self) {
        while u64::from(self.unreadable) >> self.done & 1 == 1 {
            self.records.as_flattened_mut()[self.done as usize] = None;
            self.done += 1;
        }
    }
}

/// A new generation's number, which selects its block set.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct BlockSetClaim {
    pub(in crate::store) number: u64,
    /// The epoch record copies still to be written, in order.
    pub(super) copies: &'static [u64],
}

impl OwnSeat {
    /// `None` if an epoch record has no valid copy. `before` is the number being abandoned, if any.
    pub(in crate::store) fn choose_block_set(
        &self,
        rules: Rules,
        records: &EpochRecords,
        before: Option<u64>,
    ) -> Option<BlockSetClaim> {
        let number = rules.seat_number(self.number.index(), records, before)?;
        let copies: &[u64] = match rules.marker_writes(&records[(number % TURNS) as usize]) {
            MarkerWrites::Forward | MarkerWrites::Together => &[0, 1],
            MarkerWrites::Backward => &[1, 0],
            MarkerWrites::FirstOnly => &[0],
        };
        Some(BlockSetClaim { number, copies })
    }

    /// Whether every valid copy of the seat's epoch records names this host.
    pub(in crate::store) fn is_held(&self, rules: Rules, records: &EpochRecords) -> bool {
        rules.has_seat(self.number.index(), true, records)
    }
}

/// The state of a recovery with a seat, besides its stage.
#[derive(Clone, Debug, Default)]
pub(super) struct SeatRecovery {
    /// See [`BlockSetClaim::copies`].
    pub(super) pending_copies: &'static [u64],
    /// Limits the rewrite of a checkpoint record to one attempt, in case it keeps lacking a copy.
    has_completed_checkpoint: bool,
}

impl Disk<'_> {
    /// Writes the next copy of this generation's epoch record. One copy is written at a time, an invalid
    /// one first, so that a torn write leaves a valid copy. A record without one stops both hosts (F3).
    pub(super) fn write_seat_epoch_record(&self, seat: &OwnSeat, out: &mut Block) -> Transfer {
        let number = self.context.generation.number;
        let host = Some(seat.holder);
        let at = self.own_epoch_block();
        self.context
            .headers
            .write_seat_epoch_record(out, at, Marker { number, host });
        Tag::EpochRecord.transfer(Action::WriteDurably, at, 1)
    }

    /// The address of the current epoch record write.
    pub(super) fn own_epoch_block(&self) -> u64 {
        let number = self.context.generation.number;
        match self.recovery.seat.pending_copies {
            [copy, ..] => seat_epoch_block(number % TURNS, *copy),
            // Only a store with seats has pending copies. With a fence, the record is a single block.
            [] => Self::epoch_block(number),
        }
    }

    /// The address of one copy of the newest checkpoint record.
    pub(super) fn newest_checkpoint_block(&self, copy: u64) -> u64 {
        self.context.checkpoint_copies(self.checkpoint.record.name)[copy as usize]
    }

    /// Handles one read of a leadership check (F3). A passed check also resumes a recovery that waits for it.
    pub(super) fn handle_seat_check(
        &mut self,
        now: Instant,
        seat: &OwnSeat,
        outcome: DiskOutcome<'_>,
        counters: &Counters,
    ) -> Option<DiskEvent> {
        let context = self.context;
        let rules = self.context.rules;
        let records = self
            .reads
            .epoch_records
            .handle(now, outcome, &context.headers, seat)?;

        // A handover keeps the numbers, so only the holder shows that another host now has the seat (F1).
        if !rules.seat_look_succeeds(context.generation.number, &records) || !seat.is_held(rules, &records) {
            return Some(DiskEvent::Superseded);
        }

        self.reads.checks.pass();
        self.confirm_checkpoint();

        match self.recovery.stage {
            // No successor existed when the checkpoint records were read, so the log copy cannot overwrite
            // a ring that one needs (F4).
            RecoveryStage::CheckBeforeCopy(check) if self.reads.checks.confirms(check) => {
                return Some(self.choose_recovery_step(seat, &records));
            }
            // No successor had reused the old ring when it was read, so the copy is complete (F5).
            RecoveryStage::CheckBeforeCheckpoint(check) if self.reads.checks.confirms(check) => {
                self.begin_checkpoint(counters, 0);
                self.recovery.stage = RecoveryStage::FirstCheckpoint;
            }
            _ => {}
        }
        Some(DiskEvent::StillLeader)
    }

    /// Chooses the next recovery step, after the checkpoint records were read and a check has passed (F1,
    /// F4).
    fn choose_recovery_step(&mut self, seat: &OwnSeat, records: &EpochRecords) -> DiskEvent {
        let own = self.context.generation.number;
        let rules = self.context.rules;
        let state = &mut self.recovery.seat;
        let found = self.recovery.checkpoints.found();

        // `true` says that a leadership check has passed since the records were read.
        self.recovery.stage = match rules.after_roots(own, found, true) {
            AfterRoots::CopyLog => RecoveryStage::LostCheckpoint(LossScan::new(&self.recovery.checkpoints)),
            // The newest record has one copy, and this block set holds its fallback's log. Restore the
            // second copy before that log is overwritten (F1).
            AfterRoots::CompleteRoot if !state.has_completed_checkpoint => {
                state.has_completed_checkpoint = true;
                RecoveryStage::CompleteCheckpoint {
                    copy: 0,
                    is_issued: false,
                }
            }
            // This block set holds the newest checkpoint or its fallback, which must survive (F1).
            AfterRoots::OtherTurn => {
                let Some(claim) = seat.choose_block_set(rules, records, Some(own)) else {
                    return DiskEvent::Superseded;
                };
                state.pending_copies = claim.copies;
                self.recovery.stage = RecoveryStage::EpochRecord { is_issued: false };
                return DiskEvent::Renumbered(claim.number);
            }
            AfterRoots::CompleteRoot | AfterRoots::Stop => return DiskEvent::Superseded,
        };
        DiskEvent::StillLeader
    }
}
