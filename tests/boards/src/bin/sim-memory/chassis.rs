//! The simulated hardware: one chip, an arbitrated bus, and two boards that can reset each other.

use std::cell::{RefCell, RefMut};
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::task::Poll;

use ostrakon_core::platform::event::Fault;
use ostrakon_core::{
    Ballot, DiskError, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership,
    PeerSignal, Remains,
};
use ostrakon_kit::shared_memory::AsyncSharedMemory;
use ostrakon_kit::{Board, Clock};

use crate::noise::{Noise, flip_bits};

pub(crate) const MS: u64 = 1_000;
pub(crate) const SECOND: u64 = 1_000_000;
pub(crate) const NEVER: u64 = u64::MAX;
pub(crate) const CHIP_BYTES: u32 = 32 << 10;
/// The chip begins with this much data of the user.
pub(crate) const INVENTORY: [u8; 256] = [0x42; _];
pub(crate) const BOOT_US: u64 = 500 * MS;
/// The assumed CPU time after each transfer.
const CPU_US: u64 = 400;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bus {
    I2c,
    Spi,
}

impl Bus {
    /// At 400 kHz or 20 MHz, with 4 bytes for addressing and 30 µs for arbitration.
    const fn transfer_us(self, bytes: usize) -> u64 {
        30 + match self {
            Self::I2c => (bytes as u64 + 4) * 45 / 2,
            Self::Spi => (bytes as u64 + 4) * 2 / 5,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) bus: Bus,
    pub(crate) silence_ms: u64,
    pub(crate) write_time_ms: u64,
    /// A power-good signal, and the slow heartbeat that it allows.
    pub(crate) has_signal: bool,
    pub(crate) fence: FenceOutcome,
    pub(crate) fence_param_bytes: usize,
    /// The driver resets a peer that holds the bus for this long.
    pub(crate) bus_hold_us_max: u64,
    /// The boards keep loading and saving records of up to this length.
    pub(crate) settings_bytes: Option<usize>,
}

impl Setup {
    pub(crate) const fn new(bus: Bus) -> Self {
        Self {
            bus,
            silence_ms: 600,
            write_time_ms: 4_000,
            has_signal: false,
            fence: FenceOutcome::Drained,
            fence_param_bytes: 1,
            bus_hold_us_max: 50 * MS,
            settings_bytes: None,
        }
    }

    pub(crate) const fn tuned(bus: Bus) -> Self {
        let silence_ms: u64 = if matches!(bus, Bus::I2c) { 100 } else { 60 };
        Self {
            silence_ms,
            has_signal: true,
            ..Self::new(bus)
        }
    }
}

/// How a write ends after a random number of its bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteFault {
    Reset,
    /// The board hangs, and keeps the bus.
    Hang,
    BusError,
}

/// How one board's side of the bus fails. A reset does not repair it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    /// Reads succeed and return only this byte, while writes work.
    StuckAt(u8),
    /// Every transfer fails.
    Errors,
}

impl Outage {
    pub(crate) const ALL: [Self; 3] = [Self::StuckAt(0), Self::StuckAt(0xff), Self::Errors];
}

#[derive(Default)]
pub(crate) struct BoardState {
    pub(crate) wakes_at: u64,
    /// The firmware starts from scratch at `wakes_at`.
    pub(crate) is_off: bool,
    pub(crate) leads: bool,
    /// A board whose fence was refused lets its peer go first for a while.
    pub(crate) had_fence_refused: bool,
    pub(crate) follows: bool,
    pub(crate) has_seen_protection: bool,
    pub(crate) must_resign: bool,
    wants_bus: bool,
    had_bus_error: bool,
    was_last_read_dead: bool,
    /// The offset and data of the write in progress.
    write: Option<(usize, Vec<u8>)>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) resets: u64,
    pub(crate) torn_writes: u64,
    pub(crate) outages: u64,
    /// Faults whose downtime was measured.
    pub(crate) bounded_faults: u64,
    pub(crate) leaderless_us: u64,
    pub(crate) swaps: u64,
    pub(crate) elections: u64,
    pub(crate) leaderships: u64,
    pub(crate) log_overflows: u64,
    pub(crate) longest_write_bytes: usize,
    pub(crate) saves: u64,
    pub(crate) loads: u64,
}

