//! The card, and the FRAM without a bus protocol.

use std::ffi::c_void;

use ostrakon_c::ostrakon_disk_outcome;
use ostrakon_kit::shared_memory::SharedMemory;
use ostrakon_kit::{DiskError, Driver, Duration};

use crate::firmware::on_board;

fn outcome(result: Result<(), DiskError>) -> u32 {
    let outcome = match result {
        Ok(()) => ostrakon_disk_outcome::Done,
        Err(DiskError::Medium) => ostrakon_disk_outcome::Medium,
        Err(DiskError::TimedOut) => ostrakon_disk_outcome::TimedOut,
        Err(DiskError::Failed) => ostrakon_disk_outcome::Failed,
    };
    outcome as u32
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_sectors() -> u64 {
    on_board(|board| board.hw.card.sectors())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_disk_read(
    _: *mut c_void,
    sector: u64,
    bytes: *mut u8,
    length: usize,
    limit_us: u64,
) -> u32 {
    // SAFETY: the caller guarantees the buffer.
    let bytes = unsafe { super::bytes_mut(bytes, length) };
    on_board(|board| outcome(board.hw.card.read(sector, bytes, Duration(limit_us))))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_disk_write(
    _: *mut c_void,
    sector: u64,
    bytes: *const u8,
    length: usize,
    limit_us: u64,
) -> u32 {
    // SAFETY: the caller guarantees the buffer.
    let bytes = unsafe { super::bytes(bytes, length) };
    on_board(|board| outcome(board.hw.card.write(sector, bytes, Duration(limit_us))))
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_disk_flush(_: *mut c_void, limit_us: u64) -> u32 {
    on_board(|board| outcome(board.hw.card.flush(Duration(limit_us))))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_fram_read(
    _: *mut c_void,
    offset: u32,
    bytes: *mut u8,
    length: usize,
    limit_us: u64,
) -> u32 {
    // SAFETY: the caller guarantees the buffer.
    let bytes = unsafe { super::bytes_mut(bytes, length) };
    on_board(|board| outcome(board.hw.fram.read(offset, bytes, Duration(limit_us))))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ostrakon_sim_fram_write(
    _: *mut c_void,
    offset: u32,
    bytes: *const u8,
    length: usize,
    limit_us: u64,
) -> u32 {
    // SAFETY: the caller guarantees the buffer.
    let bytes = unsafe { super::bytes(bytes, length) };
    on_board(|board| outcome(board.hw.fram.write(offset, bytes, Duration(limit_us))))
}
