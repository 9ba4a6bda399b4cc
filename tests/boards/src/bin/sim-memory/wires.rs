//! Carries a bus transaction to the chip model, with flipped bits, and checks what it has changed.

use ostrakon_fakes::i2c_chip::{Controller, RELEASE_ORDERS, Wire};
use ostrakon_fakes::spi_chip::{self, FILLER, clock_out};
use ostrakon_kit::embedded_hal::{i2c, spi};

use crate::chassis::Chassis;
use crate::chip::{ALL_PROTECTED, Chip, LABELS, SETTINGS, SUPERBLOCKS};
use crate::noise::Noise;

/// The most edges of SCL and SDA in a byte and its acknowledgement.
const EDGES_PER_BYTE: usize = 27;
const SPI_WRITE: u8 = 0x02;
/// A driver call on SPI has at most this many transactions.
const CALL_TRANSACTIONS: u32 = 10;

/// The noise during one transaction.
struct Disturbance<'a> {
    noise: Noise,
    random: &'a mut fastrand::Rng,
    clean_bytes: usize,
    /// The bit after this many more that the board sends flips in any case.
    flips_after: Option<u32>,
    /// The board lets go of the bus after this many more edges.
    edges_left: Option<usize>,
    flips: u32,
}

impl Disturbance<'_> {
    /// Carries one byte each way on SPI.
    fn exchange(mut self: &mut Self, chip: &mut spi_chip::Chip, byte: u8) -> u8 {
        let [own, other] = Wire::flips(&mut self, 0xff).to_le_bytes();
        chip.exchange(byte ^ own) ^ other
    }
}

impl Wire for &mut Disturbance<'_> {
    fn on_edge(&mut self) {
        self.edges_left = self.edges_left.map(|edges| edges - 1);
    }

    fn is_connected(&self) -> bool {
        self.edges_left != Some(0)
    }

    fn skips_edges(&mut self) -> bool {
        let skips = self.edges_left.is_none_or(|edges| edges > EDGES_PER_BYTE);
        if skips && let Some(edges) = &mut self.edges_left {
            *edges -= EDGES_PER_BYTE;
        }
        skips
    }

    fn skip_bytes(&mut self, count: usize) -> usize {
        let count = if self.edges_left.is_none() {
            count.min(self.clean_bytes)
        } else {
            0
        };
        self.clean_bytes -= count;
        count
    }

    fn flips(&mut self, own: u16) -> u16 {
        let mut flips = 0;
        if self.clean_bytes == 0 {
            flips = self.noise.flip(self.random, own);
            self.clean_bytes = self.noise.clean_bytes(self.random);
        } else {
            self.clean_bytes -= 1;
        }
        if let Some(bit @ ..8) = self.flips_after {
            flips = 1 << (own.trailing_zeros() + bit);
        }
        self.flips_after = self.flips_after.and_then(|bits| bits.checked_sub(8));
        self.flips += u32::from(flips != 0);
        flips
    }
}

/// A transaction that transfers data, and that a reset can interrupt.
pub(crate) struct Transaction {
    /// The I²C device address.
    pub(crate) address: u8,
    /// The opcode on SPI, the offset, and the data of a write.
    pub(crate) sent: Vec<u8>,
    pub(crate) reply_bytes: usize,
}