pub(crate) struct Chassis {
    pub(crate) setup: Setup,
    pub(crate) random: fastrand::Rng,
    pub(crate) now: u64,
    pub(crate) chip: Vec<u8>,
    pub(crate) boards: [BoardState; 2],
    bus_owner: Option<usize>,
    /// A fault, and the number of writes that succeed before it.
    pub(crate) write_fault: Option<(WriteFault, u64)>,
    /// This many of the next reads succeed, but return only ones.
    pub(crate) dead_reads: u32,
    pub(crate) outages: [Option<Outage>; 2],
    pub(crate) noise: Noise,
    pub(crate) is_write_protected: bool,
    pub(crate) refuses_fences: bool,
    pub(crate) last_winner: usize,
    /// Every record that a board has tried to save. Each begins with its index.
    pub(crate) records: Vec<Vec<u8>>,
    /// The newest of them that was acknowledged or loaded.
    pub(crate) visible: Option<usize>,
    pub(crate) counts: Counts,
}

impl Chassis {
    pub(crate) fn new(setup: Setup, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut chip = INVENTORY.to_vec();
        chip.resize(CHIP_BYTES as usize, if random.bool() { 0 } else { 0xff });
        Self {
            setup,
            now: 0,
            chip,
            boards: [(); 2].map(|()| BoardState {
                wakes_at: random.u64(..20 * MS),
                is_off: true,
                ..BoardState::default()
            }),
            random,
            bus_owner: None,
            write_fault: None,
            dead_reads: 0,
            outages: [None; _],
            noise: Noise::default(),
            is_write_protected: false,
            refuses_fences: false,
            last_winner: 0,
            records: Vec::new(),
            visible: None,
            counts: Counts::default(),
        }
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        self.boards.iter().position(|board| board.leads)
    }

    pub(crate) fn reset(&mut self, board: usize, off_us: u64) {
        self.tear_write(board);
        self.release_bus(board);
        // A boot loop during an outage must not use up the run's resets.
        self.counts.resets += u64::from(!self.boards[board].is_off && self.outages[board].is_none());
        self.boards[board] = BoardState {
            wakes_at: self.now.saturating_add(off_us),
            is_off: true,
            ..BoardState::default()
        };
        if self.setup.has_signal && !self.boards[1 - board].is_off {
            self.boards[1 - board].wakes_at = self.now;
        }
    }

    fn tear_write(&mut self, board: usize) {
        if let Some((offset, bytes)) = self.boards[board].write.take() {
            let length = self.random.usize(..=bytes.len());
            self.chip[offset..][..length].copy_from_slice(&bytes[..length]);
            self.counts.torn_writes += u64::from(0 < length && length < bytes.len());
        }
    }

    fn release_bus(&mut self, board: usize) {
        if self.bus_owner.take_if(|owner| *owner == board).is_some() && self.boards[1 - board].wants_bus {
            (self.bus_owner, self.boards[1 - board].wakes_at) = (Some(1 - board), self.now);
        }
    }

    fn read(&mut self, board: usize, offset: u32, bytes: &mut [u8]) {
        let mut stuck_at: Option<u8> = (self.dead_reads > 0).then_some(0xff);
        self.dead_reads = self.dead_reads.saturating_sub(1);
        if let Some(Outage::StuckAt(byte)) = self.outages[board] {
            stuck_at = Some(byte);
            self.boards[board].had_bus_error = true;
        }
        self.boards[board].was_last_read_dead = stuck_at.is_some();
        match stuck_at {
            Some(byte) => bytes.fill(byte),
            None => bytes.copy_from_slice(&self.chip[offset as usize..][..bytes.len()]),
        }
        flip_bits(&mut self.random, self.noise.read_error_ppm, bytes);
    }

