//! Runs random simulations on all cores, for `cargo xtask sim-copies`.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use clap::Parser;
use ostrakon_mirror::rules::{Rule, Rules};
use ostrakon_mirror_tests::{Episode, RunConfig, Stats, run};

const EXIT_VIOLATION: u8 = 10;

/// The search stops after this many runs have failed.
const FAILURES_MAX: usize = 20;

/// Runs the real election, store and mirror on two simulated replicas and a witness.
///
/// Exit codes: 0 no violation, 2 usage error, 10 violation.
#[derive(Parser, Debug)]
#[command(name = "sim-copies", version)]
struct Options {
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The number of runs
    #[arg(long, default_value_t = 1_000)]
    runs: u64,
    /// Run only this fault scenario
    #[arg(long)]
    episode: Option<Episode>,
    /// Disable this safety rule. May be repeated
    #[arg(long, value_name = "RULE", value_parser = parse_rule)]
    without: Vec<Rule>,
    /// Run one seed, and print its events
    #[arg(long, conflicts_with = "runs")]
    trace: bool,
}

fn parse_rule(name: &str) -> Result<Rule, String> {
    let found = Rule::ALL.iter().find(|rule| format!("{rule:?}") == name);
    found
        .copied()
        .ok_or_else(|| format!("expected one of {:?}", Rule::ALL))
}

fn main() -> ExitCode {
    let options = Options::parse();
    let begun = Instant::now();
    let runs = if options.trace { 1 } else { options.runs };
    let next = AtomicU64::new(0);
    let results = Mutex::new((0, Stats::default(), 0));
    let worker = || {
        while let Some(number) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|&number| number < runs) {
            let config = RunConfig {
                seed: options.seed.wrapping_add(number),
                rules: options.without.iter().copied().fold(Rules::ALL, Rules::without),
                episode: options.episode,
                is_tracing: options.trace,
            };
            let outcome =
                std::panic::catch_unwind(|| run(&config)).unwrap_or_else(|_| Err("a panic".to_owned()));
            let (completed, stats, failures) = &mut *results.lock().expect("the mutex is not poisoned");
            *completed += 1;
            match outcome {
                Ok(more) => *stats += more,
                Err(violation) => {
                    println!("seed {}: {violation}", config.seed);
                    *failures += 1;
                }
            }
            if *failures >= FAILURES_MAX {
                return;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(worker);
        }
    });
    let (completed, stats, failures) = results.into_inner().expect("the mutex is not poisoned");
    println!(
        "{completed} runs in {:.0?}, {failures} failed: {stats:?}",
        begun.elapsed()
    );
    ExitCode::from(if failures == 0 { 0 } else { EXIT_VIOLATION })
}
