//! The arbiter with a faulty peer or input, and with awkward pins and delays.

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};

use ostrakon_core::volume::Slot;
use ostrakon_core::{DiskError, Event, Instant, Leadership, Unmounted};
use ostrakon_fakes::hal::{Delay, HOLD_MAX, LIMIT, Pin};
use ostrakon_fakes::spi_chip::Chip;
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::fram::SpiFram;
use ostrakon_kit::pins::{Arbiter, Lines, PinBoard, ResetLine, ResetPeer};
use ostrakon_kit::shared_memory::{self, MemoryDisk};
use ostrakon_kit::{Board, Error};

use crate::pair::{CHIP_BYTES, area};

const BOOT_US: u64 = 1_000;

/// A peer that raises its request soon after each boot, and hangs.
#[derive(Default)]
struct Peer {
    now_us: Cell<u64>,
    hangs_from_us: Cell<u64>,
    is_in_reset: Cell<bool>,
    is_healed: Cell<bool>,
    resets: Cell<u32>,
    /// The fault is in the other board's input instead.
    is_input_stuck: Cell<bool>,
}

impl Peer {
    fn drive_reset(&self, level: bool) {
        self.resets.update(|count| count + u32::from(!level));
        self.is_in_reset.set(!level);
        self.hangs_from_us.set(self.now_us.get() + BOOT_US);
    }

    fn delay(&self) -> Delay<'_> {
        Delay::new(|time_us| self.now_us.update(|now_us| now_us + time_us))
    }

    fn reset_line(&self) -> ResetLine<Pin<'_>, Delay<'_>> {
        let pin = Pin::new(|level| {
            level.inspect(|&level| self.drive_reset(level));
            Some(!self.is_in_reset.get())
        });
        ResetLine::new(pin, self.delay())
    }

    fn arbiter<R: ResetPeer>(&self, reset: R) -> Arbiter<Pin<'_>, Pin<'_>, R, Delay<'_>> {
        let request = Pin::new(|_| {
            let runs = !self.is_in_reset.get() && self.now_us.get() >= self.hangs_from_us.get();
            Some(runs && !self.is_healed.get() || self.is_input_stuck.get())
        });
        let low = || Pin::new(|_| Some(false));
        Arbiter::new(
            Slot::First,
            Lines::new(low(), low()),
            Lines::new(request, low()),
            reset,
            self.delay(),
            HOLD_MAX,
        )
    }

    /// Makes transfers of 3 ms, and returns the time that they have waited for the bus.
    fn transfer(
        &self,
        arbiter: &mut Arbiter<Pin<'_>, Pin<'_>, impl ResetPeer, Delay<'_>>,
        count: u64,
    ) -> u64 {
        let start_us = self.now_us.get();
        for _ in 0..count {
            let clock = || Instant(self.now_us.get());
            arbiter
                .with_bus(&clock, LIMIT, |_| self.delay().delay_ms(3))
                .unwrap();
        }
        self.now_us.get() - start_us - count * 3_000
    }
}

#[test]
fn peer_that_keeps_hanging_is_suspended_reported_and_released() {
    static WARNINGS: AtomicU32 = AtomicU32::new(0);
    let peer = Peer::default();
    let reset = peer.reset_line();
    let mut arbiter = peer.arbiter(&reset);
    let mut board = PinBoard::new(Slot::First, &reset, |_| true, |_| {}).with_log(
        |_| {},
        |error| _ = WARNINGS.fetch_add((error == Error::PeerHangs).into(), Ordering::Relaxed),
    );
    for (transfers, warnings) in [(2, 0), (1, 1), (1, 1)] {
        peer.transfer(&mut arbiter, transfers);
        board.follow(Instant(peer.now_us.get()), Leadership::None);
        assert_eq!(WARNINGS.load(Ordering::Relaxed), warnings);
    }
    // A fence ends with a boot, and costs no further `hold_max`.
    assert!((&reset).reset_peer());
    assert!(peer.transfer(&mut arbiter, 1_000) < HOLD_MAX.0);
    assert_eq!(peer.resets.get(), 5);
    // One more hang renews the suspension.
    peer.transfer(&mut arbiter, 100);
    assert!(peer.is_in_reset.get() && peer.resets.get() == 6);
    peer.is_healed.set(true);
    peer.transfer(&mut arbiter, 1_200);
    assert!(!peer.is_in_reset.get() && peer.resets.get() == 6);
    // Its old hangs are forgotten.
    peer.is_healed.set(false);
    peer.transfer(&mut arbiter, 1);
    assert!(!arbiter.is_peer_suspended());
}

