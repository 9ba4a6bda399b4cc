//! The FRAM as a chip on I²C or SPI, for the transactions that the kit's drivers make.

use std::ffi::c_void;

use ostrakon_c::{OSTRAKON_TRANSFER_NACK, ostrakon_transfer};
use ostrakon_kit::shared_memory::SharedMemory;
use ostrakon_kit::{DiskError, Duration};

use super::{bytes, bytes_mut};
use crate::firmware::{Board, on_board};

/// The timeout of the bus driver. It is well below a usual `hold_max_us`.
const LIMIT: Duration = Duration::from_millis(10);
const BUS_ERROR: u32 = 1;

const I2C_ADDRESS: u32 = 0x50;
const I2C_BANKS: u32 = 8;

const SPI_WRITE: u8 = 0x02;
const SPI_READ: u8 = 0x03;
const SPI_WRITE_DISABLE: u8 = 0x04;
const SPI_READ_STATUS: u8 = 0x05;
const SPI_WRITE_ENABLE: u8 = 0x06;
const SPI_STATUS_LATCH: u8 = 0x02;

struct Transfer<'a> {
    address: u32,
    command: &'a [u8],
    data: &'a [u8],
    reply: &'a mut [u8],
}

impl Transfer<'_> {
    /// # Safety
    /// The structure and its buffers are valid.
    unsafe fn from_c(transfer: *const ostrakon_transfer) -> Self {
        // SAFETY: the caller guarantees the pointers.
        unsafe {
            let transfer = &*transfer;
            Self {
                address: transfer.address,
                command: bytes(transfer.command, transfer.command_length),
                data: bytes(transfer.data, transfer.data_length),
                reply: bytes_mut(transfer.reply, transfer.reply_length),
            }
        }
    }

    fn run_on_i2c(&mut self, board: &mut Board) -> Result<(), DiskError> {
        let bank = self.address.wrapping_sub(I2C_ADDRESS);
        if bank >= I2C_BANKS {
            return Err(DiskError::Failed);
        }

        // The driver ignores the data of a read without an offset.
        let (offset, data) = self.command.split_at_checked(2).unwrap_or_default();
        let offset = bank << 16 | big_endian(offset);
        if data.is_empty() {
            board.hw.fram.read(offset, self.reply, LIMIT)
        } else {
            board.hw.fram.write(offset, data, LIMIT)
        }
    }

    fn run_on_spi(&mut self, board: &mut Board) -> Result<(), DiskError> {
        match self.command {
            [SPI_WRITE_ENABLE] => board.is_latch_set = true,
            [SPI_WRITE_DISABLE] => board.is_latch_set = false,
            [SPI_READ_STATUS, ..] => self
                .reply
                .fill(if board.is_latch_set { SPI_STATUS_LATCH } else { 0 }),
            [SPI_READ, offset @ ..] => board.hw.fram.read(big_endian(offset), self.reply, LIMIT)?,
            [SPI_WRITE, offset @ ..] if board.is_latch_set => {
                board.hw.fram.write(big_endian(offset), self.data, LIMIT)?;
            }
            _ => return Err(DiskError::Failed),
        }
        Ok(())
    }
}

fn big_endian(bytes: &[u8]) -> u32 {
    bytes
        .iter()
        .fold(0, |number, &byte| number << 8 | u32::from(byte))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_i2c_transfer(_: *mut c_void, transfer: *const ostrakon_transfer) -> u32 {
    // SAFETY: the caller guarantees the transfer.
    let mut transfer = unsafe { Transfer::from_c(transfer) };
    match on_board(|board| transfer.run_on_i2c(board)) {
        Ok(()) => 0,
        Err(DiskError::TimedOut) => BUS_ERROR,
        Err(_) => OSTRAKON_TRANSFER_NACK,
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_spi_transfer(_: *mut c_void, transfer: *const ostrakon_transfer) -> u32 {
    // SAFETY: the caller guarantees the transfer.
    let mut transfer = unsafe { Transfer::from_c(transfer) };
    match on_board(|board| transfer.run_on_spi(board)) {
        Ok(()) => 0,
        Err(_) => BUS_ERROR,
    }
}
