//! The C kit variant that opens its volume, or formats a blank disk, before it runs an elector.

use core::ffi::c_void;
use core::ops::ControlFlow;

use ::ostrakon_kit::{Clock, Disk, StartError};
use ostrakon_core::volume::{OpenError, Opener, Slot};
use ostrakon_core::{Ballot, Duration, FenceOutcome, FenceParam, Instant, Unmounted};

use super::board::BoardCalls;
use super::elector::ElectorKit;
use super::error::{ErrorCode, KitOutcome, code};
use super::{Controller, PollResult, RunState, apply_config, enter, init, with_kit_defaults};
use crate::convert::{Outcome, bytes};
use crate::{
    OSTRAKON_ELECTOR_BYTES, ostrakon_board, ostrakon_config, ostrakon_elector, ostrakon_error, ostrakon_kit,
    ostrakon_kit_error,
};

/// Bytes of memory for `ostrakon_kit_init_formatting_elector`, aligned to `OSTRAKON_MOUNT_ALIGN`.
pub const OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES: usize = 2656 + OSTRAKON_ELECTOR_BYTES;
const ELECTOR_OFFSET: usize = OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES - OSTRAKON_ELECTOR_BYTES;

struct FormattingKit<C, D> {
    slot: Slot,
    /// An unmount was requested before the volume was open.
    is_stopping: bool,
    /// The next start reformats, and fences this peer.
    reformat_peer: Option<FenceParam>,
    inner: ElectorKit<C, D>,
    /// Until the volume is open: the opener. The elector exists meanwhile, but gets no turn.
    opening: Option<Opener>,
}

impl<C: Clock, D: Disk> Controller for FormattingKit<C, D> {
    fn now(&self) -> Instant {
        self.inner.now()
    }

    fn board(&mut self) -> &mut BoardCalls {
        self.inner.board()
    }

    unsafe fn start(&mut self, config: &ostrakon_config) -> KitOutcome {
        let wanted = with_kit_defaults(config, &self.board().board).read_elector()?;
        let adjust = |config: &mut _| apply_config(config, wanted);
        let opener = match self.reformat_peer.take() {
            Some(peer) => self.inner.kit.start_reformat(self.slot, peer, adjust),
            None => self.inner.kit.start_opener(self.slot, adjust),
        }?;

        // SAFETY: the caller guarantees the configuration.
        unsafe { self.inner.start(config) }?;
        self.opening = Some(opener);
        self.is_stopping = false;
        Ok(())
    }

    fn poll(&mut self) -> Outcome<PollResult> {
        self.inner.poll()
    }

    fn turn(&mut self) -> Outcome<ControlFlow<KitOutcome<Unmounted>, Duration>> {
        let Some(opener) = &mut self.opening else {
            return self.inner.turn();
        };
        if self.is_stopping {
            return Ok(ControlFlow::Break(Ok(Unmounted::NeverMounted)));
        }

        Ok(match self.inner.kit.poll_opener(opener) {
            ControlFlow::Continue(time) => ControlFlow::Continue(time),
            ControlFlow::Break(Err(error)) => ControlFlow::Break(Err(error.into())),
            ControlFlow::Break(Ok(_)) => {
                // The volume is open. Ask for the next turn at once, which is the elector's first.
                self.opening = None;
                ControlFlow::Continue(Duration::ZERO)
            }
        })
    }

    fn handle_fence(&mut self, victim: Ballot, outcome: FenceOutcome) -> Outcome {
        let Some(opener) = &mut self.opening else {
            return self.inner.handle_fence(victim, outcome);
        };
        opener.handle_fence(self.inner.now(), victim, outcome);
        Ok(())
    }

    fn unmount(&mut self) -> Outcome {
        // An elector that has had no turn has nothing to leave, so the next turn simply ends the run.
        self.is_stopping = self.opening.is_some();
        if self.is_stopping {
            Ok(())
        } else {
            self.inner.unmount()
        }
    }

    fn elector(&self) -> Option<*mut ostrakon_elector> {
        self.inner.elector()
    }

