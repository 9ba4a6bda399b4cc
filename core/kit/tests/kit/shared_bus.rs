//! An elector's writes on a bus that it shares: failed attempts, and waits during which the card is swapped.

use std::cell::{Cell, RefCell};
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::pin::pin;
use std::task::Poll;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::platform::checksum;
use ostrakon_core::volume::Slot;
use ostrakon_core::*;
use ostrakon_fakes::hal::{Delay, Pin};
use ostrakon_fakes::{AsyncRamDisk, MockBoard, RamDisk, VirtualClock, poll_once};
use ostrakon_kit::asynch::{AsyncDisk, AsyncDriver};
use ostrakon_kit::pins::{Arbiter, Lines};
use ostrakon_kit::{BlockingDisk, Board, Clock, Driver, Error, Kit, Order};
use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

use crate::sd_card::{card, interrupt_initialization};

type Outcome = Result<Unmounted, Error>;

/// A lone elector that leads for a second, and then unmounts.
struct LoneElector {
    time: VirtualClock,
    board: RefCell<MockBoard>,
    leaves_at: Cell<Instant>,
}

impl Board for &LoneElector {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.board.borrow_mut().random(bytes)
    }
    fn fence_param(&self) -> FenceParam {
        self.board.borrow().param
    }
    fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> {
        unreachable!("there is no predecessor")
    }
    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        if matches!(leadership, Leadership::Lead { .. }) && !self.has_led() {
            self.leaves_at.set(now + Duration::from_secs(1));
        }
        Some(Remains::Nothing)
    }
    fn next_order(&mut self, now: Instant) -> Option<Order> {
        let is_leaving = self.board.borrow().events.contains(&Event::Unmounting);
        let is_due = now >= self.leaves_at.get() && !is_leaving;
        is_due
            .then(|| self.leaves_at.set(now + Duration(1)))
            .and(Some(Order::Unmount))
    }
    fn tell(&mut self, event: &Event) {
        self.board.borrow_mut().tell(event);
    }
}

const fn adjust(config: &mut Config) {
    config.write_time_max = Duration::from_secs(12);
    config.checksum = checksum::portable;
}

impl LoneElector {
    fn new(time: &VirtualClock) -> Self {
        Self {
            time: time.clone(),
            board: RefCell::new(MockBoard::new(1, 1)),
            leaves_at: Cell::new(Instant::NEVER),
        }
    }

    fn has_led(&self) -> bool {
        self.leaves_at.get() != Instant::NEVER
    }

    fn advance(&self, time: Duration) {
        self.time
            .advance(time.clamp(Duration(1), Duration::from_millis(5)));
        assert!(self.time.now() < Instant(600_000_000), "the run does not end");
    }

    fn run(&self, driver: impl Driver, is_async: bool) -> Outcome {
        let buffer = vec![0; 64 * BLOCK_BYTES].leak();
        if is_async {
            return self.run_async(AsyncDisk::blocking(driver, buffer)?);
        }

        let mut place = MaybeUninit::uninit();
        let mut kit = Kit::new(self.time.clone(), BlockingDisk::new(driver, buffer)?, self, ());
        let elector = kit.start_elector(&mut place, adjust)?;
        loop {
            match kit.poll_elector(elector) {
                ControlFlow::Continue(time) => self.advance(time),
                ControlFlow::Break(outcome) => return outcome,
            }
        }
    }

    fn run_async(&self, disk: AsyncDisk<'_, impl AsyncDriver>) -> Outcome {
        let mut place = MaybeUninit::uninit();
        let mut kit = Kit::new(self.time.clone(), disk, self, ());
        let elector = kit.start_elector(&mut place, adjust)?;
        let mut run = pin!(kit.run_elector_async(elector, async |time| self.advance(time)));
        loop {
            if let Poll::Ready(outcome) = poll_once(run.as_mut()) {
                return outcome;
            }
        }
    }

    fn faults(&self) -> Vec<Event> {
        let mut events = self.board.borrow().events.clone();
        events.retain(|event| matches!(event, Event::Fault(_)));
        events
    }

    #[track_caller]
    fn assert_undisturbed(&self, outcome: Outcome) {
        assert_eq!((outcome, self.faults()), (Ok(Unmounted::Farewell), vec![]));
        let is_clean_stop = |event: &Event| matches!(event, Event::StoppedServing { clean: true, .. });
        assert!(self.board.borrow().events.iter().any(is_clean_stop));
    }
}

