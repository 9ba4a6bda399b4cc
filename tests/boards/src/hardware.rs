//! The parts of a simulated board. Each board has its own time, which its blocking disk advances.

use std::cell::{Cell, OnceCell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;

use embedded_io::{ErrorType, Read, ReadReady, Write, WriteReady};
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{
    DiskError, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, PeerSignal,
    Remains,
};
use ostrakon_fakes::sd_card::SpiCard;
use ostrakon_kit::{Board, Clock, Driver, Order, TickRate};
use ostrakon_testkit::Wire;

use crate::card::new_card;
use crate::{Loss, Medium, Scheduler, Setup, Signal};

pub(crate) const BITS_PER_SECOND: u32 = 1_000_000;
const TICK_HZ: u32 = 100;
const TICK_US: u64 = 1_000_000 / TICK_HZ as u64;

/// The time from a reset to the start of the firmware.
const BOOT_TIME: Duration = Duration::from_millis(500);

/// `ResetLine` pulses for this long.
const RESET_PULSE: Duration = Duration::from_millis(25);

#[derive(Default)]
pub(crate) struct BoardState {
    pub(crate) now: Cell<Instant>,
    pub(crate) is_on: Cell<bool>,
    /// The board has power, but may be fenced.
    pub(crate) loss: Cell<Option<Loss>>,
    pub(crate) boots_at: Cell<Instant>,
    pub(crate) leads: Cell<bool>,
    /// The board is connected to its own server.
    pub(crate) serves: Cell<bool>,
    pub(crate) order: Cell<Option<Order>>,
    pub(crate) events: RefCell<Vec<Event>>,
    pub(crate) warning: Cell<Option<ostrakon_kit::Error>>,
    /// The serial line to this board.
    pub(crate) incoming: RefCell<Wire>,
    /// The board is in reset, and boots at this time.
    pub(crate) reboots_at: Cell<Option<Instant>>,
    /// The board is reset after this many more bytes on the card's bus.
    pub(crate) card_bytes_left: Cell<Option<usize>>,
}

impl BoardState {
    pub(crate) fn reset(&self, now: Instant) {
        for flag in [&self.is_on, &self.leads, &self.serves] {
            flag.set(false);
        }
        self.card_bytes_left.set(None);
        self.reboots_at.set(Some(now + BOOT_TIME));
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(not(test), allow(dead_code))]
pub(crate) enum FenceState {
    #[default]
    Works,
    Fails,
    Hangs,
}

/// What the two boards share.
#[derive(Default)]
pub(crate) struct Chassis {
    pub(crate) boards: [BoardState; 2],
    pub(crate) disk: Rc<RefCell<Vec<u8>>>,
    pub(crate) is_cable_dead: Cell<bool>,
    pub(crate) blocks_read: Cell<u64>,
    /// The writes of each block.
    pub(crate) writes: RefCell<Vec<u64>>,
    pub(crate) medium: Cell<Medium>,
    pub(crate) fence: Cell<FenceState>,
    pub(crate) bus_free_at: Cell<Instant>,
    card: OnceCell<SpiCard>,
    pub(crate) sector_writes: Cell<u64>,
    /// At this time, a dead leader's garbled write spoils this byte of the disk.
    pub(crate) late_write: Cell<Option<(Instant, usize)>>,
    /// The blocks whose last byte has changed without a write.
    pub(crate) rotten_blocks: RefCell<Vec<u64>>,
}

impl Chassis {
    pub(crate) fn card(&self) -> &SpiCard {
        self.card.get_or_init(|| new_card(self.disk.clone()))
    }

    pub(crate) fn land_late_write(&self, now: Instant) {
        if let Some((_, offset)) = self.late_write.get().filter(|&(at, _)| at <= now) {
            self.late_write.set(None);
            self.disk.borrow_mut()[offset] = 1;
        }
    }

    /// Whether only such a byte differs from what was written at this sector.
    pub(crate) fn has_rotten_tail(&self, sector: u64, stored: &[u8], written: &[u8]) -> bool {
        let block = sector / (BLOCK_BYTES / SECTOR_BYTES) as u64;
        self.rotten_blocks.borrow().contains(&block)
            && stored[..BLOCK_BYTES - 1] == written[..BLOCK_BYTES - 1]
    }
}

/// The clock, disk, serial port and pins of one board.
#[derive(Clone)]
pub(crate) struct Hardware {
    pub(crate) chassis: Rc<Chassis>,
    pub(crate) slot: usize,
    pub(crate) setup: Setup,
    pub(crate) random: fastrand::Rng,
}

impl Hardware {
    pub(crate) fn own(&self) -> &BoardState {
        &self.chassis.boards[self.slot]
    }

    fn peer(&self) -> &BoardState {
        &self.chassis.boards[1 - self.slot]
    }

    /// When a sleep that begins now ends, unless an interrupt comes.
    pub(crate) fn sleep_end(&self, time_max: Duration) -> Instant {
        let mut end = self.now() + Duration(1);
        let mut block = |ticks: u32| end = Instant((self.now().0 / TICK_US + u64::from(ticks)) * TICK_US);
        match self.setup.scheduler {
            Scheduler::Tickless => end += time_max,
            Scheduler::TickRate => TickRate::new(TICK_HZ).expect("not 0").wait(time_max, block),
            Scheduler::ExtraTick => block((time_max.0 / TICK_US) as u32 + 1),
        }
        end
    }

    fn transfer(&self, blocks: u64, is_write: bool) -> Result<(), DiskError> {
        let medium = self.chassis.medium.get();
        let (request_us, block_us): (u64, u64) = match (medium, is_write) {
            (Medium::Ideal, _) => (1_000, 0),
            (Medium::SdCard, false) => (500, 200),
            (Medium::SdCard, true) => (2_000, 400),
            (Medium::SpiBus | Medium::Sdmmc(_), false) => (500, 1_600),
            (Medium::SpiBus | Medium::Sdmmc(_), true) => (2_000, 1_600),
        };
        let start = match medium {
            Medium::Ideal => self.now(),
            _ => self.now().max(self.chassis.bus_free_at.get()),
        };
        self.own()
            .now
            .set(start + Duration(request_us + block_us * blocks));
        self.chassis.bus_free_at.set(self.now());
        match self.own().loss.get() {
            Some(Loss::Disk) => Err(DiskError::Failed),
            _ => Ok(()),
        }
    }
}

impl Clock for Hardware {
    fn now(&self) -> Instant {
        self.own().now.get()
    }

    fn span(&self) -> Duration {
        Duration(u64::MAX)
    }
}

impl Driver for Hardware {
    fn sector_bytes(&self) -> u32 {
        BLOCK_BYTES as u32
    }

    fn sectors(&self) -> u64 {
        self.setup.volume.bytes() / BLOCK_BYTES as u64
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        let blocks = (bytes.len() / BLOCK_BYTES) as u64;
        self.transfer(blocks, false)?;
        self.chassis
            .blocks_read
            .set(self.chassis.blocks_read.get() + blocks);
        bytes.copy_from_slice(&self.chassis.disk.borrow()[sector as usize * BLOCK_BYTES..][..bytes.len()]);
        Ok(())
    }

    fn write(&mut self, sector: u64, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        let blocks = bytes.len() / BLOCK_BYTES;
        self.transfer(blocks as u64, true)?;
        for writes in &mut self.chassis.writes.borrow_mut()[sector as usize..][..blocks] {
            *writes += 1;
        }
        self.chassis.disk.borrow_mut()[sector as usize * BLOCK_BYTES..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    /// The disk has no write cache.
    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}

impl Board for Hardware {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.random.fill(bytes);
        true
    }

    fn fence_param(&self) -> FenceParam {
        FenceParam([self.slot as u8 + 1; _])
    }

    fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> {
        match self.chassis.fence.get() {
            _ if !self.own().is_on.get() => None,
            FenceState::Works => {
                let was_on = self.peer().is_on.replace(false);
                assert!(
                    !was_on || self.peer().loss.get().is_some(),
                    "a healthy board is fenced"
                );

                if let Medium::Sdmmc(_) = self.setup.medium {
                    self.own().now.set(self.now() + RESET_PULSE);
                }
                if self.peer().loss.get() == Some(Loss::Reset) {
                    self.peer().reset(self.now());
                }
                Some(self.setup.fence)
            }
            FenceState::Fails => Some(FenceOutcome::Failed),
            FenceState::Hangs => None,
        }
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn tell(&mut self, event: &Event) {
        if let Event::Connected { addr, .. } = event {
            self.own().serves.set(addr.is_none());
        }
        self.own().events.borrow_mut().push(event.clone());
    }

    fn warn(&mut self, error: ostrakon_kit::Error) {
        self.own().warning.set(Some(error));
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        let leads = matches!(leadership, Leadership::Lead { .. });
        self.own().leads.set(leads && self.own().is_on.get());
        Some(Remains::Nothing)
    }

    /// Only a store call sleeps here, and only one that does not need the other board.
    fn sleep(&mut self, time_max: Duration) {
        self.own().now.set(self.sleep_end(time_max));
    }

    fn next_order(&mut self, _: Instant) -> Option<Order> {
        self.own().order.take()
    }

    fn peer_signal(&mut self) -> Option<PeerSignal> {
        let level = if self.peer().is_on.get() {
            PeerSignal::Alive
        } else {
            PeerSignal::Down
        };
        (self.setup.signal != Signal::None).then_some(level)
    }
}

impl ErrorType for Hardware {
    type Error = Infallible;
}

impl ReadReady for Hardware {
    fn read_ready(&mut self) -> Result<bool, Infallible> {
        Ok(self.own().incoming.borrow().next_arrival() <= self.now())
    }
}

impl Read for Hardware {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize, Infallible> {
        let mut line = self.own().incoming.borrow_mut();
        let mut length: usize = 0;
        while let count @ 1.. = line.receive(self.now(), &mut bytes[length..]) {
            length += count;
        }
        Ok(length)
    }
}

impl WriteReady for Hardware {
    fn write_ready(&mut self) -> Result<bool, Infallible> {
        Ok(true)
    }
}

impl Write for Hardware {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, Infallible> {
        let is_listening = self.peer().is_on.get() && self.peer().boots_at.get() <= self.now();
        if is_listening && self.own().is_on.get() && !self.chassis.is_cable_dead.get() {
            self.peer()
                .incoming
                .borrow_mut()
                .send(self.now(), bytes, BITS_PER_SECOND);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> Result<(), Infallible> {
        Ok(())
    }
}
