//! `cargo xtask failover`: prints the boards' tables of `docs/benchmarks.md`.

#![forbid(unsafe_code)]

mod calls;

use std::ops::Range;
use std::process::ExitCode;

use ostrakon_boards::{CardUse, Failover, Loss, Medium, Pair, Role, Scheduler, Setup, Volume};
use ostrakon_core::bounds::SECTOR_BYTES;
use ostrakon_core::{Duration, FenceOutcome};

const HELP: &str = "\
cargo xtask failover [--calls]

Runs pairs of simulated boards with the firmware kit, takes away the leader's power, disk or link or lets it
hang, and prints the boards' tables of docs/benchmarks.md. Time is virtual, so the result is the same on
every machine.

--calls    Prints only the table of the time that each call takes.
";

const GUIDE_HEAD: &str = "\
| program | storage | power loss, ms | hang, ms | power loss without the heartbeat wire, ms |
|---|---|--:|--:|--:|";

const HEAD: &str = "\
| boards | `silence_max` | buffer | other settings | failover, ms | blocks read | blocks written per day | power-on, ms |
|---|--:|--:|---|--:|--:|--:|--:|";

const LOSS_HEAD: &str = "\
| boards | `silence_max` | W | buffer | power, ms | disk, ms | link, ms | hang, ms |
|---|--:|--:|--:|--:|--:|--:|--:|";

const REBOOT_HEAD: &str = "\
| boards | `silence_max` | disk | old leader stays off, ms | boots again, ms |
|---|--:|---|--:|--:|";

const CARD_WEAR_HEAD: &str = "\
| sectors that the leader writes | bytes per put | write commands per put | write commands per second of idle electors |
|---|--:|--:|--:|";

const WEAR_HEAD: &str = "\
| `volume_bytes` | puts | bytes written per put | writes to the hottest block per 100 puts |
|--:|---|--:|--:|";

/// The seeds of a figure's runs. An elector's failover varies by 300 ms with the phases of the loss, the heartbeat
/// and the standby's reads, so its median needs many runs.
const fn seeds(role: Role) -> Range<u64> {
    match role {
        Role::Electors => 0..51,
        Role::Voters | Role::VotersWithDeadCable => 0..5,
    }
}

fn setups() -> Vec<Setup> {
    let mut all = Vec::new();
    for (role, short_ms) in [(Role::Electors, 60), (Role::Voters, 100)] {
        let usual = Setup::new(role, None, 32);
        let short = Setup::new(role, Some(short_ms), 32);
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
            Setup {
                has_wire: true,
                ..usual
            },
            short,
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
        for medium in [Medium::SdCard, Medium::SpiBus] {
            all.push(Setup { medium, ..usual });
        }
    }
    all.push(Setup::new(Role::VotersWithDeadCable, None, 32));
    all
}

fn row(setup: Setup) -> String {
    let mut runs: Vec<Failover> = seeds(setup.role)
        .map(|seed| Pair::settled(setup, seed).fail_over())
        .collect();
    runs.sort_unstable();
    let median = runs[runs.len() / 2];
    let worst = runs[runs.len() - 1];
    let mut pair = Pair::settled(setup, 0);
    let idle_blocks = pair.blocks_written_per_day();
    let mut power_ons = [(); 3].map(|()| pair.power_cycle([Duration::ZERO; 2]));
    power_ons.sort_unstable();
    let others = [
        (setup.medium == Medium::SdCard, "SD card"),
        (setup.medium == Medium::SpiBus, "SPI bus"),
        (setup.role == Role::VotersWithDeadCable, "dead cable"),
        (setup.fence == FenceOutcome::Done, "fence answers `Done`"),
        (setup.has_wire, "heartbeat wire"),
        (setup.scheduler == Scheduler::TickRate, "100 Hz, `TickRate`"),
        (setup.scheduler == Scheduler::ExtraTick, "100 Hz, one tick added"),
    ];
    let others: Vec<&str> = others
        .iter()
        .filter_map(|&(applies, text)| applies.then_some(text))
        .collect();
    format!(
        "| {} | {} | {} KiB | {} | {} ({}) | {} | {} | {} |",
        name_of(setup.role),
        setting(setup.silence_ms),
        setup.buffer_kib,
        others.join(", "),
        grouped(median.time.as_millis_ceil()),
        grouped(worst.time.as_millis_ceil()),
        grouped(median.blocks_read),
        grouped(idle_blocks),
        grouped(power_ons[1].as_millis_ceil()),
    )
}

