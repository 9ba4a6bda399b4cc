//! Random faults, which follow from the seed.

use ostrakon_kit::Duration;
use ostrakon_kit::rand_core::{Rng, SeedableRng};
use ostrakon_kit::volume::Slot;
use ostrakon_testkit::{FenceFault, MediumFault, Pair, WireFault, peer};
use rand_xoshiro::Xoshiro256PlusPlus;

use super::Bench;

const EPISODES: u32 = 30;

const MEDIUM_FAULTS: [MediumFault; 6] = [
    MediumFault::Fails,
    MediumFault::TimesOut,
    MediumFault::ReadOnly,
    MediumFault::Flaps {
        up: Duration::from_millis(700),
        down: Duration::from_millis(300),
    },
    MediumFault::ReadErrors { percent: 20 },
    MediumFault::BitFlips { percent: 5 },
];

#[derive(Clone, Copy)]
enum Fault {
    PowerCycle,
    PowerCut(Slot),
    Reset(Slot),
    Hang(Slot),
    Stall(Slot, Duration),
    Cable,
    Medium(MediumFault),
    Disk(Slot, MediumFault),
    Fence(Slot, FenceFault),
    HeartbeatWire(Slot, WireFault),
}

impl Fault {
    fn begin(self, pair: &mut Pair) {
        match self {
            Self::PowerCycle => pair.power_cycle(),
            Self::PowerCut(slot) => pair.cut_power(slot),
            Self::Reset(slot) => pair.reset(slot),
            Self::Hang(slot) => pair.hang(slot),
            Self::Stall(slot, time) => pair.stall(slot, time),
            Self::Cable => pair.pull_cable(),
            Self::Medium(fault) => pair.fail_medium(fault),
            Self::Disk(slot, fault) => pair.fail_disk_with(slot, fault),
            Self::Fence(slot, fault) => pair.fail_fence(slot, fault),
            Self::HeartbeatWire(slot, fault) => pair.break_heartbeat_wire(slot, fault),
        }
    }

    fn end(self, pair: &mut Pair) {
        match self {
            Self::PowerCut(slot) => pair.power_on(slot),
            // Nobody fences a standby, so its watchdog must end the hang.
            Self::Hang(slot) if !pair.is_running(slot) => pair.reset(slot),
            Self::Cable => pair.connect_cable(),
            Self::Medium(_) => pair.restore_medium(),
            Self::Disk(slot, _) => pair.restore_disk(slot),
            Self::Fence(slot, _) => pair.restore_fence(slot),
            Self::HeartbeatWire(slot, _) => pair.connect_heartbeat_wire(slot),
            Self::PowerCycle | Self::Reset(_) | Self::Hang(_) | Self::Stall(..) => {}
        }
    }
}

struct Dice(Xoshiro256PlusPlus);

impl Dice {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.next_u32() as usize % choices.len()]
    }

    /// Up to 20 s. Short times are frequent, so that a fault often hits a failover.
    fn time(&mut self) -> Duration {
        let time_max_us = self.pick(&[100_000, 1_000_000, 5_000_000, 20_000_000]);
        Duration(self.0.next_u64() % time_max_us)
    }

    fn fault(&mut self, active: Option<Slot>) -> Fault {
        let favourite = active.unwrap_or_else(|| self.pick(&[Slot::First, Slot::Second]));
        let slot = self.pick(&[favourite, favourite, peer(favourite)]);

        let time = self.time();
        let medium_fault = self.pick(&MEDIUM_FAULTS);
        let fence_fault = self.pick(&[FenceFault::Fails, FenceFault::Late(Duration::from_millis(500))]);
        let wire_fault = self.pick(&[WireFault::Cut, WireFault::StuckHigh, WireFault::Loose]);
        self.pick(&[
            Fault::PowerCycle,
            Fault::PowerCut(slot),
            Fault::Reset(slot),
            Fault::Hang(slot),
            Fault::Stall(slot, time),
            Fault::Cable,
            Fault::Medium(medium_fault),
            Fault::Disk(slot, medium_fault),
            Fault::Fence(peer(slot), fence_fault),
            Fault::HeartbeatWire(slot, wire_fault),
        ])
    }
}

/// The first faults hit the first boot.
pub(super) fn run(bench: &Bench<'_>, pair: &mut Pair, seed: u32) {
    // The pair's generator starts from the same seed.
    let mut dice = Dice(Xoshiro256PlusPlus::seed_from_u64(!u64::from(seed)));

    for _ in 0..EPISODES {
        let mut faults = Vec::new();
        for _ in 0..dice.pick(&[1, 2]) {
            pair.run(dice.time());
            let fault = dice.fault(pair.working());
            fault.begin(pair);
            faults.push(fault);
        }

        pair.run(dice.time());
        for fault in faults {
            fault.end(pair);
        }
        bench.keep_working(pair, dice.time());
    }
}
