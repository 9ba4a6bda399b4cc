//! A seeded search that mixes the medium's faults with all others. The test kit fails a run in which both boards
//! work, and the firmware one that loses an acknowledged write.

use fastrand::Rng;
use ostrakon_kit::Duration;
use ostrakon_kit::volume::Slot;
use ostrakon_testkit::{MediumFault, WireFault};

use crate::firmware::{Firmware, Rig, SLOTS};

/// Three for each firmware.
pub(crate) const SEEDS: u64 = 36;

const EPISODES: usize = 3;

pub(crate) fn run(seed: u64) {
    let mut dice = Rng::with_seed(seed);
    let firmware = Firmware::numbered(seed);
    println!("seed {seed}: {firmware:?}");

    let mut rig = Rig::new(firmware, seed);
    for _ in 0..EPISODES {
        episode(&mut rig, &mut dice);
    }
}

fn episode(rig: &mut Rig, dice: &mut Rng) {
    let leader = rig.settle();
    let boots = rig.pair.boots(leader);
    let drops = rig.pair.output_drops(leader);

    let fault = medium_fault(dice);
    let is_leaders_path = dice.u8(..5) == 0;
    if is_leaders_path {
        rig.pair.fail_disk_with(leader, fault);
    } else {
        rig.pair.fail_medium(fault);
    }
    rig.pair.run(time_up_to(dice, 12_000));

    // A medium that flaps may work for long enough to end an outage, or to elect the standby.
    if !is_leaders_path && !matches!(fault, MediumFault::Flaps { .. }) {
        let found = (rig.pair.boots(leader), rig.pair.output_drops(leader));
        assert_eq!(found, (boots, drops), "the medium's fault has stopped the work");
    }

    // Without the heartbeat wire, no board may boot beside a cut reset wire.
    let has_wire_fault = dice.u8(..3) == 0 && rig.firmware.has_wire;
    let has_cut_reset_wire = has_wire_fault && break_a_wire(rig, dice);
    for _ in 0..dice.u8(..6) {
        disturb(rig, dice, has_cut_reset_wire);
        rig.pair.run(time_up_to(dice, 6_000));
    }

    // The medium comes first, so that the boards meet it while the other faults last.
    if dice.u8(..3) == 0 {
        rig.fit_blank_medium();
    } else {
        rig.pair.restore_medium();
    }
    rig.pair.run(time_up_to(dice, 25_000));

    repair(rig);
    rig.run_until_recovered();
    // A standby with a faulty wire has withheld its promise, which its leader remembers for 20 s.
    if has_wire_fault {
        rig.pair.run(Duration::from_secs(20));
    }
}

fn time_up_to(dice: &mut Rng, max_ms: u64) -> Duration {
    Duration(dice.u64(1_000..max_ms * 1_000))
}

fn medium_fault(dice: &mut Rng) -> MediumFault {
    match dice.u8(..4) {
        0 => MediumFault::Fails,
        1 => MediumFault::TimesOut,
        2 => MediumFault::ReadOnly,
        _ => MediumFault::Flaps {
            up: time_up_to(dice, 3_000),
            down: time_up_to(dice, 6_000),
        },
    }
}

fn any_slot(dice: &mut Rng) -> Slot {
    SLOTS[dice.usize(..SLOTS.len())]
}

/// Returns whether it is a reset wire.
fn break_a_wire(rig: &mut Rig, dice: &mut Rng) -> bool {
    let slot = any_slot(dice);
    if dice.bool() {
        rig.pair.cut_reset_wire(slot);
        return true;
    }
    let faults = [WireFault::Cut, WireFault::StuckHigh, WireFault::Loose];
    rig.pair
        .break_heartbeat_wire(slot, faults[dice.usize(..faults.len())]);
    false
}

fn disturb(rig: &mut Rig, dice: &mut Rng, has_cut_reset_wire: bool) {
    let slot = any_slot(dice);
    match dice.u8(..9) {
        0 => rig.pair.cut_power(slot),
        1 => rig.pair.power_on(slot),
        2 => rig.pair.reset(slot),
        // A board that hangs within a pulse keeps its wire low, and would look switched off.
        3 | 4 if !has_cut_reset_wire => rig.pair.hang(slot),
        5 => rig.pair.pull_cable(),
        6 => rig.pair.fail_disk(slot),
        7 => rig.pair.restore_medium(),
        _ => rig.pair.fail_medium(medium_fault(dice)),
    }
}

fn repair(rig: &mut Rig) {
    rig.pair.connect_cable();
    for slot in SLOTS {
        rig.pair.restore_disk(slot);
        rig.pair.connect_reset_wire(slot);
        rig.pair.connect_heartbeat_wire(slot);
        rig.pair.power_on(slot);
        if !rig.pair.is_running(slot) {
            rig.pair.reset(slot);
        }
    }
}
