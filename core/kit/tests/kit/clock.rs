//! The clock from a counter.

use std::cell::Cell;

use ostrakon_core::{Duration, Instant};
use ostrakon_kit::{Clock, CounterClock, Error, TickRate};

#[test]
fn counter_of_any_width_keeps_time_across_its_wraps() {
    for (bits, hz) in [
        (16, 100),
        (16, 32_768),
        (24, 48_000_000),
        (32, 1_000),
        (32, u32::MAX),
        (64, 19_200_000),
    ] {
        let mask = u64::MAX >> (64 - bits);
        let counter = Cell::new(mask - 5);
        let clock = CounterClock::new(|| counter.get() & mask, bits, hz).unwrap();
        let step = (mask / 2).min(1 << 40);
        for steps in 1..=1_000 {
            counter.set(counter.get().wrapping_add(step));
            let exact = u128::from(steps * step) * 1_000_000 / u128::from(hz);
            let error = u128::from(clock.now().0).abs_diff(exact);
            assert!(
                error <= 1 + exact / 1_000_000,
                "{bits} bits, {hz} Hz: {error} us of {exact}"
            );
        }
    }
}

#[test]
fn backward_step_or_missed_reading_never_advances_clock() {
    for step in [u64::MAX, 1 << 15] {
        let counter = Cell::new(0);
        let clock = CounterClock::new(|| counter.get() & 0xffff, 16, 1_000).unwrap();
        counter.set(2_000);
        assert_eq!(
            (clock.now(), clock.span()),
            (Instant(2_000_000), Duration(32_767_000))
        );
        counter.set(step.wrapping_add(2_000));
        assert_eq!((clock.now(), clock.span()), (Instant(0), Duration::ZERO));
        counter.set(counter.get() + 10);
        assert_eq!(clock.span(), Duration::ZERO);
    }
}

#[test]
fn rejects_invalid_counter_width_or_frequency() {
    let error = |bits, hz| CounterClock::new(|| 0, bits, hz).err();
    assert_eq!(error(15, 1_000), Some(Error::CounterBits(15)));
    assert_eq!(error(65, 1_000), Some(Error::CounterBits(65)));
    assert_eq!(error(32, 0), Some(Error::CounterFrequency(0)));
    assert_eq!(
        error(32, 99).unwrap().to_string(),
        "counter rate is 99 Hz, expected at least 100"
    );
}

#[test]
fn tick_wait_rounds_up_and_skips_zero_delay() {
    assert_eq!(TickRate::new(0), None);
    let rate = TickRate::new(100).unwrap();
    for (time_us, ticks) in [
        (0, None),
        (1, Some(1)),
        (10_000, Some(1)),
        (10_001, Some(2)),
        (u64::MAX, Some(0xfffe)),
    ] {
        let mut blocked = None;
        let mut awaited = None;
        rate.wait(Duration(time_us), |ticks| blocked = Some(ticks));
        embassy_futures::block_on(rate.wait_async(Duration(time_us), async |ticks| awaited = Some(ticks)));
        assert_eq!((blocked, awaited), (ticks, ticks), "{time_us} us");
    }
}
