//! The `ostrakon_board` callbacks of a pin board. Their context is its `State`.

use core::ffi::c_void;

use ::ostrakon_kit::pins::{ResetPeer, fence_param};
use ostrakon_core::Instant;

use super::{Gpio, State};
use crate::{
    ostrakon_ballot, ostrakon_board, ostrakon_event, ostrakon_event_kind, ostrakon_fence_outcome,
    ostrakon_fence_request, ostrakon_kit_error, ostrakon_leadership, ostrakon_leadership_kind,
    ostrakon_remains,
};

/// A suspended peer is reported at most this often. A second has 2^20 µs here, which needs no division.
const REPORT_INTERVAL_S: u32 = 60;

/// Makes a callback that calls the wrapped board's, with that board's context.
macro_rules! forward {
    (required $name:ident($($argument:ident: $type:ty),*) -> $result:ty) => {{
        unsafe extern "C" fn call(state: *mut c_void, $($argument: $type),*) -> $result {
            // SAFETY: the context is the state, and the C caller guarantees its own callback.
            unsafe {
                let board: &ostrakon_board = &(*state.cast::<State>()).body.board;
                (board.$name)(board.context, $($argument),*)
            }
        }
        call
    }};
    (optional $board:ident.$name:ident($($argument:ident: $type:ty),*)) => {{
        unsafe extern "C" fn call(state: *mut c_void, $($argument: $type),*) {
            // SAFETY: as above.
            unsafe {
                let board: &ostrakon_board = &(*state.cast::<State>()).body.board;
                if let Some(callback) = board.$name {
                    callback(board.context, $($argument),*);
                }
            }
        }
        $board.$name.and(Some(call))
    }};
    (arbitrated $name:ident($($argument:ident: $type:ty),*)) => {{
        unsafe extern "C" fn call(state: *mut c_void, $($argument: $type,)* limit_us: u64) -> u32 {
            // SAFETY: as above.
            unsafe {
                let state: &State = &*state.cast();
                let board: &ostrakon_board = &state.body.board;
                state.with_bus(limit_us, |limit| (board.$name)(board.context, $($argument,)* limit.0))
            }
        }
        call
    }};
}

pub(super) fn wrap(board: &ostrakon_board, state: *mut State) -> ostrakon_board {
    ostrakon_board {
        context: state.cast(),
        counter: forward!(required counter() -> u64),
        random: forward!(required random(bytes: *mut u8, length: usize) -> u32),
        disk_read: forward!(arbitrated disk_read(sector: u64, bytes: *mut u8, length: usize)),
        disk_write: forward!(arbitrated disk_write(sector: u64, bytes: *const u8, length: usize)),
        disk_flush: forward!(arbitrated disk_flush()),
        sleep: forward!(optional board.sleep(time_max_us: u64)),
        guard: forward!(optional board.guard(now_us: u64, until_us: u64)),
        tell: Some(tell),
        warn: forward!(optional board.warn(error: i32)),
        hear: forward!(optional board.hear(leader: ostrakon_ballot)),
        ..*board
    }
}

unsafe extern "C" fn tell(state: *mut c_void, event: *const ostrakon_event) {
    // SAFETY: the kit passes the state and an event, and the C caller guarantees its callback.
    unsafe {
        let state: &State = &*state.cast();
        // No further transfer would end a suspension.
        if (*event).kind == ostrakon_event_kind::Unmounted && state.is_peer_suspended() {
            Gpio(&state.pins).release_peer();
        }

        if let Some(tell) = state.body.board.tell {
            tell(state.body.board.context, event);
        }
    }
}

pub(super) unsafe extern "C" fn fence(
    state: *mut c_void,
    now_us: u64,
    request: *const ostrakon_fence_request,
) -> u32 {
    // SAFETY: the kit passes the state and a request.
    let (state, request): (&State, &ostrakon_fence_request) = unsafe { (&*state.cast(), &*request) };
    // The reset line cannot stop a third machine.
    let is_reset = request.fence_param == fence_param(state.body.peer).0
        && state.allows_fence(Instant(now_us))
        && Gpio(&state.pins).reset_peer();
    match (is_reset, state.pins.is_drained) {
        (false, _) => ostrakon_fence_outcome::Failed as u32,
        (true, 0) => ostrakon_fence_outcome::Done as u32,
        (true, _) => ostrakon_fence_outcome::Drained as u32,
    }
}

type Follow = unsafe extern "C" fn(*mut c_void, u64, *const ostrakon_leadership) -> u32;

/// A function can have several addresses, so every pin board uses this one.
pub(super) static FOLLOW: Follow = follow;

/// Recognizes a pin board by its callback.
pub(in crate::kit) fn is_pin_board(callback: Follow) -> bool {
    core::ptr::fn_addr_eq(callback, FOLLOW)
}

#[inline(never)]
unsafe extern "C" fn follow(state: *mut c_void, now_us: u64, leadership: *const ostrakon_leadership) -> u32 {
    // SAFETY: the kit passes the state and a leadership, and the C caller guarantees its callback.
    unsafe {
        let state: &State = &*state.cast();
        let body = &state.body;

        let now_s = (now_us >> 20) as u32;
        if state.is_peer_suspended()
            && now_s >= body.reports_peer_from_s.get()
            && let Some(warn) = body.board.warn
        {
            body.reports_peer_from_s
                .set(now_s.saturating_add(REPORT_INTERVAL_S));
            warn(body.board.context, ostrakon_kit_error::PeerHangs as i32);
        }

        let is_leader = (*leadership).kind == ostrakon_leadership_kind::Lead;
        if state.body.is_leader.replace(is_leader) != is_leader {
            (state.pins.on_leadership)(state.pins.context, is_leader.into());
        }
    }
    ostrakon_remains::Nothing as u32
}