    fn write(&mut self, board: usize, offset: u32, bytes: &[u8]) {
        self.boards[board].had_bus_error |= self.is_write_protected || self.noise.write_error_ppm > 0;
        if !self.is_write_protected {
            let stored = &mut self.chip[offset as usize..][..bytes.len()];
            stored.copy_from_slice(bytes);
            flip_bits(&mut self.random, self.noise.write_error_ppm, stored);
        }
    }

    /// Draws whether noise fails a transfer.
    fn fails_transfer(&mut self, board: usize) -> bool {
        let fails = self.noise.failure_percent > 0 && self.random.u8(..100) < self.noise.failure_percent;
        self.boards[board].had_bus_error |= fails;
        fails
    }

    /// Returns the fault of this write, if any.
    fn note_write(&mut self, bytes: usize) -> Option<WriteFault> {
        self.counts.longest_write_bytes = self.counts.longest_write_bytes.max(bytes);
        let (fault, writes) = self.write_fault?;
        self.write_fault = writes.checked_sub(1).map(|writes| (fault, writes));
        (writes == 0).then_some(fault)
    }
}

/// One board's drivers.
#[derive(Clone)]
pub(crate) struct Hardware {
    pub(crate) chassis: Rc<RefCell<Chassis>>,
    pub(crate) board: usize,
}

impl Hardware {
    pub(crate) fn chassis(&self) -> RefMut<'_, Chassis> {
        self.chassis.borrow_mut()
    }

    /// Waits for `time_us`, unless `is_done` holds sooner. Returns whether it holds.
    pub(crate) async fn wait(&self, time_us: u64, mut is_done: impl FnMut(&mut Chassis) -> bool) -> bool {
        let end = self.now().0.saturating_add(time_us);
        poll_fn(|_| {
            let chassis = &mut self.chassis();
            let is_done = is_done(chassis);
            if !is_done && chassis.now < end {
                chassis.boards[self.board].wakes_at = end;
                return Poll::Pending;
            }
            Poll::Ready(is_done)
        })
        .await
    }

    /// Fails unless `bytes` can then be transferred within `limit`.
    async fn acquire_bus(&self, bytes: usize, limit: Duration) -> Result<(), DiskError> {
        let transfer_us = self.chassis().setup.bus.transfer_us(bytes);
        let limit = Duration(limit.0.checked_sub(transfer_us).ok_or(DiskError::TimedOut)?);
        if self.chassis().outages[self.board] == Some(Outage::Errors) {
            self.chassis().boards[self.board].had_bus_error = true;
            self.wait(CPU_US, |_| false).await;
            return Err(DiskError::Failed);
        }
        let hold_us_max = self.chassis().setup.bus_hold_us_max;
        self.chassis().boards[self.board].wants_bus = true;
        let is_granted = |chassis: &mut Chassis| *chassis.bus_owner.get_or_insert(self.board) == self.board;
        if !self.wait(hold_us_max.min(limit.0), is_granted).await && hold_us_max < limit.0 {
            self.chassis().reset(1 - self.board, BOOT_US);
        }
        self.chassis().boards[self.board].wants_bus = false;
        is_granted(&mut self.chassis())
            .then_some(())
            .ok_or(DiskError::TimedOut)
    }

    async fn clock_bytes(&self, bytes: usize) {
        let time_us = self.chassis().setup.bus.transfer_us(bytes);
        self.wait(time_us, |_| false).await;
    }

    async fn end_transfer(&self) {
        self.chassis().release_bus(self.board);
        self.wait(CPU_US, |_| false).await;
    }
}