#[test]
fn reset_closure_suspends_by_resetting_at_once() {
    let peer = Peer::default();
    let mut arbiter = peer.arbiter(|| {
        peer.drive_reset(true);
        true
    });
    assert!(peer.transfer(&mut arbiter, 1_000) < 5 * HOLD_MAX.0);
}

#[test]
fn board_that_leaves_releases_its_peer() {
    let peer = Peer::default();
    let reset = peer.reset_line();
    peer.transfer(&mut peer.arbiter(&reset), 3);
    assert!(peer.is_in_reset.get());
    PinBoard::new(Slot::First, &reset, |_| true, |_| {}).tell(&Event::Unmounted(Unmounted::Farewell));
    assert!(!peer.is_in_reset.get());
}

#[test]
fn stuck_input_ends_a_suspension() {
    let peer = Peer::default();
    let reset = peer.reset_line();
    let mut arbiter = peer.arbiter(&reset);
    peer.transfer(&mut arbiter, 3);
    assert!(peer.is_in_reset.get());
    peer.is_input_stuck.set(true);
    assert_eq!(
        arbiter.acquire(&|| Instant(peer.now_us.get()), LIMIT),
        Err(DiskError::Failed)
    );
    assert!(!peer.is_in_reset.get() && !arbiter.is_peer_suspended());
}

#[test]
fn repeated_open_keeps_the_backoff_of_a_stuck_input() {
    let peer = Peer::default();
    peer.is_input_stuck.set(true);
    let reset = peer.reset_line();
    let fram = SpiFram::new(Chip::new(vec![0; CHIP_BYTES]), CHIP_BYTES as u32);
    let mut fram = peer.arbiter(&reset).wrap(fram, || Instant(peer.now_us.get()));
    while peer.now_us.get() < 10_000_000 {
        let error = MemoryDisk::open_or_format(&mut fram, area(), &mut [0; _]).err();
        assert_eq!(error, Some(shared_memory::Error::Bus(DiskError::Failed)));
        assert!(!peer.is_in_reset.get());
    }
    assert_eq!(peer.resets.get(), 1);
}

/// Counts the ticks of a slow timer, as `embassy_time::Delay` does.
struct TickDelay<'a>(&'a Cell<u64>);

const TICK_NS: u64 = 30_518;

impl DelayNs for TickDelay<'_> {
    fn delay_ns(&mut self, time_ns: u32) {
        self.0
            .update(|now_ns| (now_ns / TICK_NS + u64::from(time_ns).div_ceil(TICK_NS)) * TICK_NS);
    }
}

#[test]
fn request_settles_even_if_a_tick_comes_at_once() {
    let now_ns = Cell::new(TICK_NS - 1);
    let read_at_ns = Cell::new(0);
    let low = || Pin::new(|_| Some(false));
    let request = Pin::new(|_| {
        read_at_ns.set(now_ns.get());
        Some(false)
    });
    let own = Lines::new(low(), low());
    let peer = Lines::new(request, low());
    let mut arbiter = Arbiter::new(Slot::First, own, peer, || false, TickDelay(&now_ns), HOLD_MAX);
    arbiter.acquire(&|| Instant(0), LIMIT).unwrap();
    assert!(read_at_ns.get() >= TICK_NS + 5_000);
}

#[test]
fn pins_may_have_different_types() {
    let [request, turn, enable, peer_request, peer_turn] = [false, false, true, false, false].map(Cell::new);
    // A reference to a pin is a pin of another type.
    let mut borrowed = [&turn, &enable, &peer_turn].map(Pin::wire);
    let [turn_pin, enable_pin, peer_turn_pin] = &mut borrowed;
    let own = Lines::mixed(Pin::wire(&request), turn_pin);
    let peer = Lines::mixed(Pin::wire(&peer_request), peer_turn_pin);
    let mut arbiter = Arbiter::new(Slot::First, own, peer, || false, Delay::new(drop), HOLD_MAX)
        .with_mixed_buffer(enable_pin);
    let levels = || [request.get(), turn.get(), enable.get()];
    assert_eq!(
        arbiter.with_bus(&|| Instant(0), LIMIT, |_| levels()),
        Ok([true, true, false])
    );
    assert_eq!(levels(), [false, true, true]);
}
