//! `cargo xtask failover`: prints the boards' table of `docs/benchmarks.md`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use ostrakon_boards::{Failover, Pair, Role, Scheduler, Setup, Signal};
use ostrakon_core::FenceOutcome;

const HELP: &str = "\
cargo xtask failover

Runs pairs of simulated boards with the firmware kit, cuts the leader's power, and prints the boards' table of
docs/benchmarks.md. Time is virtual, so the result is the same on every machine.
";

const HEAD: &str = "\
| boards | `silence_max` | buffer | other settings | failover, ms | blocks read | blocks written per day |
|---|--:|--:|---|--:|--:|--:|";

const SEEDS: u64 = 5;

fn setups() -> Vec<Setup> {
    let mut all = Vec::new();
    for (role, short_ms, signal) in [
        (Role::Electors, 60, Signal::SlowHeartbeat),
        (Role::Voters, 100, Signal::Wired),
    ] {
        let (usual, short) = (Setup::new(role, None, 32), Setup::new(role, Some(short_ms), 32));
        all.extend([
            Setup {
                fence: FenceOutcome::Done,
                buffer_kib: 4,
                ..usual
            },
            Setup {
                buffer_kib: 4,
                ..usual
            },
            usual,
            Setup { signal, ..usual },
            Setup {
                buffer_kib: 4,
                ..short
            },
            short,
            Setup {
                signal,
                buffer_kib: 256,
                ..short
            },
            Setup {
                scheduler: Scheduler::TickRate,
                ..short
            },
        ]);
        if role == Role::Electors {
            all.push(Setup {
                scheduler: Scheduler::ExtraTick,
                ..short
            });
        }
    }
    all.push(Setup::new(Role::VotersWithDeadCable, None, 32));
    all
}

fn row(setup: Setup) -> String {
    let mut runs: Vec<Failover> = (0..SEEDS)
        .map(|seed| Pair::settled(setup, seed).fail_over())
        .collect();
    runs.sort_unstable();
    let (median, worst) = (runs[runs.len() / 2], runs[runs.len() - 1]);
    let others = [
        (setup.role == Role::VotersWithDeadCable, "dead cable"),
        (setup.fence == FenceOutcome::Done, "fence answers `Done`"),
        (setup.signal != Signal::None, "signal"),
        (setup.signal == Signal::SlowHeartbeat, "slow heartbeat"),
        (setup.scheduler == Scheduler::TickRate, "100 Hz, `TickRate`"),
        (setup.scheduler == Scheduler::ExtraTick, "100 Hz, one tick added"),
    ];
    let others: Vec<&str> = others
        .iter()
        .filter_map(|&(applies, text)| applies.then_some(text))
        .collect();
    format!(
        "| {} | {} | {} KiB | {} | {} ({}) | {} | {} |",
        if setup.role == Role::Electors {
            "electors"
        } else {
            "voters"
        },
        setup
            .silence_ms
            .map_or("default".to_owned(), |ms| format!("{ms} ms")),
        setup.buffer_kib,
        others.join(", "),
        grouped(median.time.as_millis_ceil()),
        grouped(worst.time.as_millis_ceil()),
        grouped(median.blocks_read),
        grouped(Pair::settled(setup, 0).blocks_written_per_day()),
    )
}

fn grouped(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1_000),
    }
}

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        None => {
            println!("{HEAD}");
            setups().into_iter().for_each(|setup| println!("{}", row(setup)));
        }
        Some("--help" | "-h") => print!("{HELP}"),
        Some(other) => {
            eprint!("{other} is no option\n\n{HELP}");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    mod slow {
        use super::*;

        #[test]
        fn the_page_has_the_measured_table() {
            let page = include_str!("../../../docs/benchmarks.md");
            for row in setups().into_iter().map(row) {
                assert!(
                    page.contains(&row),
                    "docs/benchmarks.md lacks {row}; paste the output of cargo xtask failover"
                );
            }
        }
    }
}
