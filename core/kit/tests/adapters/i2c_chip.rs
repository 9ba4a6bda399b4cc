//! An I²C FRAM and a controller, at the level of clock edges.
//!
//! The chip stores a byte at the rising edge of its eighth bit. That is the worst case, because releasing
//! the lines can then complete a byte.

use std::cell::RefCell;

use ostrakon_kit::embedded_hal::i2c::{ErrorKind, ErrorType, I2c, NoAcknowledgeSource, Operation};
use ostrakon_kit::embedded_hal_async;
use ostrakon_kit::fram::{I2cFram, clear_i2c_bus};

use crate::hal::{Delay, Pin};

pub(crate) const ADDRESS: u8 = 0x50;
const BANK_BYTES: usize = 1 << 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Line {
    Scl,
    Sda,
}

/// After a reset, either line may rise first.
pub(crate) const RELEASE_ORDERS: [[Line; 2]; 2] = [[Line::Scl, Line::Sda], [Line::Sda, Line::Scl]];

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
enum Phase {
    #[default]
    Idle,
    Device,
    OffsetHigh,
    OffsetLow,
    Write,
    Read,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protection {
    Silent,
    Nack,
    /// The controller reports the missing acknowledgement as `Other`, as embassy-rp does.
    NackAsOther,
}

/// The volatile state of the bus and the chip.
#[derive(Clone, Copy, Default, Debug)]
struct Protocol {
    board_pulls: [bool; 2],
    chip_pulls_sda: bool,
    /// From a START to a STOP.
    is_busy: bool,
    must_acknowledge: bool,
    phase: Phase,
    clocks: u8,
    shift: u8,
    bank: usize,
    offset: u16,
}

#[derive(Default)]
pub(crate) struct Chip {
    pub(crate) memory: Vec<u8>,
    pub(crate) protection: Option<Protection>,
    /// The position and the previous value of each byte that changed.
    pub(crate) changes: Vec<(usize, u8)>,
    protocol: Protocol,
}

impl Chip {
    pub(crate) fn new(memory: Vec<u8>) -> RefCell<Self> {
        RefCell::new(Self {
            memory,
            ..Self::default()
        })
    }

    pub(crate) fn level(&self, line: Line) -> bool {
        !(self.protocol.board_pulls[line as usize] || line == Line::Sda && self.protocol.chip_pulls_sda)
    }

    pub(crate) const fn is_busy(&self) -> bool {
        self.protocol.is_busy
    }

    pub(crate) fn release(&mut self, order: [Line; 2]) {
        for line in order {
            self.drive(line, true);
        }
    }

    pub(crate) fn drive(&mut self, line: Line, level: bool) {
        let before = self.level(line);
        self.protocol.board_pulls[line as usize] = !level;
        match line {
            _ if self.level(line) == before => {}
            Line::Scl if level => self.sample(),
            Line::Scl => self.output(),
            Line::Sda if self.level(Line::Scl) => {
                self.protocol.phase = if level { Phase::Idle } else { Phase::Device };
                (self.protocol.is_busy, self.protocol.clocks) = (!level, 0);
            }
            Line::Sda => {}
        }
    }

    fn position(&self) -> usize {
        (self.protocol.bank * BANK_BYTES + usize::from(self.protocol.offset)) & (self.memory.len() - 1)
    }

    fn sample(&mut self) {
        let bit = self.level(Line::Sda);
        self.protocol.shift = self.protocol.shift << 1 | u8::from(bit);
        self.protocol.clocks = (self.protocol.clocks + 1) % 9;
        match self.protocol.clocks {
            8 => self.protocol.must_acknowledge = self.end_byte(self.protocol.shift),
            0 if bit => self.protocol.phase = Phase::Idle,
            _ => {}
        }
    }

    fn output(&mut self) {
        self.protocol.chip_pulls_sda = match self.protocol.clocks {
            8 => self.protocol.must_acknowledge,
            bit => self.protocol.phase == Phase::Read && self.memory[self.position()] & 0x80 >> bit == 0,
        };
    }

