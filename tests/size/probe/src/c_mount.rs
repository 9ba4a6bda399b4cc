//! Size probe for a mount (a node with a network) on the C API, modelled on `two_controllers.c`. It is
//! never run: `ostrakon-size` measures the code reachable from its two entry points, and the sizes of its
//! two statics.

use core::ffi::c_void;

use ostrakon_c::*;

// Symbols that the C firmware would define. They stay unresolved, and are not measured.
unsafe extern "C" {
    static board: ostrakon_platform;
    static mut board_memory: [u64; MOUNT_BYTES / 8];
    fn board_random(bytes: *mut c_void, length: usize);
}

const CLIENTS: u32 = 8;
const MOUNT_BYTES: usize = OSTRAKON_MOUNT_BASE_BYTES + CLIENTS as usize * OSTRAKON_MOUNT_CLIENT_BYTES;

/// This symbol's size is the total static RAM: the mount with its message buffer, and the disk buffer.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; MOUNT_BYTES + OSTRAKON_BLOCK_BYTES] =
    [0; MOUNT_BYTES + OSTRAKON_BLOCK_BYTES];

/// This symbol's size is that of the mount.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; MOUNT_BYTES] = [0; MOUNT_BYTES];

/// Entry point for measuring startup.
///
/// # Safety
/// Never called.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn ostrakon_probe_start(
    config: *mut ostrakon_config,
    mount: *mut *mut ostrakon_mount,
) -> ostrakon_error {
    // SAFETY: nothing here is ever run.
    unsafe {
        ostrakon_config_default(config);
        board_random((&raw mut (*config).rid).cast(), 8);
        let memory = (&raw mut board_memory).cast();
        ostrakon_start(memory, MOUNT_BYTES, CLIENTS, 0, config, mount)
    }
}

/// Entry point for measuring the event loop, the input calls that `wait` would make, and shutdown.
///
/// # Safety
/// Never called.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn ostrakon_probe_loop(
    mount: *mut ostrakon_mount,
    bytes: *mut u8,
    conn: *mut u32,
    length: *mut usize,
) {
    // SAFETY: nothing here is ever run.
    unsafe {
        ostrakon_run(mount, &board, core::ptr::null_mut());
        ostrakon_handle_disk(mount, 0, 0, 0, bytes, 0);
        ostrakon_may_accept(mount, 0);
        ostrakon_handle_accept(mount, 0, conn);
        ostrakon_handle_connected(mount, 0, 0);
        ostrakon_handle_closed(mount, 0, 0);
        ostrakon_handle_bytes(mount, 0, 0, bytes, 0, length);
        ostrakon_handle_fence(mount, 0, ostrakon_ballot::default(), 1);
        ostrakon_unmount(mount, 0);
        ostrakon_release(mount);
    }
}
