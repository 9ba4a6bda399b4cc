//! Presents the C callbacks for pins and transfers as `embedded-hal` traits. Calling them is sound because
//! the C caller guarantees their contracts.

use core::cell::Cell;
use core::convert::Infallible;
use core::ffi::c_void;
use core::slice;

use ::ostrakon_kit::embedded_hal::delay::DelayNs;
use ::ostrakon_kit::embedded_hal::digital::OutputPin;
use ::ostrakon_kit::embedded_hal::{digital, i2c, spi};
use ::ostrakon_kit::pins::{ResetLine, ResetPeer};

use super::{ostrakon_pin, ostrakon_pins};

/// The pin callbacks, which also delay and reset the peer.
#[derive(Clone, Copy)]
pub(super) struct Gpio(pub(super) &'static ostrakon_pins);

pub(super) struct Pin(&'static ostrakon_pins, ostrakon_pin);

impl Gpio {
    pub(super) const fn pin(self, pin: ostrakon_pin) -> Pin {
        Pin(self.0, pin)
    }
}

impl DelayNs for Gpio {
    fn delay_ns(&mut self, time_ns: u32) {
        // The kit asks for less only to reach a timer tick, which a callback that waits long enough does not need.
        if time_ns >= 1000 {
            self.delay_us(time_ns.div_ceil(1000));
        }
    }

    fn delay_us(&mut self, time_us: u32) {
        // SAFETY: see the module's comment.
        unsafe { (self.0.delay_us)(self.0.context, time_us) }
    }
}

impl ResetPeer for Gpio {
    fn reset_peer(&mut self) -> bool {
        // `&` does not short-circuit, so the line is released even if the reset was not confirmed.
        self.hold_peer_in_reset() & self.release_peer()
    }

    fn hold_peer_in_reset(&mut self) -> bool {
        (&ResetLine::new(self.pin(ostrakon_pin::Reset), *self).with_pulse_us(self.0.reset_pulse_us))
            .hold_peer_in_reset()
    }

    fn can_hold_peer(&self) -> bool {
        true
    }

    fn release_peer(&mut self) -> bool {
        self.pin(ostrakon_pin::Reset).set_high().is_ok()
    }

    fn is_peer_in_reset(&self) -> bool {
        digital::InputPin::is_low(&mut self.pin(ostrakon_pin::Reset)) == Ok(true)
    }

    fn is_line_high(&mut self) -> bool {
        !self.is_peer_in_reset()
    }
}

impl digital::ErrorType for Pin {
    type Error = Infallible;
}

impl digital::OutputPin for Pin {
    fn set_low(&mut self) -> Result<(), Infallible> {
        self.set_state(digital::PinState::Low)
    }

    fn set_high(&mut self) -> Result<(), Infallible> {
        self.set_state(digital::PinState::High)
    }

    fn set_state(&mut self, state: digital::PinState) -> Result<(), Infallible> {
        // SAFETY: see the module's comment.
        unsafe { (self.0.set)(self.0.context, self.1, bool::from(state).into()) };
        Ok(())
    }
}

impl digital::InputPin for Pin {
    fn is_high(&mut self) -> Result<bool, Infallible> {
        // SAFETY: see the module's comment.
        Ok(unsafe { (self.0.get)(self.0.context, self.1) } != 0)
    }

    fn is_low(&mut self) -> Result<bool, Infallible> {
        self.is_high().map(|is_high| !is_high)
    }
}

/// One bus transaction: `command` is sent, then `data`, and then `reply` is received. Skip a part whose
/// length is 0.
///
/// On SPI, keep chip select low throughout, and send 0x00 while you receive. On I2C there is no `data`: send a repeated START between the
/// other two parts, and a STOP at the end.
#[repr(C)]
#[derive(Debug)]
#[non_exhaustive]
pub struct ostrakon_transfer {
    /// The first bytes to send.
    pub command: *const u8,
    /// At most 370.
    pub command_length: usize,
    /// SPI: more bytes to send.
    pub data: *const u8,
    /// At most 368.
    pub data_length: usize,
    /// The buffer for the received bytes.
    pub reply: *mut u8,
    /// At most 368.
    pub reply_length: usize,
    /// I2C: the 7-bit device address.
    pub address: u32,
}

/// The result of a transfer that an I2C chip did not acknowledge.
pub const OSTRAKON_TRANSFER_NACK: u32 = 0x100;

/// Executes a transaction, with the context of `ostrakon_pins`. Returns 0, `OSTRAKON_TRANSFER_NACK`, or any
/// other value for another failure.
pub type ostrakon_transfer_fn =
    Option<unsafe extern "C" fn(context: *mut c_void, transfer: *const ostrakon_transfer) -> u32>;

/// A bus that supports the transactions of the FRAM drivers.
pub(super) struct Bus {
    /// Whether the last transaction has failed.
    pub(super) has_failed: &'static Cell<bool>,
    pub(super) context: *mut c_void,
    pub(super) transfer: unsafe extern "C" fn(*mut c_void, *const ostrakon_transfer) -> u32,
}

impl Bus {
    fn run(&self, address: u8, command: &[u8], data: &[u8], reply: &mut [u8]) -> u32 {
        let transfer = ostrakon_transfer {
            command: command.as_ptr(),
            command_length: command.len(),
            data: data.as_ptr(),
            data_length: data.len(),
            reply_length: reply.len(),
            reply: reply.as_mut_ptr(),
            address: address.into(),
        };

        // SAFETY: see the module's comment.
        let result = unsafe { (self.transfer)(self.context, &transfer) };
        self.has_failed.set(result != 0);
        result
    }

    /// Reads an SPI chip's status into the second byte, which the driver has set to the value that it expects.
    ///
    /// The callback sends an unknown byte while it receives. So this sends both bytes first, and receives the
    /// status when the chip repeats it. Only a chip that leaves the line floating by then is asked directly.
    fn read_status(&self, [opcode, status]: &mut [u8; 2]) -> u32 {
        let expected = *status;
        let result = self.run(0, &[*opcode, expected], &[], slice::from_mut(status));
        if result == 0 && *status != expected && matches!(*status, 0 | 0xff) {
            return self.run(0, &[*opcode], &[], slice::from_mut(status));
        }
        result
    }
}

impl i2c::ErrorType for Bus {
    type Error = i2c::ErrorKind;
}

impl i2c::I2c for Bus {
    fn transaction(&mut self, address: u8, operations: &mut [i2c::Operation<'_>]) -> Result<(), Self::Error> {
        use i2c::Operation::{Read, Write};
        let result = match operations {
            [Write(command)] => self.run(address, command, &[], &mut []),
            [Write(command), Read(reply)] => self.run(address, command, &[], reply),
            [Read(reply)] => self.run(address, &[], &[], reply),
            _ => return Err(i2c::ErrorKind::Bus),
        };

        match result {
            0 => Ok(()),
            OSTRAKON_TRANSFER_NACK => Err(i2c::ErrorKind::NoAcknowledge(i2c::NoAcknowledgeSource::Unknown)),
            // The driver would take `Other` for a missing acknowledgement.
            _ => Err(i2c::ErrorKind::Bus),
        }
    }
}

impl spi::ErrorType for Bus {
    type Error = spi::ErrorKind;
}

impl spi::SpiDevice for Bus {
    fn transaction(&mut self, operations: &mut [spi::Operation<'_, u8>]) -> Result<(), Self::Error> {
        use spi::Operation::{Read, TransferInPlace, Write};
        let result = match operations {
            [TransferInPlace(bytes)] => {
                self.read_status(bytes.first_chunk_mut().ok_or(spi::ErrorKind::Other)?)
            }
            [Write(command)] => self.run(0, command, &[], &mut []),
            [Write(command), Write(data)] => self.run(0, command, data, &mut []),
            [Write(command), Read(reply)] => self.run(0, command, &[], reply),
            _ => return Err(spi::ErrorKind::Other),
        };

        if result == 0 {
            Ok(())
        } else {
            Err(spi::ErrorKind::Other)
        }
    }
}
