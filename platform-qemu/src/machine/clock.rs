//! The image's monotonic clock, from the CPU's time stamp counter (TSC). It is calibrated at boot against
//! the local APIC timer, which has a fixed rate under QEMU.

use ostrakon_core::{Duration, Instant};

use super::interrupts;

/// The APIC timer's frequency, which is the same with every QEMU accelerator.
const APIC_TIMER_HZ: u64 = 1_000_000_000;

/// Minimum calibration window, in APIC timer ticks: 10 ms.
const WINDOW_TICKS: u64 = APIC_TIMER_HZ / 100;

/// Samples at each end of the window. The fastest is used, because the emulator may be preempted during
/// the others.
const READINGS: usize = 8;

/// The window must be this many times longer than its two samples took. That bounds the calibration error
/// to 100 ppm, a fifth of the drift that core allows.
const WINDOW_RATIO_MIN: u64 = 10_000;

/// Longest sleep. It keeps the timer's 32 bits from overflowing.
const SLEEP_MAX: Duration = Duration::from_secs(2);

/// The calibrated clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: u64,
    /// Microseconds per TSC tick, in 32.32 fixed point.
    us_per_tick: u64,
}

/// One sample of the TSC and the APIC timer.
#[derive(Clone, Copy)]
struct Reading {
    counter: u64,
    apic: u32,
    /// How long sampling took, in TSC ticks.
    took: u64,
}

fn counter() -> u64 {
    // SAFETY: every x86_64 has the counter, and nothing forbids this privilege level to read it.
    unsafe { core::arch::x86_64::_rdtsc() }
}

impl Clock {
    /// Calibrates for 10 ms, or longer if the emulator is often preempted. Preemption between samples is
    /// harmless, because both counters keep running.
    pub(crate) fn calibrate() -> Self {
        let start = counter();
        let hz = loop {
            interrupts::timer_start(u32::MAX);
            if let Some(hz) = measure() {
                break hz;
            }
        };
        interrupts::timer_start(0);

        Self {
            start,
            us_per_tick: (1_000_000 << 32) / hz.max(1_000_000),
        }
    }

    /// Time since boot.
    pub(crate) fn now(&self) -> Instant {
        let ticks = counter().saturating_sub(self.start);
        Instant(((u128::from(ticks) * u128::from(self.us_per_tick)) >> 32) as u64)
    }

    /// TSC ticks per millisecond.
    pub(crate) const fn counter_per_ms(&self) -> u64 {
        (1_000 << 32) / self.us_per_tick
    }

    /// Converts `wait`, capped at [`SLEEP_MAX`], to APIC timer ticks.
    pub(super) fn timer_ticks(&self, wait: Duration) -> u32 {
        let ticks = wait.min(SLEEP_MAX).0.saturating_mul(APIC_TIMER_HZ / 1_000_000);
        u32::try_from(ticks).unwrap_or(u32::MAX)
    }
}

impl ostrakon_kit::Clock for Clock {
    fn now(&self) -> Instant {
        Self::now(self)
    }

    fn span(&self) -> Duration {
        Duration(u64::MAX)
    }
}

/// Measures the TSC frequency. `None` if the APIC timer expires before the result is precise enough.
fn measure() -> Option<u64> {
    let begin = best_reading();
    loop {
        let end = best_reading();
        if end.apic == 0 {
            return None;
        }

        let ticks = u64::from(begin.apic.saturating_sub(end.apic));
        let counters = end.counter.saturating_sub(begin.counter);
        if ticks >= WINDOW_TICKS && begin.took + end.took <= counters / WINDOW_RATIO_MIN {
            let hz = u128::from(counters) * u128::from(APIC_TIMER_HZ) / u128::from(ticks);
            return u64::try_from(hz).ok();
        }
    }
}

/// The fastest of several samples, in which the two counters were read closest together.
fn best_reading() -> Reading {
    let mut best = read();
    for _ in 1..READINGS {
        let reading = read();
        if reading.took < best.took {
            best = reading;
        }
    }
    best
}

fn read() -> Reading {
    let before = counter();
    let apic = interrupts::timer_left();
    let took = counter().saturating_sub(before);
    Reading {
        counter: before + took / 2,
        apic,
        took,
    }
}
