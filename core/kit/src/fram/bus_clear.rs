//! Ends the I²C transfer of a board that was reset.

use embedded_hal::delay::DelayNs;
use embedded_hal::digital::PinState::{self, High, Low};
use embedded_hal::digital::{InputPin, OutputPin};

use crate::pins::delay_at_least;

/// Half a clock period at 100 kHz, which every chip supports.
const HALF_PERIOD_US: u32 = 5;
/// A HAL may return from a read before its controller has sent the final NACK and STOP.
const STOP_TIME_US: u32 = 30;
/// A chip holds SDA low for at most its acknowledgement and eight data bits.
const CLOCKS_MAX: u8 = 9;
/// The reserved address 0x7f, the read bit, and the acknowledgement that no device gives: all of them high.
const MESSAGE_CLOCKS: u8 = 9;

/// Returns the bus to idle, using two open-drain pins. Returns `false` if a line stays low. Call it only
/// while you hold the bus, as [`I2cFram`](super::I2cFram) does. On an idle bus it takes about 140 µs.
///
/// It first clocks only while SDA is low, because nine unconditional clocks would write 0xff to a chip that
/// was acknowledging a byte. A STOP must follow even if both lines were high, because a controller that saw
/// the interrupted transfer begin considers the bus busy until then. A STOP needs a message before it, so
/// this sends one to an address that no device has.
pub fn clear_i2c_bus(
    scl: &mut (impl OutputPin + InputPin),
    sda: &mut (impl OutputPin + InputPin),
    delay: &mut impl DelayNs,
) -> bool {
    // Each later delay begins just after the tick that ended the one before it.
    delay_at_least(delay, STOP_TIME_US);
    for _ in 0..CLOCKS_MAX {
        if !sda.is_low().unwrap_or(false) || !clock(scl, delay) {
            break;
        }
    }
    if !is_high(scl) || !is_high(sda) {
        return false;
    }

    // A falling SDA is a START while SCL is high. No step is skipped, so that both lines end up released.
    let mut works = drive(sda, Low, delay);
    for bit in 0..=MESSAGE_CLOCKS {
        works &= scl.set_low().is_ok();
        // SDA is low in the last clock, so that it can rise for the STOP.
        works &= drive(sda, (bit < MESSAGE_CLOCKS).into(), delay);
        works &= drive(scl, High, delay);
    }
    drive(sda, High, delay) && works
}

fn is_high(pin: &mut impl InputPin) -> bool {
    pin.is_high().unwrap_or(false)
}

fn drive(pin: &mut impl OutputPin, level: PinState, delay: &mut impl DelayNs) -> bool {
    let is_driven = pin.set_state(level).is_ok();
    delay.delay_us(HALF_PERIOD_US);
    is_driven
}

fn clock(scl: &mut impl OutputPin, delay: &mut impl DelayNs) -> bool {
    let is_driven = drive(scl, Low, delay);
    drive(scl, High, delay) && is_driven
}