    /// Returns whether the chip acknowledges the byte.
    fn end_byte(&mut self, byte: u8) -> bool {
        let at = self.position();
        let state = &mut self.protocol;
        match state.phase {
            Phase::Idle => {}
            Phase::Device => {
                state.bank = usize::from(byte >> 1 ^ ADDRESS);
                state.phase = match byte & 1 {
                    _ if state.bank * BANK_BYTES >= self.memory.len() => Phase::Idle,
                    0 => Phase::OffsetHigh,
                    _ => Phase::Read,
                };
            }
            Phase::OffsetHigh => (state.offset, state.phase) = (u16::from(byte) << 8, Phase::OffsetLow),
            Phase::OffsetLow => (state.offset, state.phase) = (state.offset | u16::from(byte), Phase::Write),
            Phase::Write | Phase::Read => {
                state.offset = state.offset.wrapping_add(1);
                if state.phase == Phase::Write && self.protection.is_none() && self.memory[at] != byte {
                    self.changes
                        .push((at, std::mem::replace(&mut self.memory[at], byte)));
                }
                return state.phase == Phase::Write
                    && matches!(self.protection, None | Some(Protection::Silent));
            }
        }
        state.phase != Phase::Idle
    }
}

/// Runs `experiment`, and then undoes its effects on the chip.
pub(crate) fn fork(chip: &RefCell<Chip>, experiment: impl FnOnce()) {
    let protocol: Protocol = chip.borrow().protocol;
    let changes = chip.borrow().changes.len();
    experiment();
    let chip: &mut Chip = &mut chip.borrow_mut();
    chip.protocol = protocol;
    for (at, byte) in chip.changes.drain(changes..).rev() {
        chip.memory[at] = byte;
    }
}

/// The kit's bus clear on this chip's lines.
pub(crate) fn bus_clear(chip: &RefCell<Chip>) -> impl FnMut() -> bool {
    let [mut scl, mut sda]: [Pin<'_>; 2] = [Line::Scl, Line::Sda].map(|line| {
        Pin::new(move |level| {
            level.inspect(|&level| chip.borrow_mut().drive(line, level));
            Some(chip.borrow().level(line))
        })
    });
    let mut delay: Delay<'_> = Delay::new(drop);
    move || clear_i2c_bus(&mut scl, &mut sda, &mut delay)
}

/// The kit's driver on a controller that calls `on_edge` after each change of a line.
pub(crate) fn driver<E: FnMut()>(
    chip: &RefCell<Chip>,
    on_edge: E,
) -> I2cFram<Controller<'_, E>, impl FnMut() -> bool> {
    I2cFram::new(Controller { chip, on_edge }, ADDRESS, bus_clear(chip))
}

/// Like some HALs, it sends a START before each operation, and fails on a busy bus.
pub(crate) struct Controller<'a, E> {
    pub(crate) chip: &'a RefCell<Chip>,
    pub(crate) on_edge: E,
}

impl<E: FnMut()> Controller<'_, E> {
    fn drive(&mut self, line: Line, level: bool) {
        if self.chip.borrow().protocol.board_pulls[line as usize] == level {
            self.chip.borrow_mut().drive(line, level);
            (self.on_edge)();
        }
    }

    fn bit(&mut self, level: bool) -> bool {
        self.drive(Line::Sda, level);
        self.drive(Line::Scl, true);
        let seen = self.chip.borrow().level(Line::Sda);
        self.drive(Line::Scl, false);
        seen
    }

    fn byte(&mut self, byte: u8) -> u8 {
        (0..8).fold(0, |seen, bit| {
            seen << 1 | u8::from(self.bit(byte & 0x80 >> bit != 0))
        })
    }

    fn send(&mut self, byte: u8) -> Result<(), ErrorKind> {
        self.byte(byte);
        (!self.bit(true))
            .then_some(())
            .ok_or_else(|| match self.chip.borrow().protection {
                Some(Protection::NackAsOther) => ErrorKind::Other,
                _ => ErrorKind::NoAcknowledge(NoAcknowledgeSource::Unknown),
            })
    }

    /// A falling SDA is a START, and a rising one a STOP.
    fn condition(&mut self, level: bool) {
        self.drive(Line::Sda, !level);
        self.drive(Line::Scl, true);
        self.drive(Line::Sda, level);
        self.drive(Line::Scl, level);
    }

    fn execute(&mut self, address: u8, operation: &mut Operation<'_>) -> Result<(), ErrorKind> {
        self.condition(false);
        self.send(address << 1 | u8::from(matches!(operation, Operation::Read(_))))?;
        match operation {
            Operation::Write(bytes) => bytes.iter().try_for_each(|&byte| self.send(byte))?,
            Operation::Read(bytes) => {
                for (remaining, byte) in (0..bytes.len()).rev().zip(bytes.iter_mut()) {
                    *byte = self.byte(0xff);
                    self.bit(remaining == 0);
                }
            }
        }
        Ok(())
    }
}

impl<E> ErrorType for Controller<'_, E> {
    type Error = ErrorKind;
}

impl<E: FnMut()> I2c for Controller<'_, E> {
    fn transaction(&mut self, address: u8, operations: &mut [Operation<'_>]) -> Result<(), ErrorKind> {
        if self.chip.borrow().is_busy() {
            return Err(ErrorKind::Bus);
        }
        let result = operations
            .iter_mut()
            .try_for_each(|operation| self.execute(address, operation));
        self.condition(true);
        result
    }
}

impl<E: FnMut()> embedded_hal_async::i2c::I2c for Controller<'_, E> {
    async fn transaction(&mut self, address: u8, operations: &mut [Operation<'_>]) -> Result<(), ErrorKind> {
        embassy_futures::yield_now().await;
        I2c::transaction(self, address, operations)
    }
}
