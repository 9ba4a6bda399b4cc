//! Faults of a settled pair, each with a bound on the time without a leader.

use ostrakon_core::FenceOutcome;
use ostrakon_kit::shared_memory::TRANSFER_BYTES_MAX;

use crate::chassis::{BOOT_US, Bus, Chassis, MS, Outage, SECOND, Setup};
use crate::chip::SEAMS;
use crate::noise::Noise;
use crate::pair::Pair;

/// Two passes over the chip, and two further comparisons of the settings, take less than this.
const REPAIR_SECONDS_MAX: u64 = 90;

/// Runs without faults until one board leads, and the other has followed it for a while.
pub(crate) fn settle(pair: &mut Pair) -> usize {
    pair.chassis().write_fault = None;
    for _ in 0..100 {
        pair.elect();
        let before = pair.chassis().counts;
        pair.run(2 * SECOND);
        let after = pair.chassis().counts;
        if (after.resets, after.leaderless_us) == (before.resets, before.leaderless_us)
            && pair
                .chassis()
                .boards
                .iter()
                .all(|board| board.leads || board.follows)
        {
            return pair.chassis().leader().expect("the leader has stayed");
        }
    }
    panic!("the pair does not settle")
}

/// The time without a leader during `fault`, and until the pair has settled again.
fn downtime_us(pair: &mut Pair, fault: impl FnOnce(&mut Pair, usize)) -> u64 {
    let background = std::mem::take(&mut pair.chassis().noise);
    let leader = settle(pair);
    let before = pair.chassis().counts.leaderless_us;
    fault(pair, leader);
    pair.chassis().noise = Noise::default();
    settle(pair);
    pair.chassis().noise = background;
    pair.chassis().counts.bounded_faults += 1;
    pair.chassis().counts.leaderless_us - before
}

pub(crate) fn noisy_period(pair: &mut Pair, noise: Noise, time_us: u64) -> u64 {
    downtime_us(pair, |pair, _| {
        pair.chassis().noise = noise;
        pair.run(time_us);
    })
}

pub(crate) fn error_burst(pair: &mut Pair, outage: Outage, time_us: u64) -> u64 {
    downtime_us(pair, |pair, _| {
        pair.chassis().outages = [Some(outage); _];
        pair.run(time_us);
        pair.chassis().outages = [None; _];
    })
}

pub(crate) fn resignation(pair: &mut Pair) -> u64 {
    downtime_us(pair, |pair, leader| {
        pair.chassis().boards[leader].must_resign = true;
    })
}

pub(crate) fn cut_power(pair: &mut Pair) {
    for board in 0..2 {
        pair.reset(board, MS);
    }
}

pub(crate) fn power_cut(pair: &mut Pair) -> u64 {
    downtime_us(pair, |pair, _| cut_power(pair))
}

/// Checks that the fault is reported, and that no board is reset while it lasts.
pub(crate) fn write_protection(pair: &mut Pair, time_us: u64) -> u64 {
    downtime_us(pair, |pair, leader| {
        let resets = pair.chassis().counts.resets;
        pair.chassis().protect(true);
        pair.run(time_us);
        pair.chassis().protect(false);
        assert!(
            pair.chassis().boards[leader].has_seen_protection,
            "write protection is not reported"
        );
        assert_eq!(
            pair.chassis().counts.resets,
            resets,
            "write protection causes resets"
        );
    })
}

fn await_redundancy(pair: &mut Pair) {
    let is_repaired = (0..REPAIR_SECONDS_MAX).any(|_| {
        pair.run(SECOND);
        pair.chassis().chip.is_redundant()
    });
    assert!(is_repaired, "a stray write is not repaired");
}

/// Checks that the leader repairs `damage` by itself, without a load or a save.
fn check_repair(pair: &mut Pair, damage: fn(&mut Pair)) {
    downtime_us(pair, |pair, _| {
        // A save replaces a record that earlier noise has destroyed.
        let saves = pair.chassis().counts.saves;
        pair.run_until(60 * SECOND, |chassis| chassis.counts.saves > saves);
        pair.chassis().is_quiet = true;
        await_redundancy(pair);
        damage(pair);
        await_redundancy(pair);
        pair.chassis().is_quiet = false;
    });
}

