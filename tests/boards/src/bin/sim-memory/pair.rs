//! Runs the firmware on the test kit, and tells the chassis what happens to the boards.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;

use ostrakon_core::volume::Slot;
use ostrakon_core::{Duration, Instant};

use crate::board::Hardware;
use crate::chassis::{BOOT_US, Chassis, MS, NEVER, SECOND, Setup};
use crate::firmware;

const SLOTS: [Slot; 2] = [Slot::First, Slot::Second];

pub(crate) struct Pair {
    boards: ostrakon_testkit::Pair,
    observer: Observer,
    /// How long a board boots after its peer has reset it.
    boot_us: u64,
}

struct Observer {
    chassis: Rc<RefCell<Chassis>>,
    /// The last observation, unless a board led then.
    leaderless_at: Option<Instant>,
}

impl Observer {
    /// Call this after each step of the boards.
    fn observe(&mut self, boards: &ostrakon_testkit::Pair) -> RefMut<'_, Chassis> {
        let mut chassis = self.chassis.borrow_mut();
        for (board, slot) in SLOTS.into_iter().enumerate() {
            if chassis.boards[board].has_booted && !boards.is_running(slot) {
                chassis.end_boot(board);
            }
        }

        if let Some(time) = self.leaderless_at.take() {
            chassis.counts.leaderless_us += boards.now().since(time).0;
        }
        if chassis.leader().is_none() {
            self.leaderless_at = Some(boards.now());
        }
        chassis
    }
}

impl Pair {
    /// Both boards are about to boot on a blank chip.
    pub(crate) fn new(setup: Setup, seed: u64) -> Self {
        let mut hardware = ostrakon_testkit::Setup::default();
        hardware.card_bytes = 0;
        hardware.boot_jitter = Duration::ZERO;

        let chassis = Rc::new(RefCell::new(Chassis::new(setup, seed)));
        let shared = chassis.clone();
        let boards = ostrakon_testkit::Pair::with_setup(seed, hardware, move |devices| {
            devices.block_on(firmware::boot(Hardware {
                devices,
                chassis: shared.clone(),
                board: usize::from(devices.slot == Slot::Second),
            }))
        });

        let mut pair = Self {
            boards,
            observer: Observer {
                chassis,
                leaderless_at: None,
            },
            boot_us: BOOT_US,
        };
        for board in 0..2 {
            pair.reset(board, pair.below(20 * MS));
        }
        pair
    }

    pub(crate) fn chassis(&self) -> RefMut<'_, Chassis> {
        self.observer.chassis.borrow_mut()
    }

    pub(crate) fn below(&self, limit: u64) -> u64 {
        self.chassis().random.u64(..limit)
    }

    pub(crate) fn set_boot_time(&mut self, time_us: u64) {
        self.boot_us = time_us;
        self.boards.set_boot_time(Duration(time_us));
    }

    /// Stops a board at once. It boots after `off_us`, which may be `NEVER`.
    pub(crate) fn reset(&mut self, board: usize, off_us: u64) {
        self.boards.cut_power(SLOTS[board]);
        self.observer.observe(&self.boards);

        if off_us != NEVER {
            self.boards.set_boot_time(Duration(off_us));
            self.boards.power_on(SLOTS[board]);
            self.boards.set_boot_time(Duration(self.boot_us));
        }
    }

    /// Runs for at most `time_us`, and returns whether `is_done` holds.
    pub(crate) fn run_until(&mut self, time_us: u64, is_done: impl Fn(&Chassis) -> bool) -> bool {
        let end = self.boards.now() + Duration(time_us);
        loop {
            let has_stopped = self.boards.run_for(end.since(self.boards.now()), |boards| {
                let chassis = self.observer.observe(boards);
                chassis.pending_reset.is_some() || is_done(&chassis)
            });

            let Some(board) = self.chassis().pending_reset.take() else {
                return has_stopped;
            };
            self.reset(board, MS + self.below(BOOT_US - MS));
        }
    }

    pub(crate) fn run(&mut self, time_us: u64) {
        self.run_until(time_us, |_| false);
    }

    /// Runs until a board leads, and returns the time that this took.
    pub(crate) fn elect(&mut self) -> u64 {
        let start = self.boards.now();
        assert!(
            self.run_until(300 * SECOND, |chassis| chassis.leader().is_some()),
            "no leader"
        );
        self.boards.now().since(start).0
    }
}