fn guide_rows() -> Vec<String> {
    let on_card = |role| Setup::on_card(role, None, CardUse::OnlyStorage);
    let rows = [
        ("failover alone", "an FRAM on SPI", Setup::on_fram()),
        ("failover alone", "an SD card", on_card(Role::Electors)),
        ("the key-value store", "an SD card", on_card(Role::Voters)),
    ];

    let row = |(program, storage, plain): (&str, &str, Setup)| {
        let wired = Setup {
            has_wire: true,
            ..plain
        };
        let [power, hang] = [Loss::Power, Loss::Hang].map(|loss| reboot_cell(wired, loss));
        let unwired = reboot_cell(plain, Loss::Power);
        format!("| {program} | {storage} | {power} | {hang} | {unwired} |")
    };
    rows.map(row).into()
}

fn loss_rows() -> Vec<String> {
    let mut rows = Vec::new();
    for role in [Role::Electors, Role::Voters] {
        let name = name_of(role);
        for (silence_ms, write_time_ms, has_wire) in [
            (None, None, false),
            (None, None, true),
            (Some(60), Some(100), false),
        ] {
            let setup = Setup {
                write_time_ms,
                has_wire,
                ..Setup::new(role, silence_ms, 32)
            };
            let times = [Loss::Power, Loss::Disk, Loss::Link, Loss::Hang].map(|loss| loss_cell(setup, loss));
            rows.push(format!(
                "| {name}{} | {} | {} | 32 KiB | {} |",
                if has_wire { ", heartbeat wire" } else { "" },
                setting(silence_ms),
                setting(write_time_ms),
                times.join(" | ")
            ));
        }
    }
    rows
}

fn loss_cell(setup: Setup, loss: Loss) -> String {
    if (setup.role, loss) == (Role::Electors, Loss::Link) {
        return "no link".to_owned();
    }
    spread(seeds(setup.role).map(|seed| Pair::settled(setup, seed).lose_leader(loss)))
}

/// The median, and the slowest in brackets.
fn spread(times: impl Iterator<Item = Duration>) -> String {
    let mut times: Vec<u64> = times.map(Duration::as_millis_ceil).collect();
    times.sort_unstable();
    format!(
        "{} ({})",
        grouped(times[times.len() / 2]),
        grouped(times[times.len() - 1])
    )
}

fn reboot_rows() -> Vec<String> {
    let on_bus = |role, silence_ms| Setup {
        medium: Medium::SpiBus,
        ..Setup::new(role, silence_ms, 32)
    };
    let guide = |role, silence_ms| Setup::on_card(role, silence_ms, CardUse::OnlyStorage);
    let waiting = Setup::on_card(Role::Electors, None, CardUse::OneOfSeveral);

    let rows = [
        (guide(Role::Electors, None), "`Sdmmc`"),
        (waiting, "`Sdmmc`, with other shared storage"),
        (on_bus(Role::Electors, None), "SPI bus"),
        (guide(Role::Voters, None), "`Sdmmc`"),
        (on_bus(Role::Voters, None), "SPI bus"),
    ];
    let row = |(setup, disk): (Setup, &str)| {
        let [off, back] = [Loss::Power, Loss::Reset].map(|loss| reboot_cell(setup, loss));
        let boards = name_of(setup.role);
        format!(
            "| {boards} | {} | {disk} | {off} | {back} |",
            setting(setup.silence_ms)
        )
    };
    rows.map(row).into()
}

