//! Detects that a removable disk was swapped under a mounted volume (V9), for both disk adapters.
//!
//! A swap either fails a request or needs an idle disk. After either, a write waits until a *probe* has
//! read the volume's ID again. Each block's header has that ID, so most writes need no probe.
//!
//! An *early* probe runs before core authorizes the write, so the write keeps all of W. Safety rests on
//! [`SwapGuard::probe_before`]: a write that was not announced, or that has waited since, gets a *late* probe
//! first. That probe overwrites the start of the write's data, which the adapter must save. So it reads only one
//! sector, unless the node verifies data.
//!
//! On a store node, early probes also hold core back during a glitch. Core rereads an invalid block 16 times without a pause,
//! and then takes it for corrupt. So some repeated reads are verified here, and after a bad one, nothing else
//! is read until a probe has returned an intact block.

use core::mem::{replace, take};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{SUPER_COPIES, intact_header, names_volume};
use ostrakon_core::platform::checksum;
use ostrakon_core::{BlockNo, DiskError, Duration, Instant, VolumeId};

use crate::retry::{Effect, Retry};
use crate::sectors::{DiskOp, FailureTracker, GLITCH_TIME_MAX, PendingRequest};

/// No card is swapped in less time.
const IDLE_TIME_MAX: Duration = Duration::from_millis(20);

/// An announced write is expected to begin within this time.
const LEAD_TIME: Duration = Duration::from_millis(10);

/// Blocks that every volume has: both superblocks, and a block of the quorum region.
const ANCHORS: [BlockNo; 3] = [SUPER_COPIES[0], SUPER_COPIES[1], BlockNo(64)];

/// An authorized write fails after this many reads that do not confirm the volume.
pub(crate) const PROBES_MAX: usize = 4 * ANCHORS.len();

/// The disk counts as swapped after this many anchors in a row without the volume's ID, if they span
/// [`GLITCH_TIME_MAX`].
const MISSES_MAX: u8 = 32;

/// One in this many repeated reads is verified. Most repetitions are polls of a valid block.
const VERIFY_INTERVAL: u8 = 8;

pub(crate) struct SwapGuard {
    /// A write that begins before this time needs no probe. Zero after a request that has failed to confirm.
    confirmed_until: Instant,
    /// Set by the first miss or early probe after a confirmation.
    glitch_since: Instant,
    /// Early probes hold core's requests back for this long. A `Duration` would not fit the C kit's memory.
    retry_time_us: u32,
    write_time_max: Duration,
    /// `None` turns the guard off.
    volume: Option<VolumeId>,
    retry: Retry,
    /// The index of the next probe's anchor. It stays at one that works.
    anchor: u8,
    misses: u8,
    /// The low bits of the last read's first block.
    last_read: u32,
    /// Counts the reads that began at the same block as their predecessor.
    repeats: u8,
    /// A verified read was corrupt, so only an intact block confirms the volume.
    suspects_data: bool,
    /// Some repeated reads are verified.
    verifies_data: bool,
    /// The last request was an early probe, and has confirmed the volume.
    pub(crate) is_write_cleared: bool,
    pub(crate) is_swapped: bool,
}

impl SwapGuard {
    pub(crate) const fn new(write_time_max: Duration) -> Self {
        Self {
            confirmed_until: Instant(0),
            glitch_since: Instant::NEVER,
            retry_time_us: GLITCH_TIME_MAX.0 as u32,
            write_time_max,
            volume: None,
            retry: Retry::NEW,
            anchor: 0,
            misses: 0,
            last_read: 0,
            repeats: 0,
            suspects_data: false,
            verifies_data: false,
            is_write_cleared: false,
            is_swapped: false,
        }
    }

    pub(crate) fn bind(&mut self, volume: VolumeId) {
        *self = Self::new(self.write_time_max);
        self.volume = Some(volume);
    }

    /// Makes early probes wait out glitches of up to this time.
    pub(crate) fn set_retry_time(&mut self, time_max: Duration, failures: &mut FailureTracker) {
        failures.has_probes = true;
        self.verifies_data = true;
        self.retry_time_us = time_max.min(GLITCH_TIME_MAX).0 as u32;
    }

