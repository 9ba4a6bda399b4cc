//! The line that resets the peer. The arbiter and the board share it.

use core::cell::RefCell;

use embedded_hal::delay::DelayNs;
use embedded_hal::digital::{InputPin, OutputPin};

/// Long enough to discharge the usual capacitor on a reset input.
const PULSE_US_MIN: u32 = 1_000;

/// A way to reset the other board. Implemented for `&ResetLine` and for any `FnMut() -> bool`.
pub trait ResetPeer {
    /// Returns `true` only once the peer's program has stopped and its outputs are released.
    fn reset_peer(&mut self) -> bool;
}

impl<F: FnMut() -> bool> ResetPeer for F {
    fn reset_peer(&mut self) -> bool {
        self()
    }
}

/// An open-drain pin that is wired to the peer's active-low reset input. It is pulsed for 1 ms, and read
/// back while it is low.
///
/// The line must stay high while this board is in reset or has no power, so give it an external pull-up.
pub struct ResetLine<P, D> {
    parts: RefCell<(P, D)>,
    pulse_us: u32,
}

impl<P: OutputPin + InputPin, D: DelayNs> ResetLine<P, D> {
    /// `pin` must be released (high).
    pub const fn new(pin: P, delay: D) -> Self {
        Self {
            parts: RefCell::new((pin, delay)),
            pulse_us: PULSE_US_MIN,
        }
    }

    /// Lengthens the pulse beyond 1 ms, for a debounced reset input. The read-back cannot detect that the
    /// peer has ignored a short pulse.
    #[must_use]
    pub fn with_pulse_us(mut self, pulse_us: u32) -> Self {
        self.pulse_us = pulse_us.max(PULSE_US_MIN);
        self
    }
}

impl<P: OutputPin + InputPin, D: DelayNs> ResetPeer for &ResetLine<P, D> {
    fn reset_peer(&mut self) -> bool {
        let Ok(mut parts) = self.parts.try_borrow_mut() else {
            return false;
        };
        let (pin, delay) = &mut *parts;
        let is_driven = pin.set_low().is_ok();
        delay.delay_us(self.pulse_us);
        let was_low = pin.is_low().unwrap_or(false);
        pin.set_high().is_ok() && is_driven && was_low
    }
}
