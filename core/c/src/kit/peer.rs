//! Names the peer of a board that has its own fence.

use ::ostrakon_kit::{Board, Peer};
use ostrakon_core::FenceParam;

use super::error::{KitOutcome, code};
use super::{KitBody, enter};
use crate::convert::check_pointer;
use crate::{OSTRAKON_FENCE_PARAM_BYTES, ostrakon_error, ostrakon_kit, ostrakon_kit_error};

/// Declares that this controller belongs to a pair without a third voter, and can fence the other one at any
/// time. `fence_param` is that controller's, of `OSTRAKON_FENCE_PARAM_BYTES` bytes. Call this once, before the
/// first turn or store call. A pin board knows its peer, so the call returns IN_USE for one.
///
/// The kit then fences the peer once, before it becomes a volume's first leader. If both controllers do so, a
/// leader without a lease keeps working when the disk fails, unless its `keeps_working` is 0 instead of 1.
/// See docs/firmware/kit.md#if-the-card-fails.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `fence_param` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_set_peer(
    kit: *mut ostrakon_kit,
    fence_param: *const u8,
    keeps_working: u32,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            check_pointer(fence_param)?;
            let bytes = fence_param.cast::<[u8; OSTRAKON_FENCE_PARAM_BYTES]>().read();
            set_peer(body, FenceParam(bytes), keeps_working)
        })
    })
}

fn set_peer(body: &mut KitBody, fence_param: FenceParam, keeps_working: u32) -> KitOutcome {
    let board = body.controller.board();
    if board.peer().is_some() {
        return Err(ostrakon_error::AlreadyStarted.into());
    }
    if fence_param == FenceParam::default() || fence_param == board.fence_param() {
        return Err(ostrakon_kit_error::FenceParam.into());
    }

    board.peer = Some(match keeps_working {
        0 => Peer::new(fence_param).stopping_without_disk(),
        1 => Peer::new(fence_param),
        _ => return Err(ostrakon_error::UnknownValue.into()),
    });
    Ok(())
}
