//! An SDHC card on SPI, for embedded-sdmmc's real `SdCard`. It follows chapter 7 of the SD physical
//! layer specification. Written sectors are durable only when the card's busy signal ends. After power-on
//! and after CMD0 the card is *idle*: it accepts only the commands of its initialization, which takes 200 ms.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::mem::take;
use std::rc::Rc;

use crc::{CRC_7_MMC, CRC_16_XMODEM, Crc};
use ostrakon_core::{Duration, Instant};
use ostrakon_kit::Clock;
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::embedded_hal::spi::{ErrorKind, ErrorType, Operation, SpiDevice};

use crate::RamDisk;

const SECTOR: usize = 512;
const COMMAND_BYTES: usize = 6;
const IDLE_BYTE: u8 = 0xff;
const SINGLE_TOKEN: u8 = 0xfe;
const MULTI_TOKEN: u8 = 0xfc;
const STOP_TOKEN: u8 = 0xfd;
const DATA_ACCEPTED: u8 = 0x05;
const DATA_CRC_ERROR: u8 = 0x0b;
const ECC_FAILED: u8 = 0x10;
const ILLEGAL_COMMAND: u8 = 0x04;
const COMMAND_CRC_ERROR: u8 = 0x08;
const INITIALIZATION_TIME: Duration = Duration::from_millis(200);

static COMMAND_CRC: Crc<u8> = Crc::<u8>::new(&CRC_7_MMC);
static DATA_CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

#[derive(Clone, Copy, Default)]
enum Mode {
    #[default]
    Commands,
    /// Sends sectors from this one on, until CMD12.
    Streaming(usize),
    Receiving(usize),
}

/// The card's timing, its faults, and what it has seen.
#[derive(Default)]
pub struct State {
    /// The time of a byte on the bus. The default is that of 8 MHz.
    pub byte_ns: Option<u64>,
    /// The time from a read command to its data.
    pub read_time: Duration,
    /// The time for which a write keeps the card busy.
    pub program_time: Duration,
    /// Only the status register shows this.
    pub fails_to_program: bool,
    /// The next data has a wrong CRC.
    pub corrupts_next_read: bool,
    /// The next command arrives with a wrong CRC.
    pub corrupts_next_command: bool,
    /// This many more reads return zeros, with a valid CRC.
    pub zero_reads: usize,
    /// Reads of this sector have a wrong CRC.
    pub bad_sector: Option<usize>,
    /// The card does not know CMD59.
    pub rejects_crc: bool,
    /// The socket is empty.
    pub is_absent: bool,
    /// The board loses power after this many more bytes: its transactions fail.
    pub bytes_left: Option<usize>,
    /// A command has arrived while a sector was being programmed.
    pub was_interrupted: bool,
    /// The index of each command.
    pub commands: Vec<u8>,
    /// Not idle.
    pub is_ready: bool,
    checks_crc: bool,
    /// The bus time that the clock does not show yet.
    pending_ns: u64,
    initializing_since: Option<Instant>,
    mode: Mode,
    received: Vec<u8>,
    replies: VecDeque<u8>,
    buffered: Vec<(usize, Vec<u8>)>,
    programmed_at: Option<Instant>,
}

/// Its clones are the same card.
#[derive(Clone)]
pub struct SpiCard(pub RamDisk, pub Rc<RefCell<State>>);

impl State {
    fn reply_with_data(&mut self, data: &[u8]) {
        let sum = DATA_CRC.checksum(data) ^ u16::from(take(&mut self.corrupts_next_read));
        self.replies
            .extend([&[IDLE_BYTE, SINGLE_TOKEN], data, &sum.to_be_bytes()].concat());
    }

    /// Changes the card's state, and returns the error bits of its response.
    fn accept(&mut self, now: Instant, index: u8) -> u8 {
        match index {
            0 => (self.is_ready, self.checks_crc, self.initializing_since) = (false, false, None),
            41 => self.is_ready = now >= *self.initializing_since.get_or_insert(now) + INITIALIZATION_TIME,
            59 if !self.rejects_crc => self.checks_crc = true,
            8 | 55 | 58 => {}
            9 | 12 | 13 | 17 | 18 | 23..=25 if self.is_ready => {}
            _ => return ILLEGAL_COMMAND,
        }
        0
    }

