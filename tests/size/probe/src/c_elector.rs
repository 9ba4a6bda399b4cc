//! Size probe for an elector (a voter without a network) on the C API. It is never run: `ostrakon-size`
//! measures the code reachable from its two entry points, and the sizes of its two statics.

use core::ffi::c_void;

use ostrakon_c::*;

// Symbols that the C firmware would define. They stay unresolved, and are not measured.
unsafe extern "C" {
    static board: ostrakon_elector_platform;
    static mut board_memory: [u64; OSTRAKON_ELECTOR_BYTES / 8];
    fn board_random(bytes: *mut c_void, length: usize);
}

/// This symbol's size is the total static RAM: the elector and the disk buffer.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; OSTRAKON_ELECTOR_BYTES + OSTRAKON_BLOCK_BYTES] = [0; _];

/// This symbol's size is that of the elector.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; OSTRAKON_ELECTOR_BYTES] = [0; _];

/// Entry point for measuring startup.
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

/// Entry point for measuring the event loop, the input calls that `wait` would make, and shutdown.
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
