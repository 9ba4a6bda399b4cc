//! The arbiter's timers, and the drivers that it wraps.

use std::cell::{Cell, RefCell};
use std::mem::MaybeUninit;

use embassy_futures::{block_on, join::join, yield_now};
use ostrakon_core::volume::Slot;
use ostrakon_core::{DiskError, Duration, Instant};
use ostrakon_kit::asynch::AsyncDriver;
use ostrakon_kit::pins::{Arbiter, Lines, PinBoard, ResetPeer};
use ostrakon_kit::sdmmc::Sdmmc;
use ostrakon_kit::sdmmc::embedded_sdmmc::{Block, BlockCount, BlockDevice, BlockIdx};
use ostrakon_kit::{BlockingDisk, Clock, CounterClock, Driver, Error, Kit, WithRng};

use ostrakon_fakes::hal::{Delay, HOLD_MAX, LIMIT, Pin};

#[derive(Default)]
struct Backplane {
    now_us: Cell<u64>,
    request: [Cell<bool>; 2],
    turn: [Cell<bool>; 2],
    resets: Cell<u32>,
    is_reset_broken: bool,
}

impl Backplane {
    fn arbiter(&self, board: usize) -> Arbiter<Pin<'_>, Pin<'_>, impl ResetPeer, Delay<'_>> {
        let lines = |board: usize| Lines::new(Pin::wire(&self.request[board]), Pin::wire(&self.turn[board]));
        let reset = move || -> bool {
            self.resets.update(|count| count + 1);
            self.request[1 - board].update(|level| level && self.is_reset_broken);
            true
        };
        let delay: Delay<'_> = Delay::new(|time_us| self.now_us.update(|now_us| now_us + time_us));
        Arbiter::new(
            [Slot::First, Slot::Second][board],
            lines(board),
            lines(1 - board),
            reset,
            delay,
            HOLD_MAX,
        )
    }

    fn clock(&self) -> impl Clock {
        || Instant(self.now_us.get())
    }
}

#[test]
fn resets_hung_peer_and_deducts_wait_from_timeout() {
    for board in 0..2 {
        let plane = Backplane::default();
        plane.request[1 - board].set(true);
        let limit = Duration::from_millis(80);
        let left = plane.arbiter(board).acquire(&plane.clock(), limit).unwrap();
        assert_eq!((plane.resets.get(), left.0), (1, limit.0 - plane.now_us.get()));
        assert!((50_000..50_200).contains(&plane.now_us.get()));
    }
}

/// Waits for as long as it may.
struct DeadCard<'a>(&'a Backplane);

impl ostrakon_kit::Driver for DeadCard<'_> {
    fn sector_bytes(&self) -> u32 {
        512
    }
    fn sectors(&self) -> u64 {
        0
    }
    fn read(&mut self, _: u64, _: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.flush(limit)
    }
    fn write(&mut self, _: u64, _: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.flush(limit)
    }
    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.0.now_us.update(|now_us| now_us + limit.0);
        Err(DiskError::TimedOut)
    }
}

#[test]
fn driver_gives_up_on_a_dead_card_before_the_peer_would_reset_it() {
    use ostrakon_kit::Driver;

    let plane = Backplane::default();
    let mut card = plane.arbiter(0).wrap(DeadCard(&plane), plane.clock());
    assert_eq!(card.flush(LIMIT), Err(DiskError::TimedOut));
    assert!(plane.now_us.take() < HOLD_MAX.0);

    assert_eq!(
        card.read_before(0, &mut [], || Ok(LIMIT)),
        Err(DiskError::TimedOut)
    );
    assert!(plane.now_us.take() < HOLD_MAX.0);
}

#[test]
fn never_takes_the_bus_if_the_reset_has_no_effect() {
    let plane = Backplane {
        is_reset_broken: true,
        ..Backplane::default()
    };
    plane.request[1].set(true);
    let mut arbiter = plane.arbiter(0);
    for (until_us, resets) in [(59_000_000, 1), (62_000_000, 2)] {
        while plane.now_us.get() < until_us {
            assert_eq!(arbiter.acquire(&plane.clock(), LIMIT), Err(DiskError::Failed));
        }
        assert_eq!((plane.request[0].get(), plane.resets.get()), (false, resets));
    }
    // A low request ends the backoff.
    for is_high in [false, true] {
        plane.request[1].set(is_high);
        assert_eq!(arbiter.with_bus(&plane.clock(), LIMIT, drop).is_err(), is_high);
    }
    assert_eq!(plane.resets.get(), 3);
}

#[test]
fn stuck_input_pin_does_not_block_peer() {
    let plane = Backplane {
        is_reset_broken: true,
        ..Backplane::default()
    };
    plane.request[1].set(true);
    let clock = || -> Instant {
        assert!(plane.now_us.get() < HOLD_MAX.0 + 1_000 || !plane.request[0].get());
        Instant(plane.now_us.get())
    };
    assert_eq!(plane.arbiter(0).acquire(&clock, LIMIT), Err(DiskError::Failed));
    assert!(plane.now_us.get() < LIMIT.0);
}

#[test]
fn enables_bus_buffer_after_dead_time() {
    let (plane, enabled_at_us): (Backplane, Cell<u64>) = Default::default();
    let enable: Pin<'_> = Pin::new(|level| level.inspect(|_| enabled_at_us.set(plane.now_us.get())));
    plane
        .arbiter(0)
        .with_buffer(enable)
        .acquire(&plane.clock(), LIMIT)
        .unwrap();
    // The peer's request is read after 5 µs.
    assert_eq!(enabled_at_us.get(), 10);
}