/// Flips bits in the leader's commands until a write lands on the settings or a superblock.
pub(crate) fn stray_write(pair: &mut Pair) {
    check_repair(pair, |pair| {
        let strays = |chassis: &Chassis| chassis.records.faults.stray_writes + chassis.strays_on_superblocks;
        let before = strays(&pair.chassis());
        for _ in 0..200 {
            if strays(&pair.chassis()) == before {
                pair.chassis().flips_next_command = true;
                pair.run_until(10 * SECOND, |chassis| !chassis.flips_next_command);
                pair.run(50 * MS);
            }
        }
    });
}

/// One write hits a copy of the settings and what lies between the copies. Which flipped bit does that depends on the area's
/// range, so the bytes are placed directly.
pub(crate) fn stray_write_on_seam(pair: &mut Pair) {
    pair.chassis().fills_copies = true;
    check_repair(pair, |pair| {
        pair.run(pair.below(20 * SECOND));
        let Chassis {
            chip,
            random,
            records,
            ..
        } = &mut *pair.chassis();
        let length = random.usize(4..=TRANSFER_BYTES_MAX);
        let start = SEAMS[random.usize(..2)] - random.usize(2..length - 1);
        chip.with_memory(|memory| random.fill(&mut memory[start..start + length]));
        records.faults.stray_writes += 1;
    });
    pair.chassis().fills_copies = false;
}

/// The leader's HAL hangs in each transaction, and the board boots in 1 ms.
pub(crate) fn hanging_leader(pair: &mut Pair) {
    downtime_us(pair, |pair, leader| {
        let resets = pair.chassis().counts.resets;
        let time_us_max = takeover_us_max(&pair.chassis().setup) + 10 * SECOND;
        pair.set_boot_time(MS);
        pair.chassis().hanging_board = Some(leader);
        assert!(
            pair.run_until(time_us_max, |chassis| chassis.boards[1 - leader].leads),
            "a hanging board keeps its healthy peer from leading"
        );
        let resets = pair.chassis().counts.resets - resets;
        assert!(
            resets < 30,
            "a hanging board keeps its healthy peer from leading for {resets} resets"
        );
        pair.set_boot_time(BOOT_US);
        pair.chassis().hanging_board = None;
    });
}

/// The longest takeover while both boards keep loading their settings.
fn takeover_us_max(setup: &Setup) -> u64 {
    let waits: u64 = if setup.fence == FenceOutcome::Done { 3 } else { 2 };
    let election_us = match setup.bus {
        Bus::I2c => 12 * SECOND,
        Bus::Spi => 3 * SECOND,
    };
    BOOT_US + election_us + waits * setup.write_time_ms * MS
}

