//! A settled pair, and the measurements on it.

use std::rc::Rc;

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{Duration, Instant};
use ostrakon_fakes::{RamDisk, VirtualClock, format_volume};
use ostrakon_kit::kv::Slot;
use ostrakon_testkit::Latency;

use crate::hardware::{Call, Chassis};
use crate::{BITS_PER_SECOND, Failover, Medium, Role, Setup, Wear, firmware};

pub(crate) const SLOTS: [Slot; 2] = [Slot::First, Slot::Second];

/// The time from a reset to the start of the firmware.
pub(crate) const BOOT_TIME: Duration = Duration::from_millis(500);

/// After this time without a call, a store has written its last checkpoint.
const QUIET_TIME: Duration = Duration::from_secs(140);

/// A leader in the first slot, and its standby. The methods panic if a healthy board is fenced, if both boards
/// lead, or if none serves.
pub struct Pair {
    pub(crate) boards: ostrakon_testkit::Pair,
    pub(crate) chassis: Rc<Chassis>,
    pub(crate) role: Role,
}

impl Pair {
    /// Boots both boards, and lets them settle. The seed also decides the phase of their timers.
    pub fn settled(setup: Setup, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut pair = Self::new(setup, random.u64(..));

        // The first board also boots at a random phase of the scheduler's tick.
        for slot in SLOTS {
            pair.cut_power(slot);
        }
        pair.run(Duration(random.u64(..10_000)));
        pair.boards.power_on(Slot::First);
        pair.boards.run_until(|boards| boards.is_running(Slot::First));
        pair.serve(Slot::First);

        pair.run(Duration(random.u64(..200_000)));
        pair.boards.power_on(Slot::Second);
        pair.run(BOOT_TIME + Duration(random.u64(15_000_000..16_000_000)));
        if setup.role == Role::VotersWithDeadCable {
            pair.boards.pull_cable();
            pair.run(Duration(random.u64(30_000_000..31_000_000)));
        }
        pair
    }

    fn new(setup: Setup, seed: u64) -> Self {
        let mut hardware = ostrakon_testkit::Setup::default();
        hardware.card_bytes = setup.volume.bytes() as usize;
        (hardware.card_read, hardware.card_write) = setup.medium.latencies();
        hardware.fram_transfer = Latency::new(Duration(410), Duration(1_640));
        hardware.has_shared_bus = setup.medium != Medium::Ideal;
        hardware.bits_per_second = BITS_PER_SECOND;
        hardware.boot_time = BOOT_TIME;
        hardware.boot_jitter = Duration::ZERO;
        hardware.timeout = Duration::from_secs(60);

        let chassis = Rc::new(Chassis::new(setup));
        let shared = chassis.clone();
        let mut boards =
            ostrakon_testkit::Pair::with_setup(seed, hardware, move |hw| firmware::boot(hw, &shared));

        match setup.medium {
            // The boards format this card, as in the guide.
            Medium::Sdmmc(_) => drop(chassis.disk.replace(vec![0; hardware.card_bytes])),
            _ if setup.role == Role::Electors => {
                let mut disk = RamDisk::new(&VirtualClock::default(), BLOCK_BYTES as u32);
                disk.bytes.replace(vec![0; hardware.card_bytes]);
                format_volume(&mut disk, 0);
                boards.load_card(&disk.bytes.borrow());
            }
            _ => {}
        }

        Self {
            boards,
            chassis,
            role: setup.role,
        }
    }

    pub(crate) fn now(&self) -> Instant {
        self.boards.now()
    }

    /// Runs for this long, and resets each board that has used up its `card_bytes_left`.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now() + time;
        let chassis = &self.chassis;
        let cut_board = || {
            SLOTS
                .into_iter()
                .find(|&slot| chassis.board(slot).card_bytes_left.get() == Some(0))
        };

