//! A board's disk driver: the test kit's card, or the kit's `Sdmmc` on a model of a card.

use std::cell::RefCell;
use std::rc::Rc;

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{DiskError, Duration};
use ostrakon_fakes::sd_card::SpiCard;
use ostrakon_fakes::{RamDisk, VirtualClock};
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::sdmmc::{self, Sdmmc, SpiSpeed};
use ostrakon_kit::{Clock, Driver};

use crate::hardware::Controller;
use crate::{CardUse, Medium};

const WRITE_COMMAND: u8 = 24;
const SECTORS_PER_BLOCK: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;

/// A byte's time at 400 kHz and at 20 MHz.
const SLOW_BYTE_NS: u64 = 20_000;
const FAST_BYTE_NS: u64 = 400;

type CardDriver = Sdmmc<sdmmc::SpiCard<SpiCard, SpiCard, fn(&mut SpiCard, SpiSpeed)>>;

/// A card with the timing of [`Medium::SpiBus`], and this content.
pub(crate) fn new_card(bytes: Rc<RefCell<Vec<u8>>>) -> SpiCard {
    let flash = RamDisk {
        bytes,
        ..RamDisk::new(&VirtualClock::default(), SECTOR_BYTES as u32)
    };
    let card = SpiCard(flash, Rc::default());
    card.1.borrow_mut().read_time = Duration(500);
    card.1.borrow_mut().program_time = Duration(2_000);
    card
}

fn set_speed(card: &mut SpiCard, speed: SpiSpeed) {
    let is_slow = speed == SpiSpeed::Initialization;
    card.1.borrow_mut().byte_ns = Some(if is_slow { SLOW_BYTE_NS } else { FAST_BYTE_NS });
}

impl Controller<'_> {
    /// Holds the bus for one driver call, as `Arbiter` does. The call takes effect at once, and the board then
    /// waits for the time that the model has counted.
    fn with_bus<T>(&mut self, call: impl FnOnce(&SpiCard) -> T) -> T {
        let card = self.chassis.card();
        let now = self.hardware.clock.now();
        card.0.time.advance(now.since(card.0.time.now()));
        let result = call(card);

        let commands = std::mem::take(&mut card.1.borrow_mut().commands);
        let writes = commands.iter().filter(|&&index| index == WRITE_COMMAND).count();
        self.chassis.sector_writes.update(|sum| sum + writes as u64);

        let time = card.0.time.now().since(now);
        self.hardware
            .delay
            .delay_us(time.0.try_into().expect("a call of less than an hour"));
        result
    }

    /// Runs a transfer during which the board may be reset. `Pair::run` does that before this call returns.
    fn transfer_on_card(&mut self, call: impl FnOnce() -> Result<(), DiskError>) -> Result<(), DiskError> {
        let chassis = self.chassis;
        let bytes_left = &self.own().card_bytes_left;

        self.with_bus(|card| {
            chassis.land_late_write(card.0.time.now());
            card.1.borrow_mut().bytes_left = bytes_left.get();
            let result = call();
            bytes_left.set(card.1.borrow_mut().bytes_left.take());
            result
        })
    }
}

/// Without `Sdmmc`, the disk has sectors of 4,096 bytes.
pub(crate) struct Storage<'a> {
    board: Controller<'a>,
    card: Option<Box<(CardDriver, CardUse)>>,
}

impl<'a> Storage<'a> {
    /// `None` if the card does not start.
    pub(crate) fn open(mut board: Controller<'a>) -> Option<Self> {
        let Medium::Sdmmc(usage) = board.setup.medium else {
            return Some(Self { board, card: None });
        };

        let set_speed: fn(&mut SpiCard, SpiSpeed) = set_speed;
        let opened = board.with_bus(|card| Sdmmc::on_spi(card.clone(), card.clone(), set_speed));
        let mut driver = opened.ok()?;
        if usage == CardUse::OnlyStorage {
            driver = driver.as_only_shared_storage();
        }
        Some(Self {
            board,
            card: Some(Box::new((driver, usage))),
        })
    }
}

impl CardUse {
    /// The most bytes that the wrapper passes to `Sdmmc` at once.
    const fn call_bytes(self) -> usize {
        match self {
            Self::OnlyStorage | Self::OneOfSeveral => BLOCK_BYTES,
            Self::WholeBlocks => SECTOR_BYTES,
        }
    }
}

impl Driver for Storage<'_> {
    fn sector_bytes(&self) -> u32 {
        self.card
            .as_ref()
            .map_or(BLOCK_BYTES as u32, |card| card.0.sector_bytes())
    }

    fn sectors(&self) -> u64 {
        self.card
            .as_ref()
            .map_or(self.board.setup.volume.bytes() / BLOCK_BYTES as u64, |card| {
                card.0.sectors()
            })
    }

    fn blocks_max(&self) -> u32 {
        self.card.as_ref().map_or(u32::MAX, |card| card.0.blocks_max())
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let Some((driver, usage)) = self.card.as_deref_mut() else {
            return self
                .board
                .hardware
                .card
                .read(sector * SECTORS_PER_BLOCK, bytes, limit);
        };

        let mut parts = bytes.chunks_mut(usage.call_bytes()).zip(sector..);
        self.board
            .transfer_on_card(|| parts.try_for_each(|(part, at)| driver.read(at, part, limit)))
    }

    /// Panics if an acknowledged write has left other bytes on the card.
    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let Some((driver, usage)) = self.card.as_deref_mut() else {
            return self
                .board
                .hardware
                .card
                .write(sector * SECTORS_PER_BLOCK, bytes, limit);
        };

        let mut parts = bytes.chunks(usage.call_bytes()).zip(sector..);
        let write = |(part, at)| driver.write_before(at, part, || Ok(limit));
        let chassis = self.board.chassis;
        if chassis.is_next_write_preempted.take() {
            chassis.card().1.borrow_mut().is_ready = false;
        }
        self.board.transfer_on_card(|| {
            parts.try_for_each(write)?;

            let mut stored = chassis.disk.borrow()[sector as usize * SECTOR_BYTES..][..bytes.len()].to_vec();
            ostrakon_core::format::expand_blocks(&mut stored);
            assert!(stored == bytes, "sector {sector} begins a corrupt block");
            Ok(())
        })
    }

    /// Neither disk has a write cache.
    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }

    fn has_ordered_writes(&self) -> bool {
        self.card.as_ref().is_some_and(|card| card.0.has_ordered_writes())
    }

    fn is_drained_by_fence(&self) -> bool {
        self.card
            .as_ref()
            .is_some_and(|card| card.0.is_drained_by_fence())
    }
}
