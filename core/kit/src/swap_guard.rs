//! Keeps a write from landing on another disk, after a removable one was swapped under a mounted volume (V9).
//! Both disk adapters use this.
//!
//! Each block's header has the volume's ID, so an ordinary read *confirms* the volume. A swap either fails a
//! request or needs an idle disk, so both end the confirmation. A write then waits until a *volume check* has read
//! the ID again, from one of the [`ANCHORS`]. There are two kinds of check:
//!
//! - An *early* check runs when core announces a write. The write's deadline (`write_time_max`) starts only
//!   afterwards, so the check takes none of that time.
//! - A *late* check precedes a write that was not announced, or whose confirmation has expired since. Safety
//!   rests on this kind alone, so the adapter decides on it while it holds the bus for the write. It runs within the
//!   write's deadline, and overwrites the start of its data, which the adapter must save. So it reads only one
//!   sector, unless the node verifies data.
//!
//! On a store node, early checks also hold core back during a *glitch*: a short time in which the disk fails
//! or returns wrong data. Core rereads an invalid block 16 times without a pause, and then takes it for
//! corrupt. So some repeated reads are verified here, and after a bad one, nothing else is read until a check
//! has returned an intact block. See [`DataCheck`].
//!
//! A worn-out card may confirm writes and drop them, so a store node also reads a write back now and then.

use core::mem::{replace, take};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{SUPER_COPIES, intact_header, names_volume};
use ostrakon_core::platform::checksum;
use ostrakon_core::{BlockNo, DiskError, Duration, Instant, VolumeId};

use crate::Error;
use crate::open::ELECTOR_VOLUME_BLOCKS;
use crate::retry::{Effect, Retry};
use crate::rewrite::Found;
use crate::sectors::{FailureTracker, GLITCH_TIME_MAX, PendingRequest};

/// No card is swapped in less time.
const IDLE_TIME_MAX: Duration = Duration::from_millis(20);

/// An announced write is expected to begin within this time.
const LEAD_TIME: Duration = Duration::from_millis(10);

/// Blocks that every volume has: both superblocks, and a block of the quorum region.
const ANCHORS: [BlockNo; 3] = [SUPER_COPIES[0], SUPER_COPIES[1], BlockNo(64)];

/// The disk counts as swapped after this many anchors in a row without the volume's ID, if they span
/// [`GLITCH_TIME_MAX`].
const MISSES_MAX: u8 = 32;

/// One in this many repeated reads is verified. Most repetitions are polls of a valid block.
const VERIFY_INTERVAL: u8 = 8;

/// The least time between two read-backs that find their write.
const READ_BACK_INTERVAL: Duration = Duration::from_secs(10);

/// The disk is reported after this many writes in a row were not found. A single read may be wrong.
const DROPPED_WRITES_MAX: u8 = 2;

/// Which reads have their checksum verified.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DataCheck {
    /// None. Only a store node leaves this state.
    Off,
    /// One in [`VERIFY_INTERVAL`] of those that repeat the previous read.
    Sampled,
    /// All, because the last verified read was corrupt. Only an intact block ends this state.
    Suspect,
}

pub(crate) struct SwapGuard {
    /// The mounted volume. `None` turns the guard off.
    volume: Option<VolumeId>,
    /// The time limit of an early check.
    write_time_max: Duration,
    /// Early checks hold core's requests back for this long. A `Duration` would not fit the C kit's memory.
    retry_time_us: u32,

    /// A write that begins before this time needs no check. Zero after a request that has failed to confirm.
    confirmed_until: Instant,
    /// The last request was an early check, and has confirmed the volume. Its write may follow.
    pub(crate) is_write_cleared: bool,

    /// The time of the first miss or early check since the last confirmation, or `NEVER`.
    glitch_since: Instant,
    /// Paces the early checks since the last confirmation.
    retry: Retry,
    /// The index of the next check's anchor. It stays at one that works.
    anchor: u8,
    /// The anchors that were read since the last confirmation, and have not confirmed the volume.
    misses: u8,
    /// There were so many misses, for so long, that the adapter reports the disk as lost.
    pub(crate) is_swapped: bool,

    data_check: DataCheck,
    /// The low 32 bits of the block number at which the last read began, to recognize a repeated read.
    last_read: u32,
    /// Counts the reads that began at the same block as their predecessor.
    repeats: u8,

    /// The first write from this time on is read back.
    reads_back_at: Instant,
    /// The read-backs in a row that have not found their write.
    dropped_writes: u8,
}

