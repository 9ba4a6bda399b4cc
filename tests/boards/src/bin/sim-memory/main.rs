//! `cargo xtask sim-memory`: two boards of the test kit on a bit-level FRAM.

#![forbid(unsafe_code)]

mod availability;
mod board;
mod chassis;
mod chip;
mod firmware;
mod hal;
mod noise;
mod pair;
mod records;
mod search;
mod wires;

use std::process::ExitCode;

use chassis::{Bus, Counts, MS, NEVER, SECOND, Setup};
use pair::Pair;

const HELP: &str = "\
cargo xtask sim-memory [--seed FIRST] [--runs COUNT] [--rules-off RULE]
cargo xtask sim-memory --table

Runs two electors with settings, and the kit's arbiter and drivers, on a model of an I2C or SPI FRAM. Each run
starts from a blank chip, and has at least 200 resets, which cut transfers anywhere. Runs also draw flips of any
bit on the wire, failed transfers, error bursts, one-sided outages, write protection, a hanging board and tight
values of W, and bound the time without a leader. The default is 10 runs from seed 0. The totals so far are
printed every 10 runs. --table prints the times of docs/benchmarks.md.

--rules-off disables fram-repair, fram-harmless-status-read or fram-suspend-peer. Runs must then fail.
";

const TABLE_HEAD: &str = "\
| bus | W, ms | other settings | failover, ms | switchover, ms | first boot, ms | boot after a power failure, ms |
|---|--:|---|--:|--:|--:|--:|
";

const RUNS_PER_SUMMARY: u64 = 10;
const TABLE_SEEDS: usize = 9;

/// The times of one table row, in microseconds.
fn measure(setup: Setup, seed: u64) -> [u64; 4] {
    let mut pair = Pair::new(setup, seed);
    let first_boot = pair.elect();
    pair.run(30 * SECOND + pair.below(SECOND));
    let leader = pair.chassis().leader().expect("the leader stays");
    pair.reset(leader, NEVER);
    let failover = pair.elect();
    for board in 0..2 {
        pair.reset(board, board as u64 * seed * MS);
    }
    let power_on = pair.elect();
    [
        failover,
        availability::resignation(&mut pair),
        first_boot,
        power_on,
    ]
}

fn table() -> String {
    let mut text = TABLE_HEAD.to_owned();
    for (bus, name) in [(Bus::I2c, "I²C, 400 kHz"), (Bus::Spi, "SPI, 20 MHz")] {
        let with_short_w = |setup: Setup| -> Setup {
            Setup {
                write_time_ms: 200,
                ..setup
            }
        };
        for setup in [
            Setup::new(bus),
            with_short_w(Setup::new(bus)),
            with_short_w(Setup::tuned(bus)),
        ] {
            text += &format!("| {name} | {} |", setup.write_time_ms);
            text += &if setup.has_signal {
                format!(" {} ms, signal, slow heartbeat |", setup.silence_ms)
            } else {
                " default |".to_owned()
            };
            let mut runs: [[u64; 4]; TABLE_SEEDS] = std::array::from_fn(|seed| measure(setup, seed as u64));
            for column in 0..4 {
                runs.sort_unstable_by_key(|run| run[column]);
                let [median, worst] =
                    [TABLE_SEEDS / 2, TABLE_SEEDS - 1].map(|rank| runs[rank][column].div_ceil(MS));
                text += &format!(" {median} ({worst}) |");
            }
            text += "\n";
        }
    }
    text
}

fn print_summary(passed: &[Counts], runs: u64) {
    let total = |count: fn(&Counts) -> u64| -> u64 { passed.iter().map(count).sum() };
    println!(
        "{} of {runs} runs passed: {} resets, {} torn writes, {} outages, {} downtime checks, {} leaderships, {} saves, {} loads, {} stray writes, {} repairs, {} records lost to two faults, {} areas with destroyed labels, {} runs with a log overflow; the longest write had {} bytes",
        passed.len(),
        total(|counts| counts.resets),
        total(|counts| counts.torn_writes),
        total(|counts| counts.outages),
        total(|counts| counts.bounded_faults),
        total(|counts| counts.leaderships),
        total(|counts| counts.saves),
        total(|counts| counts.loads),
        total(|counts| counts.stray_writes),
        total(|counts| counts.repairs),
        total(|counts| counts.lost_records),
        total(|counts| counts.restored_labels),
        total(|counts| counts.log_overflows.min(1)),
        passed
            .iter()
            .map(|counts| counts.longest_write_bytes)
            .max()
            .unwrap_or(0),
    );
}

