//! The optional parts of a pin board: the heartbeat wire, progress on the bus, and a stop without the disk.

use ::ostrakon_kit::pins::{HeartbeatWire, OptionalWire};
use ::ostrakon_kit::{WireStatus, WireTurn};
use ostrakon_core::Duration;

use super::hal::Gpio;
use super::{State, ostrakon_pin, ostrakon_pin_board};
use crate::kit::error::{KitOutcome, code};
use crate::ostrakon_kit_error;

/// # Safety
/// `pin_board` is null or valid forever.
unsafe fn initialized(pin_board: *mut ostrakon_pin_board) -> KitOutcome<&'static State> {
    // SAFETY: the caller guarantees the pointer.
    unsafe { State::from_c(pin_board) }?.ok_or(ostrakon_kit_error::PinBoardOption.into())
}

fn poll_wire(state: &'static State, turn: WireTurn) -> Option<WireStatus> {
    let mut wire = state.body.wire.try_borrow_mut().ok()?;
    let mut line = state.body.line.get();
    let status = wire.as_mut()?.poll(turn, &mut Gpio(&state.pins), &mut line);
    state.body.line.set(line);
    status
}

/// Makes the kit drive HEARTBEAT and read PEER_HEARTBEAT. A standby then takes over at once when its leader loses
/// power, and idle electors rarely write to the disk. A turn is due at least every 5 ms, and
/// `ostrakon_kit_set_peer_signal` has no effect. Call this after `ostrakon_pin_board_init`.
///
/// # Safety
/// `pin_board` is null or valid. No other task is using it or its kit.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_pin_board_use_heartbeat_wire(pin_board: *mut ostrakon_pin_board) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { initialized(pin_board) }.and_then(use_heartbeat_wire))
}

fn use_heartbeat_wire(state: &'static State) -> KitOutcome {
    let gpio = Gpio(&state.pins);
    let Ok(mut wire) = state.body.wire.try_borrow_mut() else {
        return Err(ostrakon_kit_error::PinBoardOption.into());
    };

    *wire = Some(HeartbeatWire::new(
        gpio.pin(ostrakon_pin::Heartbeat),
        gpio.pin(ostrakon_pin::PeerHeartbeat),
    ));
    state.body.poll_wire.set(Some(poll_wire));
    Ok(())
}

/// Resets a peer that holds the bus for `limit_us` without progress, if it has shown progress before. Any other
/// peer still gets `hold_max_us`. The limit must exceed the longest stall of a controller, and must not be 0: for
/// example 1 s for electors, and 2 s for voters. Call this after `ostrakon_pin_board_init`, if your disk callbacks
/// call `ostrakon_pin_board_note_wait`.
///
/// # Safety
/// `pin_board` is null or valid. No other task is using it or its kit.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_pin_board_set_progress_limit(
    pin_board: *mut ostrakon_pin_board,
    limit_us: u32,
) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { initialized(pin_board) }.and_then(|state| set_progress_limit(state, limit_us)))
}

fn set_progress_limit(state: &State, limit_us: u32) -> KitOutcome {
    match state.body.arbiter.try_borrow_mut() {
        Ok(mut arbiter) if limit_us > 0 => {
            arbiter.set_progress_limit(Duration(limit_us.into()));
            Ok(())
        }
        _ => Err(ostrakon_kit_error::PinBoardOption.into()),
    }
}

/// Shows the peer that this controller waits for its disk, and does not hang. Call it in each round of every
/// waiting loop in your disk callbacks and in the `work` of `ostrakon_pin_board_with_bus`, with the time of one
/// round. It does nothing outside those, or if `pin_board` is not initialized.
///
/// # Safety
/// `pin_board` is null or valid. No other task is using it or its kit.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_pin_board_note_wait(pin_board: *mut ostrakon_pin_board, time_us: u32) {
    // SAFETY: the caller guarantees the pointer.
    if let Ok(state) = unsafe { initialized(pin_board) } {
        state.progress.note_wait(time_us);
    }
}

/// Makes this controller stop its work when it loses the disk, and end its run with DISK_LOST. By default, a
/// leader keeps working: see docs/firmware/kit.md#if-the-card-fails. Call this after `ostrakon_pin_board_init`.
///
/// # Safety
/// `pin_board` is null or valid. No other task is using it or its kit.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_pin_board_stop_without_disk(pin_board: *mut ostrakon_pin_board) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { initialized(pin_board) }.map(|state| state.body.keeps_working.set(false)))
}
