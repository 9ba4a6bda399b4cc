//! Detects that a removable disk was swapped under a mounted volume (V9), for both disk adapters.
//!
//! A swap either fails a request or needs an idle disk. After either, a write waits until a *probe* has
//! read the volume's ID again. Each block's header has that ID, so most writes need no probe.
//!
//! An *early* probe runs before core authorizes the write, so the write keeps all of W. Safety rests on
//! [`SwapGuard::probe_before`], which covers a write that was not announced, or that has waited since.

use core::mem::take;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{SUPER_COPIES, names_volume};
use ostrakon_core::{BlockNo, DiskError, Duration, Instant, VolumeId};

use crate::retry::{Effect, Retry};
use crate::sectors::{DiskOp, FailureTracker, PendingRequest};

/// No card is swapped in less time.
const IDLE_TIME_MAX: Duration = Duration::from_millis(20);

/// A disk that misbehaves for less time is not given up, however short W is.
const GLITCH_TIME_MAX: Duration = Duration::from_secs(2);

/// An announced write is expected to begin within this time.
const LEAD_TIME: Duration = Duration::from_millis(10);

/// Blocks that every volume has: both superblocks, and a block of the quorum region.
const ANCHORS: [BlockNo; 3] = [SUPER_COPIES[0], SUPER_COPIES[1], BlockNo(64)];

/// An authorized write fails after this many reads that do not confirm the volume.
pub(crate) const PROBES_MAX: usize = 4 * ANCHORS.len();

/// The disk counts as swapped after this many anchors in a row without the volume's ID, if they span
/// [`GLITCH_TIME_MAX`].
const MISSES_MAX: u8 = 32;

/// The first block of a write, which is saved while a probe uses the disk's only buffer.
pub(crate) type SavedBlock = [u8; BLOCK_BYTES];

pub(crate) struct SwapGuard {
    /// A write that begins before this time needs no probe.
    confirmed_until: Instant,
    /// Set by the first miss or early probe after a confirmation. Bad reads count as a glitch until then.
    glitch_until: Instant,
    write_time_max: Duration,
    /// `None` turns the guard off.
    volume: Option<VolumeId>,
    retry: Retry,
    /// The index of the next probe's anchor. It stays at one that works.
    anchor: u8,
    misses: u8,
    /// The last request was an early probe, and has confirmed the volume.
    pub(crate) is_write_cleared: bool,
    pub(crate) is_swapped: bool,
}

impl SwapGuard {
    pub(crate) const fn new(write_time_max: Duration) -> Self {
        Self {
            confirmed_until: Instant(0),
            glitch_until: Instant::NEVER,
            write_time_max,
            volume: None,
            retry: Retry::NEW,
            anchor: 0,
            misses: 0,
            is_write_cleared: false,
            is_swapped: false,
        }
    }

    pub(crate) fn bind(&mut self, volume: VolumeId, failures: &mut FailureTracker) {
        failures.grace_period = failures.grace_period.max(GLITCH_TIME_MAX);
        failures.has_probes = true;
        *self = Self::new(self.write_time_max);
        self.volume = Some(volume);
    }

    /// The early probe for a write that core is about to authorize, or after a failed request. `None` if none
    /// is needed, or if they have failed for so long that core must learn of it.
    pub(crate) fn early_probe(&mut self, now: Instant) -> Option<PendingRequest> {
        // A slow event loop must not repeat a successful probe forever.
        if take(&mut self.is_write_cleared) || self.volume.is_none() || now + LEAD_TIME < self.confirmed_until
        {
            return None;
        }
        let left = self.glitch_time_left(now);
        let start = now
            + self
                .retry
                .pause_after(DiskError::Failed, Effect::Harmless, left)
                .ok()?;
        let mut probe = self.probe(start + self.write_time_max);
        (probe.not_before, probe.is_early_probe) = (start, true);
        Some(probe)
    }

    /// The read that must confirm the volume before `request` may begin, within the same deadline.
    pub(crate) fn probe_before(
        &self,
        now: impl Fn() -> Instant,
        request: &PendingRequest,
    ) -> Option<PendingRequest> {
        let is_write = matches!(request.action, DiskOp::Write | DiskOp::WriteAndFlush);
        (is_write && self.volume.is_some() && now() >= self.confirmed_until)
            .then(|| self.probe(request.deadline))
    }

    fn probe(&self, deadline: Instant) -> PendingRequest {
        PendingRequest::read_of(ANCHORS[usize::from(self.anchor)], deadline)
    }

    fn glitch_time_left(&mut self, now: Instant) -> Duration {
        self.glitch_until = self.glitch_until.min(now + GLITCH_TIME_MAX);
        self.glitch_until.since(now)
    }

    /// Records the result of a request or a probe.
    pub(crate) fn record(
        &mut self,
        now: impl Fn() -> Instant,
        request: &PendingRequest,
        result: Result<&[u8], DiskError>,
    ) {
        let Some(volume) = &self.volume else { return };
        let is_confirmed = result.is_ok_and(|bytes| match request.action {
            DiskOp::Read => names_volume(bytes, volume),
            DiskOp::Write | DiskOp::WriteAndFlush => true,
            DiskOp::Flush => false,
        });
        self.is_write_cleared = is_confirmed && request.is_early_probe;
        if is_confirmed {
            (self.confirmed_until, self.glitch_until) = (now() + IDLE_TIME_MAX, Instant::NEVER);
            (self.retry, self.misses, self.is_swapped) = (Retry::NEW, 0, false);
        } else if request.action != DiskOp::Flush || result.is_err() {
            self.confirmed_until = Instant(0);
            if let Some(index) = ANCHORS.iter().position(|at| at.0 == request.first_block) {
                self.anchor = ((index + 1) % ANCHORS.len()) as u8;
                self.misses = self.misses.saturating_add(result.is_ok().into());
                self.is_swapped = self.glitch_time_left(now()) == Duration::ZERO && self.misses >= MISSES_MAX;
            }
        }
    }
}
