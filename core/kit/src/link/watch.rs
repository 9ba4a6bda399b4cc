//! Monitors whether the serial link is up, down or looped back. `Link` reports the result to the board.
//!
//! An idle link sends *probes*: empty data frames for a nonexistent connection. A peer of any release
//! responds with a reset, which shows that both directions work.

use ostrakon_core::{Duration, Instant};

use super::frame::{Frame, Kind, Role, Wire};
use crate::LinkState;

/// Longer than a connection's keep-alive interval, so a connected link sends no probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(600);
/// The link is down after this many intervals without a response. Together they exceed the default
/// `write_time_max` (4 s), for which the peer may block on its disk.
const INTERVALS_MAX: u8 = 7;

pub(super) struct Watch {
    /// The connection number used in probes.
    number: u32,
    pub(super) probe_at: Instant,
    owes_probe: bool,
    /// Intervals since the last response. A local stall of any length counts as one.
    unanswered: u8,
    /// The line counts as echoing until this time.
    echoes_until: Instant,
    pub(super) state: Option<LinkState>,
}

impl Watch {
    pub(super) const NEW: Self = Self {
        number: 1 << 31,
        probe_at: Instant(0),
        owes_probe: false,
        unanswered: 0,
        echoes_until: Instant(0),
        state: None,
    };

    /// Picks a probe number far from the real connection numbers, which count up from `first`.
    pub(super) const fn restart(&mut self, first: u32) {
        self.number = first ^ 1 << 31;
    }

    /// Whether the frame is one of our probes or a response to one.
    pub(super) const fn owns(&self, frame: &Frame<'_>) -> bool {
        frame.number == self.number
    }

    pub(super) fn note_answer(&mut self, now: Instant) {
        (self.unanswered, self.probe_at) = (0, now + PROBE_INTERVAL);
        if now >= self.echoes_until {
            self.state = Some(LinkState::Up);
        }
    }

    pub(super) fn note_echo(&mut self, now: Instant) {
        self.echoes_until = now + PROBE_INTERVAL.times(INTERVALS_MAX.into());
        self.state = Some(LinkState::Echoes);
    }

    /// If an interval has elapsed, counts it and schedules a probe. Call this after reading the input.
    pub(super) fn poll(&mut self, now: Instant) {
        if now < self.probe_at {
            return;
        }
        (self.owes_probe, self.probe_at) = (true, now + PROBE_INTERVAL);
        self.unanswered = self.unanswered.saturating_add(1);
        if self.unanswered >= INTERVALS_MAX && now >= self.echoes_until {
            self.state = Some(LinkState::Down);
        }
    }

    pub(super) fn next_frame(&mut self) -> Option<Wire> {
        let probe = Frame {
            kind: Kind::Data,
            from: Role::Client,
            number: self.number,
            position: 0,
            received: 0,
            payload: &[],
        };
        core::mem::take(&mut self.owes_probe).then(|| probe.encode())
    }
}