/// The store has some puts in its log, which a successor must copy.
fn reboot_cell(setup: Setup, loss: Loss) -> String {
    let runs = if setup.role == Role::Electors { 15 } else { 5 };
    spread((0..runs).map(|seed| {
        let mut pair = Pair::settled(setup, seed);
        if setup.role == Role::Voters {
            pair.put_many(100 + seed, Duration::ZERO);
            pair.put_many(1, Duration::from_secs(10));
        }
        pair.lose_leader(loss)
    }))
}

fn card_wear_rows() -> Vec<String> {
    let row = |(usage, name): (CardUse, &str)| {
        let mut voters = Pair::settled(Setup::on_card(Role::Voters, None, usage), 0);
        voters.put_many(200, Duration::ZERO);
        let bytes = voters.put_many(400, Duration::ZERO).bytes;

        let mut electors = Pair::settled(Setup::on_card(Role::Electors, None, usage), 0);
        format!(
            "| {name} | {} | {:.1} | {:.1} |",
            grouped(bytes),
            bytes as f64 / SECTOR_BYTES as f64,
            electors.card_writes_per_second()
        )
    };
    [
        (CardUse::OnlyStorage, "those that a block uses, as in the guide"),
        (CardUse::WholeBlocks, "all, as on a card that is not converted"),
    ]
    .map(row)
    .into()
}

const fn name_of(role: Role) -> &'static str {
    match role {
        Role::Electors => "electors",
        Role::Voters | Role::VotersWithDeadCable => "voters",
    }
}

fn setting(ms: Option<u64>) -> String {
    ms.map_or("default".to_owned(), |ms| format!("{ms} ms"))
}

fn wear_rows() -> Vec<String> {
    let mut rows: Vec<String> = Vec::new();
    for volume in [Volume::Small, Volume::Medium, Volume::Large] {
        let mut pair = Pair::settled(
            Setup {
                volume,
                ..Setup::new(Role::Voters, None, 32)
            },
            0,
        );
        pair.put_many(3_000, Duration::ZERO);
        for (pace, puts, pause_s) in [
            ("back to back", 1_000, 0),
            ("every 10 s", 176, 10),
            ("every 3 minutes", 4, 180),
        ] {
            pair.quiesce();
            let wear = pair.put_many(puts, Duration::from_secs(pause_s));
            rows.push(format!(
                "| {} MiB | {pace} | {} | {:.1} |",
                volume.bytes() >> 20,
                grouped(wear.bytes),
                wear.hottest_percent
            ));
        }
    }
    rows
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
            println!("{GUIDE_HEAD}\n{}", guide_rows().join("\n"));
            println!("\n{HEAD}");
            for setup in setups() {
                println!("{}", row(setup));
            }
            println!("\n{LOSS_HEAD}\n{}", loss_rows().join("\n"));
            println!("\n{REBOOT_HEAD}\n{}", reboot_rows().join("\n"));
            println!("\n{WEAR_HEAD}\n{}", wear_rows().join("\n"));
            println!("\n{CARD_WEAR_HEAD}\n{}", card_wear_rows().join("\n"));
            println!("\n{}\n{}", calls::HEAD, calls::rows().join("\n"));
        }
        Some("--calls") => println!("{}\n{}", calls::HEAD, calls::rows().join("\n")),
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
        #[ignore = "slow"]
        fn benchmark_page_matches_measured_table() {
            let page = include_str!("../../../docs/benchmarks.md");
            for row in setups()
                .into_iter()
                .map(row)
                .chain(guide_rows())
                .chain(loss_rows())
                .chain(reboot_rows())
                .chain(wear_rows())
                .chain(card_wear_rows())
                .chain(calls::rows())
            {
                assert!(
                    page.contains(&row),
                    "docs/benchmarks.md lacks {row}; paste the output of cargo xtask failover"
                );
            }
        }
    }
}
