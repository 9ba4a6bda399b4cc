//! The RP2040's clock, entropy source, watchdog and reset.

use defmt_rtt as _;
use embassy_rp::gpio::{Input, Pin, Pull};
use embassy_rp::peripherals::{PIN_12, WATCHDOG};
use embassy_rp::watchdog::Watchdog;
use embassy_rp::{Peri, i2c, pac};
use embassy_time::{Duration, block_for};
use ostrakon_kit::Instant;
use ostrakon_kit::volume::Slot;

const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(8);
const SAMPLES_PER_BIT: u32 = 16;
const PULL_SETTLE_TIME: Duration = Duration::from_micros(100);
const STUCK_WAIT_MS: u32 = 600_000;

pub fn now() -> Instant {
    Instant(embassy_time::Instant::now().as_micros())
}

/// Reboots if the strap is open, because two boards with the same slot could both lead.
pub fn slot(mut strap: Peri<'_, impl Pin>) -> Slot {
    let levels = [Pull::Down, Pull::Up].map(|pull| {
        let input = Input::new(strap.reborrow(), pull);
        block_for(PULL_SETTLE_TIME);
        input.is_high()
    });
    match levels {
        [false, false] => Slot::First,
        [true, true] => Slot::Second,
        _ => {
            defmt::error!("the slot pin is floating: tie it to GND on one board, and to 3V3 on the other");
            block_for(Duration::from_millis(500)); // Lets the probe read the log.
            reboot()
        }
    }
}

pub fn i2c_at_400_khz() -> i2c::Config {
    let mut config = i2c::Config::default();
    config.frequency = 400_000;
    config
}

/// The RP2040 has no true RNG. Samples of its ring oscillator are biased and correlated, so each bit is the
/// XOR of several spaced ones. An elector only needs an ID that does not repeat. Do not make keys from this.
pub fn entropy(bytes: &mut [u8]) -> bool {
    for byte in bytes {
        for _ in 0..u8::BITS * SAMPLES_PER_BIT {
            block_for(Duration::from_micros(2));
            *byte = byte.rotate_left(1) ^ u8::from(pac::ROSC.randombit().read().randombit());
        }
    }
    true
}

/// Returns the function that feeds the watchdog. The HAL's I²C calls have no timeout, and there may be no
/// peer to reset this board.
pub fn start_watchdog(peripheral: Peri<'static, WATCHDOG>) -> impl FnMut() {
    let mut watchdog = Watchdog::new(peripheral);
    watchdog.start(WATCHDOG_TIMEOUT);
    move || watchdog.feed(WATCHDOG_TIMEOUT)
}

/// Call this after the run. A reboot ends the arbiter's backoff, so with a stuck input each boot would reset
/// the healthy peer.
pub fn wait_while_peer_request_is_stuck() {
    // SAFETY: the run has dropped its drivers.
    let (pin, watchdog) = unsafe { (PIN_12::steal(), WATCHDOG::steal()) };
    let request = Input::new(pin, Pull::Down);
    let mut feed_watchdog = start_watchdog(watchdog);
    for _ in (0..STUCK_WAIT_MS).take_while(|_| request.is_high()) {
        feed_watchdog();
        block_for(Duration::from_millis(1));
    }
}

/// Uses the watchdog, because `SCB::sys_reset` would reset only the core, and leave the outputs driven.
pub fn reboot() -> ! {
    // SAFETY: the watchdog's owner never runs again.
    let mut watchdog = Watchdog::new(unsafe { WATCHDOG::steal() });
    loop {
        watchdog.trigger_reset();
    }
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    defmt::error!("panic");
    reboot()
}
