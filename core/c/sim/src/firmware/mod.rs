//! Runs C code as the firmware of a simulated board.

#![allow(unsafe_code, reason = "this loads and runs C code")]

mod cpu;
mod image;
mod traps;

use std::ffi::CStr;
use std::fmt::{self, Debug};

use ostrakon_kit::Duration;
use ostrakon_testkit::Hardware;
use ostrakon_testkit::hardware::sleep;

pub(crate) use cpu::{End, end_boot, on_board};
pub(crate) use image::Image;

/// What the devices of one boot share.
pub(crate) struct Board {
    pub(crate) hw: Hardware,
    pub(crate) counter_bits: u32,
    pub(crate) counter_hz: u32,
    /// The write enable latch of the SPI FRAM. The kit's driver sets or clears it before each transfer.
    pub(crate) is_latch_set: bool,
}

/// How a boot has ended, for the timeline.
pub(crate) enum Outcome {
    Returned(i32),
    Restarted,
}

impl Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Returned(code) => {
                // SAFETY: each code has a static C string.
                let text = unsafe { CStr::from_ptr(ostrakon_c::ostrakon_error_text(code)) };
                write!(f, "{code} ({})", text.to_string_lossy())
            }
            Self::Restarted => f.write_str("through ostrakon_sim_restart"),
        }
    }
}

/// Runs a fresh copy of the firmware. The test kit ends a boot by unwinding this call.
pub(crate) fn boot(image: &Image, hw: Hardware) -> Outcome {
    let copy = image.load().unwrap_or_else(|error| fail(hw, error));
    let mut board = Board {
        hw,
        counter_bits: u64::BITS,
        counter_hz: 1_000_000,
        is_latch_set: false,
    };

    let slot = hw.slot;
    match cpu::run(&copy, &mut board) {
        End::Returned(code) => Outcome::Returned(code),
        End::Restarted => Outcome::Restarted,
        End::Failed(text) => fail(hw, format!("the firmware of board {slot:?} reports: {text}")),
        End::Trapped(trap) => fail(hw, format!("the firmware of board {slot:?} {trap}")),
    }
}

fn fail(hw: Hardware, message: String) -> ! {
    hw.fail(message);
    loop {
        sleep(Duration::from_secs(1));
    }
}
