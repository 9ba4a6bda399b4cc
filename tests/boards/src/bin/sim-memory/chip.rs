//! The chip on either bus, and what the search knows about its content.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use ostrakon_fakes::{i2c_chip, spi_chip};

use crate::chassis::Bus;

pub(crate) const CHIP_BYTES: u32 = 32 << 10;
/// The chip begins with this much data of the user.
pub(crate) const INVENTORY: [u8; 256] = [0x42; _];

// The layout of the area that follows it, from docs/internals/formats.md.
pub(crate) const LABELS: [Range<usize>; 2] = [24_088..24_112, 32_744..32_768];
pub(crate) const SUPERBLOCKS: [Range<usize>; 2] = [23_832..24_088, 6_168..6_424];
/// An idle pair accesses only the superblocks and the doorbells, unless it checks the chip.
pub(crate) const ROUTINE: [Range<usize>; 2] = [23_832..24_088, 6_168..6_536];
/// Each copy of the settings with its header.
pub(crate) const SETTINGS: [Range<usize>; 2] = [24_112..28_184, 28_648..32_744];
pub(crate) const COPY_BYTES: usize = 4_048;
const COPIES: [usize; 2] = [24_136, 28_648];
const HEADERS: [usize; 2] = [24_112, 32_720];
/// The end of the first copy and the start of the second, where a stray write comes closest to hitting both.
pub(crate) const SEAMS: [usize; 2] = [COPIES[0] + COPY_BYTES, COPIES[1]];

/// The status bits that protect all of an SPI chip.
pub(crate) const ALL_PROTECTED: u8 = 0x0c;

pub(crate) enum Chip {
    /// The bus clear reaches it too.
    I2c(Rc<RefCell<i2c_chip::Chip>>),
    Spi(spi_chip::Chip),
}

impl Chip {
    pub(crate) fn new(bus: Bus, blank: u8) -> Self {
        let mut memory = INVENTORY.to_vec();
        memory.resize(CHIP_BYTES as usize, blank);
        match bus {
            Bus::I2c => Self::I2c(Rc::new(i2c_chip::Chip::new(memory))),
            Bus::Spi => Self::Spi(spi_chip::Chip::new(memory)),
        }
    }

    pub(crate) fn with_memory<T>(&mut self, work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        match self {
            Self::I2c(chip) => work(&mut chip.borrow_mut().memory),
            Self::Spi(chip) => work(&mut chip.memory),
        }
    }

    /// The bytes that have changed since the last call, except those in `expected`.
    pub(crate) fn take_changes(&mut self, expected: Range<usize>) -> Vec<usize> {
        let take = |changes: &mut Vec<(usize, u8)>| {
            changes
                .drain(..)
                .map(|(at, _)| at)
                .filter(|at| !expected.contains(at))
                .collect()
        };
        match self {
            Self::I2c(chip) => take(&mut chip.borrow_mut().changes),
            Self::Spi(chip) => take(&mut chip.changes),
        }
    }

    pub(crate) fn protect(&mut self, is_protected: bool) {
        match self {
            Self::I2c(chip) => {
                chip.borrow_mut().protection = is_protected.then_some(i2c_chip::Protection::Silent)
            }
            Self::Spi(chip) => chip.protection = if is_protected { ALL_PROTECTED } else { 0 },
        }
    }

    /// Whether both copies of the settings agree, and so do the two frames of each superblock copy.
    pub(crate) fn is_redundant(&mut self) -> bool {
        self.with_memory(|memory| {
            let payload = |at: usize| {
                let length = usize::from(u16::from_le_bytes([memory[at + 4], memory[at + 5]]));
                let frame = memory.get(at..at + 7 + length)?;
                let sum = u32::from_le_bytes(*frame.first_chunk()?);
                // A reset can leave a marker with a wrong lowest bit.
                let is_valid = [0, 1].iter().any(|bit| {
                    crc32c::crc32c(&[&frame[4..6], &[frame[6] ^ bit], &frame[7..]].concat()) == sum
                });
                is_valid.then(|| &frame[7..])
            };
            let [first, second] = SUPERBLOCKS.map(|copy| [copy.start, copy.start + 128]);
            let pairs = [HEADERS, first, second];
            let agree = |&[one, other]: &[usize; 2]| payload(one).is_some() && payload(one) == payload(other);
            pairs.iter().all(agree) && {
                let length = usize::from(u16::from_le_bytes([
                    memory[HEADERS[0] + 15],
                    memory[HEADERS[0] + 16],
                ]));
                memory[COPIES[0]..][..length] == memory[COPIES[1]..][..length]
            }
        })
    }
}