impl SwapGuard {
    pub(crate) const fn new(write_time_max: Duration) -> Self {
        Self {
            volume: None,
            write_time_max,
            retry_time_us: GLITCH_TIME_MAX.0 as u32,
            confirmed_until: Instant(0),
            is_write_cleared: false,
            glitch_since: Instant::NEVER,
            retry: Retry::NEW,
            anchor: 0,
            misses: 0,
            is_swapped: false,
            data_check: DataCheck::Off,
            last_read: 0,
            repeats: 0,
            reads_back_at: Instant(0),
            dropped_writes: 0,
        }
    }

    /// Resets the guard, and turns it on for this volume.
    pub(crate) fn bind(&mut self, volume: VolumeId) {
        *self = Self::new(self.write_time_max);
        self.volume = Some(volume);
    }

    pub(crate) const fn is_bound(&self) -> bool {
        self.volume.is_some()
    }

    /// Makes early checks wait out glitches of up to this time, and starts to verify data.
    pub(crate) fn set_retry_time(&mut self, time_max: Duration, failures: &mut FailureTracker) {
        failures.has_volume_checks = true;
        self.retry_time_us = time_max.min(GLITCH_TIME_MAX).0 as u32;
        if self.data_check == DataCheck::Off {
            self.data_check = DataCheck::Sampled;
        }
    }

    /// The test of the feature lets the compiler drop the verification from firmware without a store.
    const fn verifies_data(&self) -> bool {
        cfg!(feature = "kv") && !matches!(self.data_check, DataCheck::Off)
    }

    /// The early check for a write that core is about to authorize, or after a failed request. `None` if none
    /// is needed, or if they have failed for so long that core must learn of it.
    pub(crate) fn early_volume_check(&mut self, now: Instant) -> Option<PendingRequest> {
        // A slow event loop must not repeat a successful check forever.
        if take(&mut self.is_write_cleared) {
            return None;
        }
        if self.volume.is_none() || now + LEAD_TIME < self.confirmed_until {
            return None;
        }

        // Successive checks are paced like the retries of a failed read, and end with the retry time.
        let time_left = Duration(self.retry_time_us.into()) - self.glitch_time(now);
        let pause = self
            .retry
            .pause_after(DiskError::Failed, Effect::Harmless, time_left);
        let start = now + pause.ok()?;

        let mut volume_check = PendingRequest::read_of(self.anchor(), start + self.write_time_max);
        volume_check.not_before = start;
        volume_check.is_early_volume_check = true;
        Some(volume_check)
    }

    /// The early check that must follow a request, because reads may be returning wrong data.
    pub(crate) fn data_volume_check(&mut self, now: Instant) -> Option<PendingRequest> {
        if cfg!(feature = "kv") && self.data_check == DataCheck::Suspect {
            self.early_volume_check(now)
        } else {
            None
        }
    }

    /// The late check that must confirm the volume before the write `request` may begin, within the same deadline.
    /// It reads `block`, or else an anchor.
    pub(crate) fn volume_check_before(
        &self,
        now: impl Fn() -> Instant,
        request: &PendingRequest,
        block: Option<BlockNo>,
        sector_bytes: u32,
    ) -> Option<PendingRequest> {
        if self.volume.is_none() || now() < self.confirmed_until {
            return None;
        }

        let mut volume_check = PendingRequest::read_of(block.unwrap_or(self.anchor()), request.deadline);
        // The ID is in the first sector, but the checksum covers the whole block.
        if !self.verifies_data() {
            volume_check.shorten_to(sector_bytes);
        }
        Some(volume_check)
    }

    const fn anchor(&self) -> BlockNo {
        ANCHORS[self.anchor as usize]
    }

    /// The read of the first sector that the write `request` has just written, if one is due.
    pub(crate) fn read_back(
        &self,
        now: impl Fn() -> Instant,
        request: &PendingRequest,
        sector_bytes: u32,
    ) -> Option<PendingRequest> {
        // The peer may overwrite the election's blocks.
        let is_data = request.is_write() && request.first_block >= ELECTOR_VOLUME_BLOCKS;
        if !self.verifies_data() || !is_data || now() < self.reads_back_at {
            return None;
        }

        let mut volume_check = PendingRequest::read_of(BlockNo(request.first_block), request.deadline);
        volume_check.shorten_to(sector_bytes);
        Some(volume_check)
    }

