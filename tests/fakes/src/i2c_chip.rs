//! An I²C FRAM and a controller, at the level of clock edges.
//!
//! The chip stores a byte at the rising edge of its eighth bit. That is the worst case, because releasing
//! the lines can then complete a byte.

use std::cell::RefCell;

use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::embedded_hal::i2c::{ErrorKind, ErrorType, I2c, NoAcknowledgeSource, Operation};
use ostrakon_kit::embedded_hal_async;
use ostrakon_kit::fram::{I2cFram, clear_i2c_bus};

use crate::hal::{Delay, Pin};

/// The chip's device address.
pub const ADDRESS: u8 = 0x50;
const BANK_BYTES: usize = 1 << 16;

/// A wire of the bus.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Line {
    /// The clock.
    Scl,
    /// The data.
    Sda,
}

/// After a reset, either line may rise first.
pub const RELEASE_ORDERS: [[Line; 2]; 2] = [[Line::Scl, Line::Sda], [Line::Sda, Line::Scl]];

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

/// How a write-protected chip treats data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protection {
    /// It acknowledges and ignores it.
    Silent,
    /// It does not acknowledge it.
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
    /// A whole byte has followed the last START.
    has_byte: bool,
    clocks: u8,
    shift: u8,
    bank: usize,
    offset: u16,
}

/// The chip, and the state of its bus.
#[derive(Default)]
pub struct Chip {
    /// The content. Its length is a power of two.
    pub memory: Vec<u8>,
    /// STOP conditions that did not follow a whole byte and its acknowledgement.
    pub misplaced_stops: u32,
    /// `None` for a writable chip.
    pub protection: Option<Protection>,
    /// The position and the previous value of each byte that changed.
    pub changes: Vec<(usize, u8)>,
    protocol: Protocol,
}

impl Chip {
    /// A chip on an idle bus.
    pub fn new(memory: Vec<u8>) -> RefCell<Self> {
        RefCell::new(Self {
            memory,
            ..Self::default()
        })
    }

    /// Whether the line is high.
    pub fn level(&self, line: Line) -> bool {
        !(self.protocol.board_pulls[line as usize] || line == Line::Sda && self.protocol.chip_pulls_sda)
    }

    /// Whether a START has had no STOP yet.
    pub const fn is_busy(&self) -> bool {
        self.protocol.is_busy
    }

    /// Releases both lines, as a reset does.
    pub fn release(&mut self, order: [Line; 2]) {
        for line in order {
            self.drive(line, true);
        }
    }

