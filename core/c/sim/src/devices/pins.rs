//! The wires between the boards.

use std::ffi::{c_int, c_void};

use ostrakon_c::ostrakon_pin;
use ostrakon_kit::embedded_hal::digital::{InputPin, OutputPin, PinState};
use ostrakon_kit::pins::ResetPeer;

use crate::firmware::{End, end_boot, on_board};

// C may pass any number, so the pins are compared as integers.
const REQUEST: u32 = ostrakon_pin::Request as u32;
const TURN: u32 = ostrakon_pin::Turn as u32;
const PEER_REQUEST: u32 = ostrakon_pin::PeerRequest as u32;
const PEER_TURN: u32 = ostrakon_pin::PeerTurn as u32;
const RESET: u32 = ostrakon_pin::Reset as u32;
const BUFFER_ENABLE: u32 = ostrakon_pin::BufferEnable as u32;
const SCL: u32 = ostrakon_pin::Scl as u32;
const SDA: u32 = ostrakon_pin::Sda as u32;
const HEARTBEAT: u32 = ostrakon_pin::Heartbeat as u32;
const PEER_HEARTBEAT: u32 = ostrakon_pin::PeerHeartbeat as u32;

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_reset_peer() -> c_int {
    on_board(|board| board.hw.reset.reset_peer().into())
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_is_peer_up() -> c_int {
    on_board(|board| board.hw.is_peer_up().into())
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_pin_set(_: *mut c_void, pin: u32, level: u32) {
    let state = PinState::from(level != 0);
    let Ok(()) = match pin {
        REQUEST => on_board(|board| board.hw.request.set_state(state)),
        TURN => on_board(|board| board.hw.turn.set_state(state)),
        RESET => on_board(|board| board.hw.reset.set_state(state)),
        HEARTBEAT => on_board(|board| board.hw.heartbeat.set_state(state)),
        // The bus is simulated above the level of bits.
        BUFFER_ENABLE | SCL | SDA => Ok(()),
        _ => end_boot(End::Failed(format!(
            "it sets pin {pin}, expected an output of ostrakon_pin"
        ))),
    };
}

#[unsafe(no_mangle)]
extern "C" fn ostrakon_sim_pin_get(_: *mut c_void, pin: u32) -> u32 {
    let Ok(is_high) = match pin {
        PEER_REQUEST => on_board(|board| board.hw.peer_request.is_high()),
        PEER_TURN => on_board(|board| board.hw.peer_turn.is_high()),
        RESET => on_board(|board| board.hw.reset.is_high()),
        PEER_HEARTBEAT => on_board(|board| board.hw.peer_heartbeat.is_high()),
        SCL | SDA => Ok(true),
        _ => end_boot(End::Failed(format!(
            "it reads pin {pin}, expected an input of ostrakon_pin"
        ))),
    };
    is_high.into()
}
