//! Two arbiters on one bus, whose holders wait for a slow device or hang.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;

use ostrakon_fakes::sd_card::SpiCard;
use ostrakon_fakes::{RamDisk, VirtualClock};
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::embedded_hal::digital::{ErrorType, InputPin, OutputPin};
use ostrakon_kit::pins::{Arbiter, Lines, Progress};
use ostrakon_kit::sdmmc::Sdmmc;
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Clock, Driver, Duration, Instant, embedded_hal_async};
use ostrakon_testkit::hardware::{Reset, sleep};
use ostrakon_testkit::{Hardware, Pair, peer};

use crate::SECOND;

const HOLD_MAX: Duration = Duration::from_secs(6);
const LIMIT: Duration = SECOND;
const HOLDER: Slot = Slot::First;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Firmware {
    Blocking,
    Async,
    /// Shows no progress, and expects none, as in release 0.10.0.
    Plain,
}

#[derive(Default)]
struct Side {
    request: Cell<bool>,
    turn: Cell<bool>,
    /// The length of the next driver call, if it is not the usual one.
    next_call_ms: Cell<Option<u32>>,
    is_holding: Cell<bool>,
    calls: Cell<u32>,
}

/// A line of this board, or of the peer, whose lines are low while it is off or in reset.
struct Line<'a>(&'a Cell<bool>, Hardware);

impl ErrorType for Line<'_> {
    type Error = Infallible;
}

impl OutputPin for Line<'_> {
    fn set_low(&mut self) -> Result<(), Infallible> {
        self.0.set(false);
        Ok(())
    }

    fn set_high(&mut self) -> Result<(), Infallible> {
        self.0.set(true);
        Ok(())
    }
}

impl InputPin for Line<'_> {
    fn is_high(&mut self) -> Result<bool, Infallible> {
        Ok(self.0.get() && self.1.is_peer_up())
    }

    fn is_low(&mut self) -> Result<bool, Infallible> {
        self.is_high().map(|is_high| !is_high)
    }
}

/// Makes one driver call after the other.
fn boot(hw: Hardware, firmware: Firmware, sides: &[Side; 2]) {
    let [own, other] = [hw.slot, peer(hw.slot)].map(|slot| &sides[slot as usize]);
    for cell in [&own.request, &own.turn, &own.is_holding] {
        cell.set(false);
    }
    let [own_lines, peer_lines] =
        [own, other].map(|side| Lines::new(Line(&side.request, hw), Line(&side.turn, hw)));
    let progress = Progress::new(own_lines, HOLD_MAX);
    let mut arbiter: Arbiter<_, _, Reset, _> = Arbiter::new(
        hw.slot,
        progress.lines(),
        peer_lines,
        hw.reset,
        hw.delay,
        HOLD_MAX,
    );
    if firmware != Firmware::Plain {
        arbiter = arbiter.with_progress_limit(LIMIT);
    }

    loop {
        let limit = HOLD_MAX.times(3);
        let acquired = match firmware {
            Firmware::Async => hw.block_on(arbiter.acquire_async(&hw.clock, limit)),
            Firmware::Blocking | Firmware::Plain => arbiter.acquire(&hw.clock, limit),
        };
        acquired.expect("the bus");
        assert!(!(other.is_holding.get() && hw.is_peer_up()), "two holders");

        own.is_holding.set(true);
        let time_ms = own.next_call_ms.take().unwrap_or(2);
        let mut delay = progress.delay(hw.delay);
        let rounds = if time_ms == 2 { 20 } else { 1 };
        for _ in 0..rounds {
            let time_us = time_ms * 1_000 / rounds;
            match firmware {
                Firmware::Blocking => delay.delay_us(time_us),
                Firmware::Async => {
                    hw.block_on(embedded_hal_async::delay::DelayNs::delay_us(&mut delay, time_us))
                }
                Firmware::Plain => { hw.delay }.delay_us(time_us),
            }
        }
        own.is_holding.set(false);
        own.calls.update(|calls| calls + 1);
        arbiter.release().expect("working pins");

        // Only the start needs a busy bus.
        if own.calls.get() > 100 {
            sleep(Duration::from_millis(100));
        }
    }
}

struct Bus {
    pair: Pair,
    sides: Rc<[Side; 2]>,
}

impl Bus {
    fn new(firmwares: [Firmware; 2]) -> Self {
        let sides: Rc<[Side; 2]> = Rc::default();
        let shared = sides.clone();
        let mut pair = Pair::new(1, move |hw| boot(hw, firmwares[hw.slot as usize], &shared));
        pair.run(SECOND.times(2));
        Self { pair, sides }
    }

    /// Lets the holder begin a call of this length.
    fn begin_call(&mut self, time_ms: u32) {
        let side = &self.sides[HOLDER as usize];
        side.next_call_ms.set(Some(time_ms));
        self.pair.run_until(|_| side.next_call_ms.get().is_none());
    }

    /// The time until the holder is reset, if that is at most 15 s.
    fn time_to_reset(&mut self) -> Option<Duration> {
        let began = self.pair.now();
        let boots = self.pair.boots(HOLDER);
        let boot_time = Duration::from_millis(500);
        let has_booted = self
            .pair
            .run_for(SECOND.times(15), |pair| pair.boots(HOLDER) > boots);
        has_booted.then(|| self.pair.now().since(began) - boot_time)
    }

