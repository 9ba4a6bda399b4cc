//! The levels of the reset and heartbeat wires, and their faults.

use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Instant};

use super::{Power, World, peer};

/// A fault of a heartbeat wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WireFault {
    /// The input reads low, as it does after a short to ground.
    Cut,
    /// The input reads high, even while the other board is off.
    StuckHigh,
    /// The wire is cut for about half of the time, in bursts of 0.1 ms to 0.4 s.
    Loose,
}

/// A fault of a board's `ResetPeer`. It does not affect a firmware that drives the reset pin itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FenceFault {
    /// The call reports a failure, and the peer runs on.
    Fails,
    /// The call blocks for this long, and only then resets the peer.
    Late(Duration),
}

/// Whether a loose wire has no contact. This depends only on the time, so reading a pin changes nothing.
fn is_open(now: Instant) -> bool {
    const fn mix(value: u64) -> u64 {
        let value = value.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (value ^ (value >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32
    }

    // Each half second has its own length of a burst.
    let burst_bits = 7 + mix(now.0 >> 19) % 12;
    mix(now.0 >> burst_bits) & 1 == 1
}

impl World {
    /// Whether this board's reset pin reaches its peer.
    pub(crate) fn has_reset_contact(&mut self, slot: Slot) -> bool {
        let now = self.now;
        let board = self.board(slot);
        !(board.is_reset_wire_cut || (board.is_reset_wire_loose && is_open(now)))
    }

    /// The level at this board's reset pin.
    pub(crate) fn is_reset_line_high(&mut self, slot: Slot) -> bool {
        let now = self.now;
        let other = self.board(peer(slot));
        let is_pulled_up = other.power != Power::Off && now >= other.reset_low_until;
        is_pulled_up && self.has_reset_contact(slot) && !self.board(slot).session.holds_peer
    }

    /// The level at the far end of this board's heartbeat wire.
    pub(crate) fn is_heartbeat_high(&mut self, slot: Slot) -> bool {
        let now = self.now;
        let board = self.board(slot);
        match board.heartbeat_fault {
            Some(WireFault::Cut) => false,
            Some(WireFault::StuckHigh) => true,
            Some(WireFault::Loose) if is_open(now) => false,
            Some(WireFault::Loose) | None => board.session.is_heartbeat_high,
        }
    }
}
