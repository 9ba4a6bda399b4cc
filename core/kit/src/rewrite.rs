//! Decides whether `BlockingDisk` and `AsyncDisk` may repeat a failed write. `docs/internals/design.md` has the
//! table of safe retries.
//!
//! An *attempt* holds the bus once: for the swap guard's check, if one is due, and then for the write. Any failure
//! makes a check due. With ordered writes, its success shows that the failed write can no longer land.

use core::cell::Cell;

use ostrakon_core::bounds::SECTOR_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{BlockNo, DiskError, Duration, SuperBlock};

use crate::retry::Effect;

/// The driver's failures after which a write is reported. A bad block fails each time.
const FAILED_WRITES_MAX: u8 = 8;

/// The same if they are slow, because heartbeats wait meanwhile.
const SLOW_FAILED_WRITES_MAX: u8 = 2;

/// The most attempts that are slow to fail. They suffice to check each anchor.
const SLOW_ATTEMPTS_MAX: u8 = 4;

/// Longer than a usual transfer of the peer, and shorter than the initialization of a swapped card.
const FIRST_WAIT_MAX: Duration = Duration::from_millis(150);

/// What a check has read, compared with the data of the write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    Same,
    /// Taken for superblocks, both name the same leader, and the disk does not show its clean stop.
    LiveLeader,
    Other,
}

impl Found {
    pub(crate) fn compare(data: &[u8], found: &[u8]) -> Self {
        // The first sector has the checksum of the whole block, and all fields of a superblock.
        if data.get(..SECTOR_BYTES) == found.get(..SECTOR_BYTES) {
            return Self::Same;
        }
        match (SuperBlock::peek_server(data), SuperBlock::peek_server(found)) {
            (Some((leader, _)), Some((named, false))) if named == leader => Self::LiveLeader,
            _ => Self::Other,
        }
    }
}

/// What the attempts of one write have done.
#[derive(Clone, Copy)]
pub(crate) struct Rewrite {
    /// That of the last attempt, if it has failed.
    pub(crate) effect: Effect,
    failed_writes: u8,
    /// The attempts that a [`WaitLimit`] has ended.
    long_waits: u8,
}

impl Rewrite {
    pub(crate) const NEW: Self = Self {
        effect: Effect::Unknown,
        failed_writes: 0,
        long_waits: 0,
    };

    /// The superblock copy that the check must read, if an earlier attempt may have put a clean stop there.
    pub(crate) fn stop_to_check(self, block: u64, data: &[u8]) -> Option<BlockNo> {
        let was_issued = self.failed_writes > 0 || self.long_waits > 0;
        let is_claim = matches!(SuperBlock::peek_server(data), Some((_, false)));
        (was_issued && !is_claim && SUPER_COPIES.contains(&BlockNo(block))).then_some(BlockNo(block))
    }

    /// Decides after the check, whose result is `None` unless it has confirmed the volume. Returns whether the write
    /// follows. Otherwise an earlier attempt has completed it.
    pub(crate) const fn after_volume_check(
        &mut self,
        found: Option<Found>,
        checks_stop: bool,
    ) -> Result<bool, DiskError> {
        match (found, checks_stop) {
            (None, _) => {
                self.effect = Effect::Harmless;
                Err(DiskError::Failed)
            }
            (Some(_), false) | (Some(Found::LiveLeader), true) => Ok(true),
            // Once the stop is visible, the peer may claim without a fence (R9). A write could undo that claim.
            (Some(Found::Same), true) => Ok(false),
            (Some(Found::Other), true) => Err(DiskError::Failed),
        }
    }

    /// The limit for this attempt's write. It grows, so that a driver which is merely slow gets through.
    pub(crate) fn wait_limit(self, may_wait_for_bus: bool) -> WaitLimit {
        WaitLimit {
            wait_max: may_wait_for_bus.then(|| Duration(FIRST_WAIT_MAX.0 << (2 * self.long_waits.min(8)))),
            time_left: Cell::new(Duration::ZERO),
            is_exceeded: Cell::new(false),
        }
    }

    /// Records that the driver has failed the write. `is_ordered` says that it cannot land after the next check.
    pub(crate) fn note_failure(&mut self, wait_limit: &WaitLimit, is_ordered: bool) {
        if wait_limit.is_exceeded.get() {
            // The driver has stopped before a command, so nothing is in flight.
            self.long_waits = self.long_waits.saturating_add(1);
            self.effect = Effect::Harmless;
        } else if is_ordered {
            self.failed_writes += 1;
            self.effect = Effect::Harmless;
        }
    }

    /// Whether another attempt is worthwhile after this many. `is_slow` says that they have used up the retry time.
    pub(crate) const fn has_attempts_left(self, attempts: u8, is_slow: bool) -> bool {
        if is_slow {
            attempts < SLOW_ATTEMPTS_MAX && self.failed_writes < SLOW_FAILED_WRITES_MAX
        } else {
            self.failed_writes < FAILED_WRITES_MAX
        }
    }
}

/// Protects a write whose driver cannot hold the bus from the check on. If the driver asks for the time left after
/// a long wait, the peer may have initialized another card meanwhile, so it gets an error instead.
pub(crate) struct WaitLimit {
    wait_max: Option<Duration>,
    /// The previous answer to the driver.
    time_left: Cell<Duration>,
    is_exceeded: Cell<bool>,
}

impl WaitLimit {
    pub(crate) fn check(&self, time_left: Duration) -> Result<Duration, DiskError> {
        let waited = self.time_left.replace(time_left) - time_left;
        if self.is_exceeded.get() || self.wait_max.is_some_and(|wait_max| waited > wait_max) {
            self.is_exceeded.set(true);
            return Err(DiskError::Failed);
        }
        Ok(time_left)
    }
}
