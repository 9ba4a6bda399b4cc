//! The line that resets the peer. The arbiter and the board share it.

use core::cell::{Cell, RefCell};

use embedded_hal::delay::DelayNs;
use embedded_hal::digital::{InputPin, OutputPin};
use ostrakon_core::{Duration, Instant};

use super::delay_at_least;

/// Long enough to discharge the usual capacitor on a reset input.
const PULSE_US_MIN: u32 = 1_000;

/// A debounced reset input, such as a TC1232 supervisor's, needs up to 20 ms.
const PULSE_US_DEFAULT: u32 = 25_000;

/// The line follows the peer's supply, so it may fall this long before the peer stops.
pub(super) const POWER_DOWN_TIME: Duration = Duration::from_millis(250);

/// A way to reset the other board. Implemented for `&ResetLine` and for any `FnMut() -> bool`.
pub trait ResetPeer {
    /// Returns `true` only once the peer's program has stopped and its outputs are released.
    fn reset_peer(&mut self) -> bool;

    /// Like [`reset_peer`](Self::reset_peer), but keeps the peer in reset until the next `release_peer` or
    /// `reset_peer`. The default only resets it, and the arbiter then repeats that whenever it is back.
    fn hold_peer_in_reset(&mut self) -> bool {
        self.reset_peer()
    }

    /// Whether `hold_peer_in_reset` and `is_peer_in_reset` are implemented. A conversion of shared memory needs both.
    fn can_hold_peer(&self) -> bool {
        false
    }

    /// Lets a peer that is held in reset boot. Returns `false` on failure.
    fn release_peer(&mut self) -> bool {
        true
    }

    /// Whether the peer is held in reset, which a [`PinBoard`](super::PinBoard) reports.
    fn is_peer_in_reset(&self) -> bool {
        false
    }

    /// Reads the line. If it stays low while the peer runs, its wire is cut, and a [`PinBoard`](super::PinBoard)
    /// confirms no fence.
    fn is_line_high(&mut self) -> bool {
        true
    }
}

impl<F: FnMut() -> bool> ResetPeer for F {
    fn reset_peer(&mut self) -> bool {
        self()
    }
}

/// An open-drain pin that is wired to the peer's active-low reset input. It is pulsed for 25 ms, and read
/// back while it is low.
///
/// The line must stay high while this board is in reset or has no power, so give it an external pull-up at the peer's
/// end. A much weaker pull-down at this end makes a cut wire read low.
pub struct ResetLine<P, D> {
    parts: RefCell<(P, D)>,
    pulse_us: u32,
    is_low: Cell<bool>,
}

impl<P: OutputPin + InputPin, D: DelayNs> ResetLine<P, D> {
    /// `pin` must be released (high), and must not have been low while it was configured.
    pub const fn new(pin: P, delay: D) -> Self {
        Self {
            parts: RefCell::new((pin, delay)),
            pulse_us: PULSE_US_DEFAULT,
            is_low: Cell::new(false),
        }
    }

    /// Sets the pulse length that the peer's reset input needs. The read-back cannot detect that the peer
    /// has ignored a short pulse. Values below 1 ms select the default of 25 ms.
    #[must_use]
    pub fn with_pulse_us(mut self, pulse_us: u32) -> Self {
        self.pulse_us = if pulse_us < PULSE_US_MIN {
            PULSE_US_DEFAULT
        } else {
            pulse_us
        };
        self
    }
}

impl<P: OutputPin + InputPin, D: DelayNs> ResetPeer for &ResetLine<P, D> {
    fn reset_peer(&mut self) -> bool {
        let was_low = self.hold_peer_in_reset();
        self.release_peer() && was_low
    }

    fn hold_peer_in_reset(&mut self) -> bool {
        let Ok(mut parts) = self.parts.try_borrow_mut() else {
            return false;
        };
        let (pin, delay) = &mut *parts;

        let is_driven = pin.set_low().is_ok();
        self.is_low.set(true);
        delay_at_least(delay, self.pulse_us);
        pin.is_low().unwrap_or(false) && is_driven
    }

    fn can_hold_peer(&self) -> bool {
        true
    }

    fn release_peer(&mut self) -> bool {
        let is_released = self
            .parts
            .try_borrow_mut()
            .is_ok_and(|mut parts| parts.0.set_high().is_ok());
        self.is_low.set(self.is_low.get() && !is_released);
        is_released
    }

    fn is_peer_in_reset(&self) -> bool {
        self.is_low.get()
    }

    fn is_line_high(&mut self) -> bool {
        self.parts
            .try_borrow_mut()
            .is_ok_and(|mut parts| parts.0.is_high().unwrap_or(false))
    }
}

/// Tells a cut reset wire from a peer that is off or in reset. Both read low, but only one leaves the peer running.
#[doc(hidden)]
#[derive(Clone, Copy)]
pub struct LineMonitor {
    /// `NEVER` while the line is high.
    low_since: Instant,
    peer_alive_at: Instant,
    /// When a faulty line last went high. Its contact may be loose, so a low level counts again only once the peer
    /// has been seen alive since.
    recovered_at: Instant,
    /// The peer's heartbeat wire was high when it was last read.
    is_wire_high: bool,
}

impl LineMonitor {
    /// A monitor that has seen nothing.
    pub const NEW: Self = Self {
        low_since: Instant::NEVER,
        peer_alive_at: Instant(0),
        recovered_at: Instant(0),
        is_wire_high: false,
    };

    /// Records that the peer was running at this time.
    pub fn note_peer_alive(&mut self, at: Instant) {
        self.peer_alive_at = self.peer_alive_at.max(at);
    }

    /// Records the level of the peer's heartbeat wire, which only a running board drives high.
    pub(super) fn note_wire(&mut self, now: Instant, is_high: bool) {
        self.is_wire_high = is_high;
        if is_high {
            self.note_peer_alive(now);
        }
    }

    /// Reads the line, and returns whether a reset pulse would prove a fence now. Unlike a fault, a peer that
    /// is still powering down only delays that.
    pub fn allows_fence(&mut self, now: Instant, line: &mut impl ResetPeer) -> bool {
        self.sample(now, line) && (self.low_since == Instant::NEVER || !self.is_wire_high)
    }

    /// Reads the line, and returns whether it seems intact.
    pub fn sample(&mut self, now: Instant, line: &mut impl ResetPeer) -> bool {
        let was_low_beside_live_peer = self.peer_alive_at > self.low_since + POWER_DOWN_TIME;

        if line.is_line_high() {
            if was_low_beside_live_peer {
                self.recovered_at = now;
            }
            self.low_since = Instant::NEVER;
            return true;
        }

        self.low_since = self.low_since.min(now);
        !was_low_beside_live_peer && self.peer_alive_at >= self.recovered_at
    }
}
