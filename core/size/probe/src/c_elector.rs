//! The probe for firmware in C without a network.

use core::ffi::c_void;

use ostrakon_c::*;

// The functions of the board in C, and the memory that it gives.
unsafe extern "C" {
    static board: ostrakon_elector_platform;
    static mut board_memory: [u64; OSTRAKON_ELECTOR_BYTES / 8];
    fn board_random(bytes: *mut c_void, length: usize);
}

/// As large as all RAM needed: the elector and the disk buffer.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; OSTRAKON_ELECTOR_BYTES + OSTRAKON_BLOCK_BYTES] = [0; _];

/// As large as the elector.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; OSTRAKON_ELECTOR_BYTES] = [0; _];

/// Begins to take part.
///
/// # Safety
/// Never called.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn ostrakon_probe_start(
    config: *mut ostrakon_config,
    elector: *mut *mut ostrakon_elector,
) -> ostrakon_error {
    // SAFETY: nothing here is ever run.
    unsafe {
        ostrakon_elector_config_default(config);
        board_random((&raw mut (*config).rid).cast(), 8);
        let memory = (&raw mut board_memory).cast();
        ostrakon_elector_start(memory, OSTRAKON_ELECTOR_BYTES, 0, config, elector)
    }
}

/// The loop, and every input that its `wait` hands over.
///
/// # Safety
/// Never called.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn ostrakon_probe_loop(elector: *mut ostrakon_elector, bytes: *const u8) {
    // SAFETY: nothing here is ever run.
    unsafe {
        ostrakon_elector_run(elector, &board, core::ptr::null_mut());
        ostrakon_elector_handle_disk(elector, 0, 0, 0, bytes, 0);
        ostrakon_elector_handle_fence(elector, 0, ostrakon_ballot::default(), 1);
        ostrakon_elector_unmount(elector, 0);
        ostrakon_elector_release(elector);
    }
}
