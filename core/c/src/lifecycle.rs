//! From the configuration to the end of a mount.

use core::net::{Ipv4Addr, SocketAddr};
use core::ptr;

use ostrakon_core::format::FenceParam;
use ostrakon_core::format::ids::Rid;
use ostrakon_core::platform::config::{Config, VoterConfig};
use ostrakon_core::platform::time::Instant;

use crate::convert::put;
use crate::memory::{self, enter};
use crate::service::Callbacks;
use crate::{ostrakon_address, ostrakon_ballot, ostrakon_config, ostrakon_error, ostrakon_mount};

/// Fills `config` with default times, as a plain client without a rid.
///
/// # Safety
/// `config` is null or points to an `ostrakon_config`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_config_default(config: *mut ostrakon_config) -> ostrakon_error {
    // The rid, the address and the seed are placeholders that `start` refuses.
    let client = Config::client(Rid::new(1).unwrap_or_else(|| unreachable!("1 is not 0")));
    let nowhere = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
    let voter = VoterConfig::fencing(nowhere, FenceParam::default());
    let defaults = ostrakon_config {
        size: size_of::<ostrakon_config>() as u32,
        transfer_blocks: 1,
        rid: 0,
        seed: [0; _],
        host: 0,
        boot: [0; 16],
        write_time_max_us: client.write_time_max.0,
        silence_max_us: client.silence_max.0,
        recovery_time_us: client.recovery_time.0,
        unmount_time_max_us: 0,
        step_down_time_us: client.step_down_time.0,
        lease_us: 0,
        linger_us: 0,
        fence_time_max_us: voter.fence_time_max.0,
        clock_error_ppm: voter.clock_error_ppm,
        voter: 0,
        can_fence: 0,
        reserved: [0; 2],
        server_addr: ostrakon_address::default(),
        fence_param: [0; _],
        service: ptr::null(),
    };
    // SAFETY: the caller guarantees the pointers.
    unsafe { put(config, defaults) }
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
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_start(
    memory: *mut core::ffi::c_void,
    bytes: usize,
    clients: u32,
    now_us: u64,
    config: *const ostrakon_config,
    mount: *mut *mut ostrakon_mount,
) -> ostrakon_error {
    if config.is_null() || mount.is_null() {
        return ostrakon_error::NullPointer;
    }
    if !config.is_aligned() || !mount.is_aligned() {
        return ostrakon_error::Misaligned;
    }
    let make = || {
        // SAFETY: `size` is the first field in every version, and is checked before the rest is
        // read.
        if unsafe { (&raw const (*config).size).read() } as usize != size_of::<ostrakon_config>() {
            return Err(ostrakon_error::ConfigSize);
        }
        // SAFETY: not null, aligned, and an `ostrakon_config` as the caller promises.
        let config = unsafe { &*config };
        // SAFETY: the caller guarantees the pointers.
        let service = unsafe { Callbacks::read(config.service) }?;
        Ok((Instant(now_us), config.read()?, config.seed, service))
    };
    // SAFETY: the caller guarantees the pointers.
    let started = unsafe { memory::start(memory.cast(), bytes, clients, make) };
    // SAFETY: the caller guarantees the pointers.
    let outcome = started.and_then(|()| unsafe { put(mount, memory.cast()) });
    outcome.err().unwrap_or(ostrakon_error::None)
}

/// Leaves cleanly: the event UNMOUNTED ends the mount. Can be called at any time. A leader is told
/// to step down first, and serves until that was answered.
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

/// Leaves at once: every connection is closed and the device dropped. A leader is fenced by the
/// next one. No STEP_DOWN follows. Before you start another mount, stop everything that runs
/// because this machine led, or reset the machine.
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

/// Wipes the memory of a mount, and gives it back. Returns NOT_ENDED if the mount has not ended.
///
/// # Safety
/// As for `ostrakon_unmount`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_release(mount: *mut ostrakon_mount) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe { memory::release(mount) }
}

/// The server that this mount is connected to. Returns NOTHING if there is none. The address has
/// family 0 for the mount's own server.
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
            put(server, ballot.into())?;
            put(address, at.map_or_else(ostrakon_address::default, Into::into))
        })
    }
}
