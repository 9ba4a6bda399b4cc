//! C entry points for a superloop: begin a call, keep the node running, and poll for the result.

use core::ffi::{c_char, c_void};

use ::ostrakon_kit::kv::Change;
use ::ostrakon_kit::kv::raw::{Call, Procedure, Progress, PutIfChanged};
use ostrakon_core::store::Maintenance;

use super::calls::{read_key, require};
use super::engine;
use super::maintenance::damage_for_c;
use super::tasks::sharing;
use super::update::read_transaction;
use crate::convert::{Outcome, bytes, check_pointer};
use crate::kit::error::{KitOutcome, code};
use crate::kit::formatting::read_peer;
use crate::kit::{KitBody, enter};
use crate::{
    ostrakon_error, ostrakon_kit, ostrakon_kit_error, ostrakon_kv_entry, ostrakon_kv_error,
    ostrakon_kv_report, ostrakon_kv_space, ostrakon_kv_step,
};

/// The `kind` of an `ostrakon_kv_request`: the blocking call of the same name.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_kv_request_kind {
    /// Takes `key`.
    Get = 1,
    /// Takes the prefix in `key`.
    List = 2,
    /// Takes `key` and `value`.
    Put = 3,
    /// Takes `key` and `value`.
    PutIfChanged = 4,
    /// Takes `key`.
    Delete = 5,
    /// Takes `steps`. Also use it for a compare-and-swap, or to delete a prefix.
    Transaction = 6,
    /// Takes no arguments.
    Verify = 7,
    /// Takes no arguments.
    Repair = 8,
    /// Takes no arguments.
    FactoryReset = 9,
    /// Takes the peer's `fence_param` in `value`.
    Reformat = 10,
    /// Takes the prefix in `key`, the first key in `value`, and the limit in `count`.
    ListFrom = 11,
    /// Takes no arguments. `visit` gets one entry, whose value is an aligned `ostrakon_kv_space`.
    Usage = 12,
    /// Takes no arguments.
    SwitchOver = 13,
    /// Takes no arguments. It ends the node, so also ask for the result after `ostrakon_kv_wait` has failed.
    LeaveForUpdate = 14,
}

/// A call for `ostrakon_kv_begin`. Fields that its kind does not take are ignored.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_kv_request {
    /// An `ostrakon_kv_request_kind`.
    pub kind: u32,
    /// The key or prefix.
    pub key: *const c_char,
    /// The value.
    pub value: *const c_void,
    /// Its length.
    pub length: usize,
    /// The steps of a transaction.
    pub steps: *const ostrakon_kv_step,
    /// Their number, or the limit of a listing.
    pub count: usize,
}

/// The call that `ostrakon_kv_begin` has started.
#[derive(Clone, Copy)]
pub(in crate::kit) struct PolledCall {
    /// Its error if the engine reports that its condition has failed.
    unmet: Option<ostrakon_kv_error>,
}

fn polled_call(body: &mut KitBody) -> KitOutcome<&mut Option<PolledCall>> {
    Ok(body
        .controller
        .polled_call()
        .ok_or(ostrakon_kit_error::WrongKind)?)
}

/// Starts `call`, whose result will be `unmet` if its condition fails.
fn begin_polled(body: &mut KitBody, call: &Call<'_>, unmet: Option<ostrakon_kv_error>) -> KitOutcome {
    engine(body)?.begin(call)?;
    *polled_call(body)? = Some(PolledCall { unmet });
    Ok(())
}

/// Starts a call without blocking, and copies its arguments. `ostrakon_kv_wait` and `ostrakon_kit_turn`
/// run it. Other calls return BUSY until `ostrakon_kv_result` has returned its outcome. After
/// `ostrakon_kv_share_ordered`, this returns WRONG_TASK.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_begin(
    kit: *mut ostrakon_kit,
    request: *const ostrakon_kv_request,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { begin_request(kit, request) })
}

