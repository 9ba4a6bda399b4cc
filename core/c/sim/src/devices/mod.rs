//! The calls of `include/ostrakon_sim.h`, which documents them.
//!
//! The safety condition of each is that its pointers are valid, as for the callback whose signature it has.

#![allow(unsafe_code, reason = "C passes raw pointers")]

mod board;
mod fram_bus;
mod link;
mod pins;
mod storage;
mod time;

use std::slice;

/// Reads both ends of a buffer on the firmware's stack, so that a wild pointer counts as the firmware's crash.
///
/// # Safety
/// `start` points to `length` bytes, unless `length` is 0.
unsafe fn bytes<'a>(start: *const u8, length: usize) -> &'a [u8] {
    if length == 0 {
        return &[];
    }

    // SAFETY: the caller guarantees the buffer.
    unsafe {
        start.read_volatile();
        start.add(length - 1).read_volatile();
        slice::from_raw_parts(start, length)
    }
}

/// # Safety
/// As for [`bytes`], and the buffer is writable.
unsafe fn bytes_mut<'a>(start: *mut u8, length: usize) -> &'a mut [u8] {
    // SAFETY: the caller guarantees the buffer.
    unsafe {
        if bytes(start, length).is_empty() {
            return &mut [];
        }
        slice::from_raw_parts_mut(start, length)
    }
}
