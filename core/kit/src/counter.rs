//! Extends a wrapping hardware counter to the 64-bit monotonic microsecond clock that the kit passes to
//! core for timeouts and leases.

use core::cell::Cell;

use ostrakon_core::{Duration, Instant};

use crate::{Clock, Error};

const BITS_MIN: u32 = 16;
/// Minimum counter frequency. At this rate, core's shortest intervals still span a few ticks.
const HZ_MIN: u32 = 100;

/// A [`Clock`] backed by a counter that counts up, wraps to zero and keeps running during sleep.
///
/// The kit reads the counter at least four times per wrap period. An advance of between half a period and
/// a full one is indistinguishable from a backward step. The clock then fails permanently: the board
/// steps down, no further write is issued, and the kit refuses to start again. Whole periods that pass
/// between two readings cannot be detected.
/// So with a lease, use a period that is longer than any freeze of the board, or a watchdog.
pub struct CounterClock<F> {
    /// Microseconds per tick, in 32.32 fixed point. Zero marks a failed clock.
    scale: Cell<u64>,
    /// Ticks elapsed since the counter read `first`.
    ticks: Cell<u64>,
    first: u64,
    bits: u32,
    read: F,
}

impl<F: Fn() -> u64> CounterClock<F> {
    /// Creates a clock that starts at zero. `read` returns a counter that is `bits` wide and runs at
    /// `hz`. For a down-counter, invert the bits in `read`.
    ///
    /// # Errors
    /// If the counter has fewer than 16 or more than 64 bits, or is slower than 100 Hz.
    // Inlined, so that the compiler does the division for a constant frequency.
    #[inline(always)]
    pub fn new(read: F, bits: u32, hz: u32) -> Result<Self, Error> {
        if !(BITS_MIN..=u64::BITS).contains(&bits) {
            return Err(Error::CounterBits(bits));
        }
        if hz < HZ_MIN {
            return Err(Error::CounterFrequency(hz));
        }

        Ok(Self {
            // Round up, so that `hz` ticks convert to a full second.
            scale: Cell::new((1_000_000_u64 << 32).div_ceil(u64::from(hz))),
            ticks: Cell::new(0),
            first: read(),
            bits,
            read,
        })
    }

    /// Largest valid advance between two readings: half a period minus one tick.
    const fn step_max(&self) -> u64 {
        (1 << (self.bits - 1)) - 1
    }

    #[inline(never)]
    fn microseconds(&self, ticks: u64) -> u64 {
        ((u128::from(ticks) * u128::from(self.scale.get())) >> 32) as u64
    }
}

impl<F: Fn() -> u64> Clock for CounterClock<F> {
    fn now(&self) -> Instant {
        let ticks = self.ticks.get();
        let step = (self.read)().wrapping_sub(self.first).wrapping_sub(ticks) & (self.step_max() << 1 | 1);
        if step > self.step_max() {
            // Fail rather than assume a forward jump, which would shorten the wait for a peer's lease.
            self.scale.set(0);
        }

        self.ticks.set(ticks.wrapping_add(step));
        Instant(self.microseconds(self.ticks.get()))
    }

    fn span(&self) -> Duration {
        // 2^48 ticks last at least 18 hours at any frequency, and fit in 64 bits as microseconds.
        Duration(self.microseconds(self.step_max() & ((1 << 48) - 1)))
    }

    fn has_failed(&self) -> bool {
        self.scale.get() == 0
    }
}

/// Lets the kit and a bus arbiter share one clock.
impl<F: Fn() -> u64> Clock for &CounterClock<F> {
    fn now(&self) -> Instant {
        (**self).now()
    }

    fn span(&self) -> Duration {
        (**self).span()
    }

    fn has_failed(&self) -> bool {
        (**self).has_failed()
    }
}
