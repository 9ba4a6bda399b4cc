//! A new leader's read-only first step: finds the store's label, which describes its layout, and the
//! highest [generation](crate::store#generations) in its epoch records. The new generation must take a
//! higher number, so that it writes to another block set than its predecessor (S1).
//!
//! It needs none of the store's memory. `Store::open` uses the result to size that memory and start
//! recovery.
//!
//! The blocks before `MAPS` are, in order: two label copies, an *epoch record* per block set with the
//! number of the generation that uses the set, and the checkpoint records, with a further label copy last.
//! In a store without a fence, only two hosts may lead, and each holds a *seat*.

use super::blocks::{Headers, Root};
use super::layout::{CHECKPOINT_RECORDS, EPOCH_RECORDS, LAST_LABEL, Layout, MAPS};
use super::reader::BlockReader;
use super::seat::{OwnSeat, seat_epoch_block};
use super::seat_steps::{EpochRecordReader, EpochRecords};
use crate::format::ids::BlockNo;
use crate::platform::disk::DiskOutcome;
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Site, Transfer};
use crate::store::rules::{Rules, SLOTS, TURNS};

/// Once its backoff reaches this pause, a leader with a seat steps down if the next attempt fails too.
const LAST_PAUSE: Duration = Duration::from_secs(8);

/// The longest pause before the platform is asked for memory again.
const MEMORY_PAUSE_MAX: Duration = Duration::from_secs(8);

/// One attempt to read the labels, epoch records and checkpoint records.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Opening {
    pub(in crate::store) site: Site,
    pub(in crate::store) headers: Headers,
    reader: BlockReader,
    /// The next block to read.
    next: u64,
    /// One bit for each block that the device cannot read.
    unreadable: u32,
    /// An offline tool has marked at least one label copy as closed. The mark promises that the log is
    /// empty, so no leader may open the store and write to it.
    is_closed: bool,
    pub(in crate::store) layout: Option<Layout>,
    /// The highest generation in a valid epoch record.
    pub(in crate::store) last_generation: Option<u64>,
    /// The newest checkpoint record, only for `has_mirror`. Recovery must not start from it: a predecessor
    /// can commit newer ones until this leader's epoch record is durable (S1).
    checkpoint: Option<Root>,
    seat: Option<OwnSeat>,
    seat_reader: EpochRecordReader,
    /// The epoch records of a store with seats, which are read last.
    pub(in crate::store) seat_records: Option<EpochRecords>,
}

impl Opening {
    pub(in crate::store) fn new(site: &Site, seat: Option<OwnSeat>) -> Self {
        let Site {
            volume,
            first,
            checksum,
            ..
        } = *site;
        Self {
            site: *site,
            headers: Headers {
                volume,
                first,
                checksum,
            },
            reader: BlockReader::default(),
            // A volume with so few reserved blocks has no store, so nothing is read.
            next: if site.blocks < MAPS { MAPS } else { 0 },
            unreadable: 0,
            is_closed: false,
            layout: None,
            last_generation: None,
            checkpoint: None,
            seat,
            seat_reader: EpochRecordReader::default(),
            seat_records: None,
        }
    }

    /// An unreadable block that must not be treated as empty. A label may hide the whole store. An epoch
    /// record may hide a generation, if a checkpoint record of its block set is unreadable too. With
    /// seats, every epoch record is needed (F3).
    pub(in crate::store) fn missing_block(&self) -> Option<BlockNo> {
        if let Some(records) = &self.seat_records {
            let block_set = records.iter().position(|copies| *copies == [None, None])?;
            return Some(self.headers.block(seat_epoch_block(block_set as u64, 0)));
        }

        // The last label copy counts only if an epoch record shows that the volume has a store.
        let missing = if self.layout.is_none() {
            let mut labels = (0..EPOCH_RECORDS).chain(self.last_generation.map(|_| LAST_LABEL));
            labels.find(|&at| self.is_unreadable(at))
        } else {
            let block_sets = (0..TURNS).filter(|&block_set| self.lacks_checkpoint(block_set));
            let mut records = block_sets.map(|block_set| EPOCH_RECORDS + block_set);
            records.find(|&at| self.is_unreadable(at))
        };
        missing.map(|at| self.headers.block(at))
    }

    const fn is_unreadable(&self, at: u64) -> bool {
        self.unreadable >> at & 1 == 1
    }

    /// Whether both copies of a checkpoint record in this block set are unreadable.
    fn lacks_checkpoint(&self, block_set: u64) -> bool {
        // From format 3 on, recovery itself checks for unreadable checkpoint records.
        let Some(layout) = self.layout.filter(|layout| !layout.has_distant_copies()) else {
            return false;
        };
        (0..SLOTS).any(|slot| {
            let copies = layout.checkpoint_copies(block_set * SLOTS + slot);
            copies.into_iter().all(|at| self.is_unreadable(at))
        })
    }

    /// Supplies a fallback layout, so that a store without a usable label can be factory-reset.
    pub(in crate::store) fn assume(&mut self, layout: Layout) {
        let fits = layout.blocks() <= self.site.blocks && !layout.has_seats;
        self.layout = self.layout.or(fits.then_some(layout));
    }