    /// The early probe for a write that core is about to authorize, or after a failed request. `None` if none
    /// is needed, or if they have failed for so long that core must learn of it.
    pub(crate) fn early_probe(&mut self, now: Instant) -> Option<PendingRequest> {
        // A slow event loop must not repeat a successful probe forever.
        if take(&mut self.is_write_cleared) || self.volume.is_none() || now + LEAD_TIME < self.confirmed_until
        {
            return None;
        }

        let left = Duration(self.retry_time_us.into()) - self.glitch_time(now);
        let start = now
            + self
                .retry
                .pause_after(DiskError::Failed, Effect::Harmless, left)
                .ok()?;

        let mut probe = self.probe(start + self.write_time_max);
        probe.not_before = start;
        probe.is_early_probe = true;
        Some(probe)
    }

    /// The early probe that must follow a request, because reads may be returning wrong data.
    pub(crate) fn data_probe(&mut self, now: Instant) -> Option<PendingRequest> {
        (cfg!(feature = "kv") && self.suspects_data).then(|| self.early_probe(now))?
    }

    /// The late probe that must confirm the volume before `request` may begin, within the same deadline.
    pub(crate) fn probe_before(
        &self,
        now: impl Fn() -> Instant,
        request: &PendingRequest,
        sector_bytes: u32,
    ) -> Option<PendingRequest> {
        let is_write = matches!(request.action, DiskOp::Write | DiskOp::WriteAndFlush);
        if !is_write || self.volume.is_none() || now() < self.confirmed_until {
            return None;
        }

        let mut probe = self.probe(request.deadline);
        if !(cfg!(feature = "kv") && self.verifies_data) {
            probe.shorten_to(sector_bytes);
        }
        Some(probe)
    }

    fn probe(&self, deadline: Instant) -> PendingRequest {
        PendingRequest::read_of(ANCHORS[usize::from(self.anchor)], deadline)
    }

    fn glitch_time(&mut self, now: Instant) -> Duration {
        self.glitch_since = self.glitch_since.min(now);
        now.since(self.glitch_since)
    }

    /// Whether these bytes, which a read has returned, give no reason to doubt the disk's data.
    fn seems_intact(&mut self, first_block: u64, bytes: &[u8]) -> bool {
        if !(cfg!(feature = "kv") && self.verifies_data) {
            return true;
        }

        let is_repeat = replace(&mut self.last_read, first_block as u32) == first_block as u32;
        self.repeats = self.repeats.wrapping_add(is_repeat.into());
        if self.suspects_data || (is_repeat && self.repeats.is_multiple_of(VERIFY_INTERVAL)) {
            let block = bytes.get(..BLOCK_BYTES).unwrap_or_default();
            self.suspects_data = intact_header(block, BlockNo(first_block), checksum::compact).is_none();
        }
        !self.suspects_data
    }

    /// Records the result of a request or a probe.
    pub(crate) fn record(
        &mut self,
        now: impl Fn() -> Instant,
        request: &PendingRequest,
        result: Result<&[u8], DiskError>,
    ) {
        let Some(volume) = self.volume else { return };
        let is_confirmed = result.is_ok_and(|bytes| match request.action {
            DiskOp::Read => self.seems_intact(request.first_block, bytes) && names_volume(bytes, &volume),
            DiskOp::Write | DiskOp::WriteAndFlush => true,
            DiskOp::Flush => false,
        });
        self.is_write_cleared = is_confirmed && request.is_early_probe;

        if is_confirmed {
            self.confirmed_until = now() + IDLE_TIME_MAX;
            self.glitch_since = Instant::NEVER;
            self.retry = Retry::NEW;
            self.misses = 0;
            self.is_swapped = false;
        } else if request.action != DiskOp::Flush || result.is_err() {
            self.confirmed_until = Instant(0);
            if let Some(index) = ANCHORS.iter().position(|at| at.0 == request.first_block) {
                self.anchor = ((index + 1) % ANCHORS.len()) as u8;
                self.misses = self.misses.saturating_add(result.is_ok().into());
                self.is_swapped = self.glitch_time(now()) >= GLITCH_TIME_MAX && self.misses >= MISSES_MAX;
            }
        }
    }
}