    /// Pulls a line low, or releases it.
    pub fn drive(&mut self, line: Line, level: bool) {
        let before = self.level(line);
        self.protocol.board_pulls[line as usize] = !level;
        match line {
            _ if self.level(line) == before => {}
            Line::Scl if level => self.sample(),
            Line::Scl => self.output(),
            Line::Sda if self.level(Line::Scl) => {
                self.misplaced_stops +=
                    u32::from(level && !(self.protocol.has_byte && self.protocol.clocks == 1));
                self.protocol.has_byte = false;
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

    /// The effect of nine clocks that begin at a byte boundary, without their edges. `bits` are the levels that
    /// the controller drives, and the result those on the line.
    fn clock_byte(&mut self, bits: u16) -> u16 {
        let sent = if self.protocol.phase == Phase::Read {
            self.memory[self.position()]
        } else {
            0xff
        };
        let byte = (bits >> 1) as u8 & sent;
        let is_acknowledged = self.end_byte(byte) || bits & 1 == 0;
        if !is_acknowledged {
            self.protocol.phase = Phase::Idle;
        }
        self.protocol.board_pulls[Line::Sda as usize] = bits & 1 == 0;
        self.output();
        u16::from(byte) << 1 | u16::from(!is_acknowledged)
    }

    fn is_sending(&self) -> bool {
        self.protocol.phase == Phase::Read && self.protocol.clocks == 0
    }

    /// The effect of reading and acknowledging these bytes, without their edges.
    fn send_all(&mut self, bytes: &mut [u8]) {
        match self.memory[self.position()..].get(..bytes.len()) {
            Some(run) if self.memory.len() <= BANK_BYTES => {
                bytes.copy_from_slice(run);
                self.protocol.offset = self.protocol.offset.wrapping_add(bytes.len() as u16);
                self.output();
            }
            _ => bytes.fill_with(|| (self.clock_byte(0x1fe) >> 1) as u8),
        }
    }

    /// Returns whether the chip acknowledges the byte.
    fn end_byte(&mut self, byte: u8) -> bool {
        let at = self.position();
        let state = &mut self.protocol;
        state.has_byte = true;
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
pub fn fork(chip: &RefCell<Chip>, experiment: impl FnOnce()) {
    let protocol: Protocol = chip.borrow().protocol;
    let changes = chip.borrow().changes.len();
    experiment();
    let chip: &mut Chip = &mut chip.borrow_mut();
    chip.protocol = protocol;
    for (at, byte) in chip.changes.drain(changes..).rev() {
        chip.memory[at] = byte;
    }
}

/// The kit's bus clear on this chip's lines. It is boxed, so that it is compiled in this optimized crate.
pub fn bus_clear(chip: &RefCell<Chip>) -> Box<dyn FnMut() -> bool + '_> {
    Box::new(timed_bus_clear(chip, Delay::new(drop)))
}

/// The same with a delay that lets time pass.
pub fn timed_bus_clear(chip: &RefCell<Chip>, mut delay: impl DelayNs) -> impl FnMut() -> bool {
    let [mut scl, mut sda]: [Pin<'_>; 2] = [Line::Scl, Line::Sda].map(|line| {
        Pin::new(move |level| {
            level.inspect(|&level| chip.borrow_mut().drive(line, level));
            Some(chip.borrow().level(line))
        })
    });
    move || clear_i2c_bus(&mut scl, &mut sda, &mut delay)
}

/// The kit's driver on a controller that calls `on_edge` after each change of a line.
pub fn driver<E: FnMut()>(
    chip: &RefCell<Chip>,
    on_edge: E,
) -> I2cFram<Controller<'_, E>, impl FnMut() -> bool> {
    I2cFram::new(Controller { chip, wire: on_edge }, ADDRESS, bus_clear(chip))
}

/// Observes and disturbs a controller's traffic. A closure is called after each edge.
pub trait Wire {
    /// Called after each change of a line.
    fn on_edge(&mut self) {}

    /// Whether the controller still drives the lines. It does not after a reset.
    fn is_connected(&self) -> bool {
        true
    }

    /// Whether the next byte may pass without calls of `on_edge`, which is much faster.
    fn skips_edges(&mut self) -> bool {
        false
    }

    /// Lets up to `count` bytes pass at once, without edges or flips. Returns how many.
    fn skip_bytes(&mut self, _count: usize) -> usize {
        0
    }

    /// The bits of the next byte that its receiver misreads. Bit 0 is the acknowledgement, and the controller
    /// sends those in `own`.
    fn flips(&mut self, _own: u16) -> u16 {
        0
    }
}

impl<F: FnMut()> Wire for F {
    fn on_edge(&mut self) {
        self();
    }
}

/// Like some HALs, it sends a START before each operation, and fails on a busy bus.
pub struct Controller<'a, W> {
    /// The chip on its bus.
    pub chip: &'a RefCell<Chip>,
    /// What lies between them.
    pub wire: W,
}

impl<W: Wire> Controller<'_, W> {
    fn drive(&mut self, line: Line, level: bool) {
        if self.wire.is_connected() && self.chip.borrow().protocol.board_pulls[line as usize] == level {
            self.chip.borrow_mut().drive(line, level);
            self.wire.on_edge();
        }
    }

    fn bit(&mut self, level: bool) -> bool {
        self.drive(Line::Sda, level);
        self.drive(Line::Scl, true);
        let seen = self.chip.borrow().level(Line::Sda);
        self.drive(Line::Scl, false);
        seen
    }

    /// Clocks a byte and its acknowledgement, of which the controller sends the bits in `own`.
    fn exchange(&mut self, bits: u16, own: u16) -> u16 {
        let flips = self.wire.flips(own);
        let bits = bits ^ flips & own;
        let is_aligned = self.chip.borrow().protocol.clocks == 0;
        let seen = if is_aligned && self.wire.skips_edges() {
            self.chip.borrow_mut().clock_byte(bits)
        } else {
            (0..9).fold(0, |seen, bit| {
                seen << 1 | u16::from(self.bit(bits & 0x100 >> bit != 0))
            })
        };
        seen ^ flips
    }

    fn send(&mut self, byte: u8) -> Result<(), ErrorKind> {
        (self.exchange(u16::from(byte) << 1 | 1, 0x1fe) & 1 == 0)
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
                let mut at = 0;
                while at < bytes.len() {
                    if self.chip.borrow().is_sending() {
                        let count = self.wire.skip_bytes(bytes.len() - 1 - at);
                        self.chip.borrow_mut().send_all(&mut bytes[at..at + count]);
                        at += count;
                    }
                    bytes[at] = (self.exchange(0x1fe | u16::from(at + 1 == bytes.len()), 1) >> 1) as u8;
                    at += 1;
                }
            }
        }
        Ok(())
    }
}

impl<W> ErrorType for Controller<'_, W> {
    type Error = ErrorKind;
}

impl<W: Wire> I2c for Controller<'_, W> {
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

impl<W: Wire> embedded_hal_async::i2c::I2c for Controller<'_, W> {
    async fn transaction(&mut self, address: u8, operations: &mut [Operation<'_>]) -> Result<(), ErrorKind> {
        crate::yield_now().await;
        I2c::transaction(self, address, operations)
    }
}
