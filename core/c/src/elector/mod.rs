//! C entry points for an elector: a voter that uses only the shared disk. Each mirrors the function for a
//! mount, which is a node with a network.
//!
//! Nothing here references the mount code, so the linker can drop networking and cryptography.

mod platform;

use core::ffi::c_void;

use ostrakon_core::{Config, Elector, Instant, IoId};

use crate::convert::{ANY_RID, NO_PARAM, Outcome, check_pointer, write_out};
use crate::guard::{self, Guarded, Opaque, enter_body};
use crate::input::{disk_completion, fence_outcome};
use crate::leadership::read_eagerness;
use crate::status::ballot_or_zero;
use crate::{OSTRAKON_BLOCK_BYTES, ostrakon_ballot, ostrakon_config, ostrakon_error, ostrakon_status};
pub(crate) use platform::ElectorAdapter;
pub use platform::{ostrakon_elector_platform, ostrakon_elector_run, ostrakon_elector_turn};

/// Bytes of memory for an elector, aligned to `OSTRAKON_MOUNT_ALIGN`.
pub const OSTRAKON_ELECTOR_BYTES: usize = 11808;

const _: () = assert!(
    OSTRAKON_ELECTOR_BYTES - size_of::<Guarded<ostrakon_elector>>() < 512,
    "the header promises enough, and wastes next to nothing"
);

/// A voter without a network, in the caller's memory. The type is opaque. Its volume is formatted
/// for 0 clients.
pub struct ostrakon_elector {
    _inside: [u8; 0],
}

pub(crate) struct ElectorBody {
    pub(crate) elector: Elector,
    /// Bytes of one disk buffer.
    pub(crate) transfer_bytes: usize,
}

impl Opaque for ostrakon_elector {
    type Body = ElectorBody;
    const KIND: u64 = 1;
    const BASE_BYTES: usize = OSTRAKON_ELECTOR_BYTES;

    fn has_ended(body: &ElectorBody) -> bool {
        body.elector.has_ended()
    }
}

/// # Safety
/// As for [`enter_body`].
pub(crate) unsafe fn enter(
    elector: *mut ostrakon_elector,
    act: impl FnOnce(&mut Elector) -> Outcome,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { enter_body(elector, |body| act(&mut body.elector)) };
    outcome.flatten().err().unwrap_or(ostrakon_error::None)
}

/// Fills `config` with the defaults for an elector that can fence. The rid and the seed are left unset.
///
/// # Safety
/// `config` is null or points to an `ostrakon_config`.
#[unsafe(export_name = link_name!("ostrakon_elector_config_default"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_config_default(config: *mut ostrakon_config) -> ostrakon_error {
    let defaults = const { ostrakon_config::with_times_of(&Config::elector(ANY_RID, NO_PARAM)) };
    // SAFETY: the caller guarantees the pointers.
    unsafe { write_out(config, defaults) }
        .err()
        .unwrap_or(ostrakon_error::None)
}

/// Starts an elector in `bytes` bytes of `memory`, and sets `*elector` to the same address. The
/// memory must not move until `ostrakon_elector_release`.
///
/// An elector ignores `voter`, `server_addr` and `service` of `config`. Leave
/// `recovery_time_us` at its default, because 0 is refused.
///
/// # Safety
/// `memory` is null or points to `bytes` bytes; `config` and `elector` are null or valid pointers.
#[unsafe(export_name = link_name!("ostrakon_elector_start"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_start(
    memory: *mut c_void,
    bytes: usize,
    now_us: u64,
    config: *const ostrakon_config,
    elector: *mut *mut ostrakon_elector,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { start_elector(memory, bytes, now_us, config, elector) };
    outcome.err().unwrap_or(ostrakon_error::None)
}

/// # Safety
/// As for [`ostrakon_elector_start`].
unsafe fn start_elector(
    memory: *mut c_void,
    bytes: usize,
    now_us: u64,
    config: *const ostrakon_config,
    elector: *mut *mut ostrakon_elector,
) -> Outcome {
    // SAFETY: the caller guarantees the pointers. The closure writes both fields of the body.
    unsafe {
        check_pointer(elector)?;
        let given = ostrakon_config::borrow(config)?;
        guard::start(memory.cast::<ostrakon_elector>(), bytes, 0, |body| -> Outcome {
            let config = given.read_elector()?;
            // An elector takes a 64-bit seed. XOR folds the longer seed of C, so that every byte counts.
            let words = given.seed.as_chunks().0.iter();
            let seed = words.fold(0, |seed, word| seed ^ u64::from_le_bytes(*word));
            (&raw mut (*body).transfer_bytes).write(config.transfer_blocks as usize * OSTRAKON_BLOCK_BYTES);
            // Construct the elector in place, because a temporary would put about 11 KiB on the stack.
            let place = &mut *(&raw mut (*body).elector).cast();
            Elector::new_in(place, Instant(now_us), config, seed);
            Ok(())
        })?;
        write_out(elector, memory.cast())
    }
}

/// Like `ostrakon_handle_disk`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
/// `bytes` is null or points to `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_handle_disk(
    elector: *mut ostrakon_elector,
    now_us: u64,
    id: u32,
    outcome: u32,
    bytes: *const u8,
    length: usize,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(elector, |elector| {
            elector.handle_disk(
                Instant(now_us),
                IoId(id),
                disk_completion(outcome, bytes, length)?,
            );
            Ok(())
        })
    }
}

/// Like `ostrakon_handle_fence`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_handle_fence(
    elector: *mut ostrakon_elector,
    now_us: u64,
    victim: ostrakon_ballot,
    outcome: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(elector, |elector| {
            elector.handle_fence(Instant(now_us), victim.read()?, fence_outcome(outcome)?);
            Ok(())
        })
    }
}

/// Like `ostrakon_set_eagerness`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_set_eagerness(
    elector: *mut ostrakon_elector,
    eagerness: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(elector, |elector| {
            elector.set_eagerness(read_eagerness(eagerness)?);
            Ok(())
        })
    }
}

/// Like `ostrakon_resign`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_resign(
    elector: *mut ostrakon_elector,
    now_us: u64,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(elector, |elector| {
            elector.resign(Instant(now_us));
            Ok(())
        })
    }
}

/// Like `ostrakon_unmount`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_unmount(
    elector: *mut ostrakon_elector,
    now_us: u64,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(elector, |elector| {
            elector.unmount(Instant(now_us));
            Ok(())
        })
    }
}

/// Like `ostrakon_force`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_force(elector: *mut ostrakon_elector) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(elector, |elector| {
            elector.force();
            Ok(())
        })
    }
}

/// Like `ostrakon_read_status`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
/// `status` is null or points to an `ostrakon_status`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_read_status(
    elector: *mut ostrakon_elector,
    now_us: u64,
    status: *mut ostrakon_status,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(elector, |elector| {
            let now = Instant(now_us);
            let found = ostrakon_status {
                leadership: elector.leadership(now).into(),
                writes_until_us: elector.writes_until(now).map_or(0, |(_, until)| until.0),
                follows: ballot_or_zero(elector.follows()),
                volume: elector.super_view().map(Into::into).unwrap_or_default(),
                clients_mounted: 0,
                ended: elector.has_ended().into(),
            };
            write_out(status, found)
        })
    }
}

/// Like `ostrakon_release`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_release(elector: *mut ostrakon_elector) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe { guard::release(elector) }
}
