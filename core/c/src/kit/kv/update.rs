//! C entry points for transactions, and for the put that skips an unchanged value.

use core::ffi::{c_char, c_void};

use ::ostrakon_kit::kv::raw::{Call, PutIfChanged, Transaction, Update};
use ::ostrakon_kit::kv::{STEPS_MAX, Step};

use super::calls::{read_key, require};
use super::run_call;
use crate::convert::{Outcome, bytes, check_pointer};
use crate::kit::error::{KitOutcome, code};
use crate::{ostrakon_error, ostrakon_kit, ostrakon_kv_error};

/// The `kind` of an `ostrakon_kv_step`.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_kv_step_kind {
    /// Requires that the key has the value.
    IfEqual = 1,
    /// Requires that the key exists.
    IfExists = 2,
    /// Requires that the key does not exist.
    IfMissing = 3,
    /// Sets the key to the value.
    Put = 4,
    /// Deletes the key, if it exists.
    Delete = 5,
    /// Deletes all keys that begin with `key`.
    DeletePrefix = 6,
}

/// A condition or a write of a transaction.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_kv_step {
    /// An `ostrakon_kv_step_kind`.
    pub kind: u32,
    /// The key or prefix.
    pub key: *const c_char,
    /// The value, for IF_EQUAL and PUT.
    pub value: *const c_void,
    /// Its length.
    pub length: usize,
}

impl ostrakon_kv_step {
    /// # Safety
    /// The pointers that its kind uses are null or valid.
    unsafe fn read<'a>(&self) -> Outcome<Step<'a>> {
        use ostrakon_kv_step_kind as Kind;
        // SAFETY: the caller guarantees the pointers.
        unsafe {
            let key = read_key(self.key)?;
            let value = || -> Outcome<&'a [u8]> { bytes(self.value.cast(), self.length) };
            Ok(match self.kind {
                kind if kind == Kind::IfEqual as u32 => Step::IfEqual(key, value()?),
                kind if kind == Kind::IfExists as u32 => Step::IfExists(key),
                kind if kind == Kind::IfMissing as u32 => Step::IfMissing(key),
                kind if kind == Kind::Put as u32 => Step::Put(key, value()?),
                kind if kind == Kind::Delete as u32 => Step::Delete(key),
                kind if kind == Kind::DeletePrefix as u32 => Step::DeletePrefix(key),
                _ => return Err(ostrakon_error::UnknownValue),
            })
        }
    }
}

/// # Safety
/// `steps` is null or has `count` steps, which stay valid and unchanged while the result is in use.
pub(super) unsafe fn read_transaction(
    steps: *const ostrakon_kv_step,
    count: usize,
) -> KitOutcome<impl Update> {
    require(count <= STEPS_MAX, ostrakon_kv_error::TransactionLength)?;
    if count > 0 {
        check_pointer(steps)?;
    }

    // SAFETY: the caller guarantees the steps.
    let step = move |index: usize| -> Outcome<Step<'static>> { unsafe { (*steps.add(index)).read() } };
    (0..count).try_for_each(|index| step(index).map(drop))?;
    Ok(Transaction((0..count).filter_map(move |index| step(index).ok())))
}

/// If all conditions among the `count` steps hold, applies all writes in order, atomically. Otherwise
/// returns MISMATCH. The conditions see the store before any of the writes.
///
/// The limits are 128 steps, and 2 * `value_bytes` + 320 bytes, or 1056 if that is more. A transaction
/// takes 9 bytes, and each step its key, its value and at most 17 bytes.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_transaction(
    kit: *mut ostrakon_kit,
    steps: *const ostrakon_kv_step,
    count: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe {
        let is_applied = run_call(kit, &Call::Update(&read_transaction(steps, count)?), &mut |_| ())?;
        require(is_applied, ostrakon_kv_error::Mismatch)
    };
    code(call())
}

/// Like `ostrakon_kv_put`, but an unchanged value causes no disk write and no watch event. Returns 0 in
/// both cases.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_put_if_changed(
    kit: *mut ostrakon_kit,
    key: *const c_char,
    value: *const c_void,
    length: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe {
        let put: PutIfChanged<'_> = PutIfChanged(read_key(key)?, bytes(value.cast(), length)?);
        run_call(kit, &Call::Update(&put), &mut |_| ()).map(drop)
    };
    code(call())
}
