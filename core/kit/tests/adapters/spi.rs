//! The SPI driver on a model of the command set.

use embassy_futures::block_on;
use ostrakon_core::DiskError;
use ostrakon_kit::embedded_hal::spi::{ErrorKind, ErrorType, Operation, SpiDevice};
use ostrakon_kit::embedded_hal_async;
use ostrakon_kit::fram::SpiFram;
use ostrakon_kit::shared_memory::{AsyncSharedMemory, Error, MemoryDisk, SharedMemory};

use crate::hal::LIMIT;
use crate::pair::{CHIP_BYTES, area};

#[derive(Default)]
struct Chip {
    memory: Vec<u8>,
    address_bytes: usize,
    /// As on an MRAM, it stays set after a write.
    write_latch: bool,
    protects_upper_half: bool,
    /// What the controller reads if MISO is disconnected.
    floating: Option<u8>,
}

impl Chip {
    fn new(bytes: usize, address_bytes: usize) -> Self {
        Self {
            memory: vec![0; bytes],
            address_bytes,
            ..Self::default()
        }
    }

    /// `earlier` has the bytes since chip select fell.
    fn exchange(&mut self, earlier: &mut Vec<u8>, byte: u8) -> u8 {
        let mut reply: u8 = 0;
        match &earlier[..] {
            [0x05, ..] => reply = u8::from(self.write_latch) << 1 | u8::from(self.protects_upper_half) << 3,
            [opcode @ (0x02 | 0x03), rest @ ..] if rest.len() >= self.address_bytes => {
                let (address, data) = rest.split_at(self.address_bytes);
                let start: usize = address.iter().fold(0, |sum, &byte| sum << 8 | usize::from(byte));
                let at = (start + data.len()) % self.memory.len();
                reply = self.memory[at];
                if *opcode == 0x02
                    && self.write_latch
                    && !(self.protects_upper_half && at >= self.memory.len() / 2)
                {
                    self.memory[at] = byte;
                }
            }
            _ => {}
        }
        earlier.push(byte);
        self.floating.unwrap_or(reply)
    }
}

impl ErrorType for Chip {
    type Error = ErrorKind;
}

impl SpiDevice for Chip {
    fn transaction(&mut self, operations: &mut [Operation<'_, u8>]) -> Result<(), ErrorKind> {
        let mut sent: Vec<u8> = Vec::new();
        for operation in operations {
            match operation {
                Operation::Write(bytes) => {
                    for &byte in *bytes {
                        self.exchange(&mut sent, byte);
                    }
                }
                Operation::Read(bytes) => bytes.fill_with(|| self.exchange(&mut sent, 0)),
                _ => return Err(ErrorKind::Other),
            }
        }
        self.write_latch = sent == [0x06] || self.write_latch && sent != [0x04];
        Ok(())
    }
}

impl embedded_hal_async::spi::SpiDevice for Chip {
    async fn transaction(&mut self, operations: &mut [Operation<'_, u8>]) -> Result<(), ErrorKind> {
        SpiDevice::transaction(self, operations)
    }
}

#[test]
fn addresses_each_chip_size_and_never_wraps() {
    for (bytes, address_bytes) in [(32 << 10, 2), (64 << 10, 2), (128 << 10, 3)] {
        let mut chip = Chip::new(bytes as usize, address_bytes);
        let mut fram = SpiFram::new(&mut chip, bytes);
        let mut found: [u8; 2] = [0; _];
        SharedMemory::write(&mut fram, bytes - 4, b"ab", LIMIT).unwrap();
        block_on(AsyncSharedMemory::read(
            &mut fram,
            bytes - 4,
            &mut found[..1],
            LIMIT,
        ))
        .unwrap();
        SharedMemory::read(&mut fram, bytes - 3, &mut found[1..], LIMIT).unwrap();
        block_on(AsyncSharedMemory::write(&mut fram, bytes - 2, b"cd", LIMIT)).unwrap();
        assert_eq!(
            SharedMemory::write(&mut fram, bytes - 1, b"xy", LIMIT),
            Err(DiskError::Failed)
        );
        assert!(found == *b"ab" && chip.memory.ends_with(b"abcd") && !chip.write_latch);
    }
}

fn format(chip: &mut Chip) -> Option<Error> {
    MemoryDisk::open_or_format(SpiFram::new(chip, CHIP_BYTES as u32), area(), &mut [0; _]).err()
}

#[test]
fn unreadable_chip_is_not_mistaken_for_blank() {
    for floating in [Some(0), Some(0xff)] {
        let mut chip = Chip {
            floating,
            ..Chip::new(CHIP_BYTES, 2)
        };
        assert_eq!(format(&mut chip), Some(Error::Bus(DiskError::Failed)));
        let mut fram = SpiFram::new(&mut chip, 1);
        assert!(block_on(AsyncSharedMemory::read(&mut fram, 0, &mut [0], LIMIT)).is_err());
        assert!(chip.memory.iter().all(|&byte| byte == 0));
    }
}

#[test]
fn format_reports_block_protection() {
    let mut chip = Chip {
        protects_upper_half: true,
        ..Chip::new(CHIP_BYTES, 2)
    };
    assert!(matches!(
        format(&mut chip),
        Some(Error::Unwritable { offset: 16_384.. })
    ));
    chip.protects_upper_half = false;
    assert_eq!(format(&mut chip), None);
}
