//! C entry points for store maintenance. The leader executes verification, repair and factory reset. A
//! reformat runs locally, for a volume that cannot be opened.

use core::ffi::{c_char, c_void};
use core::ptr;

use ::ostrakon_kit::kv::Damage;
use ::ostrakon_kit::kv::raw::{Call, Engine, Progress};
use ostrakon_core::store::Maintenance;

use super::{engine, run_call};
use crate::kit::enter;
use crate::kit::error::{KitOutcome, code};
use crate::kit::formatting::read_peer;
use crate::{ostrakon_kit, ostrakon_kv_error};

/// The kind of an `ostrakon_kv_damage`.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_kv_damage_kind {
    /// `block` is corrupt or unreadable.
    Block = 0,
    /// The keys from `key` (inclusive) to `below` (exclusive) are lost.
    Keys = 1,
    /// `key` is lost.
    Key = 2,
    /// The list is incomplete: some findings overflowed the buffer, or concern data other than keys.
    Unlisted = 3,
}

/// Corruption found by a verification or repair. Fields that its kind does not use are 0.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_kv_damage {
    /// What is corrupt.
    pub kind: ostrakon_kv_damage_kind,
    /// A disk block of 4096 bytes.
    pub block: u64,
    /// A key, or the start of a range.
    pub key: *const c_char,
    /// The end of a range. Null if the range has no end.
    pub below: *const c_char,
}

/// Receives a finding. It must not call the kit, or keep the pointers. May be null.
pub type ostrakon_kv_report =
    Option<unsafe extern "C" fn(context: *mut c_void, damage: *const ostrakon_kv_damage)>;

pub(super) fn damage_for_c(damage: Damage<'_>) -> ostrakon_kv_damage {
    use ostrakon_kv_damage_kind as Kind;
    let (kind, block, key, below) = match damage {
        Damage::Block(block) => (Kind::Block, block, None, None),
        Damage::Keys { from, below } => (Kind::Keys, 0, Some(from), below),
        Damage::Key(key) => (Kind::Key, 0, Some(key), None),
        _ => (Kind::Unlisted, 0, None, None),
    };

    // The engine ends each key with a NUL, so C needs no lengths.
    let string = |key: Option<&[u8]>| key.map_or(ptr::null(), |key| key.as_ptr().cast());
    ostrakon_kv_damage {
        kind,
        block,
        key: string(key),
        below: string(below),
    }
}

/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`, and `report` takes `context`.
unsafe fn maintain(
    kit: *mut ostrakon_kit,
    work: Maintenance,
    report: ostrakon_kv_report,
    context: *mut c_void,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    let has_succeeded = unsafe {
        run_call(kit, &Call::Maintain(work), &mut |progress| {
            if let (Progress::Found(damage), Some(report)) = (progress, report) {
                report(context, &damage_for_c(damage));
            }
        })
    }?;

    if has_succeeded {
        Ok(())
    } else {
        Err(ostrakon_kv_error::Damaged.into())
    }
}

/// Enables verification, repair and factory reset, and links in their code. The leader executes them, so
/// call this on both controllers, right after starting. Once the volume is open it is too late, and the
/// call returns NO_MAINTENANCE.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_enable_maintenance(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { enter(kit, |body| Ok(engine(body)?.enable_maintenance()?)) })
}

/// Forbids automatic formatting, for a commissioned unit. On a blank disk, calls then return DISK_BLANK,
/// and only `ostrakon_kv_reformat` formats it. Call this on both controllers, right after the start.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_forbid_formatting(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { enter(kit, |body| engine(body).map(Engine::forbid_formatting)) })
}

/// Reads the entire store from disk. Returns 0 if it is intact. Otherwise passes the corruption to
/// `report` and returns DAMAGED.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_verify(
    kit: *mut ostrakon_kit,
    report: ostrakon_kv_report,
    context: *mut c_void,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { maintain(kit, Maintenance::Verify, report, context) })
}

/// Drops the corrupt keys, passes them to `report`, and keeps all others. Returns DAMAGED if the store
/// cannot be repaired this way.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_repair(
    kit: *mut ostrakon_kit,
    report: ostrakon_kv_report,
    context: *mut c_void,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { maintain(kit, Maintenance::Repair, report, context) })
}

/// Deletes all keys and overwrites their blocks. Both controllers keep running. A reset interrupted by a
/// power failure resumes automatically. Returns DAMAGED if a block could not be overwritten.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_factory_reset(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { maintain(kit, Maintenance::FactoryReset, None, ptr::null_mut()) })
}

/// Takes over a disk that this pair cannot serve: fences the other controller, erases the disk and
/// formats it. A volume that works, is in use or is of a newer release is left untouched. `peer` is
/// the other controller's `fence_param`, zero-padded after `length` bytes.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_reformat(kit: *mut ostrakon_kit, peer: *const u8, length: usize) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe { run_call(kit, &Call::Reformat(&read_peer(peer, length)?), &mut |_| ()).map(drop) };
    code(call())
}
