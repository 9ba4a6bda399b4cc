//! The C kit variant that runs an elector: a voter without a network. The elector is stored after the kit
//! as a regular handle, so the `ostrakon_elector_...` calls also work on it.

use core::ffi::c_void;

use ::ostrakon_kit::{Clock, Disk, Kit};
use ostrakon_core::{Ballot, FenceOutcome, Instant};

use super::board::BoardCalls;
use super::error::{KitOutcome, code};
use super::{Controller, OSTRAKON_KIT_BASE_BYTES, PollResult, apply_config, enter, init, with_kit_defaults};
use crate::convert::{Outcome, write_out};
use crate::elector::ElectorBody;
use crate::guard::{self, enter_body};
use crate::{
    OSTRAKON_BLOCK_BYTES, OSTRAKON_ELECTOR_BYTES, ostrakon_board, ostrakon_config, ostrakon_elector,
    ostrakon_kit, ostrakon_kit_error,
};

/// Bytes of memory for a kit with its elector, aligned to `OSTRAKON_MOUNT_ALIGN`.
pub const OSTRAKON_KIT_ELECTOR_BYTES: usize = OSTRAKON_KIT_BASE_BYTES + OSTRAKON_ELECTOR_BYTES;

pub(super) struct ElectorKit<C, D> {
    /// `OSTRAKON_ELECTOR_BYTES` bytes of the kit's memory.
    pub(super) elector: *mut ostrakon_elector,
    pub(super) kit: Kit<C, D, BoardCalls>,
}

impl<C: Clock, D: Disk> Controller for ElectorKit<C, D> {
    fn now(&self) -> Instant {
        self.kit.now()
    }

    fn board(&mut self) -> &mut BoardCalls {
        self.kit.board()
    }

    unsafe fn start(&mut self, config: &ostrakon_config) -> KitOutcome {
        let wanted = with_kit_defaults(config, &self.kit.board().board).read_elector()?;
        let build = |body: *mut ElectorBody| -> KitOutcome {
            // SAFETY: `guard::start` passes valid memory for a body. Both of its fields are written.
            unsafe {
                (&raw mut (*body).transfer_bytes).write(OSTRAKON_BLOCK_BYTES);
                self.kit
                    .start_elector(&mut *(&raw mut (*body).elector).cast(), |config| {
                        apply_config(config, wanted);
                        (*body).transfer_bytes *= config.transfer_blocks as usize;
                    })?;
            }
            Ok(())
        };

        // SAFETY: the kit owns this memory.
        unsafe {
            guard::discard(self.elector)?;
            guard::start(self.elector, OSTRAKON_ELECTOR_BYTES, 0, build)
        }
    }

    fn poll(&mut self) -> Outcome<PollResult> {
        // SAFETY: the kit owns this memory.
        unsafe { enter_body(self.elector, |body| self.kit.poll_elector(&mut body.elector)) }
    }

    fn handle_fence(&mut self, victim: Ballot, outcome: FenceOutcome) -> Outcome {
        let now = self.kit.now();
        // SAFETY: the kit owns this memory.
        unsafe {
            enter_body(self.elector, |body| {
                body.elector.handle_fence(now, victim, outcome);
            })
        }
    }

    fn unmount(&mut self) -> Outcome {
        // SAFETY: the kit owns this memory.
        unsafe { enter_body(self.elector, |body| body.elector.unmount(self.kit.now())) }
    }

    fn elector(&self) -> Option<*mut ostrakon_elector> {
        Some(self.elector)
    }
}

/// Initializes a kit for an elector in `memory`, and sets `*kit` to the same address. The memory needs
/// `OSTRAKON_KIT_ELECTOR_BYTES`, and must not move. Call `ostrakon_kit_start` next.
///
/// # Safety
/// `memory` is null or points to `bytes` bytes; `board` and `kit` are null or valid pointers.
#[unsafe(export_name = link_name!("ostrakon_kit_init_elector"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_init_elector(
    memory: *mut c_void,
    bytes: usize,
    board: *const ostrakon_board,
    kit: *mut *mut ostrakon_kit,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { init_elector(memory, bytes, board, kit) })
}

/// # Safety
/// As for [`ostrakon_kit_init_elector`].
unsafe fn init_elector(
    memory: *mut c_void,
    bytes: usize,
    board: *const ostrakon_board,
    kit: *mut *mut ostrakon_kit,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        let board = ostrakon_board::read(board)?;
        init::<OSTRAKON_KIT_BASE_BYTES, _>(memory, bytes, OSTRAKON_KIT_ELECTOR_BYTES, &board, kit, |rest| {
            Ok(ElectorKit {
                elector: rest.cast(),
                kit: board.kit((), None)?,
            })
        })
    }
}

/// Returns the kit's elector, for calls such as `ostrakon_elector_resign`. Its address is stable across
/// restarts. Only the kit may run its turns and complete its disk requests.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `elector` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_elector(
    kit: *mut ostrakon_kit,
    elector: *mut *mut ostrakon_elector,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            let found = body.controller.elector().ok_or(ostrakon_kit_error::WrongKind)?;
            Ok(write_out(elector, found)?)
        })
    })
}