impl AsyncSharedMemory for Hardware {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.acquire_bus(bytes.len(), limit).await?;
        self.clock_bytes(bytes.len()).await;
        self.chassis().read(self.board, offset, bytes);
        self.end_transfer().await;
        if self.chassis().fails_transfer(self.board) {
            Err(DiskError::Failed)
        } else {
            Ok(())
        }
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.acquire_bus(bytes.len(), limit).await?;
        self.chassis().boards[self.board].write = Some((offset as usize, bytes.to_vec()));
        self.clock_bytes(bytes.len()).await;
        let fault = self.chassis().note_write(bytes.len());
        let fault = fault.or_else(|| {
            self.chassis()
                .fails_transfer(self.board)
                .then_some(WriteFault::BusError)
        });
        match fault {
            None => self.chassis().write(self.board, offset, bytes),
            Some(WriteFault::BusError) => {
                self.chassis().boards[self.board].had_bus_error = true;
                self.chassis().tear_write(self.board);
            }
            Some(WriteFault::Hang) => _ = self.wait(NEVER, |_| false).await,
            Some(WriteFault::Reset) => {
                let off_us = self.chassis().random.u64(MS..BOOT_US);
                self.chassis().reset(self.board, off_us);
                pending::<()>().await;
            }
        }
        self.chassis().boards[self.board].write = None;
        self.end_transfer().await;
        fault.map_or(Ok(()), |_| Err(DiskError::Failed))
    }
}

impl Clock for Hardware {
    fn now(&self) -> Instant {
        Instant(self.chassis().now)
    }
}

impl Board for Hardware {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.chassis().random.fill(bytes);
        true
    }

    fn fence_param(&self) -> FenceParam {
        let mut param = FenceParam::default();
        param.0[..self.chassis().setup.fence_param_bytes].fill(b'A' + self.board as u8);
        param
    }

    fn fence(&mut self, _: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        let chassis = &mut self.chassis();
        let victim = usize::from(request.victim.fence_param.0[0] - b'A');
        if chassis.refuses_fences {
            chassis.boards[self.board].had_fence_refused = true;
            return Some(FenceOutcome::Failed);
        }
        if !chassis.boards[victim].is_off {
            chassis.reset(victim, BOOT_US);
        }
        Some(chassis.setup.fence)
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        let chassis = &mut self.chassis();
        let leads = matches!(leadership, Leadership::Lead { .. });
        assert!(!(leads && chassis.boards[1 - self.board].leads), "two leaders");
        chassis.counts.leaderships += u64::from(leads && !chassis.boards[self.board].leads);
        chassis.boards[self.board].leads = leads;
        Some(Remains::Nothing)
    }

    fn peer_signal(&mut self) -> Option<PeerSignal> {
        let chassis = &self.chassis();
        let is_off = chassis.boards[1 - self.board].is_off;
        chassis.setup.has_signal.then_some(if is_off {
            PeerSignal::Down
        } else {
            PeerSignal::Alive
        })
    }

    fn hear(&mut self, leader: Option<Ballot>) {
        self.chassis().boards[self.board].follows = leader.is_some();
    }

    fn tell(&mut self, event: &Event) {
        let chassis = &mut self.chassis();
        match event {
            Event::Elected(_) => {
                chassis.counts.elections += 1;
                chassis.last_winner = self.board;
            }
            Event::Fault(Fault::DiskSwapped) => chassis.counts.swaps += 1,
            Event::Fault(Fault::WriteProtected) => chassis.boards[self.board].has_seen_protection = true,
            Event::Fault(Fault::LogFull) => chassis.counts.log_overflows += 1,
            Event::Fault(Fault::Disk {
                write: true,
                error: DiskError::Failed,
                ..
            }) => {
                assert!(
                    chassis.boards[self.board].had_bus_error,
                    "a block does not fit its frame"
                );
            }
            Event::Fault(Fault::Disk {
                error: DiskError::Medium,
                ..
            }) => {
                assert!(
                    !chassis.boards[self.board].was_last_read_dead,
                    "a dead bus counts as a bad block"
                );
            }
            _ => {}
        }
    }
}
