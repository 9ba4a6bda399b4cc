//! The board itself, its output, and its reports to the test.

use std::ffi::{CStr, c_char, c_int, c_void};

use ostrakon_kit::volume::Slot;

use super::bytes_mut;
use crate::firmware::{End, end_boot, on_board};

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_slot() -> u32 {
    on_board(|board| if board.hw.slot == Slot::First { 1 } else { 2 })
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_restart() -> ! {
    end_boot(End::Restarted)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_random(_: *mut c_void, bytes: *mut u8, length: usize) -> u32 {
    // SAFETY: the caller guarantees the buffer.
    let bytes = unsafe { bytes_mut(bytes, length) };
    on_board(|board| u32::from(!board.hw.random.fill(bytes)))
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_set_output(is_working: c_int) {
    on_board(|board| board.hw.output.set(is_working != 0));
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_on_leadership(_: *mut c_void, is_leader: u32) {
    ostrakon_sim_set_output((is_leader != 0).into());
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_log(text: *const c_char) {
    // SAFETY: the caller guarantees the string.
    let text = unsafe { CStr::from_ptr(text) };
    on_board(|board| board.hw.log(text.to_string_lossy()));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_fail(text: *const c_char) -> ! {
    // SAFETY: the caller guarantees the string.
    let text = unsafe { CStr::from_ptr(text) };
    end_boot(End::Failed(text.to_string_lossy().into_owned()))
}