    /// The next attempt, with exponential backoff.
    pub(in crate::store) fn repeat(&self, now: Instant) -> Self {
        let mut next = Self::new(&self.site, self.seat);
        next.reader.pause = self.reader.pause;
        next.reader.back_off(now);
        next
    }

    /// The next attempt after a memory shortage. Such retries cannot stall the disk, so the pause stays
    /// short.
    pub(in crate::store) fn repeat_soon(&self, now: Instant) -> Self {
        let mut next = self.repeat(now);
        next.reader.retry_at = next.reader.retry_at.min(Some(now + MEMORY_PAUSE_MAX));
        next.reader.pause = next.reader.pause.min(Some(MEMORY_PAUSE_MAX));
        next
    }

    /// Whether to step down over an unreadable block, so that the other seat can try. With a fence, the
    /// leader stays: it cannot tell whether others have already tried, and every election moves the
    /// service.
    pub(in crate::store) fn should_step_down(&self) -> bool {
        let has_failed = self.reader.has_failed || self.seat_reader.reader.has_failed;
        self.seat.is_some() && has_failed && self.reader.pause >= Some(LAST_PAUSE)
    }

    pub(in crate::store) fn is_retry(&self) -> bool {
        self.reader.pause.is_some()
    }

    pub(in crate::store) fn is_done(&mut self, now: Instant) -> bool {
        self.reader.wake(now);
        self.seat_reader.reader.wake(now);
        self.next >= MAPS && self.seat_to_read().is_none()
    }

    /// This host's seat, if the seats' epoch records are to be read next.
    fn seat_to_read(&self) -> Option<OwnSeat> {
        let is_due = self.next >= MAPS && self.layout.is_some() && self.seat_records.is_none();
        if is_due { self.seat } else { None }
    }

    /// Where the next read stops. Without a label so far, it skips the checkpoint records to try the last
    /// label copy.
    const fn end(&self) -> u64 {
        if self.next >= EPOCH_RECORDS && self.next < CHECKPOINT_RECORDS && self.layout.is_none() {
            CHECKPOINT_RECORDS
        } else {
            MAPS
        }
    }

    /// Whether the newest checkpoint record lists member devices, which this release does not support.
    pub(in crate::store) fn has_mirror(&self) -> bool {
        self.checkpoint.is_some_and(|checkpoint| checkpoint.has_mirror)
    }

    pub(in crate::store) fn next_deadline(&self) -> Option<Instant> {
        self.reader.retry_at.or(self.seat_reader.reader.retry_at)
    }

    pub(in crate::store) fn poll_disk(&mut self, now: Instant, blocks_max: u64) -> Option<Transfer> {
        if self.seat_to_read().is_some() {
            return self.seat_reader.poll(now, blocks_max);
        }
        self.reader.read(
            now,
            self.next,
            self.end().saturating_sub(self.next).min(blocks_max),
        )
    }

    pub(in crate::store) fn handle_disk(&mut self, now: Instant, outcome: DiskOutcome<'_>) {
        if let Some(seat) = self.seat_to_read() {
            self.seat_records = self.seat_reader.handle(now, outcome, &self.headers, &seat);
            return;
        }

        for (at, bytes) in self.reader.blocks(now, outcome) {
            // A label proves that there are epoch records, and an epoch record that there is a label. An
            // invalid block is then reread, instead of being taken for one that was never written.
            let must_exist = match self.layout {
                Some(_) => at < CHECKPOINT_RECORDS,
                None => at == LAST_LABEL && self.last_generation.is_some(),
            };
            if self
                .reader
                .rereads(bytes, self.headers.is_corrupt(bytes, at, must_exist))
            {
                break;
            }

            self.unreadable |= u32::from(bytes.is_empty()) << at;
            if (at < EPOCH_RECORDS || at == LAST_LABEL)
                && let Some(label) = self.headers.read_any_label(bytes, at)
            {
                let layout = Some(label.layout)
                    .filter(|layout| layout.fits(self.site.blocks))
                    .filter(|layout| layout.has_seats == self.seat.is_some());
                // A tool that crashed may have left only some copies closed. One is enough to stay off: if
                // the open ones were lost later, a tool would take the log for empty, and drop what this
                // leader wrote.
                self.is_closed |= label.is_closed;
                self.layout = if self.is_closed {
                    None
                } else {
                    self.layout.or(layout)
                };
            } else if at < CHECKPOINT_RECORDS {
                self.last_generation = self
                    .last_generation
                    .max(self.headers.read_epoch_record(bytes, at));
            } else {
                let is_newer = |checkpoint: &Root| {
                    self.checkpoint
                        .is_none_or(|old| Rules::ALL.is_newer(checkpoint.name, old.name))
                };
                if let Some(checkpoint) = &self.headers.read_checkpoint(bytes, at)
                    && is_newer(checkpoint)
                {
                    self.checkpoint = Some(*checkpoint);
                }
            }

            self.next = at + 1;
        }

        // Neither of the first two labels is usable, so skip the checkpoint records and try the last copy.
        if self.next == CHECKPOINT_RECORDS && self.layout.is_none() {
            self.next = LAST_LABEL;
        }
    }
}
