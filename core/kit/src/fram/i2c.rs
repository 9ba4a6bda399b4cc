//! The driver of an I²C FRAM. Its two offset bytes reach 64 KiB, which is called a *bank*.

use embedded_hal::i2c::{Error, ErrorKind, I2c};
use ostrakon_core::{DiskError, Duration};

use super::BANK_BYTES;
use crate::pins::transfer_failed;
use crate::shared_memory::{SharedMemory, TRANSFER_BYTES_MAX};

const OFFSET_BYTES: usize = 2;
/// The bank number replaces up to three low bits of the device address.
const BANKS_MAX: u32 = 8;
const DEVICE_ADDRESS_MAX: u8 = 0x7f;

type Message = [u8; OFFSET_BYTES + TRANSFER_BYTES_MAX];

/// An I²C FRAM with two address bytes, such as the MB85RC256V or FM24V02A, on a blocking or async bus.
/// A chip above 64 KiB has each further 64 KiB at the next device address.
pub struct I2cFram<I, C> {
    address: u8,
    /// The last transaction has failed, and so may not have ended with a STOP.
    may_hold_scl: bool,
    bus: I,
    clear_bus: C,
}

/// The first part of a transfer that lies within one bank.
struct Part {
    address: u8,
    offset: [u8; OFFSET_BYTES],
    length: usize,
}

impl Part {
    /// Copies offset and data into one message. Some HALs send a START between two write operations, after
    /// which the chip would take the data for an offset.
    fn encode<'a>(&self, data: &[u8], message: &'a mut Message) -> &'a [u8] {
        for (to, from) in message.iter_mut().zip(self.offset.iter().chain(data)) {
            *to = *from;
        }
        &message[..OFFSET_BYTES + data.len()]
    }
}

impl<I, C: FnMut() -> bool> I2cFram<I, C> {
    /// `address` has 7 bits, and is usually 0x50. `clear_bus` runs before each transfer, and must return the
    /// result of [`clear_i2c_bus`](super::clear_i2c_bus).
    pub const fn new(bus: I, address: u8, clear_bus: C) -> Self {
        Self {
            address,
            may_hold_scl: false,
            bus,
            clear_bus,
        }
    }

    /// Clears the bus for the next part of a transfer.
    fn begin(&mut self, offset: u32, length: usize) -> Result<Part, DiskError> {
        let bank = offset / BANK_BYTES;
        // The bank is ORed into the device address below, so the two must have no bit in common.
        let is_valid = self.address <= DEVICE_ADDRESS_MAX
            && bank < BANKS_MAX
            && self.address & bank as u8 == 0
            && length <= TRANSFER_BYTES_MAX;
        // After a NACK, some HALs keep SCL low. No pin can clear that, but their next transaction does.
        if !is_valid || !((self.clear_bus)() || self.may_hold_scl) {
            return Err(DiskError::Failed);
        }

        Ok(Part {
            address: self.address | bank as u8,
            offset: (offset as u16).to_be_bytes(),
            length: (length as u32).min(BANK_BYTES - offset % BANK_BYTES) as usize,
        })
    }

    /// Takes the result of the last transaction of a part.
    fn end<E>(&mut self, result: Result<(), E>) -> Result<(), DiskError> {
        self.may_hold_scl = result.is_err();
        result.map_err(transfer_failed)
    }
}

impl<I: I2c, C: FnMut() -> bool> SharedMemory for I2cFram<I, C> {
    fn read(&mut self, mut offset: u32, mut bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        while !bytes.is_empty() {
            let part = self.begin(offset, bytes.len())?;
            let (data, rest) = bytes.split_at_mut(part.length);
            let received = self.bus.write_read(part.address, &part.offset, data);
            self.end(received)?;
            offset += part.length as u32;
            bytes = rest;
        }
        Ok(())
    }

    fn write(&mut self, mut offset: u32, mut bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        let mut message: Message = [0; _];
        while !bytes.is_empty() {
            let part = self.begin(offset, bytes.len())?;
            let (data, rest) = bytes.split_at(part.length);

            let sent = self.bus.write(part.address, part.encode(data, &mut message));
            // A HAL may return before its last byte is sent. This read keeps the bus held until then.
            let received = self.bus.read(part.address, &mut [0]);
            // Check the read first. If it failed too, the write's error does not indicate write protection.
            self.end(received)?;
            sent.map_err(classify)?;

            offset += part.length as u32;
            bytes = rest;
        }
        Ok(())
    }
}

#[cfg(feature = "embedded-hal-async")]
impl<I: embedded_hal_async::i2c::I2c, C: FnMut() -> bool> crate::shared_memory::AsyncSharedMemory
    for I2cFram<I, C>
{
    async fn read(&mut self, mut offset: u32, mut bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        while !bytes.is_empty() {
            let part = self.begin(offset, bytes.len())?;
            let (data, rest) = bytes.split_at_mut(part.length);
            let received = self.bus.write_read(part.address, &part.offset, data).await;
            self.end(received)?;
            offset += part.length as u32;
            bytes = rest;
        }
        Ok(())
    }

    async fn write(&mut self, mut offset: u32, mut bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        let mut message: Message = [0; _];
        while !bytes.is_empty() {
            let part = self.begin(offset, bytes.len())?;
            let (data, rest) = bytes.split_at(part.length);

            // embassy-rp's async write ends at the flag of any earlier STOP, with bytes still queued, and its
            // next call would discard them. So the read that waits for them is part of the same transaction.
            let message = part.encode(data, &mut message);
            let sent = self.bus.write_read(part.address, message, &mut [0]).await;
            let received = match sent {
                Ok(()) => Ok(()),
                Err(_) => self.bus.read(part.address, &mut [0]).await,
            };
            self.end(received)?;
            sent.map_err(classify)?;

            offset += part.length as u32;
            bytes = rest;
        }
        Ok(())
    }
}

/// A chip that acknowledges a read, but not the write before it, may be write-protected. The kit decides
/// that after several attempts. embassy-rp reports unacknowledged data as `Other`.
fn classify(error: impl Error) -> DiskError {
    match error.kind() {
        ErrorKind::NoAcknowledge(_) | ErrorKind::Other => DiskError::Medium,
        _ => DiskError::Failed,
    }
}