/// # Safety
/// As for [`ostrakon_kv_begin`].
unsafe fn begin_request(kit: *mut ostrakon_kit, request: *const ostrakon_kv_request) -> KitOutcome {
    use ostrakon_kv_error::{Damaged, Mismatch, NotFound, WrongTask};
    use ostrakon_kv_request_kind as Kind;

    // SAFETY: the caller guarantees the pointers.
    unsafe {
        check_pointer(request)?;
        require(sharing(kit).is_none(), WrongTask)?;

        let ostrakon_kv_request {
            kind,
            key,
            value,
            length,
            steps,
            count,
        } = *request;

        let begin = |call: Call<'_>, unmet: Option<ostrakon_kv_error>| -> KitOutcome {
            enter(kit, |body| begin_polled(body, &call, unmet))
        };
        let read_value = || -> Outcome<&[u8]> { bytes(value.cast(), length) };

        // `unmet` is the error for a call that ends with `false`, such as a get of a missing key.
        if kind == Kind::Get as u32 {
            begin(Call::Get(read_key(key)?), Some(NotFound))
        } else if kind == Kind::List as u32 {
            begin(Call::List(read_key(key)?), None)
        } else if kind == Kind::Put as u32 {
            begin(Call::Put(read_key(key)?, read_value()?), None)
        } else if kind == Kind::PutIfChanged as u32 {
            begin(Call::Update(&PutIfChanged(read_key(key)?, read_value()?)), None)
        } else if kind == Kind::Delete as u32 {
            begin(Call::Delete(read_key(key)?), Some(NotFound))
        } else if kind == Kind::Transaction as u32 {
            begin(Call::Update(&read_transaction(steps, count)?), Some(Mismatch))
        } else if kind == Kind::Verify as u32 {
            begin(Call::Maintain(Maintenance::Verify), Some(Damaged))
        } else if kind == Kind::Repair as u32 {
            begin(Call::Maintain(Maintenance::Repair), None)
        } else if kind == Kind::FactoryReset as u32 {
            begin(Call::Maintain(Maintenance::FactoryReset), None)
        } else if kind == Kind::Reformat as u32 {
            begin(Call::Reformat(&read_peer(value.cast(), length)?), None)
        } else if kind == Kind::ListFrom as u32 {
            begin(Call::ListFrom(read_key(key)?, read_value()?, count), None)
        } else if kind == Kind::Usage as u32 {
            begin(Call::Usage, None)
        } else if kind == Kind::SwitchOver as u32 {
            begin(Call::Service(Procedure::SWITCH_OVER), None)
        } else if kind == Kind::LeaveForUpdate as u32 {
            begin(Call::Service(Procedure::LEAVE_FOR_UPDATE), None)
        } else {
            Err(ostrakon_error::UnknownValue.into())
        }
    }
}

/// Returns PENDING while the call of `ostrakon_kv_begin` runs, then once what the blocking call would
/// return, and then NO_CALL. It never blocks. New entries of a get or a listing go to `visit`, and
/// findings to `report`. Both may be null, and must not call the kit or keep the pointers.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_result(
    kit: *mut ostrakon_kit,
    visit: Option<unsafe extern "C" fn(context: *mut c_void, entry: *const ostrakon_kv_entry)>,
    report: ostrakon_kv_report,
    context: *mut c_void,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            let call = polled_call(body)?.ok_or(ostrakon_kv_error::NoCall)?;
            let result = engine(body)?
                .finish(&mut |progress| match (progress, visit, report) {
                    (Progress::Next(Change::Put { key, value }), Some(visit), _) => {
                        visit(context, &ostrakon_kv_entry::new(key, value));
                    }
                    (Progress::Usage(usage), Some(visit), _) => {
                        let space = ostrakon_kv_space::from(usage);
                        let entry = ostrakon_kv_entry {
                            value: (&raw const space).cast(),
                            value_length: size_of_val(&space),
                            ..ostrakon_kv_entry::new(c"".to_bytes(), &[])
                        };
                        visit(context, &entry);
                    }
                    (Progress::Found(damage), _, Some(report)) => report(context, &damage_for_c(damage)),
                    _ => {}
                })
                .ok_or(ostrakon_kv_error::Pending)?;

            // The call is over even if it has failed, so forget it before its error is returned.
            *polled_call(body)? = None;
            let is_met = result?;
            call.unmet.map_or(Ok(()), |error| require(is_met, error))
        })
    })
}
