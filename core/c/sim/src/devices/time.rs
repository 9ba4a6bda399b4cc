//! The counter, the sleep and the delay.

use std::ffi::c_void;

use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::{Clock, Duration};
use ostrakon_testkit::hardware::sleep;

use crate::firmware::{End, end_boot, on_board};

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_set_counter(bits: u32, hz: u32) {
    if !(1..=u64::BITS).contains(&bits) || hz == 0 {
        end_boot(End::Failed(format!(
            "a counter of {bits} bits at {hz} Hz. ostrakon_sim_set_counter expects up to 64 bits, and then a frequency"
        )));
    }

    on_board(|board| {
        board.counter_bits = bits;
        board.counter_hz = hz;
    });
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_counter(_: *mut c_void) -> u64 {
    on_board(|board| {
        let ticks = u128::from(board.hw.clock.now().0) * u128::from(board.counter_hz) / 1_000_000;
        ticks as u64 & (u64::MAX >> (u64::BITS - board.counter_bits))
    })
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_sleep(_: *mut c_void, time_max_us: u64) {
    on_board(|_| sleep(Duration(time_max_us)));
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_delay_us(_: *mut c_void, time_us: u32) {
    on_board(|board| board.hw.delay.delay_us(time_us));
}
