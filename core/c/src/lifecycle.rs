//! C entry points that configure, start, stop and release a mount, which is one node on a volume.
//! `platform.rs` runs it in between.

use ostrakon_core::{Config, Instant};

use crate::convert::{ANY_RID, Outcome, check_pointer, write_out};
use crate::guard;
use crate::memory::{self, enter};
use crate::service::ServiceCallbacks;
use crate::{ostrakon_address, ostrakon_ballot, ostrakon_config, ostrakon_error, ostrakon_mount};

/// Fills `config` with the defaults for a plain client. The rid and the seed are left unset.
///
/// # Safety
/// `config` is null or points to an `ostrakon_config`.
#[unsafe(export_name = link_name!("ostrakon_config_default"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_config_default(config: *mut ostrakon_config) -> ostrakon_error {
    let defaults = const { ostrakon_config::with_times_of(&Config::client(ANY_RID)) };
    // SAFETY: the caller guarantees the pointers.
    unsafe { write_out(config, defaults) }
        .err()
        .unwrap_or(ostrakon_error::None)
}

/// Starts a mount in `bytes` bytes of `memory`, and sets `*mount` to the same address. The memory
/// must be aligned to `OSTRAKON_MOUNT_ALIGN`, and must not move until `ostrakon_release`.
///
/// For a voter, `clients` is at least the number that the volume was formatted for. For a plain
/// client it is 0.
///
/// # Safety
/// `memory` is null or points to `bytes` bytes; `config` and `mount` are null or valid pointers.
#[unsafe(export_name = link_name!("ostrakon_start"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_start(
    memory: *mut core::ffi::c_void,
    bytes: usize,
    clients: u32,
    now_us: u64,
    config: *const ostrakon_config,
    mount: *mut *mut ostrakon_mount,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let start = || unsafe {
        check_pointer(mount)?;
        let config = ostrakon_config::borrow(config)?;
        memory::start(memory.cast(), bytes, clients, || -> Outcome<_> {
            let service = ServiceCallbacks::read(config.service)?;
            Ok((Instant(now_us), config.read()?, config.seed, service))
        })?;
        write_out(mount, memory.cast())
    };
    start().err().unwrap_or(ostrakon_error::None)
}

/// Starts a clean shutdown, which ends with the UNMOUNTED event. May be called at any time. A leader
/// first receives STEP_DOWN, and keeps serving until `follow` confirms it.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_unmount(mount: *mut ostrakon_mount, now_us: u64) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.unmount(Instant(now_us));
            Ok(())
        })
    }
}

/// Stops immediately: closes all connections and stops using the device. A leader receives no STEP_DOWN,
/// and its successor fences it. Before starting another mount, stop all leader work or reset the machine.
///
/// # Safety
/// As for `ostrakon_unmount`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_force(mount: *mut ostrakon_mount) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.force();
            Ok(())
        })
    }
}

/// Zeroes a mount's memory, which you may then reuse. Returns NOT_ENDED if it is still running.
///
/// # Safety
/// As for `ostrakon_unmount`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_release(mount: *mut ostrakon_mount) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe { guard::release(mount) }
}

/// Returns the leader that this mount is connected to, or NOTHING. The address has family 0 if this mount
/// is the leader.
///
/// # Safety
/// As for `ostrakon_unmount`; `server` is null or points to an `ostrakon_ballot`, and `address` to
/// an `ostrakon_address`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_connected_to(
    mount: *mut ostrakon_mount,
    server: *mut ostrakon_ballot,
    address: *mut ostrakon_address,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            let (ballot, at) = mount.connected_to().ok_or(ostrakon_error::Nothing)?;
            write_out(server, ballot.into())?;
            write_out(address, at.map_or_else(ostrakon_address::default, Into::into))
        })
    }
}
