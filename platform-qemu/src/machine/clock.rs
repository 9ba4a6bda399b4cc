//! Time from the processor's time stamp counter. It is calibrated once against the local timer,
//! which has a constant rate under QEMU.

use ostrakon_core::platform::time::{Duration, Instant};

use super::interrupts;

/// Ticks of the local timer in a second. QEMU uses this rate with every accelerator.
const LOCAL_HZ: u64 = 1_000_000_000;

/// Shortest calibration, in ticks of the local timer: 10 ms.
const WINDOW_TICKS: u64 = LOCAL_HZ / 100;

/// Number of readings at each end. The fastest one counts, because the emulator may be interrupted
/// during the others.
const READINGS: usize = 8;

/// Largest error of a calibration. The readings at both ends must take less than this part of the
/// measured time: 100 parts per million, a fifth of what core allows. A longer calibration makes
/// their share smaller.
const READINGS_PART: u64 = 10_000;

/// Longest sleep. It keeps the timer's 32 bits from overflowing.
const SLEEP_MAX: Duration = Duration::from_secs(2);

/// The calibrated clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: u64,
    /// Microseconds in a tick of the counter, times 2^32.
    us_per_tick: u64,
}

/// One reading of both counters.
#[derive(Clone, Copy)]
struct Reading {
    counter: u64,
    local: u32,
    /// Duration of the reading, in ticks of the counter.
    took: u64,
}

fn counter() -> u64 {
    // SAFETY: every x86_64 has the counter, and nothing forbids this privilege level to read it.
    unsafe { core::arch::x86_64::_rdtsc() }
}

impl Clock {
    /// Measures for 10 ms, or for longer if the emulator is often interrupted.
    ///
    /// An interruption in the middle does no harm, because both counters go on.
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

    /// Ticks of the counter in a millisecond.
    pub(crate) const fn counter_per_ms(&self) -> u64 {
        (1_000 << 32) / self.us_per_tick
    }

    /// Ticks of the local timer for a wait of at most [`SLEEP_MAX`].
    pub(super) fn timer_ticks(&self, wait: Duration) -> u32 {
        let ticks = wait.min(SLEEP_MAX).0.saturating_mul(LOCAL_HZ / 1_000_000);
        u32::try_from(ticks).unwrap_or(u32::MAX)
    }
}

impl ostrakon_kit::Clock for Clock {
    fn now(&self) -> Instant {
        Self::now(self)
    }
}

/// Ticks of the time stamp counter in a second. `None` if the local timer has run out before the
/// result was precise enough.
fn measure() -> Option<u64> {
    let begin = quickest();
    loop {
        let end = quickest();
        if end.local == 0 {
            return None;
        }
        let ticks = u64::from(begin.local.saturating_sub(end.local));
        let counters = end.counter.saturating_sub(begin.counter);
        if ticks >= WINDOW_TICKS && begin.took + end.took <= counters / READINGS_PART {
            let hz = u128::from(counters) * u128::from(LOCAL_HZ) / u128::from(ticks);
            return u64::try_from(hz).ok();
        }
    }
}

/// The fastest of a few readings. Its two counters were read almost at once.
fn quickest() -> Reading {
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
    let local = interrupts::timer_left();
    let took = counter().saturating_sub(before);
    Reading {
        counter: before + took / 2,
        local,
        took,
    }
}