/// Injects one random fault, and checks its bound.
pub(crate) fn check_random_fault(pair: &mut Pair) {
    let setup = pair.chassis().setup;
    let holds_off = pair.chassis().boards.iter().any(|board| board.had_fence_refused);
    let takeover_us = takeover_us_max(&setup) + if holds_off { 10 * SECOND } else { 0 };
    // Retries take time, for which a short `silence_max` or a tight W leaves no margin.
    let has_margin = !setup.has_signal && setup.write_time_ms >= 200;
    let (name, time_us, time_us_max) = match pair.below(7) {
        0..2 => {
            let noise = Noise::draw(&mut pair.chassis().random);
            (
                "noise",
                noisy_period(pair, noise, 3 * SECOND),
                if has_margin { 0 } else { 3 * SECOND + takeover_us },
            )
        }
        2..4 => {
            let outage = Outage::ALL[pair.below(3) as usize];
            let length_us = pair.below([30 * MS, 300 * MS, 3 * SECOND][pair.below(3) as usize]);
            let is_retried = has_margin && length_us < setup.write_time_ms * MS;
            (
                "an error burst",
                error_burst(pair, outage, length_us),
                if is_retried { 0 } else { length_us + takeover_us },
            )
        }
        4 => ("a resignation", resignation(pair), takeover_us),
        5 => ("a power cut", power_cut(pair), takeover_us),
        _ => (
            "write protection",
            write_protection(pair, 6 * SECOND),
            6 * SECOND + takeover_us,
        ),
    };
    assert!(
        time_us <= time_us_max,
        "no leader for {time_us} µs after {name}, expected at most {time_us_max}: {setup:?}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(bus: Bus) -> impl Iterator<Item = Pair> {
        (0..6).map(move |seed| {
            Pair::new(
                Setup {
                    write_time_ms: 200,
                    ..Setup::new(bus)
                },
                seed,
            )
        })
    }

    #[test]
    fn bus_errors_and_write_protection_cause_no_failover() {
        let noise = Noise {
            failure_percent: 10,
            ..Noise::default()
        };
        for mut pair in pairs(Bus::I2c) {
            assert_eq!(noisy_period(&mut pair, noise, 60 * SECOND), 0);
            for outage in Outage::ALL {
                assert_eq!(error_burst(&mut pair, outage, 300 * MS), 0);
            }
            assert_eq!(write_protection(&mut pair, 20 * SECOND), 0);
        }
    }

    #[test]
    fn power_on_and_switchover_skip_the_election_timer() {
        for mut pair in pairs(Bus::I2c) {
            let leader = settle(&mut pair);
            assert!(power_cut(&mut pair) <= 3_500 * MS);
            assert_eq!(pair.chassis().leader(), Some(leader));
            assert!(resignation(&mut pair) <= 1_500 * MS);
            assert_eq!(pair.chassis().leader(), Some(1 - leader));
        }
    }

    /// Cuts the leader off until its standby is about to win. Returns whether the standby has then withdrawn.
    fn provoke_withdrawal(pair: &mut Pair) -> bool {
        let leader = settle(pair);
        let before = pair.chassis().counts.withdrawals;

        pair.chassis().outages[leader] = Some(Outage::Errors);
        pair.run(500 * MS + pair.below(500 * MS));
        pair.chassis().outages[leader] = None;
        pair.run_until(SECOND, |chassis| chassis.counts.withdrawals > before)
    }

    #[test]
    fn withdrawn_candidate_takes_over_promptly() {
        let mut pair = Pair::new(Setup::new(Bus::I2c), 1);
        for _ in 0..3 {
            assert!((0..100).any(|_| provoke_withdrawal(&mut pair)));

            let leader = pair.chassis().leader().unwrap();
            pair.chassis().boards[leader].must_resign = true;
            assert!(pair.run_until(2 * SECOND, |chassis| chassis.boards[1 - leader].leads));
        }
    }

    #[test]
    fn boards_do_not_wait_for_each_other_after_interrupted_failover() {
        for mut pair in pairs(Bus::I2c) {
            let leader = settle(&mut pair);
            pair.reset(leader, 60 * SECOND);
            let elections = pair.chassis().counts.elections;
            assert!(pair.run_until(5 * SECOND, |chassis| chassis.counts.elections > elections));
            pair.run(200 * MS);
            cut_power(&mut pair);
            assert!(pair.elect() <= 7 * SECOND);
        }
    }

    #[test]
    fn swapped_chip_ends_leadership_before_standby_takes_over() {
        // Chips that name no leader, either board, or a clean stop, with lower and higher terms.
        let content = |pair: &Pair| pair.chassis().chip.with_memory(|memory| memory.clone());
        let mut donor = Pair::new(Setup::new(Bus::Spi), 99);
        donor.run_until(SECOND, |chassis| chassis.counts.elections > 0);
        let mut chips = vec![content(&donor)];
        for _ in 0..3 {
            let leader = settle(&mut donor);
            chips.push(content(&donor));
            donor.chassis().boards[leader].must_resign = true;
            donor.run_until(SECOND, |chassis| chassis.leader().is_none());
            donor.run(20 * MS);
            chips.push(content(&donor));
        }
        for chip in chips {
            for mut pair in pairs(Bus::Spi).take(3) {
                settle(&mut pair);
                pair.run(pair.below(SECOND));
                pair.chassis().chip.with_memory(|memory| memory.clone_from(&chip));
                // A write that finds the other chip fails, as after a bus error.
                for board in &mut pair.chassis().boards {
                    board.had_bus_error = true;
                }
                assert!(pair.run_until(150 * MS, |chassis| chassis.leader().is_none()));
                assert!(pair.chassis().counts.swaps > 0);
                settle(&mut pair);
            }
        }
    }
}
