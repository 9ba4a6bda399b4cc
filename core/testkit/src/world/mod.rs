//! The state of the simulated hardware. It runs no firmware: `boot` does, and `pair` decides when.

mod board;
mod cache;
mod lines;
mod storage;
mod timeline;
mod wire;
mod work;

use std::fmt::Display;

use ostrakon_kit::rand_core::{Rng, SeedableRng};
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Instant};
use rand_xoshiro::Xoshiro256PlusPlus;

use crate::Setup;
pub(crate) use board::{BoardState, Power};
pub use lines::{FenceFault, WireFault};
pub use storage::{BadBlock, MediumFault, Traffic};
pub(crate) use storage::{Device, Request, Storage};
pub(crate) use timeline::{Seconds, Timeline};
pub use wire::Wire;
pub use work::Advice;

pub(crate) const SLOTS: [Slot; 2] = [Slot::First, Slot::Second];

/// The slot of the other board.
pub const fn peer(slot: Slot) -> Slot {
    SLOTS[1 - index(slot)]
}

pub(crate) const fn index(slot: Slot) -> usize {
    if matches!(slot, Slot::First) { 0 } else { 1 }
}

/// A power cut during a write.
#[derive(Clone, Copy)]
pub(crate) struct Cut {
    /// Counts from 1.
    pub(crate) write: usize,
    pub(crate) cuts_both: bool,
}

impl Cut {
    pub(crate) fn describe(self) -> String {
        let boards = if self.cuts_both {
            "both boards"
        } else {
            "the writer"
        };
        format!("a power cut of {boards} at write {}", self.write)
    }
}

/// The part of a scenario whose writes are cut.
pub(crate) struct CutWindow {
    pub(crate) cut: Option<Cut>,
    /// For each write so far, whether the writer's peer had power.
    pub(crate) had_peer: Vec<bool>,
}

pub(crate) struct World {
    pub(crate) setup: Setup,
    pub(crate) now: Instant,
    pub(crate) boards: [BoardState; 2],
    pub(crate) card: Storage,
    pub(crate) fram: Storage,
    /// Of the card and the FRAM.
    pub(crate) medium_fault: Option<MediumFault>,
    /// Another medium is being fitted until this time.
    medium_absent_until: Instant,
    pub(crate) is_cable_pulled: bool,
    /// See `Pair::free_memory_after_each_boot`.
    pub(crate) frees_memory: bool,
    pub(crate) timeline: Timeline,
    pub(crate) cut_window: Option<CutWindow>,
    /// The first broken rule, which ends the run.
    pub(crate) violation: Option<String>,
    pub(crate) advice: Advice,
    /// For boot times and torn writes. Each board has its own generator, so its draws do not shift these.
    random: Xoshiro256PlusPlus,
}

impl World {
    /// Both boards are off.
    pub(crate) fn new(seed: u64, setup: Setup) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self {
            setup,
            now: Instant(0),
            boards: SLOTS.map(|_| BoardState::new(Xoshiro256PlusPlus::from_rng(&mut random))),
            card: Storage::new(setup.card_bytes, setup.has_write_cache),
            fram: Storage::new(setup.fram_bytes, false),
            medium_fault: None,
            medium_absent_until: Instant(0),
            is_cable_pulled: false,
            frees_memory: false,
            timeline: Timeline::default(),
            cut_window: None,
            violation: None,
            advice: Advice::RUST,
            random,
        }
    }

    /// Hardware that is connected to nothing, for the destructors of a boot that has ended.
    pub(crate) fn detached(&self) -> Self {
        let mut setup = self.setup;
        setup.card_bytes = 0;
        setup.fram_bytes = 0;

        let mut world = Self::new(0, setup);
        world.now = self.now;
        world
    }

    pub(crate) const fn board(&mut self, slot: Slot) -> &mut BoardState {
        &mut self.boards[index(slot)]
    }

    /// Gives the boards other random bytes than those of another pair with the same seed.
    pub(crate) fn reseed_boards(&mut self, salt: u64) {
        for board in &mut self.boards {
            board.random = Xoshiro256PlusPlus::seed_from_u64(board.random.next_u64() ^ salt);
        }
    }

    pub(crate) fn note(&mut self, slot: Slot, text: impl Display) {
        self.timeline.push(self.now, Some(slot), text.to_string());
    }

    /// Moves the time forward, and completes the writes that are due.
    pub(crate) fn advance_to(&mut self, time: Instant) {
        self.now = self.now.max(time);
        self.card.complete_writes(self.now);
        self.fram.complete_writes(self.now);
    }

    /// Starts a board that is off.
    pub(crate) fn power_on(&mut self, slot: Slot) {
        if self.board(slot).power == Power::Off {
            self.begin_boot(slot);
        }
    }

    pub(crate) fn power_off(&mut self, slot: Slot) {
        self.stop(slot);
        self.board(slot).power = Power::Off;
    }

    /// A board without power stays off.
    pub(crate) fn reset(&mut self, slot: Slot) {
        if self.board(slot).power != Power::Off {
            self.stop(slot);
            self.begin_boot(slot);
        }
    }

    /// Drives or releases the line from this board to its peer's reset input.
    pub(crate) fn hold_peer_in_reset(&mut self, slot: Slot, holds: bool) {
        let holds = holds && self.has_reset_contact(slot);
        if std::mem::replace(&mut self.board(slot).session.holds_peer, holds) == holds {
            return;
        }

        if holds {
            self.note(slot, "resets its peer");
        }
        // Both edges reset the peer. Driving the line stops it, and `begin_boot` then holds it in reset.
        // Releasing the line starts its boot time.
        self.reset(peer(slot));
    }

    fn begin_boot(&mut self, slot: Slot) {
        let jitter = Duration(self.random.next_u64() % self.setup.boot_jitter.0.saturating_add(1));
        let released_at = self.now.max(self.board(slot).reset_low_until);
        self.board(slot).power = if self.board(peer(slot)).session.holds_peer {
            Power::InReset
        } else {
            // Time must pass, or a firmware that returns at once would stop the clock.
            Power::BootsAt(released_at + (self.setup.boot_time + jitter).max(Duration(1)))
        };
    }

    /// Ends the firmware's run: its writes are torn, and its outputs are released.
    fn stop(&mut self, slot: Slot) {
        for device in [Device::Card, Device::Fram] {
            self.interrupt_writes(slot, device);
        }

        let now = self.now;
        self.board(peer(slot)).session.incoming.cut(now);
        self.hold_peer_in_reset(slot, false);
        let board = self.board(slot);
        board.output_drops += u64::from(board.session.is_working);
        board.session = Default::default();
    }

    /// Puts bytes on the cable. They are lost unless the peer's firmware runs.
    pub(crate) fn send(&mut self, slot: Slot, bytes: &[u8]) {
        /// Bounds the memory for a firmware that never reads its port.
        const BURSTS_MAX: usize = 1024;

        let receiver = &mut self.boards[index(peer(slot))];
        let line = &mut receiver.session.incoming;
        if receiver.power == Power::Running && !self.is_cable_pulled && line.backlog() < BURSTS_MAX {
            line.send(self.now, bytes, self.setup.bits_per_second);
        }
    }
}
