//! The driver of an SPI chip.
//!
//! One flipped bit turns a read into a write, and a read of either the status or the data into a write of the
//! status. The chip ignores those while its write latch is clear. So the latch is set only for a write, and for
//! a *presence check*, whose status read sends the register's own value.

use embedded_hal::spi::Operation::{Read, TransferInPlace, Write};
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
/// The status bits WPEN, BP1 and BP0, which survive a power cycle.
const PROTECTION: u8 = 0x8c;
/// A write first reads up to this many bytes, which fails if the chip is missing. They include a frame's marker.
const PRESENCE_BYTES: usize = 8;
/// The bytes that a 24-bit address reaches.
const CHIP_BYTES_MAX: u32 = 1 << 24;

/// An SPI FRAM or MRAM with the usual commands, such as the MB85RS256B, FM25V02A or MR25H256, on a blocking
/// or async device.
///
/// A missing chip would read as blank, and not every part has a device ID. So if a call reads only zeros or
/// ones, it sets the write enable latch, and fails unless the status register follows.
pub struct SpiFram<S> {
    chip_bytes: u32,
    protection: u8,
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
        Self {
            chip_bytes,
            protection: 0,
            device,
        }
    }

    /// Refuses a transfer that would wrap to the start of the chip.
    fn command(&self, opcode: u8, offset: u32, length: usize) -> Result<Command, DiskError> {
        if length > TRANSFER_BYTES_MAX
            || offset.saturating_add(length as u32) > self.chip_bytes.min(CHIP_BYTES_MAX)
        {
            return Err(DiskError::Failed);
        }

        // The opcode replaces the unused byte before the address, which is byte 0 for a 24-bit address
        // and byte 1 for a 16-bit one.
        let mut bytes = offset.to_be_bytes();
        let start: usize = (self.chip_bytes <= BANK_BYTES).into();
        bytes[start] = opcode;
        Ok(Command { bytes, start })
    }
}

/// Fails unless the write latch in `status` is as in `expected`. Returns the protection bits.
fn check_latch(status: u8, expected: u8) -> Result<u8, DiskError> {
    let has_followed = (status ^ expected) & WRITE_LATCH == 0;
    has_followed
        .then_some(status & PROTECTION)
        .ok_or(DiskError::Failed)
}

/// Whether a missing chip could have returned these bytes. The `holds!` rule is false only in tests that
/// disable it.
fn needs_presence_check(bytes: &[u8]) -> bool {
    bytes.iter().all(|&byte| matches!(byte, 0 | 0xff)) || !holds!(HarmlessStatusRead)
}

/// Reads the status register, and fails unless its latch is as in `expected`. The chip takes `expected` as the
/// register's new value if the command is misread.
fn read_status(device: &mut impl SpiDevice, expected: u8) -> Result<u8, DiskError> {
    let mut bytes = [READ_STATUS, expected];
    let result = if holds!(HarmlessStatusRead) {
        device.transaction(&mut [TransferInPlace(&mut bytes)])
    } else {
        device.transaction(&mut [Write(&[READ_STATUS]), Read(&mut bytes[1..])])
    };
    result.map_err(transfer_failed)?;
    check_latch(bytes[1], expected)
}

impl<S: SpiDevice> SharedMemory for SpiFram<S> {
    fn read(&mut self, offset: u32, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        let command = self.command(READ, offset, bytes.len())?;
        let device = &mut self.device;

        // A reset of either board may have left the latch set.
        device.write(&[WRITE_DISABLE]).map_err(transfer_failed)?;
        let mut protection = read_status(device, 0)?;
        if protection != self.protection {
            // A misread bit must not be reported as protection.
            protection &= read_status(device, 0)?;
        }
        self.protection = protection;

        device
            .transaction(&mut [Write(command.as_bytes()), Read(bytes)])
            .map_err(transfer_failed)?;
        if !needs_presence_check(bytes) {
            return Ok(());
        }

        // Prove that a chip is present: its latch must now read as set, after it read as clear above.
        device.write(&[WRITE_ENABLE]).map_err(transfer_failed)?;
        let presence_checkd = read_status(device, protection | WRITE_LATCH);
        device.write(&[WRITE_DISABLE]).map_err(transfer_failed)?;
        presence_checkd.map(drop)
    }

    fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let command = self.command(WRITE, offset, bytes.len())?;
        let old = &mut [0; PRESENCE_BYTES][..bytes.len().min(PRESENCE_BYTES)];
        self.read(offset, old, limit)?;

        let device = &mut self.device;
        device.write(&[WRITE_ENABLE]).map_err(transfer_failed)?;
        device
            .transaction(&mut [Write(command.as_bytes()), Write(bytes)])
            .map_err(transfer_failed)?;
        // An MRAM does not clear the latch by itself.
        device.write(&[WRITE_DISABLE]).map_err(transfer_failed)
    }

    fn block_protection(&self) -> u8 {
        self.protection
    }
}

#[cfg(feature = "embedded-hal-async")]
async fn read_status_async(
    device: &mut impl embedded_hal_async::spi::SpiDevice,
    expected: u8,
) -> Result<u8, DiskError> {
    let mut bytes = [READ_STATUS, expected];
    let result = if holds!(HarmlessStatusRead) {
        device.transaction(&mut [TransferInPlace(&mut bytes)]).await
    } else {
        device
            .transaction(&mut [Write(&[READ_STATUS]), Read(&mut bytes[1..])])
            .await
    };
    result.map_err(transfer_failed)?;
    check_latch(bytes[1], expected)
}

#[cfg(feature = "embedded-hal-async")]
impl<S: embedded_hal_async::spi::SpiDevice> crate::shared_memory::AsyncSharedMemory for SpiFram<S> {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        let command = self.command(READ, offset, bytes.len())?;
        let device = &mut self.device;

        device.write(&[WRITE_DISABLE]).await.map_err(transfer_failed)?;
        let mut protection = read_status_async(device, 0).await?;
        if protection != self.protection {
            protection &= read_status_async(device, 0).await?;
        }
        self.protection = protection;

        device
            .transaction(&mut [Write(command.as_bytes()), Read(bytes)])
            .await
            .map_err(transfer_failed)?;
        if !needs_presence_check(bytes) {
            return Ok(());
        }

        device.write(&[WRITE_ENABLE]).await.map_err(transfer_failed)?;
        let presence_checkd = read_status_async(device, protection | WRITE_LATCH).await;
        device.write(&[WRITE_DISABLE]).await.map_err(transfer_failed)?;
        presence_checkd.map(drop)
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let command = self.command(WRITE, offset, bytes.len())?;
        let old = &mut [0; PRESENCE_BYTES][..bytes.len().min(PRESENCE_BYTES)];
        crate::shared_memory::AsyncSharedMemory::read(self, offset, old, limit).await?;

        let device = &mut self.device;
        device.write(&[WRITE_ENABLE]).await.map_err(transfer_failed)?;
        device
            .transaction(&mut [Write(command.as_bytes()), Write(bytes)])
            .await
            .map_err(transfer_failed)?;
        device.write(&[WRITE_DISABLE]).await.map_err(transfer_failed)
    }

    fn block_protection(&self) -> u8 {
        self.protection
    }
}
