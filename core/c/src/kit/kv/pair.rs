//! The C entry points for the state of the controller pair, and for servicing it.

use ::ostrakon_kit::kv::Role;
use ::ostrakon_kit::kv::raw::{Call, Procedure};

use super::{engine, run_call};
use crate::convert::write_out;
use crate::kit::enter;
use crate::kit::error::{KitOutcome, code};
use crate::ostrakon_kit;

/// A controller's role in the pair.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_kv_role {
    /// It has no leader: during startup or a failover, without a link, or after the node has ended.
    Disconnected = 0,
    /// It is connected to the active controller.
    Standby = 1,
    /// It leads.
    Active = 2,
}

/// The pair as this controller saw it in its last turn.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_kv_pair {
    /// This controller's role.
    pub role: ostrakon_kv_role,
    /// 1 if the standby is connected, has seen the leader's writes on its disk, can still read that disk,
    /// and is willing to lead. A new leader needs about 10 s to confirm this. The fence is not tested.
    pub is_standby_ready: u8,
}

/// Reads the pair's state, without I/O. Use it for status and alarms. Only the board's `follow` may start
/// the active controller's work. After an error, `*pair` is all 0.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; `pair` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_pair_state(kit: *mut ostrakon_kit, pair: *mut ostrakon_kv_pair) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { read_pair_state(kit, pair) })
}

/// # Safety
/// As for [`ostrakon_kv_pair_state`].
unsafe fn read_pair_state(kit: *mut ostrakon_kit, pair: *mut ostrakon_kv_pair) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        write_out(
            pair,
            ostrakon_kv_pair {
                role: ostrakon_kv_role::Disconnected,
                is_standby_ready: 0,
            },
        )?;

        let state = enter(kit, |body| Ok(engine(body)?.pair_state()))?;
        (*pair).role = match state.role {
            Role::Active => ostrakon_kv_role::Active,
            Role::Standby => ostrakon_kv_role::Standby,
            _ => ostrakon_kv_role::Disconnected,
        };
        (*pair).is_standby_ready = state.is_standby_ready.into();
        Ok(())
    }
}

/// Hands the work to the standby, and returns when that controller has worked for a second. This one stays as
/// its standby.
///
/// NOT_ACTIVE and PEER_NOT_READY change nothing, so the work has not stopped. If the standby fails during
/// its takeover, SWITCHOVER_FAILED follows. OUTCOME_UNKNOWN means that this controller has stopped its work,
/// and has seen no leader work within the timeout.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_switch_over(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { run_call(kit, &Call::Service(Procedure::SWITCH_OVER), &mut |_| ()) }.map(drop))
}

/// Leaves cleanly, but only while the other controller works. A leader first hands over, as in
/// `ostrakon_kv_switch_over`. If both ask at once, at most one leaves. After 0 the node has ended, and the board
/// may be updated or removed. On a shared kit, the node's task gets STOPPED at the same time, and must not reset
/// the board before this caller has acted.
///
/// After PEER_NOT_READY, PEER_TOO_OLD and UNAVAILABLE, the node runs on: ask again. After a failed handover, the
/// next one waits for a minute, and that delay doubles up to 64 minutes. After STOPPED the node has ended, but the
/// other controller has failed meanwhile or may fence this one: restart without the update.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_leave_for_update(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { run_call(kit, &Call::Service(Procedure::LEAVE_FOR_UPDATE), &mut |_| ()) }.map(drop))
}
