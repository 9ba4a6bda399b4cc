//! The `ostrakon_shared_memory` callbacks of an FRAM behind a pin board's arbiter. They are generic over
//! the bus, so that the linker drops the unused driver.

use core::ffi::c_void;
use core::slice;

use ::ostrakon_kit::fram::{I2cFram, SpiFram, clear_i2c_bus};
use ::ostrakon_kit::shared_memory::SharedMemory;
use ostrakon_core::{DiskError, Duration};

use super::hal::{Bus, Gpio};
use super::{State, failure, ostrakon_pin, ostrakon_pin_board, ostrakon_transfer, ostrakon_transfer_fn};
use crate::convert::check_pointer;
use crate::kit::error::{KitOutcome, code};
use crate::{ostrakon_disk_outcome, ostrakon_kit_error, ostrakon_shared_memory};

#[derive(Clone, Copy)]
pub(super) struct Chip {
    transfer: unsafe extern "C" fn(*mut c_void, *const ostrakon_transfer) -> u32,
    bytes: u32,
    address: u8,
}

/// A driver is built for each call, so what it must remember stays in the `State`.
trait Protocol {
    fn driver(chip: Chip, bus: Bus, gpio: Gpio) -> impl SharedMemory;
}

struct I2c;

impl Protocol for I2c {
    fn driver(chip: Chip, bus: Bus, mut gpio: Gpio) -> impl SharedMemory {
        // A failed transaction may have left SCL low, which only the next one can clear.
        let has_failed = bus.has_failed;
        I2cFram::new(bus, chip.address, move || {
            clear_i2c_bus(
                &mut gpio.pin(ostrakon_pin::Scl),
                &mut gpio.pin(ostrakon_pin::Sda),
                &mut gpio,
            ) || has_failed.get()
        })
    }
}

struct Spi;

impl Protocol for Spi {
    fn driver(chip: Chip, bus: Bus, _: Gpio) -> impl SharedMemory {
        SpiFram::new(bus, chip.bytes)
    }
}

impl State {
    fn with_driver<P: Protocol>(
        &'static self,
        limit_us: u64,
        transfer: impl FnOnce(&mut dyn SharedMemory, Duration) -> Result<(), DiskError>,
    ) -> u32 {
        self.with_bus(limit_us, |limit| {
            let Some(chip) = self.body.chip.get() else {
                return failure(DiskError::Failed);
            };

            let bus = Bus {
                has_failed: &self.body.has_transfer_failed,
                context: self.pins.context,
                transfer: chip.transfer,
            };
            let mut driver = P::driver(chip, bus, Gpio(&self.pins));
            let result = transfer(&mut driver, limit);
            self.body.block_protection.set(driver.block_protection());
            result.map_or_else(failure, |()| ostrakon_disk_outcome::Done as u32)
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
    state.with_driver::<P>(limit_us, |driver, limit| driver.read(offset, bytes, limit))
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
    state.with_driver::<P>(limit_us, |driver, limit| driver.write(offset, bytes, limit))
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
        // The pattern `..0x80` accepts only a 7-bit I2C address. SPI passes 0.
        let (Some(state), Some(transfer), ..0x80) = (state, transfer, address) else {
            return Err(ostrakon_kit_error::Fram.into());
        };

        state.body.chip.set(Some(Chip {
            transfer,
            bytes: (*chip).chip_bytes,
            address: address as u8,
        }));

        (*chip).context = pin_board.cast();
        // These fields may still be null, which is invalid for a function pointer, so use raw writes.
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

/// The bits WPEN (0x80), BP1 (0x08) and BP0 (0x04) of the SPI chip's status register, as the last transfer
/// found them, for example after UNWRITABLE. Returns 0 if the pin board has no such chip.
///
/// # Safety
/// `pin_board` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_spi_fram_block_protection(pin_board: *mut ostrakon_pin_board) -> u32 {
    // SAFETY: the caller guarantees the pointer.
    match unsafe { State::from_c(pin_board) } {
        Ok(Some(state)) => state.body.block_protection.get().into(),
        _ => 0,
    }
}
