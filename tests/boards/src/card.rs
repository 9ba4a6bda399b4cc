//! A board's disk driver: a model with the timing of its [`Medium`], or the kit's `Sdmmc` on a model of a card.

use std::cell::RefCell;
use std::rc::Rc;

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{DiskError, Duration, Instant};
use ostrakon_fakes::sd_card::SpiCard;
use ostrakon_fakes::{RamDisk, VirtualClock};
use ostrakon_kit::sdmmc::{self, Sdmmc, SpiSpeed};
use ostrakon_kit::{Clock, Driver};

use crate::hardware::Hardware;
use crate::{CardUse, Medium};

const WRITE_COMMAND: u8 = 24;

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

impl Hardware {
    /// Holds the bus for one driver call, as `Arbiter` does.
    fn with_bus<T>(&self, call: impl FnOnce(&SpiCard) -> T) -> T {
        let card = self.chassis.card();
        card.0.time.advance(self.now().since(card.0.time.now()));
        let result = call(card);
        self.own().now.set(card.0.time.now());

        let commands = std::mem::take(&mut card.1.borrow_mut().commands);
        let writes = commands.iter().filter(|&&index| index == WRITE_COMMAND).count();
        self.chassis.sector_writes.update(|sum| sum + writes as u64);
        result
    }

    /// Runs a transfer during which the board may lose its power.
    fn transfer_on_card(&self, call: impl FnOnce() -> Result<(), DiskError>) -> Result<(), DiskError> {
        if !self.own().is_on.get() {
            return Err(DiskError::Failed);
        }

        self.with_bus(|card| {
            self.chassis.land_late_write(card.0.time.now());
            card.1.borrow_mut().bytes_left = self.own().card_bytes_left.get();
            let result = call();

            let bytes_left = card.1.borrow_mut().bytes_left.take();
            self.own().card_bytes_left.set(bytes_left);
            if bytes_left == Some(0) {
                self.own().reset(card.0.time.now());
            }
            result
        })
    }
}

pub(crate) struct Storage {
    hardware: Hardware,
    card: Option<Box<(CardDriver, CardUse)>>,
}

impl Storage {
    /// `None` if the card does not start.
    pub(crate) fn open(hardware: Hardware) -> Option<Self> {
        let Medium::Sdmmc(usage) = hardware.setup.medium else {
            return Some(Self { hardware, card: None });
        };

        let set_speed: fn(&mut SpiCard, SpiSpeed) = set_speed;
        let opened = hardware.with_bus(|card| Sdmmc::on_spi(card.clone(), card.clone(), set_speed));
        let mut driver = opened.ok()?;
        if usage == CardUse::OnlyStorage {
            driver = driver.as_only_shared_storage();
        }
        Some(Self {
            hardware,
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

impl Driver for Storage {
    fn sector_bytes(&self) -> u32 {
        self.card
            .as_ref()
            .map_or(self.hardware.sector_bytes(), |card| card.0.sector_bytes())
    }

    fn sectors(&self) -> u64 {
        self.card
            .as_ref()
            .map_or(self.hardware.sectors(), |card| card.0.sectors())
    }

    fn blocks_max(&self) -> u32 {
        self.card.as_ref().map_or(u32::MAX, |card| card.0.blocks_max())
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let Some((driver, usage)) = self.card.as_deref_mut() else {
            return self.hardware.read(sector, bytes, limit);
        };

        let mut parts = bytes.chunks_mut(usage.call_bytes()).zip(sector..);
        self.hardware
            .transfer_on_card(|| parts.try_for_each(|(part, at)| driver.read(at, part, limit)))
    }

    /// Panics if an acknowledged write has left other bytes on the card.
    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let Some((driver, usage)) = self.card.as_deref_mut() else {
            return self.hardware.write(sector, bytes, limit);
        };

        let mut parts = bytes.chunks(usage.call_bytes()).zip(sector..);
        let write = |(part, at)| driver.write_before(at, part, || Ok(limit));
        self.hardware.transfer_on_card(|| parts.try_for_each(write))?;

        let chassis = &self.hardware.chassis;
        let stored = &chassis.disk.borrow()[sector as usize * SECTOR_BYTES..][..bytes.len()];
        assert!(
            stored == bytes || chassis.has_rotten_tail(sector, stored, bytes),
            "sector {sector} begins a corrupt block"
        );
        Ok(())
    }

    /// Neither disk has a write cache.
    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }

    fn note_leadership(&mut self, now: Option<Instant>) {
        if let Some(card) = &mut self.card {
            card.0.note_leadership(now);
        }
    }

    fn is_drained_by_fence(&self) -> bool {
        self.card
            .as_ref()
            .is_some_and(|card| card.0.is_drained_by_fence())
    }
}