fn run_seeds(first: u64, runs: u64) -> ExitCode {
    let mut passed: Vec<Counts> = Vec::new();
    for seed in first..first.saturating_add(runs) {
        match std::panic::catch_unwind(|| search::run(seed)) {
            Ok(counts) => passed.push(counts),
            Err(_) => eprintln!("replay: cargo xtask sim-memory --seed {seed} --runs 1"),
        }
        let finished = seed - first + 1;
        if finished.is_multiple_of(RUNS_PER_SUMMARY) || finished == runs {
            print_summary(&passed, finished);
        }
    }
    ExitCode::from(u8::from(passed.len() as u64 != runs))
}

/// Returns whether the rule exists.
#[cfg(feature = "rules-off")]
fn switch_off(name: &str) -> bool {
    use ostrakon_core::safety::{self, Rule};
    let rule = Rule::ALL.iter().find(|rule| rule.name() == name);
    rule.inspect(|&&rule| safety::switch_off(rule)).is_some()
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut first: u64 = 0;
    let mut runs: u64 = 10;
    for option in arguments.chunks(2) {
        match (
            option[0].as_str(),
            option.get(1).map(|value| value.parse::<u64>()),
        ) {
            ("--seed", Some(Ok(value))) => first = value,
            ("--runs", Some(Ok(value))) => runs = value,
            #[cfg(feature = "rules-off")]
            ("--rules-off", Some(_)) if switch_off(&option[1]) => {}
            ("--table", None) => {
                print!("{}", table());
                return ExitCode::SUCCESS;
            }
            ("--help" | "-h", _) => {
                print!("{HELP}");
                return ExitCode::SUCCESS;
            }
            _ => {
                eprint!("invalid option: {}\n\n{HELP}", option.join(" "));
                return ExitCode::from(2);
            }
        }
    }
    run_seeds(first, runs)
}

#[cfg(test)]
mod tests {
    use super::chassis::WriteFault;
    use super::*;

    #[test]
    fn resets_at_any_byte_lose_nothing() {
        for seed in 0..3 {
            let counts = search::run(seed);
            assert!(counts.torn_writes > 20 && counts.saves > 20);
        }
    }

    #[test]
    fn checks_of_the_chip_take_at_most_a_twentieth_of_the_time() {
        for bus in [Bus::I2c, Bus::Spi] {
            let mut pair = Pair::new(
                Setup {
                    settings_bytes: Some(4_000),
                    ..Setup::new(bus)
                },
                1,
            );
            availability::settle(&mut pair);
            pair.chassis().is_quiet = true;
            pair.run(SECOND);
            let before = pair.chassis().counts;
            pair.run(120 * SECOND);
            let after = pair.chassis().counts;
            assert!(
                (1..6 * SECOND).contains(&(after.check_us - before.check_us)),
                "{bus:?}"
            );
            assert_eq!(
                (after.elections, after.repairs),
                (before.elections, before.repairs)
            );
        }
    }

    #[test]
    fn leader_that_hangs_on_bus_is_replaced_only_if_driver_resets_it() {
        for (bus_hold_us_max, is_replaced) in [(50 * MS, true), (NEVER, false)] {
            let mut pair = Pair::new(
                Setup {
                    bus_hold_us_max,
                    ..Setup::new(Bus::Spi)
                },
                1,
            );
            pair.elect();
            let standby = 1 - pair.chassis().leader().unwrap();
            pair.reset(standby, SECOND);
            pair.chassis().write_fault = Some((WriteFault::Hang, 0));
            assert_eq!(
                pair.run_until(60 * SECOND, |chassis| chassis.counts.leaderships > 1),
                is_replaced
            );
        }
    }

    #[test]
    fn full_election_log_fits_frames_and_recovers() {
        let mut pair = Pair::new(
            Setup {
                fence_param_bytes: 8,
                ..Setup::new(Bus::Spi)
            },
            1,
        );
        search::reset_winners(&mut pair, 60);
        assert!(
            pair.chassis().counts.longest_write_bytes > 240,
            "the log has not filled"
        );
        pair.elect();
    }

    #[test]
    fn long_saves_and_loads_cause_no_failover() {
        for has_signal in [false, true] {
            let mut pair = Pair::new(
                Setup {
                    settings_bytes: Some(4_000),
                    has_signal,
                    ..Setup::tuned(Bus::I2c)
                },
                1,
            );
            pair.elect();
            pair.run(10 * SECOND);
            let before = pair.chassis().counts;
            pair.run(120 * SECOND);
            let after = pair.chassis().counts;
            assert_eq!(after.elections, before.elections);
            assert!(after.saves > before.saves + 50);
        }
    }

    mod slow {
        #[test]
        #[ignore = "slow"]
        fn benchmark_page_matches_measured_table() {
            let page = include_str!("../../../../../docs/benchmarks.md");
            let table = crate::table();
            assert!(
                page.contains(&table),
                "paste this into docs/benchmarks.md:\n{table}"
            );
        }
    }
}
