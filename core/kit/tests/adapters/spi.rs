//! The SPI driver on a model of the command set.

use std::mem::MaybeUninit;

use embassy_futures::block_on;
use ostrakon_core::{DiskError, Event, Fault};
use ostrakon_fakes::spi_chip::Chip;
use ostrakon_fakes::{MockBoard, VirtualClock};
use ostrakon_kit::Kit;
use ostrakon_kit::fram::SpiFram;
use ostrakon_kit::shared_memory::{Area, AsyncSharedMemory, Error, MemoryDisk, SharedMemory};

use crate::pair::{CHIP_BYTES, area};
use ostrakon_fakes::hal::LIMIT;

#[test]
fn addresses_each_chip_size_and_never_wraps() {
    for bytes in [32 << 10, 64 << 10, 128 << 10] {
        let mut chip = Chip::new(vec![0; bytes as usize]);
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
        let mut chip = Chip::new(vec![0; CHIP_BYTES]);
        chip.floating = floating;
        assert_eq!(format(&mut chip), Some(Error::Bus(DiskError::Failed)));
        let mut fram = SpiFram::new(&mut chip, 1);
        assert!(block_on(AsyncSharedMemory::read(&mut fram, 0, &mut [0], LIMIT)).is_err());
        assert!(SharedMemory::write(&mut fram, 0, &[1], LIMIT).is_err());
        assert!(chip.memory.iter().all(|&byte| byte == 0));
    }
}

#[test]
fn format_reports_block_protection() {
    let mut chip = Chip::new(vec![0; CHIP_BYTES]);
    chip.protection = 0x08;
    assert!(matches!(
        format(&mut chip),
        Some(Error::Unwritable { offset: 16_384.. })
    ));
    chip.protection = 0;
    assert_eq!(format(&mut chip), None);
}

#[test]
fn no_flipped_bit_changes_the_protection_or_makes_a_read_write() {
    type Call = fn(&mut SpiFram<&mut Chip>) -> Result<(), DiskError>;
    let reads: [Call; 2] = [
        |fram| SharedMemory::read(fram, 0x0c8c, &mut [0; 4], LIMIT),
        |fram| block_on(AsyncSharedMemory::read(fram, 0x0c8c, &mut [0; 4], LIMIT)),
    ];
    let writes: [Call; 2] = [
        |fram| SharedMemory::write(fram, 0x0c8c, &[0xff; 4], LIMIT),
        |fram| block_on(AsyncSharedMemory::write(fram, 0x0c8c, &[0xff; 4], LIMIT)),
    ];
    for (calls, may_write) in [(reads, false), (writes, true)] {
        // A blank chip is presence checkd with the latch set.
        for (fill, protection) in [(0, 0), (0, 0x84), (7, 0), (7, 0x84)] {
            for (call, bit) in (0..256).flat_map(|bit| calls.map(|call| (call, bit))) {
                let mut chip = Chip::new(vec![fill; 4096]);
                (chip.protection, chip.flips_after) = (protection, Some(bit));
                _ = call(&mut SpiFram::new(&mut chip, 4096));
                // The presence check sends the register's own value, so a flip in that value alone does nothing.
                assert_eq!(chip.protection, protection, "bit {bit}");
                assert!(may_write || chip.memory == [fill; 4096], "bit {bit}");
                assert!(bit < 255 || chip.flips_after.is_some(), "the call has more bits");
            }
        }
    }
}

#[test]
fn protection_within_the_area_is_reported_with_its_bits() {
    // The upper quarter begins at 24,576.
    for (end, status, reports) in [
        (24_577, 0x84, 1),
        (24_576, 0x84, 0),
        (24_576, 0x08, 1),
        (32_768, 0x80, 0),
    ] {
        let area = Area::new(32_768, 0..end).unwrap();
        let mut chip = Chip::new(vec![0; CHIP_BYTES]);
        let mut buffer = [0; _];
        MemoryDisk::open_or_format(SpiFram::new(&mut chip, 32_768), area, &mut buffer).unwrap();
        chip.protection = status;
        let mut fram = SpiFram::new(&mut chip, 32_768);
        let disk = MemoryDisk::open_or_format(&mut fram, area, &mut buffer).unwrap();
        let mut kit = Kit::new(VirtualClock::default(), disk, MockBoard::new(1, 1), ());
        let mut place = MaybeUninit::uninit();
        let elector = kit.start_elector(&mut place, |_| {}).unwrap();
        assert!((0..5).all(|_| kit.poll_elector(elector).is_continue()));
        let report = Event::Fault(Fault::BlockProtection { status });
        assert_eq!(
            kit.board()
                .events
                .iter()
                .filter(|event| **event == report)
                .count(),
            reports
        );
        assert_eq!(SharedMemory::block_protection(&fram), status);
    }
}
