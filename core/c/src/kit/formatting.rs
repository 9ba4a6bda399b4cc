//! The C kit variant that opens its volume, or formats a blank disk, before it runs an elector.

use core::ffi::c_void;
use core::ops::ControlFlow;

use ::ostrakon_kit::{Clock, Disk, StartError};
use ostrakon_core::volume::{OpenError, Opener, Slot};
use ostrakon_core::{Ballot, Duration, FenceOutcome, Instant, Unmounted};

use super::board::BoardCalls;
use super::elector::ElectorKit;
use super::error::{ErrorCode, KitOutcome, code};
use super::{Controller, PollResult, apply_config, init, with_kit_defaults};
use crate::convert::Outcome;
use crate::{
    OSTRAKON_ELECTOR_BYTES, ostrakon_board, ostrakon_config, ostrakon_elector, ostrakon_kit,
    ostrakon_kit_error,
};

/// Bytes of memory for `ostrakon_kit_init_formatting_elector`, aligned to `OSTRAKON_MOUNT_ALIGN`.
pub const OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES: usize = 2560 + OSTRAKON_ELECTOR_BYTES;
const ELECTOR_OFFSET: usize = OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES - OSTRAKON_ELECTOR_BYTES;

struct FormattingKit<C, D> {
    slot: Slot,
    /// An unmount was requested before the volume was open.
    is_stopping: bool,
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
        let opener = self
            .inner
            .kit
            .start_opener(self.slot, |config| apply_config(config, wanted))?;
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
/// the run with FOREIGN.
///
/// `slot` is 1 on one controller and 2 on the other. The memory needs
/// `OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES`.
///
/// # Safety
/// `memory` is null or points to `bytes` bytes; `board` and `kit` are null or valid pointers.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_init_formatting_elector(
    memory: *mut c_void,
    bytes: usize,
    board: *const ostrakon_board,
    slot: u32,
    kit: *mut *mut ostrakon_kit,
) -> i32 {
    let slot = match slot {
        1 => Slot::First,
        2 => Slot::Second,
        _ => return ostrakon_kit_error::Slot as i32,
    };
    // SAFETY: the caller guarantees the pointers.
    let make = || unsafe {
        let board = ostrakon_board::read(board)?;
        init::<ELECTOR_OFFSET, _>(
            (memory, bytes),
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
                    inner,
                    opening: None,
                })
            },
        )
    };
    code(make())
}