impl Chassis {
    /// The data that this transaction writes, and its offset.
    pub(crate) fn written<'a>(&self, sent: &'a [u8]) -> Option<(usize, &'a [u8])> {
        let (offset, data) = match (&self.chip, sent) {
            (Chip::I2c(_), rest) | (Chip::Spi(_), [SPI_WRITE, rest @ ..]) => rest.split_first_chunk()?,
            _ => return None,
        };
        (!data.is_empty()).then(|| (u16::from_be_bytes(*offset).into(), data))
    }

    /// Executes a transaction, or with `is_cut` a random part of it. Returns whether the HAL sees a success.
    pub(crate) fn transact(&mut self, transaction: &Transaction, reply: &mut [u8], is_cut: bool) -> bool {
        let Transaction { address, sent, .. } = transaction;
        let target = self
            .written(sent)
            .map(|(offset, data)| offset..offset + data.len());
        let is_aimed_at = target.is_some() && std::mem::take(&mut self.flips_next_command);
        let edges = (sent.len() + reply.len() + 1) * EDGES_PER_BYTE;
        let edges_left = is_cut.then(|| self.random.usize(..=edges));
        let order = RELEASE_ORDERS[usize::from(is_cut && self.random.bool())];
        let mut wire = &mut Disturbance {
            noise: self.noise,
            clean_bytes: self.noise.clean_bytes(&mut self.random),
            flips_after: is_aimed_at.then(|| self.random.u32(..24)),
            random: &mut self.random,
            edges_left,
            flips: 0,
        };
        let mut works = !is_cut;
        match &mut self.chip {
            Chip::I2c(chip) => {
                let first = usize::from(sent.is_empty());
                let end = 1 + usize::from(!reply.is_empty());
                let operations = &mut [i2c::Operation::Write(sent), i2c::Operation::Read(reply)][first..end];
                let mut controller = Controller {
                    chip,
                    wire: &mut *wire,
                };
                works &= i2c::I2c::transaction(&mut controller, *address, operations).is_ok();
                chip.borrow_mut().release(order);
            }
            Chip::Spi(chip) => {
                let bytes = edges_left.map_or(usize::MAX, |edges| edges / EDGES_PER_BYTE);
                for &byte in sent.iter().take(bytes) {
                    wire.exchange(chip, byte);
                }
                let mut at = 0;
                while at < reply.len() && sent.len() + at < bytes {
                    reply[at] = wire.exchange(chip, FILLER);
                    let count = wire.skip_bytes(reply.len() - 1 - at);
                    chip.exchange_fillers(&mut reply[at + 1..][..count]);
                    at += 1 + count;
                }
                chip.deselect();
            }
        }
        let flips = wire.flips;
        self.counts.torn_writes += u64::from(is_cut && target.is_some());
        self.check_effects(flips, target.unwrap_or_default());
        works
    }

    /// Executes an SPI command that has no address.
    pub(crate) fn command(&mut self, operations: &mut [spi::Operation<'_, u8>], floating: Option<u8>) {
        let Chip::Spi(chip) = &mut self.chip else { return };
        let wire = &mut Disturbance {
            noise: self.noise,
            clean_bytes: self.noise.clean_bytes(&mut self.random),
            flips_after: None,
            random: &mut self.random,
            edges_left: None,
            // A dead line misreads the status as well.
            flips: floating.is_some().into(),
        };
        clock_out(operations, |byte| floating.unwrap_or(wire.exchange(chip, byte)));
        chip.deselect();
        let flips = wire.flips;
        self.check_effects(flips, 0..0);
    }

    /// One flipped bit must not change the status register, and without one a write must stay in `target`.
    fn check_effects(&mut self, flips: u32, target: std::ops::Range<usize>) {
        self.recent_flips =
            ((self.recent_flips << 2) | ((1 << flips.min(2)) - 1)) & ((1 << (2 * CALL_TRANSACTIONS)) - 1);
        if let Chip::Spi(chip) = &mut self.chip {
            let expected = if self.is_write_protected { ALL_PROTECTED } else { 0 };
            assert!(
                std::mem::replace(&mut chip.protection, expected) == expected
                    || self.recent_flips.count_ones() > 1,
                "one flipped bit has changed the status register"
            );
        }
        let strays = self.chip.take_changes(target);
        if strays.is_empty() {
            return;
        }
        assert!(
            self.recent_flips != 0,
            "a write has changed byte {} on a clean bus",
            strays[0]
        );
        self.counts.stray_writes += 1;
        let hits = |range: &std::ops::Range<usize>| strays.iter().any(|at| range.contains(at));
        self.records.faults.stray_writes += u64::from(SETTINGS.iter().any(hits));
        self.strays_on_superblocks += u64::from(SUPERBLOCKS.iter().any(hits));
        if LABELS.iter().any(hits) && self.intact_labels() == 0 {
            self.restore_labels();
        }
    }

    fn intact_labels(&mut self) -> usize {
        let label = &self.label;
        self.chip.with_memory(|memory| {
            let wrong_bytes = |at| {
                memory[at..]
                    .iter()
                    .zip(label)
                    .filter(|(found, own)| found != own)
                    .count()
            };
            LABELS
                .iter()
                .filter(|place| wrong_bytes(place.start) <= 1)
                .count()
        })
    }

    /// What the guide tells an operator to do if stray writes have destroyed more than the kit may repair.
    pub(crate) fn restore_labels(&mut self) {
        assert!(
            self.counts.stray_writes > 0,
            "the area is refused without a stray write"
        );
        self.counts.restored_labels += 1;
        for place in LABELS {
            self.chip
                .with_memory(|memory| memory[place].copy_from_slice(&self.label));
        }
    }
}