/// A wrapper that does not forward `begin_hold`. It lets a function execute each write.
struct Wrapper<D, F> {
    driver: D,
    has_ordered_writes: bool,
    write: F,
}

type TimeLeft<'a> = &'a dyn Fn() -> Result<Duration, DiskError>;

fn wrap<D: Driver, F>(driver: D, has_ordered_writes: bool, write: F) -> Wrapper<D, F>
where
    F: FnMut(&mut D, u64, &[u8], TimeLeft<'_>) -> Result<(), DiskError>,
{
    Wrapper {
        driver,
        has_ordered_writes,
        write,
    }
}

impl<D: Driver, F: FnMut(&mut D, u64, &[u8], TimeLeft<'_>) -> Result<(), DiskError>> Driver
    for Wrapper<D, F>
{
    fn sector_bytes(&self) -> u32 {
        self.driver.sector_bytes()
    }
    fn sectors(&self) -> u64 {
        self.driver.sectors()
    }
    fn blocks_max(&self) -> u32 {
        self.driver.blocks_max()
    }
    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.driver.read(sector, bytes, limit)
    }
    fn write(&mut self, _: u64, _: &[u8], _: Duration) -> Result<(), DiskError> {
        unreachable!("the kit calls `write_before`")
    }
    fn write_before(
        &mut self,
        sector: u64,
        bytes: &[u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        (self.write)(&mut self.driver, sector, bytes, &time_left)
    }
    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.driver.flush(limit)
    }
    fn has_ordered_writes(&self) -> bool {
        self.has_ordered_writes
    }
}

fn volume() -> (RamDisk, LoneElector) {
    let disk = RamDisk::formatted(&VirtualClock::default(), 0);
    let elector = LoneElector::new(&disk.time);
    (disk, elector)
}

fn superblock(sector: u64, bytes: &[u8]) -> Option<SuperBlock> {
    SuperBlock::decode(bytes, BlockNo(sector / 8), None, checksum::portable).ok()
}

#[test]
fn each_kind_of_write_is_repeated_if_writes_are_ordered() {
    for (is_async, lands) in [(false, false), (false, true), (true, false), (true, true)] {
        let (disk, elector) = volume();
        let mut last = Vec::new();
        let driver = wrap(disk, true, |disk, sector, bytes, time_left| {
            let is_repeat = std::mem::replace(&mut last, bytes.to_vec()) == bytes;
            if is_repeat || lands {
                disk.write_before(sector, bytes, time_left)?;
            }
            if is_repeat { Ok(()) } else { Err(DiskError::Failed) }
        });
        elector.assert_undisturbed(elector.run(driver, is_async));
    }
}

#[test]
fn write_outlasts_a_peer_that_leaves_the_card_idle() {
    let (card, driver) = card(0, false);
    let elector = LoneElector::new(&card.0.time);
    let has_ordered_writes = driver.has_ordered_writes();
    let mut failed = Vec::new();
    let driver = wrap(driver, has_ordered_writes, |driver, sector, bytes, time_left| {
        // The first attempt at each claim and each clean stop.
        if let Some(state) = superblock(sector, bytes)
            && !failed.contains(&(sector, state.seq))
        {
            failed.push((sector, state.seq));
            interrupt_initialization(&card);
        }
        driver.write_before(sector, bytes, time_left)
    });

    elector.assert_undisturbed(elector.run(driver, false));
    assert_eq!(failed.len(), 4);
}

#[test]
fn failing_write_has_few_attempts_and_only_one_unless_writes_are_ordered() {
    for is_async in [false, true] {
        for (has_ordered_writes, failure_ms, expected) in [(false, 0, 1), (true, 0, 8), (true, 500, 2)] {
            let (disk, elector) = volume();
            let mut bad: Option<Vec<u8>> = None;
            let mut attempts = 0;
            let driver = wrap(disk, has_ordered_writes, |disk, sector, bytes, time_left| {
                if elector.has_led() && bad.get_or_insert(bytes.to_vec()) == bytes {
                    attempts += 1;
                    disk.time.advance(Duration::from_millis(failure_ms));
                    return Err(DiskError::Failed);
                }
                disk.write_before(sector, bytes, time_left)
            });

            elector.run(driver, is_async).unwrap();
            assert_eq!((attempts, elector.faults().len()), (expected, 1));
        }
    }
}

#[test]
fn clean_stop_is_not_repeated_over_the_peers_claim() {
    for is_async in [false, true] {
        let (disk, elector) = volume();
        let mut stops = Vec::new();
        let driver = wrap(disk, true, |disk, sector, bytes, time_left| {
            disk.write_before(sector, bytes, time_left)?;
            let Some(mut state) = superblock(sector, bytes).filter(|state| state.live_server().is_none())
            else {
                return Ok(());
            };
            stops.push(bytes.to_vec());
            if stops.len() != 2 {
                return Ok(());
            }

            // The stop is in both copies, but its completion is lost.
            state.seq += 1;
            state.server = Some(Ballot {
                term: Term(9),
                rid: Rid::new(9).unwrap(),
            });
            for at in SUPER_COPIES {
                let block = &mut disk.bytes.borrow_mut()[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES];
                state.encode(at, checksum::portable, block);
            }
            Err(DiskError::Failed)
        });

        elector.run(driver, is_async).unwrap();
        assert_eq!(stops.iter().filter(|&stop| *stop == stops[1]).count(), 1);
    }
}

/// A peer that takes the bus whenever this board has released it.
struct Peer<'a> {
    disk: RamDisk,
    busy_until: Cell<Instant>,
    /// Returns how long it holds the bus this time.
    hold: RefCell<&'a mut dyn FnMut() -> Duration>,
}

