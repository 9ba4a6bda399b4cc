//! The `ostrakon_kv_...` calls: C bindings for the controller pair's key-value store,
//! [`kv`](::ostrakon_kit::kv).
//!
//! `start` constructs a node, `tcp` adapts the caller's sockets, and `tasks` shares a node under an RTOS.
//! The other modules hold the operations. This file has the blocking loop that they share.

mod calls;
mod error;
mod maintenance;
mod pair;
mod polled;
mod start;
pub(super) mod tasks;
mod tcp;
mod update;

use core::ops::ControlFlow;

use ::ostrakon_kit::kv::raw::{CALL, Call, Engine, Progress};

use super::error::KitOutcome;
use super::{KitBody, enter};
use crate::{ostrakon_kit, ostrakon_kit_error};
pub use calls::*;
pub use error::ostrakon_kv_error;
pub use maintenance::*;
pub use pair::*;
pub use polled::*;
pub use start::*;
pub use tasks::{ostrakon_kv_rtos, ostrakon_kv_share_ordered};
pub use tcp::{OSTRAKON_TCP_CONNECTION_BYTES, ostrakon_tcp};
pub use update::*;

fn engine(body: &mut KitBody) -> KitOutcome<&mut Engine> {
    Ok(body.controller.engine().ok_or(ostrakon_kit_error::WrongKind)?)
}

/// Runs the event loop until `call` finishes. Returns whether its condition, such as a compare, succeeded.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
unsafe fn run_call(
    kit: *mut ostrakon_kit,
    call: &Call<'_>,
    visit: &mut dyn FnMut(Progress<'_>),
) -> KitOutcome<bool> {
    let mut turn = |body: &mut KitBody| {
        // Ignore the end of the run here: it also fails the call, so `finish` reports it.
        let time = body
            .turn()
            .ok()
            .and_then(ControlFlow::continue_value)
            .unwrap_or_default();

        let sleep = body.sleep;
        let context = body.context;
        let engine = engine(body)?;
        // After a result, the next turn may have work at once, so skip the sleep.
        let sleep = match sleep {
            Some(_) if engine.has_progress(CALL) => None,
            sleep => sleep,
        };

        let Some(result) = engine.finish(visit) else {
            return Ok(ControlFlow::Continue((sleep, context, time)));
        };
        Ok(ControlFlow::Break(result?))
    };

    // SAFETY: the caller guarantees the pointer. The kit is not borrowed while C sleeps.
    unsafe {
        if let Some(tasks) = tasks::sharing(kit) {
            return tasks.run_call(call, visit);
        }

        enter(kit, |body| Ok(engine(body)?.begin(call)?))?;
        loop {
            match enter(kit, &mut turn)? {
                ControlFlow::Break(succeeded) => return Ok(succeeded),
                ControlFlow::Continue((Some(sleep), context, time)) => sleep(context, time.0),
                ControlFlow::Continue(_) => {}
            }
        }
    }
}
