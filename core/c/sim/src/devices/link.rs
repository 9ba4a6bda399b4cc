//! The serial port, which never blocks.

use std::ffi::c_void;

use ostrakon_kit::link::embedded_io::{Read, ReadReady, Write};

use crate::firmware::on_board;

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_link_read(_: *mut c_void, bytes: *mut u8, length: usize) -> i32 {
    // SAFETY: the caller guarantees the buffer.
    let bytes = unsafe { super::bytes_mut(bytes, length) };
    on_board(|board| {
        if board.hw.uart.read_ready() == Ok(false) {
            return 0;
        }
        let Ok(count) = board.hw.uart.read(bytes);
        count as i32
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_link_write(_: *mut c_void, bytes: *const u8, length: usize) -> i32 {
    // SAFETY: the caller guarantees the buffer.
    let bytes = unsafe { super::bytes(bytes, length) };
    let Ok(count) = on_board(|board| board.hw.uart.write(bytes));
    count as i32
}
