//! An SPI FRAM or MRAM, at the level of its command set.

use ostrakon_kit::embedded_hal::spi::{ErrorKind, ErrorType, Operation, SpiDevice};
use ostrakon_kit::embedded_hal_async;

const WRITE_STATUS: u8 = 0x01;
const WRITE: u8 = 0x02;
const READ: u8 = 0x03;
const WRITE_DISABLE: u8 = 0x04;
const READ_STATUS: u8 = 0x05;
const WRITE_ENABLE: u8 = 0x06;
/// What the controller sends while it reads. `embedded-hal` allows any value, and this one does most harm.
pub const FILLER: u8 = 0xff;

/// The chip. As an `SpiDevice`, it is on a bus that flips at most one bit.
#[derive(Clone, Default)]
pub struct Chip {
    /// The content. Above 64 KiB, addresses have three bytes.
    pub memory: Vec<u8>,
    /// As on an MRAM, it stays set after a write.
    pub write_latch: bool,
    /// The status bits WPEN, BP1 and BP0.
    pub protection: u8,
    /// What the controller reads if MISO is disconnected.
    pub floating: Option<u8>,
    /// The chip misreads the bit after this many more.
    pub flips_after: Option<usize>,
    /// The position and the previous value of each byte that changed.
    pub changes: Vec<(usize, u8)>,
    /// The bytes since chip select fell.
    received: usize,
    opcode: u8,
    address: usize,
}

impl Chip {
    /// A chip without protection.
    pub fn new(memory: Vec<u8>) -> Self {
        Self {
            memory,
            ..Self::default()
        }
    }

    /// Receives a byte while chip select is low, and returns the reply.
    pub fn exchange(&mut self, mut byte: u8) -> u8 {
        if let Some(bit @ ..8) = self.flips_after {
            byte ^= 1 << bit;
        }
        self.flips_after = self.flips_after.and_then(|bits| bits.checked_sub(8));
        let size = self.memory.len();
        let address_bytes = if size > 1 << 16 { 3 } else { 2 };
        let mut reply = 0;
        match (self.received, self.opcode) {
            (0, _) => (self.opcode, self.address) = (byte, 0),
            (_, READ_STATUS) => reply = u8::from(self.write_latch) << 1 | self.protection,
            (1, WRITE_STATUS) if self.write_latch => self.protection = byte & 0x8c,
            (index, READ | WRITE) if index <= address_bytes => {
                self.address = self.address << 8 | usize::from(byte)
            }
            (_, READ | WRITE) => {
                let at = self.address & (size - 1);
                let protected_from = size - size / 4 * [0, 1, 2, 4][usize::from(self.protection >> 2 & 3)];
                if self.opcode == READ {
                    reply = self.memory[at];
                } else if self.write_latch && at < protected_from && self.memory[at] != byte {
                    self.changes
                        .push((at, std::mem::replace(&mut self.memory[at], byte)));
                }
                self.address += 1;
            }
            _ => {}
        }
        self.received += 1;
        self.floating.unwrap_or(reply)
    }

    /// Receives the filler for each of `replies`. In a read, this is much faster than `exchange`.
    pub fn exchange_fillers(&mut self, replies: &mut [u8]) {
        let is_plain_read =
            self.opcode == READ && self.received > 3 && self.floating.is_none() && self.flips_after.is_none();
        match self.memory[self.address & (self.memory.len() - 1)..].get(..replies.len()) {
            Some(run) if is_plain_read => {
                replies.copy_from_slice(run);
                self.address += replies.len();
            }
            _ => replies.fill_with(|| self.exchange(FILLER)),
        }
    }

    /// Chip select rises.
    pub const fn deselect(&mut self) {
        if self.received > 0 && matches!(self.opcode, WRITE_ENABLE | WRITE_DISABLE) {
            self.write_latch = self.opcode == WRITE_ENABLE;
        }
        self.received = 0;
    }
}

/// Sends each byte of a transaction through `exchange`, and stores the replies.
pub fn clock_out(operations: &mut [Operation<'_, u8>], mut exchange: impl FnMut(u8) -> u8) {
    for operation in operations {
        match operation {
            Operation::Write(bytes) => {
                for &byte in *bytes {
                    exchange(byte);
                }
            }
            Operation::Read(bytes) => bytes.fill_with(|| exchange(FILLER)),
            Operation::TransferInPlace(bytes) => {
                for byte in bytes.iter_mut() {
                    *byte = exchange(*byte);
                }
            }
            other => panic!("the driver does not use {other:?}"),
        }
    }
}

impl ErrorType for Chip {
    type Error = ErrorKind;
}

impl SpiDevice for Chip {
    fn transaction(&mut self, operations: &mut [Operation<'_, u8>]) -> Result<(), ErrorKind> {
        clock_out(operations, |byte| self.exchange(byte));
        self.deselect();
        Ok(())
    }
}

impl embedded_hal_async::spi::SpiDevice for Chip {
    async fn transaction(&mut self, operations: &mut [Operation<'_, u8>]) -> Result<(), ErrorKind> {
        SpiDevice::transaction(self, operations)
    }
}
