//! One board's power, and what its firmware is waiting for.

use std::task::Waker;

use ostrakon_kit::Instant;
use rand_xoshiro::Xoshiro256PlusPlus;

use super::{FenceFault, MediumFault, Wire, WireFault};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Power {
    Off,
    /// The peer holds its reset line.
    InReset,
    BootsAt(Instant),
    Running,
    /// The processor has stopped, and the outputs keep their levels.
    Hung,
}

/// What a reset clears.
#[derive(Default)]
pub(crate) struct Session {
    pub(crate) wakes_at: Instant,
    /// Serial input or an interrupt ends the current wait early.
    pub(crate) is_sleeping: bool,
    pub(crate) has_interrupt: bool,
    pub(crate) incoming: Wire,
    /// Input that arrived up to this time has already ended a sleep.
    pub(crate) input_noticed_at: Instant,
    /// The earliest deadline of each async task.
    pub(crate) timers: Vec<(Instant, Waker)>,
    /// The async task that waits for serial input.
    pub(crate) reader: Option<Waker>,
    /// While the executor is idle: the number of wakeups that it has seen.
    pub(crate) wakeups_seen: Option<u64>,
    /// The device polls since the firmware last let time pass.
    pub(crate) polls: u32,
    /// The processor executes nothing until this time.
    pub(crate) stalled_until: Instant,
    pub(crate) holds_peer: bool,
    pub(crate) is_heartbeat_high: bool,
    /// The levels of the bus arbiter's two outputs.
    pub(crate) bus_lines: [bool; 2],
    pub(crate) is_working: bool,
    /// Whether the kit allows the leader's work. `None` until the kit has reported anything.
    pub(crate) may_work: Option<bool>,
}

pub(crate) struct BoardState {
    pub(crate) power: Power,
    pub(crate) boots: u64,
    pub(crate) output_drops: u64,
    /// Of this board's path to the card and the FRAM.
    pub(crate) disk_fault: Option<MediumFault>,
    /// The wire from this board to its peer's reset input is cut.
    pub(crate) is_reset_wire_cut: bool,
    pub(crate) is_reset_wire_loose: bool,
    pub(crate) fence_fault: Option<FenceFault>,
    /// This board's supervisor holds its reset input low until this time.
    pub(crate) reset_low_until: Instant,
    /// Of the heartbeat wire that this board drives.
    pub(crate) heartbeat_fault: Option<WireFault>,
    pub(crate) random: Xoshiro256PlusPlus,
    pub(crate) session: Session,
}

impl BoardState {
    pub(super) fn new(random: Xoshiro256PlusPlus) -> Self {
        Self {
            power: Power::Off,
            boots: 0,
            output_drops: 0,
            disk_fault: None,
            is_reset_wire_cut: false,
            is_reset_wire_loose: false,
            fence_fault: None,
            reset_low_until: Instant(0),
            heartbeat_fault: None,
            random,
            session: Session::default(),
        }
    }

    /// When this board runs next, which may be in the past. `wakeups` counts the calls of its executor's waker.
    pub(crate) fn due_at(&self, wakeups: u64) -> Instant {
        let session = &self.session;
        let is_woken = session.has_interrupt || session.wakeups_seen.is_some_and(|seen| seen != wakeups);

        let due_at = match self.power {
            Power::Off | Power::InReset | Power::Hung => Instant::NEVER,
            Power::BootsAt(time) => time,
            Power::Running if !session.is_sleeping => session.wakes_at,
            Power::Running if is_woken => Instant(0),
            Power::Running => {
                let arrival = session.incoming.first_arrival_after(session.input_noticed_at);
                session.wakes_at.min(arrival)
            }
        };
        due_at.max(session.stalled_until)
    }
}
