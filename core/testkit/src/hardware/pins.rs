//! The reset line, the heartbeat wire, the lines of the bus arbiter, and the output that shows the leader's work.

use std::convert::Infallible;

use ostrakon_kit::Duration;
use ostrakon_kit::embedded_hal::digital::{ErrorType, InputPin, OutputPin, StatefulOutputPin};
use ostrakon_kit::pins::ResetPeer;

use crate::boot::{self, with_world};
use crate::world::{FenceFault, peer};

/// The default of the kit's `ResetLine`.
const PULSE: Duration = Duration::from_millis(25);

/// The line to the other board's reset input. Use it as a `ResetPeer`, or as the active-low pin of a `ResetLine`.
///
/// It also reads low while the other board is off, or the wire is [cut](crate::Pair::cut_reset_wire).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Reset;

fn drive_reset(holds: bool) {
    with_world(|world, slot| world.hold_peer_in_reset(slot, holds));
}

impl ResetPeer for Reset {
    fn reset_peer(&mut self) -> bool {
        self.hold_peer_in_reset() && self.release_peer()
    }

    fn hold_peer_in_reset(&mut self) -> bool {
        match with_world(|world, slot| world.board(slot).fence_fault) {
            Some(FenceFault::Fails) => return false,
            Some(FenceFault::Late(delay)) => boot::wait_until(with_world(|world, _| world.now + delay)),
            None => {}
        }

        drive_reset(true);
        boot::wait_until(with_world(|world, _| world.now + PULSE));
        true
    }

    fn can_hold_peer(&self) -> bool {
        true
    }

    fn release_peer(&mut self) -> bool {
        drive_reset(false);
        true
    }

    fn is_peer_in_reset(&self) -> bool {
        with_world(|world, slot| world.board(slot).session.holds_peer)
    }

    fn is_line_high(&mut self) -> bool {
        with_world(|world, slot| world.is_reset_line_high(slot))
    }
}

impl ErrorType for Reset {
    type Error = Infallible;
}

impl OutputPin for Reset {
    fn set_low(&mut self) -> Result<(), Infallible> {
        drive_reset(true);
        Ok(())
    }

    fn set_high(&mut self) -> Result<(), Infallible> {
        drive_reset(false);
        Ok(())
    }
}

impl InputPin for Reset {
    fn is_high(&mut self) -> Result<bool, Infallible> {
        Ok(self.is_line_high())
    }

    fn is_low(&mut self) -> Result<bool, Infallible> {
        Ok(!self.is_line_high())
    }
}

/// The output to the heartbeat wire. A reset or a power cut makes it low.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Heartbeat;

impl ErrorType for Heartbeat {
    type Error = Infallible;
}

impl OutputPin for Heartbeat {
    fn set_low(&mut self) -> Result<(), Infallible> {
        with_world(|world, slot| world.board(slot).session.is_heartbeat_high = false);
        Ok(())
    }

    fn set_high(&mut self) -> Result<(), Infallible> {
        with_world(|world, slot| world.board(slot).session.is_heartbeat_high = true);
        Ok(())
    }
}

/// The input from the other board's [`Heartbeat`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PeerHeartbeat;

impl ErrorType for PeerHeartbeat {
    type Error = Infallible;
}

impl InputPin for PeerHeartbeat {
    fn is_high(&mut self) -> Result<bool, Infallible> {
        boot::count_poll();
        Ok(with_world(|world, slot| world.is_heartbeat_high(peer(slot))))
    }

    fn is_low(&mut self) -> Result<bool, Infallible> {
        self.is_high().map(|is_high| !is_high)
    }
}

/// An output of the bus arbiter: the request line or the turn line. A reset or a power cut makes it low.
#[derive(Clone, Copy, Debug)]
pub struct BusLine(pub(super) usize);

impl ErrorType for BusLine {
    type Error = Infallible;
}

impl OutputPin for BusLine {
    fn set_low(&mut self) -> Result<(), Infallible> {
        with_world(|world, slot| world.board(slot).session.bus_lines[self.0] = false);
        Ok(())
    }

    fn set_high(&mut self) -> Result<(), Infallible> {
        with_world(|world, slot| world.board(slot).session.bus_lines[self.0] = true);
        Ok(())
    }
}

/// The input from a [`BusLine`] of the other board.
#[derive(Clone, Copy, Debug)]
pub struct PeerBusLine(pub(super) usize);

impl ErrorType for PeerBusLine {
    type Error = Infallible;
}

impl InputPin for PeerBusLine {
    fn is_high(&mut self) -> Result<bool, Infallible> {
        boot::count_poll();
        Ok(with_world(|world, slot| {
            world.board(peer(slot)).session.bus_lines[self.0]
        }))
    }

    fn is_low(&mut self) -> Result<bool, Infallible> {
        self.is_high().map(|is_high| !is_high)
    }
}

/// High while the board does the leader's work. A reset or a power cut clears it, and a hang does not.
///
/// The test fails if both boards set it, or if it is set while the kit does not allow the work.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Output;

impl Output {
    /// Sets the level.
    pub fn set(self, is_working: bool) {
        with_world(|world, slot| world.set_output(slot, is_working));
    }

    /// Reads the level back. With [`Hardware::board`](crate::Hardware::board), that says whether this board is
    /// active.
    pub fn is_set(self) -> bool {
        boot::count_poll();
        with_world(|world, slot| world.board(slot).session.is_working)
    }
}

impl ErrorType for Output {
    type Error = Infallible;
}

impl OutputPin for Output {
    fn set_low(&mut self) -> Result<(), Infallible> {
        self.set(false);
        Ok(())
    }

    fn set_high(&mut self) -> Result<(), Infallible> {
        self.set(true);
        Ok(())
    }
}

impl StatefulOutputPin for Output {
    fn is_set_high(&mut self) -> Result<bool, Infallible> {
        Ok(self.is_set())
    }

    fn is_set_low(&mut self) -> Result<bool, Infallible> {
        Ok(!self.is_set())
    }
}
