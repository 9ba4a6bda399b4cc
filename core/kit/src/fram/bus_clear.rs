//! Ends the I²C transfer of a board that was reset.

use embedded_hal::delay::DelayNs;
use embedded_hal::digital::{InputPin, OutputPin};

/// Half a clock period at 100 kHz, which every chip supports.
const HALF_PERIOD_US: u32 = 5;
/// A HAL may return from a read before its controller has sent the final NACK and STOP.
const STOP_TIME_US: u32 = 30;
/// A chip holds SDA low for at most its acknowledgement and eight data bits.
const CLOCKS_MAX: u8 = 9;

/// Returns the bus to idle, using two open-drain pins. Returns `false` if a line stays low. Call it only
/// while you hold the bus, as [`I2cFram`](super::I2cFram) does. On an idle bus it takes about 40 µs.
///
/// It clocks only while SDA is low, because nine unconditional clocks would write 0xff to a chip that was
/// acknowledging a byte. It then sends START and STOP, even if SDA was high: a controller that saw the
/// interrupted transfer begin considers the bus busy until a STOP. The I²C specification does not allow
/// such an empty message, so check that every device on the bus tolerates it.
pub fn clear_i2c_bus(
    scl: &mut (impl OutputPin + InputPin),
    sda: &mut (impl OutputPin + InputPin),
    delay: &mut impl DelayNs,
) -> bool {
    delay.delay_us(STOP_TIME_US);
    for _ in 0..CLOCKS_MAX {
        if !sda.is_low().unwrap_or(false) || !pulse(scl, delay) {
            break;
        }
    }
    // While SCL is high, a pulse on SDA is a START and a STOP.
    is_high(scl) && is_high(sda) && pulse(sda, delay)
}

fn is_high(pin: &mut impl InputPin) -> bool {
    pin.is_high().unwrap_or(false)
}

fn pulse(pin: &mut impl OutputPin, delay: &mut impl DelayNs) -> bool {
    let is_driven = pin.set_low().is_ok();
    delay.delay_us(HALF_PERIOD_US);
    let is_released = pin.set_high().is_ok();
    delay.delay_us(HALF_PERIOD_US);
    is_driven && is_released
}