    fn reformat_peer(&mut self) -> Option<&mut Option<FenceParam>> {
        Some(&mut self.reformat_peer)
    }
}

impl From<StartError> for ErrorCode {
    fn from(error: StartError) -> Self {
        use ostrakon_kit_error as Kit;
        Self::from(match error {
            StartError::Kit(error) => return error.into(),
            StartError::Volume(OpenError::Foreign(_)) => Kit::Foreign,
            StartError::Volume(OpenError::Corrupt) => Kit::Corrupt,
            StartError::Volume(OpenError::Version(_)) => Kit::Version,
            StartError::Volume(OpenError::Unreadable(..)) => Kit::Transfer,
            StartError::Volume(OpenError::Unwritable(..)) => Kit::Unwritable,
            StartError::Volume(OpenError::FenceFailed) => Kit::FenceFailed,
            StartError::Volume(OpenError::SlotInUse) => Kit::Slot,
            _ => Kit::Other,
        })
    }
}

/// Like `ostrakon_kit_init_elector`, but each run first opens the volume, and formats a blank disk with a
/// quorum of one. This is safe while the peer does the same, and after a power failure. Foreign data ends
/// the run with FOREIGN: see `ostrakon_kit_reformat`.
///
/// `slot` is 1 on one controller and 2 on the other. The memory needs
/// `OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES`.
///
/// # Safety
/// `memory` is null or points to `bytes` bytes; `board` and `kit` are null or valid pointers.
#[unsafe(export_name = link_name!("ostrakon_kit_init_formatting_elector"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_init_formatting_elector(
    memory: *mut c_void,
    bytes: usize,
    board: *const ostrakon_board,
    slot: u32,
    kit: *mut *mut ostrakon_kit,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { init_formatting_elector(memory, bytes, board, slot, kit) })
}

/// # Safety
/// As for [`ostrakon_kit_init_formatting_elector`].
unsafe fn init_formatting_elector(
    memory: *mut c_void,
    bytes: usize,
    board: *const ostrakon_board,
    slot: u32,
    kit: *mut *mut ostrakon_kit,
) -> KitOutcome {
    let slot = match slot {
        1 => Slot::First,
        2 => Slot::Second,
        _ => return Err(ostrakon_kit_error::Slot.into()),
    };

    // SAFETY: the caller guarantees the pointers.
    unsafe {
        let board = ostrakon_board::read(board)?;
        init::<ELECTOR_OFFSET, _>(
            memory,
            bytes,
            OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES,
            &board,
            kit,
            |rest| {
                let inner: ElectorKit<_, _> = ElectorKit {
                    elector: rest.cast(),
                    kit: board.kit((), None)?,
                };
                Ok(FormattingKit {
                    slot,
                    is_stopping: false,
                    reformat_peer: None,
                    inner,
                    opening: None,
                })
            },
        )
    }
}

/// Makes the next `ostrakon_kit_start` also take over a disk that has foreign data or a corrupt volume, such as
/// a new card with a partition table. That data is lost, so call this only on an operator's order. A valid volume
/// is opened as usual. Returns IN_USE during a run.
///
/// `peer` is the other controller's `fence_param`, zero-padded after `length` bytes. That controller is fenced
/// before the disk's first 520 KiB are erased.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_formatting_elector`; `peer` is null or has `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_reformat(
    kit: *mut ostrakon_kit,
    peer: *const u8,
    length: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            let request = body
                .controller
                .reformat_peer()
                .ok_or(ostrakon_kit_error::WrongKind)?;
            if matches!(body.state, RunState::Running) {
                return Err(ostrakon_kit_error::InUse.into());
            }

            *request = Some(read_peer(peer, length)?);
            Ok(())
        })
    })
}

/// # Safety
/// As for [`bytes`].
pub(super) unsafe fn read_peer(peer: *const u8, length: usize) -> KitOutcome<FenceParam> {
    let mut param = FenceParam::default();
    let start = param.0.get_mut(..length).ok_or(ostrakon_error::UnknownValue)?;
    // SAFETY: the caller guarantees the pointer.
    start.copy_from_slice(unsafe { bytes(peer, length) }?);
    Ok(param)
}
