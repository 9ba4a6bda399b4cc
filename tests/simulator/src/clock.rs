//! A host's clock. It has its own rate, starts at any time, and may jump forward.

use ostrakon_core::{Duration, Instant};

use super::dice::MILLION;

/// Virtual time of the world in microseconds. No host knows it.
pub type Time = u64;

/// The time of an event, and its order among those of the same time.
pub type Turn = (Time, u64);

/// A host's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    true_base: Time,
    local_base: u64,
    /// How many parts per million this clock is fast. Negative if it is slow.
    drift_ppm: i64,
}

impl Clock {
    /// A clock that shows `local` at `now`.
    pub const fn new(now: Time, local: u64, drift_ppm: i64) -> Self {
        Self {
            true_base: now,
            local_base: local,
            drift_ppm,
        }
    }

    /// The time that this clock shows at `now`.
    pub fn local(&self, now: Time) -> Instant {
        // A run ends long before this product overflows.
        Instant(self.local_base + (now - self.true_base) * self.rate() / MILLION)
    }

    /// The first moment from `now` on at which this clock shows at least `deadline`. `u64::MAX`
    /// means "never".
    pub fn when(&self, now: Time, deadline: Instant) -> Time {
        let ahead = deadline.0.saturating_sub(self.local_base);
        let at = self.true_base.saturating_add(self.gone(ahead));
        at.max(now)
    }

    /// How much virtual time passes while this clock counts `span`.
    pub fn true_span(&self, span: Duration) -> Time {
        self.gone(span.0)
    }

    /// Ticks in a million microseconds.
    const fn rate(&self) -> u64 {
        MILLION.saturating_add_signed(self.drift_ppm)
    }

    /// Microseconds until this many ticks have passed. `u64::MAX` means "never".
    fn gone(&self, ticks: u64) -> Time {
        match ticks.checked_mul(MILLION) {
            Some(product) => product.div_ceil(self.rate()),
            None => {
                let gone = (u128::from(ticks) * u128::from(MILLION)).div_ceil(u128::from(self.rate()));
                u64::try_from(gone).unwrap_or(u64::MAX)
            }
        }
    }

    /// Makes the clock jump forward.
    pub fn jump(&mut self, now: Time, by: u64) {
        *self = Self {
            true_base: now,
            local_base: self.local(now).0 + by,
            drift_ppm: self.drift_ppm,
        };
    }
}
