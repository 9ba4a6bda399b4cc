//! The I²C driver, without resets.

use std::cell::RefCell;

use embassy_futures::block_on;
use ostrakon_core::DiskError;
use ostrakon_kit::embedded_hal::i2c::{ErrorKind, ErrorType, I2c, Operation};
use ostrakon_kit::embedded_hal_async;
use ostrakon_kit::fram::{I2cFram, clear_i2c_bus};
use ostrakon_kit::shared_memory::{AsyncSharedMemory, Error, MemoryDisk, SharedMemory};

use crate::pair::{CHIP_BYTES, Pair, area};
use ostrakon_fakes::hal::{Delay, LIMIT, Pin};
use ostrakon_fakes::i2c_chip::{ADDRESS, Chip, Controller, Line, Protection, Wire, bus_clear, driver};

#[test]
fn splits_transfers_at_a_bank_boundary() {
    let chip = Chip::new(vec![0; 128 << 10]);
    let mut fram = driver(&chip, || {});
    let mut found = [0; 4];
    SharedMemory::write(&mut fram, 0xfffe, b"abcd", LIMIT).unwrap();
    block_on(AsyncSharedMemory::read(&mut fram, 0xfffe, &mut found, LIMIT)).unwrap();
    assert_eq!(&found, b"abcd");
    block_on(AsyncSharedMemory::write(&mut fram, 0xffff, b"xy", LIMIT)).unwrap();
    SharedMemory::read(&mut fram, 0xfffe, &mut found, LIMIT).unwrap();
    assert_eq!(
        (&found, &chip.borrow().memory[0xfffe..][..4]),
        (b"axyd", &found[..])
    );
}

#[test]
fn rejects_bad_addresses_and_lengths() {
    let chip = Chip::new(vec![0; 128 << 10]);
    for (address, offset, length) in [
        (0xd0, 0, 1),
        (0x57, 0, 1),
        (0x51, 1 << 16, 1),
        (0x50, 1 << 24, 1),
        (0x50, 0, 369),
    ] {
        let mut fram = I2cFram::new(
            Controller {
                chip: &chip,
                wire: || {},
            },
            address,
            || true,
        );
        assert_eq!(
            SharedMemory::write(&mut fram, offset, &vec![1; length], LIMIT),
            Err(DiskError::Failed)
        );
    }
    assert_eq!(chip.borrow().changes, []);
}

#[test]
fn transfers_nothing_on_a_shorted_line() {
    let chip = Chip::new(vec![0; CHIP_BYTES]);
    for levels in [[false, true], [true, false]] {
        let [mut scl, mut sda]: [Pin<'_>; 2] = levels.map(|level| Pin::new(move |_| Some(level)));
        let clear = || clear_i2c_bus(&mut scl, &mut sda, &mut Delay::new(drop));
        let mut fram = I2cFram::new(
            Controller {
                chip: &chip,
                wire: || {},
            },
            0x50,
            clear,
        );
        assert_eq!(
            SharedMemory::read(&mut fram, 0, &mut [0], LIMIT),
            Err(DiskError::Failed)
        );
    }
}

#[test]
fn format_reports_write_protection() {
    for protection in [Protection::Silent, Protection::Nack, Protection::NackAsOther] {
        let chip = Chip::new(vec![0; CHIP_BYTES]);
        chip.borrow_mut().protection = Some(protection);
        let error = MemoryDisk::open_or_format(driver(&chip, || {}), area(), &mut [0; _]).err();
        assert!(
            matches!(error, Some(Error::Unwritable { .. })),
            "{protection:?}: {error:?}"
        );
    }
}

#[test]
fn async_format_matches_blocking_format() {
    let [one, other] = [(); 2].map(|()| Pair::new(vec![0; CHIP_BYTES]));
    MemoryDisk::open_or_format(one.memory(0, &|_| {}), area(), &mut [0; _]).unwrap();
    block_on(MemoryDisk::open_or_format_async(
        other.memory(0, &|_| {}),
        area(),
        &mut [0; _],
    ))
    .unwrap();
    assert!(!one.chip.borrow().changes.is_empty() && one.chip.borrow().memory == other.chip.borrow().memory);
}

#[test]
fn healthy_bus_carries_only_whole_messages() {
    let chip = Chip::new(vec![0; CHIP_BYTES]);
    let mut fram = driver(&chip, || {});
    SharedMemory::write(&mut fram, 5, b"abc", LIMIT).unwrap();
    SharedMemory::read(&mut fram, 5, &mut [0; 3], LIMIT).unwrap();
    assert_eq!(chip.borrow().misplaced_stops, 0);
    for level in [false, true] {
        chip.borrow_mut().drive(Line::Sda, level);
    }
    assert_eq!(
        chip.borrow().misplaced_stops,
        1,
        "the model detects an empty message"
    );
}

/// Like stm32f4xx-hal, it keeps SCL low after a missing acknowledgement, until its next transaction.
struct WithoutStop<'a> {
    chip: &'a RefCell<Chip>,
    nacks: u8,
}