impl Peer<'_> {
    /// `variant` selects the adapter by its lowest bit, and a wrapper that cannot hold the bus by the next.
    fn run(&self, elector: &LoneElector, variant: u64) -> Outcome {
        let time = &self.disk.time;
        let unused = || Pin::new(|_| Some(false));
        let request = Pin::new(|_| Some(time.now() < self.busy_until.get()));
        let enable = Pin::new(|level| {
            if level == Some(true) {
                self.busy_until.set(time.now() + self.hold.borrow_mut()());
            }
            level
        });
        // Coarse polls keep the test quick.
        let delay = Delay::new(|time_us| time.advance(Duration(time_us * 40)));
        let (own, peer) = (Lines::new(unused(), unused()), Lines::new(request, unused()));
        let reset = || -> bool { panic!("a healthy peer is reset") };
        let arbiter =
            Arbiter::new(Slot::First, own, peer, reset, delay, Duration::from_secs(6)).with_buffer(enable);

        match variant % 4 {
            0 => elector.run(arbiter.wrap(self.disk.clone(), time.clone()), false),
            1 => {
                let driver = arbiter.wrap(AsyncRamDisk::new(&self.disk), time.clone());
                elector.run_async(AsyncDisk::new(driver, &mut vec![0; 64 * BLOCK_BYTES])?)
            }
            _ => {
                let shared = arbiter.wrap(self.disk.clone(), time.clone());
                let driver = wrap(shared, false, |shared, sector, bytes, time_left| {
                    shared.write_before(sector, bytes, time_left)
                });
                elector.run(driver, variant % 2 == 1)
            }
        }
    }
}

fn run_beside_peer(
    disk: &RamDisk,
    elector: &LoneElector,
    variant: u64,
    mut hold: impl FnMut() -> Duration,
) -> Outcome {
    let peer = Peer {
        disk: disk.clone(),
        busy_until: Cell::new(Instant(0)),
        hold: RefCell::new(&mut hold),
    };
    peer.run(elector, variant)
}

#[test]
fn write_that_waits_for_the_bus_never_reaches_a_swapped_card() {
    for seed in ostrakon_seeds::seeds(0..48) {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let (disk, elector) = volume();
        let foreign = vec![0x5a; disk.bytes.borrow().len()];
        // The swap comes after this many transfers of the leader. Without a hold, only a slow one is noticed.
        let mut transfers = 1 + seed / 4 % 12;
        let swap_ms = if seed % 4 < 2 { 25 } else { 200 } + random.next_u64() % 500;

        let outcome = run_beside_peer(&disk, &elector, seed, || {
            if elector.has_led() && transfers > 0 {
                transfers -= 1;
                if transfers == 0 {
                    disk.bytes.replace(foreign.clone());
                    return Duration::from_millis(swap_ms);
                }
            }
            Duration(random.next_u64() % 8_000)
        });
        assert!(*disk.bytes.borrow() == foreign, "seed {seed}: {outcome:?}");
    }
}

#[test]
fn slow_peer_fails_no_write() {
    for variant in 0..4 {
        let (disk, elector) = volume();
        let hold = || Duration::from_millis(if elector.has_led() { 200 } else { 0 });
        elector.assert_undisturbed(run_beside_peer(&disk, &elector, variant, hold));
    }
}
