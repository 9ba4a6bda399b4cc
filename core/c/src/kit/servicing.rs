//! The C entry points for an elector's switchover, and for its departure before an update.

use core::ops::ControlFlow;

use ostrakon_core::elector::servicing::{Goal, Verdict};
use ostrakon_core::{Duration, Elector, Unmounted};

use super::error::{KitOutcome, code};
use super::{KitBody, RunState, enter};
use crate::convert::write_out;
use crate::guard::enter_body;
use crate::{ostrakon_error, ostrakon_kit, ostrakon_kit_error};

impl KitBody {
    fn with_elector<R>(&mut self, act: impl FnOnce(&mut Elector, &mut Self) -> R) -> KitOutcome<R> {
        let elector = self.controller.elector().ok_or(ostrakon_kit_error::WrongKind)?;
        if let RunState::NotStarted = self.state {
            return Err(ostrakon_kit_error::NotStarted.into());
        }
        // SAFETY: the kit owns this memory.
        Ok(unsafe { enter_body(elector, |body| act(&mut body.elector, self)) }?)
    }

    /// Runs one turn of a call. Returns the maximum time to sleep, or `None` once the call has succeeded.
    fn turn_call(&mut self, goal: Goal) -> KitOutcome<Option<Duration>> {
        let verdict = self.with_elector(|elector, body| {
            elector.advance_call(body.controller.now(), goal, &mut body.handover_backoff)
        })?;
        let turned = self.turn()?;
        let is_leaving = self.with_elector(|elector, _| elector.is_leaving_for_update())?;

        let error = match (turned, verdict) {
            (ControlFlow::Break(Unmounted::Farewell), _) if is_leaving => return Ok(None),
            (ControlFlow::Break(_), _) => ostrakon_kit_error::Stopped,
            (ControlFlow::Continue(time), None) => return Ok(Some(time)),
            (_, Some(Verdict::SwitchedOver)) => return Ok(None),
            (_, Some(Verdict::PeerNotReady)) => ostrakon_kit_error::PeerNotReady,
            (_, Some(Verdict::NotActive)) => ostrakon_kit_error::NotActive,
            (_, Some(Verdict::SwitchoverFailed)) => ostrakon_kit_error::SwitchoverFailed,
        };
        Err(error.into())
    }
}

/// # Safety
/// As for [`ostrakon_kit_switch_over`].
unsafe fn run_call(kit: *mut ostrakon_kit, goal: Goal) -> KitOutcome {
    // SAFETY: the caller guarantees the pointer. The kit is not borrowed during `sleep`.
    unsafe {
        loop {
            match enter(kit, |body| Ok((body.turn_call(goal)?, body.sleep, body.context)))? {
                (None, ..) => return Ok(()),
                (Some(time), Some(sleep), context) => sleep(context, time.0),
                (Some(_), None, _) => {}
            }
        }
    }
}

/// # Safety
/// As for [`ostrakon_kit_poll_switch_over`].
unsafe fn poll_call(kit: *mut ostrakon_kit, goal: Goal, sleep_us: *mut u64) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        write_out(sleep_us, 0)?;
        let Some(time) = enter(kit, |body| body.turn_call(goal))? else {
            return Ok(());
        };
        write_out(sleep_us, time.0)?;
    }
    Err(ostrakon_error::Nothing.into())
}

/// Hands an elector's work to the standby, and runs turns until that controller has worked for a second. This
/// one stays as its standby. The work first continues until the standby's next report on the disk, usually for up
/// to 3 s. If the standby has just failed, the call is refused after up to 20 s.
///
/// NOT_ACTIVE and PEER_NOT_READY change nothing, so the work has not stopped. After SWITCHOVER_FAILED, this
/// controller leads again, or has seen no leader work for a minute. After STOPPED, `ostrakon_kit_turn` says how
/// the run has ended. A store node has `ostrakon_kv_switch_over` instead.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_switch_over(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { run_call(kit, Goal::SwitchOver) })
}

/// Ends an elector's run cleanly, but only while the other controller works. A leader first hands over, as in
/// `ostrakon_kit_switch_over`. If both ask at once, at most one leaves. After 0, the board may be updated or
/// removed. After PEER_NOT_READY, the elector runs on: ask again. After any other error, restart without the update.
///
/// A standby must have seen its leader work for `write_time_max_us` and a second. It waits for that for up to a
/// minute. After a failed handover, the next one waits for a minute, and that delay doubles up to 64 minutes.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_leave_for_update(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { run_call(kit, Goal::LeaveForUpdate) })
}

/// One turn of `ostrakon_kit_switch_over`, for firmware with its own loop. Call it instead of
/// `ostrakon_kit_turn` for as long as it returns NOTHING, each time after at most `*sleep_us`.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `sleep_us` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_poll_switch_over(kit: *mut ostrakon_kit, sleep_us: *mut u64) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { poll_call(kit, Goal::SwitchOver, sleep_us) })
}

/// The same for `ostrakon_kit_leave_for_update`.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `sleep_us` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_poll_leave_for_update(
    kit: *mut ostrakon_kit,
    sleep_us: *mut u64,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { poll_call(kit, Goal::LeaveForUpdate, sleep_us) })
}

/// Converts a card that release 0.10.0 or earlier has formatted to short blocks. **Those releases cannot open it
/// afterwards,** so update both controllers first. Only the Rust kit's `Sdmmc` writes short blocks.
///
/// The call returns at once. A leader converts the card with one handover, and a standby when it next leads. On
/// shared memory, or a converted card, it does nothing. A store node has `ostrakon_kv_convert_volume` instead.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_convert_volume(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe {
        enter(kit, |body| {
            body.with_elector(|elector, body| elector.convert_volume(body.controller.now()))
        })
    })
}
