//! Monitors whether the serial link is up, down or looped back. `Link` reports the result to the board.
//!
//! An idle link sends *probes*: empty data frames for a nonexistent connection. A peer of any release
//! responds with a reset, which shows that both directions work.

use ostrakon_core::{Duration, Instant};

use super::frame::{EncodedFrame, Frame, FrameKind, Role};
use crate::LinkState;

/// Longer than a connection's keep-alive interval, so a connected link sends no probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(600);
/// The link is down after this many intervals without a response. Together they exceed the default
/// `write_time_max` (4 s), for which the peer may block on its disk.
const INTERVALS_MAX: u8 = 7;

pub(super) struct LinkMonitor {
    /// The connection number used in probes.
    number: u32,
    pub(super) probe_at: Instant,
    probe_pending: bool,
    /// Intervals since the last response. A local stall of any length counts as one.
    missed_intervals: u8,
    /// The line counts as echoing until this time.
    echoes_until: Instant,
    pub(super) state: Option<LinkState>,
}

impl LinkMonitor {
    pub(super) const NEW: Self = Self {
        number: 1 << 31,
        probe_at: Instant(0),
        probe_pending: false,
        missed_intervals: 0,
        echoes_until: Instant(0),
        state: None,
    };

    /// Picks a probe number far from the real connection numbers, which count up from `first`.
    pub(super) const fn restart(&mut self, first: u32) {
        self.number = first ^ 1 << 31;
    }

    /// Whether the frame is one of our probes or a response to one.
    pub(super) const fn matches_probe(&self, frame: &Frame<'_>) -> bool {
        frame.number == self.number
    }

    pub(super) fn record_response(&mut self, now: Instant) {
        self.missed_intervals = 0;
        self.probe_at = now + PROBE_INTERVAL;
        if now >= self.echoes_until {
            self.state = Some(LinkState::Up);
        }
    }

    pub(super) fn record_echo(&mut self, now: Instant) {
        self.echoes_until = now + PROBE_INTERVAL.times(INTERVALS_MAX.into());
        self.state = Some(LinkState::Echoes);
    }

    /// If an interval has elapsed, counts it and schedules a probe. Call this after reading the input.
    pub(super) fn poll(&mut self, now: Instant) {
        if now < self.probe_at {
            return;
        }

        self.probe_pending = true;
        self.probe_at = now + PROBE_INTERVAL;
        self.missed_intervals = self.missed_intervals.saturating_add(1);
        if self.missed_intervals >= INTERVALS_MAX && now >= self.echoes_until {
            self.state = Some(LinkState::Down);
        }
    }

    pub(super) fn next_frame(&mut self) -> Option<EncodedFrame> {
        if !core::mem::take(&mut self.probe_pending) {
            return None;
        }

        let probe = Frame {
            kind: FrameKind::Data,
            from: Role::Client,
            number: self.number,
            position: 0,
            received: 0,
            payload: &[],
        };
        Some(probe.encode())
    }
}
