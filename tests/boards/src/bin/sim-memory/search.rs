//! One seeded run: from a blank chip through many resets. It panics at the first violation.

use ostrakon_core::FenceOutcome;

use crate::availability;
use crate::chassis::{BOOT_US, Bus, Chassis, Counts, MS, Outage, SECOND, Setup, WriteFault};
use crate::chip::{INVENTORY, LABELS};
use crate::noise::Noise;
use crate::pair::Pair;

pub(crate) const RESETS: u64 = 200;

fn setup(seed: u64) -> Setup {
    let bus = if seed.is_multiple_of(2) {
        Bus::Spi
    } else {
        Bus::I2c
    };
    let mut random = fastrand::Rng::with_seed(!seed);
    let write_time_ms: u64 = match (random.u8(..8), bus) {
        (0, _) => 4_000,
        (1..3, Bus::I2c) => 100,
        (1..3, Bus::Spi) => 20,
        _ => 200,
    };
    Setup {
        write_time_ms,
        bus_hold_us_max: (write_time_ms / 4).min(50) * MS,
        fence: if random.u8(..4) == 0 {
            FenceOutcome::Done
        } else {
            FenceOutcome::Drained
        },
        fence_param_bytes: if random.bool() { 1 } else { 8 },
        settings_bytes: Some([40, 400, 400, 4_000][random.usize(..4)]),
        ..if random.bool() {
            Setup::new(bus)
        } else {
            Setup::tuned(bus)
        }
    }
}

/// Lets one of the next `writes` fail.
fn fail_a_write(pair: &mut Pair, fault: WriteFault, writes: u64) {
    let successes = pair.below(writes);
    pair.chassis().write_fault = Some((fault, successes));
    pair.run_until(10 * SECOND, |chassis| chassis.write_fault.is_none());
}

/// Resets winners before they can claim the superblock, which fills the election log.
pub(crate) fn reset_winners(pair: &mut Pair, winners: u64) {
    for board in 0..2 {
        pair.reset(board, MS);
    }
    for _ in 0..winners {
        let elections = pair.chassis().counts.elections;
        // A board that has just booted may first wait for the last leader.
        pair.run_until(40 * SECOND, |chassis| chassis.counts.elections > elections);
        // A seal takes 28 writes.
        fail_a_write(pair, WriteFault::Reset, 28);
        let winner = pair.chassis().last_winner;
        pair.reset(winner, MS);
    }
}

/// Cuts one board off for up to three times `write_time_max` and two seconds, often during an election.
fn cut_off_a_board(pair: &mut Pair) {
    let board = pair.below(2) as usize;
    if pair.below(2) == 0 {
        let victim = pair.chassis().last_winner;
        pair.reset(victim, MS);
    }
    pair.run(pair.below(2 * SECOND));
    let outage = Outage::ALL[pair.below(3) as usize];
    let write_time_us = pair.chassis().setup.write_time_ms * MS;
    pair.chassis().outages[board] = Some(outage);
    pair.run(pair.below(3 * write_time_us + 2 * SECOND));
    pair.chassis().outages[board] = None;
    pair.chassis().counts.outages += 1;
}

/// Overwrites one label, if both are intact.
fn destroy_a_label(chassis: &mut Chassis) {
    let place = LABELS[chassis.random.usize(..2)].clone();
    let Chassis {
        chip, random, label, ..
    } = chassis;
    chip.with_memory(|memory| {
        if LABELS.map(|place| &memory[place]) == [&label[..]; 2] {
            random.fill(&mut memory[place]);
        }
    });
}

fn inject_fault(pair: &mut Pair) {
    if pair.below(2) == 0 {
        pair.elect();
    }
    match pair.below(37) {
        0 => {
            let winners = pair.below(30);
            let refuses_fences = pair.below(4) == 0;
            pair.chassis().refuses_fences = refuses_fences;
            reset_winners(pair, if refuses_fences { 3 } else { winners });
            pair.chassis().refuses_fences = false;
        }
        1..=2 => fail_a_write(pair, WriteFault::Hang, 60),
        3..=5 => {
            fail_a_write(pair, WriteFault::BusError, 60);
            fail_a_write(pair, WriteFault::Reset, 3);
        }
        6 => {
            pair.chassis().dead_reads = 1;
            pair.elect();
            pair.run(SECOND);
        }
        7..=8 => {
            for board in &mut pair.chassis().boards {
                board.must_resign = true;
            }
            fail_a_write(pair, WriteFault::Reset, 12);
        }
        9..=16 => {
            pair.run(pair.below(SECOND));
            let boards: &[usize] = [&[0][..], &[1], &[0, 1]][pair.below(3) as usize];
            for &board in boards {
                let off_us = pair.below(BOOT_US);
                pair.reset(board, off_us);
            }
        }
        17..=19 => cut_off_a_board(pair),
        20..=21 => availability::check_random_fault(pair),
        _ => fail_a_write(pair, WriteFault::Reset, 60),
    }
}

pub(crate) fn run(seed: u64) -> Counts {
    let mut pair = Pair::new(setup(seed), seed);
    let noise = match pair.below(2) {
        0 => Noise::default(),
        _ => Noise::draw(&mut pair.chassis().random),
    };
    // A stray write during the format looks like foreign data, and so does a flipped bit that a reset leaves.
    pair.chassis().noise = Noise {
        write_error_ppm: 0,
        ..noise
    };
    // A format has 75 writes, and begins with the label.
    for writes in [3, 75, 150] {
        fail_a_write(&mut pair, WriteFault::Reset, writes);
    }
    while pair.chassis().counts.resets < RESETS {
        inject_fault(&mut pair);
        if pair.chassis().counts.saves > 0 {
            pair.chassis().noise = noise;
        }
        if pair.chassis().counts.saves > 0 && pair.below(400) == 0 {
            destroy_a_label(&mut pair.chassis());
        }
    }
    availability::stray_write(&mut pair);
    availability::hanging_leader(&mut pair);
    availability::stray_write_on_seam(&mut pair);
    let saves = pair.chassis().counts.saves;
    assert!(
        pair.run_until(300 * SECOND, |chassis| chassis.counts.saves > saves + 2),
        "no leader saves after the faults"
    );
    let is_untouched = pair
        .chassis()
        .chip
        .with_memory(|memory| memory.starts_with(&INVENTORY));
    assert!(
        is_untouched || pair.chassis().counts.stray_writes > 0,
        "a write outside the area"
    );
    assert_eq!(pair.chassis().counts.swaps, 0, "the same chip counts as swapped");
    pair.chassis().counts
}
