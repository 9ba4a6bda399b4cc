//! The C entry point for the state of the controller pair.

use ::ostrakon_kit::kv::Role;

use super::engine;
use crate::convert::write_out;
use crate::kit::enter;
use crate::kit::error::code;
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
    let call = || unsafe {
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
    };
    code(call())
}