    /// Takes the result of a read-back. After a write that was not found, the next one is read back too.
    pub(crate) fn record_read_back(&mut self, now: Instant, found: Result<Found, DiskError>) {
        let is_dropped = found.is_ok_and(|found| found != Found::Same);
        self.dropped_writes = if is_dropped {
            self.dropped_writes.saturating_add(1)
        } else {
            0
        };
        if !is_dropped || self.dropped_writes >= DROPPED_WRITES_MAX {
            self.reads_back_at = now + READ_BACK_INTERVAL;
        }
    }

    /// See [`Disk::take_warning`](crate::Disk::take_warning).
    pub(crate) const fn take_warning(&mut self) -> Option<Error> {
        #[cfg(feature = "kv")]
        if self.dropped_writes >= DROPPED_WRITES_MAX {
            self.dropped_writes = 0;
            return Some(Error::WritesDropped);
        }
        None
    }

    /// How long the volume has been in doubt. The first call after a confirmation starts that time.
    fn glitch_time(&mut self, now: Instant) -> Duration {
        // Without a glitch, `glitch_since` is `NEVER`, which is later than any `now`.
        self.glitch_since = self.glitch_since.min(now);
        now.since(self.glitch_since)
    }

    /// Records the result of a read or a check. Returns whether it confirms the volume.
    pub(crate) fn record_read(
        &mut self,
        now: impl Fn() -> Instant,
        request: &PendingRequest,
        result: Result<&[u8], DiskError>,
    ) -> bool {
        let Some(volume) = self.volume else { return false };

        let is_confirmed = result
            .is_ok_and(|bytes| self.seems_intact(request.first_block, bytes) && names_volume(bytes, &volume));
        self.is_write_cleared = is_confirmed && request.is_early_volume_check;
        if is_confirmed {
            self.confirm(now());
        } else {
            self.confirmed_until = Instant(0);
            if let Some(anchor) = ANCHORS.iter().position(|at| at.0 == request.first_block) {
                self.record_bad_anchor(now(), anchor, result.is_ok());
            }
        }
        is_confirmed
    }

    /// Records a write that has succeeded. It began while the volume was confirmed, and a swap would have failed it.
    /// Its flush confirms nothing, because the card may be swapped while that waits for the bus.
    pub(crate) fn record_write(&mut self, now: impl Fn() -> Instant) {
        self.is_write_cleared = false;
        if self.is_bound() {
            self.confirm(now());
        }
    }

    /// Records that a request of any kind has failed.
    pub(crate) const fn record_failure(&mut self) {
        self.is_write_cleared = false;
        self.confirmed_until = Instant(0);
    }

    /// Lets writes pass without a check, and ends any glitch.
    fn confirm(&mut self, now: Instant) {
        self.confirmed_until = now + IDLE_TIME_MAX;
        self.glitch_since = Instant::NEVER;
        self.retry = Retry::NEW;
        self.misses = 0;
        self.is_swapped = false;
    }

    /// The anchor with this index has not confirmed the volume. It may be a bad block, so the next check
    /// reads another one. A failed request is no miss, because it shows nothing of the disk's content.
    fn record_bad_anchor(&mut self, now: Instant, anchor: usize, was_read: bool) {
        self.anchor = ((anchor + 1) % ANCHORS.len()) as u8;
        self.misses = self.misses.saturating_add(was_read.into());
        self.is_swapped = self.glitch_time(now) >= GLITCH_TIME_MAX && self.misses >= MISSES_MAX;
    }

    /// Whether these bytes, which a read has returned, give no reason to doubt the disk's data.
    fn seems_intact(&mut self, first_block: u64, bytes: &[u8]) -> bool {
        // A read-back is too short for a checksum.
        let Some(block) = bytes.get(..BLOCK_BYTES).filter(|_| self.verifies_data()) else {
            return true;
        };

        let is_repeat = replace(&mut self.last_read, first_block as u32) == first_block as u32;
        self.repeats = self.repeats.wrapping_add(is_repeat.into());
        let is_sample = is_repeat && self.repeats.is_multiple_of(VERIFY_INTERVAL);
        if self.data_check == DataCheck::Sampled && !is_sample {
            return true;
        }

        let is_intact = intact_header(block, BlockNo(first_block), checksum::compact).is_some();
        self.data_check = if is_intact {
            DataCheck::Sampled
        } else {
            DataCheck::Suspect
        };
        is_intact
    }
}