#[test]
fn short_bus_waits_accumulate_only_while_peer_is_hung() {
    for is_hung in [true, false] {
        let plane = Backplane::default();
        let [mut own, mut peer] = [0, 1].map(|board| plane.arbiter(board));
        let clock = plane.clock();
        for call in 0..8 {
            if call == 0 || !is_hung {
                peer.release().and_then(|()| peer.acquire(&clock, LIMIT)).unwrap();
            }
            _ = own.with_bus(&clock, Duration::from_millis(10), drop);
        }
        assert_eq!(plane.resets.get(), u32::from(is_hung));
    }
}

#[test]
fn arbiter_starts_no_transfer_after_timeout_or_clock_failure() {
    let plane = Backplane::default();
    assert_eq!(
        plane.arbiter(0).acquire(&plane.clock(), Duration(1)),
        Err(DiskError::TimedOut)
    );
    let backwards = CounterClock::new(|| !plane.now_us.get(), 32, 1_000_000).unwrap();
    assert_eq!(
        plane.arbiter(0).acquire(&&backwards, LIMIT),
        Err(DiskError::TimedOut)
    );
    assert!(!plane.request[0].get());
}

#[test]
fn holds_bus_request_if_buffer_cannot_be_disabled() {
    let plane = Backplane::default();
    let mut arbiter = plane
        .arbiter(0)
        .with_buffer(Pin::new(|level| level.filter(|is_high| !is_high)));
    assert_eq!(
        arbiter.with_bus(&plane.clock(), LIMIT, drop),
        Err(DiskError::Failed)
    );
    assert!(plane.request[0].get());
}

/// A card of equal sectors, which responds only while the closure returns `true`.
struct Card<F>(RefCell<Block>, F);

impl<F: Fn() -> bool> BlockDevice for Card<F> {
    type Error = std::fmt::Error;

    fn read(&self, blocks: &mut [Block], _: BlockIdx) -> Result<(), Self::Error> {
        self.num_blocks().map(|_| blocks.fill(self.0.borrow().clone()))
    }

    fn write(&self, blocks: &[Block], _: BlockIdx) -> Result<(), Self::Error> {
        self.num_blocks()
            .map(|_| self.0.borrow_mut().clone_from(&blocks[0]))
    }

    fn num_blocks(&self) -> Result<BlockCount, Self::Error> {
        (self.1)().then_some(BlockCount(4096)).ok_or(std::fmt::Error)
    }
}

#[test]
fn connects_an_sd_card_only_during_calls() {
    let plane = Backplane::default();
    let enable = Cell::new(true);
    let card = Card(RefCell::default(), || plane.request[0].get() && !enable.get());
    let mut arbiter = plane.arbiter(0).with_buffer(Pin::wire(&enable));
    let card = arbiter
        .with_bus(&plane.clock(), LIMIT, |_| Sdmmc::new(card))
        .unwrap()
        .unwrap();
    let mut card = arbiter.wrap(card, plane.clock());
    let mut found = [0; 512];
    Driver::write(&mut card, 3, &[7; 512], LIMIT).unwrap();
    Driver::read(&mut card, 3, &mut found, LIMIT).unwrap();
    assert_eq!(
        (found, Driver::sectors(&card), card.blocks_max()),
        ([7; 512], 4096, 1)
    );
    assert_eq!(
        Driver::read(&mut card, 4096, &mut found, LIMIT),
        Err(DiskError::Failed)
    );
    assert!(enable.get() && !plane.request[0].get());
}

#[test]
fn pin_board_with_sd_card_rejects_leader_lease() {
    let mut buffer: [u8; 4096] = [0; _];
    let card = Sdmmc::new(Card(RefCell::default(), || true)).unwrap();
    let board = WithRng::from_fn(PinBoard::new(Slot::First, || true, |_| false, |_| {}), |bytes| {
        for (byte, value) in bytes.iter_mut().zip(1..) {
            *byte = value;
        }
        true
    });
    let mut kit = Kit::new(
        || Instant(0),
        BlockingDisk::new(card, &mut buffer).unwrap(),
        board,
        (),
    );
    for (lease, expected) in [(Some(LIMIT), Some(Error::Lease)), (None, None)] {
        let error = kit
            .start_elector(&mut MaybeUninit::uninit(), |config| {
                config.voter.as_mut().unwrap().lease = lease;
            })
            .err();
        assert_eq!(error, expected);
    }
}

/// Records its board's number at the start and at the end of each call.
struct SlowDisk<'a>(usize, &'a RefCell<Vec<usize>>);

impl AsyncDriver for SlowDisk<'_> {
    fn sector_bytes(&self) -> u32 {
        512
    }

    fn sectors(&self) -> u64 {
        1
    }

    async fn read(&mut self, _: u64, _: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.flush(limit).await
    }

    async fn write(&mut self, _: u64, _: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.flush(limit).await
    }

    async fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        for _ in 0..2 {
            self.1.borrow_mut().push(self.0);
            yield_now().await;
        }
        Ok(())
    }
}

#[test]
fn busy_async_boards_alternate_bus_access() {
    let (plane, calls): (Backplane, RefCell<Vec<usize>>) = Default::default();
    let run = async |board: usize| {
        let mut disk = plane.arbiter(board).wrap(SlowDisk(board, &calls), plane.clock());
        disk.read(0, &mut [], LIMIT).await.unwrap();
        disk.write(0, &[], LIMIT).await.unwrap();
        disk.flush(LIMIT).await.unwrap();
    };
    block_on(join(run(0), run(1)));
    assert_eq!((calls.take(), plane.resets.get()), ([0, 0, 1, 1].repeat(3), 0));
}