    #[track_caller]
    fn assert_reset_after(&mut self, expected: Duration) {
        let time = self.time_to_reset().expect("a reset");
        assert!(
            expected <= time && time < expected + Duration::from_millis(300),
            "{time:?}"
        );
    }
}

#[test]
fn hung_holder_loses_the_bus_after_the_progress_limit() {
    for firmware in [Firmware::Blocking, Firmware::Async] {
        let mut bus = Bus::new([firmware; 2]);
        bus.begin_call(2);
        bus.pair.hang(HOLDER);
        bus.assert_reset_after(LIMIT);
    }
}

#[test]
fn slow_holder_keeps_the_bus_with_any_peer() {
    use Firmware::{Async, Blocking, Plain};
    for firmwares in [[Blocking; 2], [Async; 2], [Blocking, Plain], [Plain, Blocking]] {
        let mut bus = Bus::new(firmwares);
        bus.begin_call(4_000);
        assert_eq!(bus.time_to_reset(), None, "{firmwares:?}");
    }
}

#[test]
fn holder_that_has_shown_no_progress_gets_hold_max() {
    let mut bus = Bus::new([Firmware::Plain, Firmware::Blocking]);
    bus.begin_call(2);
    bus.pair.hang(HOLDER);
    bus.assert_reset_after(HOLD_MAX);
}

#[test]
fn older_replacement_gets_hold_max_again() {
    let mut bus = Bus::new([Firmware::Blocking; 2]);
    let sides = bus.sides.clone();
    bus.pair
        .replace(HOLDER, move |hw| boot(hw, Firmware::Plain, &sides));

    // It initializes the card.
    bus.begin_call(200);
    bus.begin_call(4_000);
    assert_eq!(bus.time_to_reset(), None);
}

#[test]
fn driver_that_waits_for_ever_is_reset() {
    let mut bus = Bus::new([Firmware::Blocking; 2]);
    bus.begin_call(60_000);
    bus.assert_reset_after(HOLD_MAX + LIMIT - Duration::from_millis(40));
}

#[test]
fn busy_boards_that_show_progress_still_alternate() {
    let mut bus = Bus::new([Firmware::Blocking; 2]);
    for side in &*bus.sides {
        side.calls.set(0);
    }
    bus.pair.run(Duration::from_millis(100));
    let before = bus.sides.each_ref().map(|side| side.calls.get());

    bus.pair.run(Duration::from_millis(100));
    for (side, before) in bus.sides.iter().zip(before) {
        assert!(side.calls.get() >= before + 20, "{before}, {}", side.calls.get());
    }
}

/// Records when it is driven.
struct Recorder<'a>(&'a RefCell<Vec<Instant>>, VirtualClock);

impl ErrorType for Recorder<'_> {
    type Error = Infallible;
}

impl OutputPin for Recorder<'_> {
    fn set_low(&mut self) -> Result<(), Infallible> {
        self.0.borrow_mut().push(self.1.now());
        Ok(())
    }

    fn set_high(&mut self) -> Result<(), Infallible> {
        self.set_low()
    }
}

#[test]
fn sdmmc_shows_progress_while_it_waits_for_a_slow_or_dead_card() {
    let clock = VirtualClock::default();
    let card = SpiCard(RamDisk::new(&clock, 512), Rc::default());
    card.1.borrow_mut().program_time = Duration::from_millis(450);

    let changes = RefCell::default();
    let pin = || Recorder(&changes, clock.clone());
    let progress = Progress::new(Lines::new(pin(), pin()), HOLD_MAX);
    let idle = Cell::new(false);
    let peer_lines = Lines::new(Level(&idle), Level(&idle));
    let mut arbiter = Arbiter::new(
        HOLDER,
        progress.lines(),
        peer_lines,
        || true,
        card.clone(),
        HOLD_MAX,
    );

    let open = |_| Sdmmc::on_spi(card.clone(), progress.delay(card.clone()), |_, _| {});
    let driver = arbiter.with_bus(&clock, HOLD_MAX, open).unwrap().unwrap();
    let mut driver = arbiter.wrap(driver, clock.clone());
    assert_eq!(driver.write_before(0, &[1; 4096], || Ok(HOLD_MAX)), Ok(()));
    card.1.borrow_mut().is_absent = true;
    assert!(driver.read(0, &mut [0; 4096], HOLD_MAX).is_err());

    let changes = changes.borrow();
    let longest_gap = changes.windows(2).map(|pair| pair[1].since(pair[0])).max();
    assert!(clock.now() > Instant(4_000_000));
    assert!(longest_gap < Some(Duration::from_millis(100)), "{longest_gap:?}");
}

struct Level<'a>(&'a Cell<bool>);

impl ErrorType for Level<'_> {
    type Error = Infallible;
}

impl InputPin for Level<'_> {
    fn is_high(&mut self) -> Result<bool, Infallible> {
        Ok(self.0.get())
    }

    fn is_low(&mut self) -> Result<bool, Infallible> {
        Ok(!self.0.get())
    }
}
