//! The command line.

use std::path::PathBuf;

use clap::{Parser, ValueEnum, value_parser};
use ostrakon_kit::Duration;
use ostrakon_testkit::Setup;

use crate::scenarios::Scenario;

/// Tests your firmware on two simulated boards, in virtual time.
///
/// A run fails if both boards work at once, if none works for too long, if the firmware crashes, or if it calls
/// ostrakon_sim_fail. The first failure ends the test, and prints a timeline and the command that replays it.
#[derive(Parser)]
#[command(name = "ostrakon-sim", version, args_override_self = true)]
#[command(
    after_help = "Exit codes: 0 all runs passed, 1 a run failed, 2 wrong arguments or an unusable file."
)]
pub(crate) struct Options {
    /// The firmware, as a shared object that defines ostrakon_sim_main
    pub(crate) firmware: PathBuf,

    /// Run only this scenario. Can be repeated
    #[arg(long, value_name = "NAME")]
    scenario: Vec<Scenario>,

    /// The first seed. A seed determines the whole run
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u32,

    /// The number of seeds for each scenario
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    runs: u32,

    /// Fail if no board works for this long, although one could
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u32).range(1..))]
    idle_max: u32,

    /// Start with this image on the card, instead of a blank one
    #[arg(long, value_name = "FILE", help_heading = "Hardware")]
    pub(crate) card: Option<PathBuf>,

    /// The size of the card
    #[arg(long, value_name = "MIB", default_value_t = 4, help_heading = "Hardware")]
    #[arg(value_parser = value_parser!(u32).range(1..=1024))]
    card_mib: u32,

    /// The size of the FRAM
    #[arg(long, value_name = "KIB", default_value_t = 32, help_heading = "Hardware")]
    #[arg(value_parser = value_parser!(u32).range(1..=16384))]
    fram_kib: u32,

    /// The speed of the serial cable
    #[arg(long, value_name = "N", default_value_t = 115_200, help_heading = "Hardware")]
    #[arg(value_parser = value_parser!(u32).range(9600..))]
    bits_per_second: u32,

    /// Give the card a write cache, which it loses when both boards lose their power
    #[arg(long, help_heading = "Hardware")]
    write_cache: bool,

    /// Let a write to the card land up to this long after its board's reset
    #[arg(long, value_name = "MS", default_value_t = 0, help_heading = "Hardware")]
    late_write_max: u32,
}

impl Options {
    pub(crate) fn scenarios(&self) -> Vec<Scenario> {
        if self.scenario.is_empty() {
            return Scenario::value_variants().to_vec();
        }
        self.scenario.clone()
    }

    pub(crate) fn seeds(&self) -> impl Iterator<Item = u32> {
        (0..self.runs).map(|run| self.seed.wrapping_add(run))
    }

    pub(crate) fn setup(&self) -> Setup {
        let mut setup = Setup::default();
        setup.timeout = Duration::from_secs(self.idle_max.into());
        setup.card_bytes = (self.card_mib as usize) << 20;
        setup.fram_bytes = (self.fram_kib as usize) << 10;
        setup.bits_per_second = self.bits_per_second;
        setup.has_write_cache = self.write_cache;
        setup.late_write_max = Duration::from_millis(self.late_write_max.into());
        setup
    }

    /// The command line that repeats one run.
    pub(crate) fn replay_command(&self, scenario: Scenario, seed: u32) -> String {
        let mut words: Vec<String> = std::env::args_os()
            .map(|word| word.to_string_lossy().into_owned())
            .collect();

        // Chosen scenarios stay, and those before the failed one pass again. Of the other options, the last value counts.
        if self.scenario.is_empty() {
            words.extend(["--scenario".to_owned(), scenario.to_string()]);
        }
        if self.runs > 1 {
            words.extend(["--seed", &seed.to_string(), "--runs", "1"].map(String::from));
        }
        shlex::try_join(words.iter().map(String::as_str)).expect("an argument has no NUL")
    }
}
