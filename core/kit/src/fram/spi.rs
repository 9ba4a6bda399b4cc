//! The driver of an SPI chip.

use embedded_hal::spi::Operation::{Read, Write};
use embedded_hal::spi::SpiDevice;
use ostrakon_core::{DiskError, Duration};

use super::BANK_BYTES;
use crate::pins::transfer_failed;
use crate::shared_memory::{SharedMemory, TRANSFER_BYTES_MAX};

const WRITE: u8 = 0x02;
const READ: u8 = 0x03;
const WRITE_DISABLE: u8 = 0x04;
const READ_STATUS: u8 = 0x05;
const WRITE_ENABLE: u8 = 0x06;
/// The status bit that the commands `WRITE_ENABLE` and `WRITE_DISABLE` set and clear.
const WRITE_LATCH: u8 = 0x02;
/// The bytes that a 24-bit address reaches.
const CHIP_BYTES_MAX: u32 = 1 << 24;

/// An SPI FRAM or MRAM with the usual commands, such as the MB85RS256B, FM25V02A or MR25H256, on a blocking
/// or async device.
///
/// A missing chip would read as blank, and not every part has a device ID. So each call sets and clears the
/// write enable latch, and fails unless the status register follows.
pub struct SpiFram<S> {
    chip_bytes: u32,
    device: S,
}

/// An opcode and an address of two or three bytes.
struct Command {
    bytes: [u8; 4],
    start: usize,
}

impl Command {
    fn as_bytes(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl<S> SpiFram<S> {
    /// `chip_bytes` is the size of the whole chip. Above 64 KiB, addresses have three bytes.
    pub const fn new(device: S, chip_bytes: u32) -> Self {
        Self { chip_bytes, device }
    }

    /// Refuses a transfer that would wrap to the start of the chip.
    fn command(&self, opcode: u8, offset: u32, length: usize) -> Result<Command, DiskError> {
        if length > TRANSFER_BYTES_MAX
            || offset.saturating_add(length as u32) > self.chip_bytes.min(CHIP_BYTES_MAX)
        {
            return Err(DiskError::Failed);
        }
        let mut bytes = offset.to_be_bytes();
        let start: usize = (self.chip_bytes <= BANK_BYTES).into();
        bytes[start] = opcode;
        Ok(Command { bytes, start })
    }
}

fn check_latch(opcode: u8, [status]: [u8; 1]) -> Result<(), DiskError> {
    let has_followed = (status & WRITE_LATCH != 0) == (opcode == WRITE_ENABLE);
    has_followed.then_some(()).ok_or(DiskError::Failed)
}

fn set_latch(device: &mut impl SpiDevice, opcode: u8) -> Result<(), DiskError> {
    let mut status: [u8; 1] = [0];
    device.write(&[opcode]).map_err(transfer_failed)?;
    device
        .transaction(&mut [Write(&[READ_STATUS]), Read(&mut status)])
        .map_err(transfer_failed)?;
    check_latch(opcode, status)
}

impl<S: SpiDevice> SharedMemory for SpiFram<S> {
    fn read(&mut self, offset: u32, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        let command = self.command(READ, offset, bytes.len())?;
        // The latch ends up clear, because one flipped bit turns a read command into a write.
        set_latch(&mut self.device, WRITE_ENABLE)?;
        set_latch(&mut self.device, WRITE_DISABLE)?;
        self.device
            .transaction(&mut [Write(command.as_bytes()), Read(bytes)])
            .map_err(transfer_failed)
    }

    fn write(&mut self, offset: u32, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        let command = self.command(WRITE, offset, bytes.len())?;
        set_latch(&mut self.device, WRITE_ENABLE)?;
        self.device
            .transaction(&mut [Write(command.as_bytes()), Write(bytes)])
            .map_err(transfer_failed)?;
        // An MRAM does not clear the latch by itself.
        set_latch(&mut self.device, WRITE_DISABLE)
    }
}

#[cfg(feature = "embedded-hal-async")]
async fn set_latch_async(
    device: &mut impl embedded_hal_async::spi::SpiDevice,
    opcode: u8,
) -> Result<(), DiskError> {
    let mut status: [u8; 1] = [0];
    device.write(&[opcode]).await.map_err(transfer_failed)?;
    device
        .transaction(&mut [Write(&[READ_STATUS]), Read(&mut status)])
        .await
        .map_err(transfer_failed)?;
    check_latch(opcode, status)
}

#[cfg(feature = "embedded-hal-async")]
impl<S: embedded_hal_async::spi::SpiDevice> crate::shared_memory::AsyncSharedMemory for SpiFram<S> {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        let command = self.command(READ, offset, bytes.len())?;
        set_latch_async(&mut self.device, WRITE_ENABLE).await?;
        set_latch_async(&mut self.device, WRITE_DISABLE).await?;
        self.device
            .transaction(&mut [Write(command.as_bytes()), Read(bytes)])
            .await
            .map_err(transfer_failed)
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        let command = self.command(WRITE, offset, bytes.len())?;
        set_latch_async(&mut self.device, WRITE_ENABLE).await?;
        self.device
            .transaction(&mut [Write(command.as_bytes()), Write(bytes)])
            .await
            .map_err(transfer_failed)?;
        set_latch_async(&mut self.device, WRITE_DISABLE).await
    }
}
