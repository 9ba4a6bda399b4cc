//! The `ostrakon_shared_memory` callbacks of an FRAM behind a pin board's arbiter. They are generic over
//! the bus, so that the linker drops the unused driver.

use core::ffi::c_void;
use core::slice;

use ::ostrakon_kit::fram::{I2cFram, SpiFram, clear_i2c_bus};
use ::ostrakon_kit::shared_memory::SharedMemory;
use ostrakon_core::{DiskError, Duration};

use super::hal::{Bus, Gpio};
use super::{State, failure, ostrakon_pin, ostrakon_pin_board, ostrakon_transfer_fn};
use crate::convert::check_pointer;
use crate::kit::error::{KitOutcome, code};
use crate::{ostrakon_disk_outcome, ostrakon_kit_error, ostrakon_shared_memory};

#[derive(Clone, Copy)]
pub(super) struct Chip {
    bus: Bus,
    bytes: u32,
    address: u8,
}

trait Protocol {
    fn driver(chip: Chip, gpio: Gpio) -> impl SharedMemory;
}

struct I2c;

impl Protocol for I2c {
    fn driver(chip: Chip, mut gpio: Gpio) -> impl SharedMemory {
        I2cFram::new(chip.bus, chip.address, move || {
            clear_i2c_bus(
                &mut gpio.pin(ostrakon_pin::Scl),
                &mut gpio.pin(ostrakon_pin::Sda),
                &mut gpio,
            )
        })
    }
}

struct Spi;

impl Protocol for Spi {
    fn driver(chip: Chip, _: Gpio) -> impl SharedMemory {
        SpiFram::new(chip.bus, chip.bytes)
    }
}

impl State {
    fn with_chip(
        &'static self,
        limit_us: u64,
        transfer: impl FnOnce(Chip, Gpio, Duration) -> Result<(), DiskError>,
    ) -> u32 {
        self.with_bus(limit_us, |limit| {
            let chip = self.body.chip.get().ok_or(DiskError::Failed);
            chip.and_then(|chip| transfer(chip, Gpio(&self.pins), limit))
                .map_or_else(failure, |()| ostrakon_disk_outcome::Done as u32)
        })
    }
}

unsafe extern "C" fn read<P: Protocol>(
    state: *mut c_void,
    offset: u32,
    bytes: *mut u8,
    length: usize,
    limit_us: u64,
) -> u32 {
    // SAFETY: the kit passes the state and its buffer.
    let (state, bytes): (&State, &mut [u8]) =
        unsafe { (&*state.cast(), slice::from_raw_parts_mut(bytes, length)) };
    state.with_chip(limit_us, |chip, gpio, limit| {
        P::driver(chip, gpio).read(offset, bytes, limit)
    })
}

unsafe extern "C" fn write<P: Protocol>(
    state: *mut c_void,
    offset: u32,
    bytes: *const u8,
    length: usize,
    limit_us: u64,
) -> u32 {
    // SAFETY: the kit passes the state and its buffer.
    let (state, bytes): (&State, &[u8]) = unsafe { (&*state.cast(), slice::from_raw_parts(bytes, length)) };
    state.with_chip(limit_us, |chip, gpio, limit| {
        P::driver(chip, gpio).write(offset, bytes, limit)
    })
}

/// # Safety
/// The pointers are null or valid, except that the callbacks of `chip` may be null.
unsafe fn init<P: Protocol>(
    pin_board: *mut ostrakon_pin_board,
    transfer: ostrakon_transfer_fn,
    address: u32,
    chip: *mut ostrakon_shared_memory,
) -> KitOutcome {
    check_pointer(chip)?;
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        let state = State::from_c(pin_board)?.filter(|state| state.body.chip.get().is_none());
        let (Some(state), Some(transfer), ..0x80) = (state, transfer, address) else {
            return Err(ostrakon_kit_error::Fram.into());
        };
        state.body.chip.set(Some(Chip {
            bus: Bus {
                context: state.pins.context,
                transfer,
            },
            bytes: (*chip).chip_bytes,
            address: address as u8,
        }));
        (*chip).context = pin_board.cast();
        (&raw mut (*chip).read).write(read::<P>);
        (&raw mut (*chip).write).write(write::<P>);
    }
    Ok(())
}

/// Sets the context and callbacks of `*chip` to a driver for an I2C FRAM with two address bytes, behind
/// the pin board's arbiter. The driver clears the bus through the pins SCL and SDA. `address` is usually 0x50.
///
/// # Safety
/// The pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_i2c_fram_init(
    pin_board: *mut ostrakon_pin_board,
    transfer: ostrakon_transfer_fn,
    address: u32,
    chip: *mut ostrakon_shared_memory,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { init::<I2c>(pin_board, transfer, address, chip) })
}

/// Like `ostrakon_i2c_fram_init`, for an SPI FRAM or MRAM. Set `chip_bytes` first, because addresses have
/// three bytes above 64 KiB.
///
/// # Safety
/// The pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_spi_fram_init(
    pin_board: *mut ostrakon_pin_board,
    transfer: ostrakon_transfer_fn,
    chip: *mut ostrakon_shared_memory,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { init::<Spi>(pin_board, transfer, 0, chip) })
}
