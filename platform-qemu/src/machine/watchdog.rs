//! Driver for QEMU's Intel 6300ESB watchdog. With lease fencing, it resets a machine whose main loop hangs.
//!
//! The watchdog has two stages, each with a timer. Only the end of the second stage resets the
//! machine. Feeding starts the first stage again.

use ostrakon_core::{Duration, Instant};

use super::mmio::Register;
use super::pci::{Function, Model};

const MODEL: Model = Model {
    vendor: 0x8086,
    device: 0x25ab,
};

/// Configuration register for the mode.
const CONFIGURATION: usize = 0x60;
/// Mode: the first stage does not interrupt, the second one resets, and a tick has [`TICK_PERIODS`]
/// periods.
const MODE_RESET_ONLY: u16 = 0b11;
/// Configuration register that starts the watchdog.
const ENABLE_REGISTER: usize = 0x68;
const ENABLE: u8 = 1 << 1;

/// Memory registers: the timers of both stages, and the register that restarts them.
const TIMERS: [usize; 2] = [0x00, 0x04];
const RELOAD: usize = 0x0c;
/// These two values must be written before each write to a register.
const UNLOCK: [u16; 2] = [0x80, 0x86];
const RELOAD_NOW: u16 = 1 << 8;

const PCI_HZ: u64 = 33_000_000;
/// Periods of the PCI clock in a tick.
const TICK_PERIODS: u64 = 1 << 15;
/// Largest number of ticks of a stage.
const TICKS_MAX: u64 = (1 << 20) - 1;

/// Feeds per timeout period, so that some may be late.
const FEEDS_PER_TIMEOUT: u64 = 4;

/// A running watchdog. The image never disables it, so halting without exiting QEMU resets the machine.
pub(crate) struct Watchdog {
    registers: usize,
    timeout: Duration,
    fed_at: Instant,
}

impl Watchdog {
    /// Starts the watchdog. `None` if the machine has none.
    pub(crate) fn start(now: Instant, timeout: Duration) -> Option<Self> {
        let function = Function::find(MODEL)?;
        let mut watchdog = Self {
            registers: function.map(),
            timeout,
            fed_at: now,
        };

        function.configuration(CONFIGURATION).write16(MODE_RESET_ONLY);
        for timer in TIMERS {
            watchdog.unlock();
            watchdog.register(timer).write(stage_ticks(timeout));
        }

        watchdog.feed(now);
        function.configuration(ENABLE_REGISTER).write8(ENABLE);
        Some(watchdog)
    }

    /// Feeds the watchdog if its feed interval has elapsed.
    pub(crate) fn feed_if_due(&mut self, now: Instant) {
        if now >= self.next_deadline() {
            self.feed(now);
        }
    }

    /// When the next feed is due.
    pub(crate) fn next_deadline(&self) -> Instant {
        self.fed_at + Duration(self.timeout.0 / FEEDS_PER_TIMEOUT)
    }

    fn feed(&mut self, now: Instant) {
        self.unlock();
        self.register(RELOAD).write16(RELOAD_NOW);
        self.fed_at = now;
    }

    fn unlock(&self) {
        for word in UNLOCK {
            self.register(RELOAD).write16(word);
        }
    }

    fn register(&self, at: usize) -> Register {
        // SAFETY: this register of the watchdog stays mapped, and cannot change memory.
        unsafe { Register::at(self.registers + at) }
    }
}

/// Ticks of each stage, so that both together take at most `timeout`.
fn stage_ticks(timeout: Duration) -> u32 {
    let periods = u128::from(timeout.0 / 2) * u128::from(PCI_HZ) / 1_000_000;
    let ticks = periods / u128::from(TICK_PERIODS);
    u32::try_from(ticks.clamp(1, u128::from(TICKS_MAX))).unwrap_or(1)
}
