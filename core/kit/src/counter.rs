//! A clock from a hardware counter that wraps.

use core::cell::Cell;

use ostrakon_core::{Duration, Instant};

use crate::{Clock, Error};

/// The fewest bits of a counter.
const BITS_MIN: u32 = 16;
/// The lowest frequency. Core's shortest times are some ticks of such a clock.
const HZ_MIN: u32 = 100;

/// A [`Clock`] from a counter that counts up, wraps to zero, and goes on in sleep.
///
/// The kit reads the counter at least four times in each period. A step between half a period and
/// a whole one looks like a step back. The clock has then failed for good: the board steps down, no
/// write begins, and the kit starts nothing more. Whole periods between two readings go unnoticed.
pub struct CounterClock<F> {
    /// Microseconds in a tick, times 2^32. Zero after a failure.
    scale: Cell<u64>,
    /// The ticks since the first reading, which was `first`.
    ticks: Cell<u64>,
    first: u64,
    bits: u32,
    read: F,
}

impl<F: Fn() -> u64> CounterClock<F> {
    /// A clock that starts now. `read` returns the counter, which has `bits` bits and counts `hz`
    /// times a second. For a counter that counts down, let `read` invert the bits.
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
            // Rounded up, so that a whole second of ticks is a whole second.
            scale: Cell::new((1_000_000_u64 << 32).div_ceil(u64::from(hz))),
            ticks: Cell::new(0),
            first: read(),
            bits,
            read,
        })
    }

    /// The most ticks between two readings: one less than half a period.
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
            // A jump forward would cut short the wait for another controller's lease.
            self.scale.set(0);
        }
        self.ticks.set(ticks.wrapping_add(step));
        Instant(self.microseconds(self.ticks.get()))
    }

    fn span(&self) -> Duration {
        // 2^48 ticks take 18 hours at any frequency, and their microseconds fit in 64 bits.
        Duration(self.microseconds(self.step_max() & ((1 << 48) - 1)))
    }

    fn has_failed(&self) -> bool {
        self.scale.get() == 0
    }
}
