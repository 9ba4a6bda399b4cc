//! The I²C driver, without resets.

use embassy_futures::block_on;
use ostrakon_core::DiskError;
use ostrakon_kit::fram::{I2cFram, clear_i2c_bus};
use ostrakon_kit::shared_memory::{AsyncSharedMemory, Error, MemoryDisk, SharedMemory};

use crate::hal::{Delay, LIMIT, Pin};
use crate::i2c_chip::{Chip, Controller, Protection, driver};
use crate::pair::{CHIP_BYTES, Pair, area};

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
                on_edge: || {},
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
                on_edge: || {},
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