impl ErrorType for WithoutStop<'_> {
    type Error = ErrorKind;
}

impl I2c for WithoutStop<'_> {
    fn transaction(&mut self, address: u8, operations: &mut [Operation<'_>]) -> Result<(), ErrorKind> {
        self.chip.borrow_mut().drive(Line::Scl, self.nacks == 0);
        self.nacks = self.nacks.saturating_sub(1);
        if !self.chip.borrow().level(Line::Scl) {
            return Err(ErrorKind::Other);
        }
        let chip = self.chip;
        I2c::transaction(&mut Controller { chip, wire: || {} }, address, operations)
    }
}

#[test]
fn next_transfer_ends_one_that_the_hal_left_open() {
    let chip = Chip::new(vec![7; CHIP_BYTES]);
    let mut fram = I2cFram::new(
        WithoutStop {
            chip: &chip,
            nacks: 2,
        },
        ADDRESS,
        bus_clear(&chip),
    );
    let results = [(); 3].map(|()| fram.read(0, &mut [0], LIMIT).is_ok());
    assert_eq!(results, [false, false, true]);
    assert!(bus_clear(&chip)());
}

/// Like embassy-rp after an earlier STOP, it loses the queued end of a transaction that only writes.
struct EarlyReturn<'a>(&'a RefCell<Chip>);

impl ErrorType for EarlyReturn<'_> {
    type Error = ErrorKind;
}

impl embedded_hal_async::i2c::I2c for EarlyReturn<'_> {
    async fn transaction(&mut self, address: u8, operations: &mut [Operation<'_>]) -> Result<(), ErrorKind> {
        if let [Operation::Write(bytes)] = operations {
            *bytes = &bytes[..bytes.len().saturating_sub(16)];
        }
        I2c::transaction(
            &mut Controller {
                chip: self.0,
                wire: || {},
            },
            address,
            operations,
        )
    }
}

#[test]
fn async_write_does_not_depend_on_the_stop_flag() {
    let chip = Chip::new(vec![0; CHIP_BYTES]);
    let mut fram = I2cFram::new(EarlyReturn(&chip), ADDRESS, bus_clear(&chip));
    block_on(fram.write(0, &[9; 40], LIMIT)).unwrap();
    assert_eq!(chip.borrow().memory[..40], [9; 40]);
}

/// Flips the bit after this many, with or without the model's shortcut.
struct OneFlip(usize, bool);

impl Wire for OneFlip {
    fn skips_edges(&mut self) -> bool {
        self.1
    }

    fn skip_bytes(&mut self, count: usize) -> usize {
        let count = if self.1 { count.min(self.0 / 9) } else { 0 };
        self.0 -= 9 * count;
        count
    }

    fn flips(&mut self, _: u16) -> u16 {
        let flips = if self.0 < 9 { 1 << self.0 } else { 0 };
        self.0 = self.0.wrapping_sub(9);
        flips
    }
}

/// `sim-memory` relies on this.
#[test]
fn model_behaves_the_same_without_edges() {
    for bit in 0..160 {
        let outcomes = [false, true].map(|skips_edges| {
            let chip = Chip::new((0..=255).collect());
            let wire = OneFlip(bit, skips_edges);
            let mut fram = I2cFram::new(Controller { chip: &chip, wire }, ADDRESS, bus_clear(&chip));
            let mut found = [0; 5];
            let written = SharedMemory::write(&mut fram, 20, b"ab", LIMIT);
            let read = SharedMemory::read(&mut fram, 19, &mut found, LIMIT);
            (written, read, found, chip.borrow().memory.clone())
        });
        assert_eq!(outcomes[0], outcomes[1], "bit {bit}");
    }
}