    fn execute(&mut self, now: Instant, command: [u8; COMMAND_BYTES], flash: &[u8]) {
        let [first, a, b, c, d, sum] = command;
        let index = first & 0x3f;
        let sector = u32::from_be_bytes([a, b, c, d]) as usize;
        self.commands.push(index);
        if matches!(self.mode, Mode::Streaming(_)) && index != 12 {
            return;
        }

        let is_corrupt =
            take(&mut self.corrupts_next_command) || COMMAND_CRC.checksum(&command[..5]) != sum >> 1;
        let error = if self.checks_crc && is_corrupt {
            COMMAND_CRC_ERROR
        } else {
            self.accept(now, index)
        };
        self.mode = Mode::Commands;
        self.replies = [IDLE_BYTE, error | u8::from(!self.is_ready)].into();
        self.pending_ns += u64::from(index == 17) * self.read_time.0 * 1_000;
        self.corrupts_next_read |= index == 17 && self.bad_sector == Some(sector);
        match index {
            _ if error != 0 => {}
            8 => self.replies.extend((sector as u32).to_be_bytes()),
            9 => {
                // Version 2 of the CSD register counts in units of 512 KiB.
                let mut csd: [u8; 16] = [0; _];
                (csd[0], csd[5], csd[9]) = (0x40, 0x09, (flash.len() >> 19) as u8 - 1);
                csd[15] = COMMAND_CRC.checksum(&csd[..15]) << 1 | 1;
                self.reply_with_data(&csd);
            }
            13 => self
                .replies
                .push_back(if self.fails_to_program { ECC_FAILED } else { 0 }),
            17 if self.zero_reads > 0 => {
                self.zero_reads -= 1;
                self.reply_with_data(&[0; SECTOR]);
            }
            17 => self.reply_with_data(&flash[sector * SECTOR..][..SECTOR]),
            18 => self.mode = Mode::Streaming(sector),
            24 | 25 => self.mode = Mode::Receiving(sector),
            58 => self.replies.extend([0xc0, 0, 0, 0]),
            _ => {}
        }
    }

    fn receive(&mut self, now: Instant, byte: u8, flash: &[u8]) {
        let is_start = match self.mode {
            Mode::Receiving(_) => matches!(byte, SINGLE_TOKEN | MULTI_TOKEN | STOP_TOKEN),
            Mode::Commands | Mode::Streaming(_) => byte >> 6 == 1,
        };
        if !is_start && self.received.is_empty() {
            return;
        }
        self.received.push(byte);
        if let Mode::Receiving(sector) = self.mode {
            let token = self.received[0];
            if self.received.len() == 1 + SECTOR + 2 {
                let (data, sum) = self.received[1..].split_at(SECTOR);
                if self.checks_crc && DATA_CRC.checksum(data).to_be_bytes() != sum {
                    self.replies.push_back(DATA_CRC_ERROR);
                } else {
                    self.buffered.push((sector, data.into()));
                    self.replies.push_back(DATA_ACCEPTED);
                }
            } else if token != STOP_TOKEN {
                return;
            }
            self.received.clear();
            (self.mode, self.programmed_at) = match token {
                MULTI_TOKEN => (Mode::Receiving(sector + 1), None),
                _ => (Mode::Commands, Some(now + self.program_time)),
            };
        } else if let Some(&command) = self.received.first_chunk() {
            self.received.clear();
            self.execute(now, command, flash);
        }
    }
}

impl SpiCard {
    fn exchange(&self, byte: u8) -> u8 {
        if let Some(bytes_left) = &mut self.1.borrow_mut().bytes_left {
            if *bytes_left == 0 {
                return IDLE_BYTE;
            }
            *bytes_left -= 1;
        }
        let state: &mut State = &mut self.1.borrow_mut();
        state.pending_ns += state.byte_ns.unwrap_or(1_000);
        self.0.time.advance(Duration(state.pending_ns / 1_000));
        state.pending_ns %= 1_000;

        let now = self.0.time.now();
        let flash: &mut [u8] = &mut self.0.bytes.borrow_mut();
        if state.is_absent {
            return IDLE_BYTE;
        } else if state.programmed_at.is_some_and(|end| now < end) {
            state.was_interrupted |= byte >> 6 == 1;
            return state.replies.pop_front().unwrap_or(0);
        } else if state.programmed_at.take().is_some() {
            for (sector, data) in take(&mut state.buffered) {
                if !state.fails_to_program {
                    flash[sector * SECTOR..][..SECTOR].copy_from_slice(&data);
                }
            }
        }
        if let Mode::Streaming(sector) = state.mode
            && state.replies.is_empty()
        {
            state.reply_with_data(&flash[sector * SECTOR % flash.len()..][..SECTOR]);
            state.mode = Mode::Streaming(sector + 1);
        }
        let reply = state.replies.pop_front().unwrap_or(IDLE_BYTE);
        state.receive(now, byte, flash);
        reply
    }
}

impl ErrorType for SpiCard {
    type Error = ErrorKind;
}

impl SpiDevice for SpiCard {
    fn transaction(&mut self, operations: &mut [Operation<'_, u8>]) -> Result<(), ErrorKind> {
        for operation in operations {
            match operation {
                Operation::Read(input) => input.fill_with(|| self.exchange(IDLE_BYTE)),
                Operation::Write(output) => {
                    for &byte in *output {
                        self.exchange(byte);
                    }
                }
                Operation::Transfer(input, output) => {
                    for (to, &byte) in input.iter_mut().zip(*output) {
                        *to = self.exchange(byte);
                    }
                }
                Operation::TransferInPlace(bytes) => {
                    for byte in bytes.iter_mut() {
                        *byte = self.exchange(*byte);
                    }
                }
                Operation::DelayNs(time_ns) => self.delay_ns(*time_ns),
            }
        }
        match self.1.borrow().bytes_left {
            Some(0) => Err(ErrorKind::Other),
            _ => Ok(()),
        }
    }
}

impl DelayNs for SpiCard {
    fn delay_ns(&mut self, time_ns: u32) {
        self.0.time.advance(Duration(time_ns.div_ceil(1000).into()));
    }
}