        while self
            .boards
            .run_for(end.since(self.boards.now()), |_| cut_board().is_some())
        {
            let slot = cut_board().expect("the condition has held");
            chassis.board(slot).forget();
            self.boards.reset(slot);
        }
    }

    pub(crate) fn cut_power(&mut self, slot: Slot) {
        self.chassis.board(slot).forget();
        self.boards.cut_power(slot);
    }

    /// The board that leads, or is connected to its own server.
    pub(crate) fn active(&self) -> Option<Slot> {
        find_active(&self.boards, &self.chassis)
    }

    pub(crate) fn run_until_active(&mut self) -> Slot {
        self.boards
            .run_until(|boards| find_active(boards, &self.chassis).is_some());
        self.active().expect("the condition has held")
    }

    pub(crate) fn begin(&mut self, slot: Slot, call: Call) {
        let state = self.chassis.board(slot);
        state.call.set(Some(call));
        state.is_calling.set(true);
        self.boards.interrupt(slot);
    }

    /// Runs until the call has succeeded.
    pub(crate) fn call(&mut self, slot: Slot, call: Call) {
        self.begin(slot, call);
        let state = self.chassis.board(slot);
        self.boards.run_until(|_| !state.is_calling.get());
        assert_eq!(state.answer.take(), Some(Ok(())));
    }

    /// Runs until this elector leads, or until this voter's put is acknowledged.
    fn serve(&mut self, slot: Slot) {
        if self.role == Role::Electors {
            self.boards.run_until(|boards| boards.working() == Some(slot));
        } else {
            self.call(slot, Call::Put(b"key".into(), b"value".into()));
        }
    }

    /// The blocks written since the last measurement.
    pub(crate) fn take_blocks_written(&mut self) -> u64 {
        self.boards.take_traffic().writes.iter().sum()
    }

    pub(crate) fn blocks_written_in(&mut self, time: Duration) -> u64 {
        self.take_blocks_written();
        self.run(time);
        self.take_blocks_written()
    }

    /// Cuts the power of both boards, and boots each after its delay. Returns the time until an elector
    /// leads, or until the leading voter has completed a get. The pair then settles.
    pub fn power_cycle(&mut self, delays: [Duration; 2]) -> Duration {
        for slot in SLOTS {
            self.cut_power(slot);
        }
        self.run(Duration::from_secs(1) - BOOT_TIME);

        let switched_on_at = self.now();
        let mut order = SLOTS;
        order.sort_by_key(|&slot| delays[slot as usize]);
        for slot in order {
            self.run((switched_on_at + delays[slot as usize]).since(self.now()));
            self.boards.power_on(slot);
        }

        let slot = self.run_until_active();
        if self.role != Role::Electors {
            self.call(slot, Call::Expect(b"key".into(), b"value".into()));
        }
        let time = self.now().since(switched_on_at + BOOT_TIME);
        self.run(Duration::from_secs(15));
        time
    }

    /// Lets the leader put 16 bytes to each of 100 keys in turn, with this pause after each put.
    pub fn put_many(&mut self, puts: u64, pause: Duration) -> Wear {
        assert!(self.role != Role::Electors, "electors have no store");
        self.boards.take_traffic();
        self.chassis.sector_writes.set(0);

        for number in 0..puts {
            let key = format!("cfg/{:05}", number % 100);
            self.call(
                Slot::First,
                Call::Put(key.into(), u128::from(number).to_le_bytes().into()),
            );
            if pause > Duration::ZERO {
                self.run(pause);
            }
        }

        let writes = self.boards.take_traffic().writes;
        let on_card = self.chassis.sector_writes.get() * SECTOR_BYTES as u64;
        Wear {
            bytes: (writes.iter().sum::<u64>() * BLOCK_BYTES as u64 + on_card) / puts,
            hottest_percent: writes.iter().copied().fold(0, u64::max) as f64 * 100.0 / puts as f64,
        }
    }

    /// Runs until no write remains from earlier calls.
    pub fn quiesce(&mut self) {
        if self.role != Role::Electors {
            self.run(QUIET_TIME);
        }
    }

    /// The blocks that the idle pair writes in a day, extrapolated from two minutes.
    pub fn blocks_written_per_day(&mut self) -> u64 {
        const SECONDS: u64 = 120;
        self.quiesce();
        self.blocks_written_in(Duration::from_secs(SECONDS)) * (86_400 / SECONDS)
    }

    /// The write commands per second that the idle pair sends to its card, over a minute.
    pub fn card_writes_per_second(&mut self) -> f64 {
        self.quiesce();
        self.chassis.sector_writes.set(0);
        self.run(Duration::from_secs(60));
        self.chassis.sector_writes.get() as f64 / 60.0
    }

    /// Cuts the leader's power, and runs until the standby serves.
    pub fn fail_over(&mut self) -> Failover {
        assert_eq!(self.boards.working(), Some(Slot::First), "the leader has changed");
        let began = self.now();
        self.cut_power(Slot::First);
        self.boards.take_traffic();

        // The application's put wakes the standby.
        self.boards.interrupt(Slot::Second);
        self.serve(Slot::Second);

        let traffic = self.boards.take_traffic();
        Failover {
            time: self.now().since(began),
            blocks_read: traffic.reads,
            blocks_written: traffic.writes.iter().sum(),
        }
    }
}

fn find_active(boards: &ostrakon_testkit::Pair, chassis: &Chassis) -> Option<Slot> {
    let serves = |&slot: &Slot| boards.is_running(slot) && chassis.board(slot).serves.get();
    boards.working().or_else(|| SLOTS.into_iter().find(serves))
}
