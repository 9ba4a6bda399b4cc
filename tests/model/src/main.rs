//! Explores small worlds of the election, and prints the result. `cargo xtask model` runs this
//! program.
//!
//! Without `--rule` all rules hold, and a violation is an error. With `--rule` one rule is left
//! out, and a violation is expected. In both cases a violation gives exit code 10.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::Parser;
use ostrakon_model::config::Config;
use ostrakon_model::search::{Report, search};
use ostrakon_model::store;
use ostrakon_model::worlds::{FULL, QUICK, Row, rows};

/// Exit code after a usage error, the same as clap's.
const EXIT_USAGE: u8 = 2;
const EXIT_VIOLATION: u8 = 10;

/// Model checker: explores every interleaving of small configurations (worlds), breadth first, using core's
/// decision logic. Prints the number of states.
///
/// Exit codes: 0 no violation, 2 usage error, 10 violation (expected if a rule is disabled).
#[derive(Parser, Debug)]
#[command(name = "model", version)]
struct Options {
    /// Explore the worlds that take a few minutes (default). All but one are explored exhaustively
    #[arg(long, conflicts_with_all = ["full", "world", "rule", "rules"])]
    quick: bool,
    /// Also explore larger worlds. This takes hours, and can use all available memory
    #[arg(long, conflicts_with_all = ["world", "rule", "rules"])]
    full: bool,
    /// Explore only worlds whose name contains these words
    #[arg(long, value_name = "WORDS", conflicts_with_all = ["rule", "rules"])]
    world: Option<String>,
    /// Stop each world after this many states
    #[arg(long, value_name = "MAX", value_parser = clap::value_parser!(u64).range(1..))]
    states: Option<u64>,
    /// Disable one rule, and print the counterexample. `list` prints all rules. Names match those of `sim
    /// --rules-off`
    #[arg(long, conflicts_with = "rules")]
    rule: Option<String>,
    /// Disable each rule in turn
    #[arg(long)]
    rules: bool,
    /// Check the store instead of the election: with each rule disabled, with each assumption broken, and
    /// then in the safe worlds. Exit code 10 means an unexpected result
    #[arg(long, conflicts_with_all = ["quick", "full", "rule", "rules"])]
    store: bool,
}

/// Worlds to explore. If a rule is disabled, each has its row of the table.
type Selection = Vec<(Config, Option<Row>)>;

fn wanted(options: &Options) -> Result<Selection, String> {
    let of_rows = |rows: Vec<Row>| rows.into_iter().map(|row| (row.config, Some(row))).collect();
    match &options.rule {
        Some(name) => {
            let row = rows().into_iter().find(|row| row.name == name);
            let row =
                row.ok_or_else(|| format!("unknown rule {name}; valid rules:\n{}", names().join("\n")))?;
            Ok(of_rows(vec![row]))
        }
        None if options.rules => Ok(of_rows(rows())),
        None => Ok(worlds(options)?
            .into_iter()
            .map(|config| (config, None))
            .collect()),
    }
}

fn names() -> Vec<&'static str> {
    rows().iter().map(|row| row.name).collect()
}

/// The selected worlds, with all rules.
fn worlds(options: &Options) -> Result<Vec<Config>, String> {
    let all = || QUICK.iter().chain(FULL).copied();
    let Some(words) = &options.world else {
        let larger = if options.full { FULL } else { &[] };
        return Ok(QUICK.iter().chain(larger).copied().collect());
    };
    let chosen: Vec<Config> = all().filter(|world| world.name.contains(words)).collect();
    if chosen.is_empty() {
        let names: Vec<_> = all().map(|world| world.name).collect();
        return Err(format!(
            "no world matches {words:?}; available worlds:\n{}",
            names.join("\n")
        ));
    }
    Ok(chosen)
}

fn show(config: &Config, report: &Report) {
    let seconds = report.took.as_secs_f64();
    println!(
        "{}: {} states to depth {} in {seconds:.1} s ({:.0} per second), {}",
        config.name,
        report.states,
        report.depth,
        report.states as f64 / seconds.max(1e-9),
        match (&report.violation, report.complete) {
            (Some((violation, _)), _) => format!("VIOLATION: {violation}"),
            (None, true) => "exhaustive; no violation".to_owned(),
            (None, false) => "state limit reached; no violation so far".to_owned(),
        }
    );
}

/// Explores the selected worlds of the store. Prints the steps to a violation if it is unexpected,
/// or if its world was selected by name.
fn explore_store(options: &Options) -> ExitCode {
    let mut cases = store::worlds::cases();
    cases.retain(|case| {
        options
            .world
            .as_ref()
            .is_none_or(|words| case.name.contains(words))
    });
    if cases.is_empty() {
        let names: Vec<_> = store::worlds::cases().into_iter().map(|case| case.name).collect();
        eprintln!(
            "error: no matching world; available worlds:\n{}",
            names.join("\n")
        );
        return ExitCode::from(EXIT_USAGE);
    }
    let mut code = ExitCode::SUCCESS;
    for case in cases {
        let report = (case.world).search(options.states.map_or(usize::MAX, |max| max as usize));
        println!("{}: {report}", case.name);
        let (found, steps) = report.violation.unzip();
        if found != case.expected {
            println!("UNEXPECTED: expected {:?}", case.expected);
            code = ExitCode::from(EXIT_VIOLATION);
        }
        if found != case.expected || options.world.is_some() {
            for (nr, step) in steps.iter().flatten().enumerate() {
                println!("{:4}  {step}", nr + 1);
            }
        }
    }
    code
}

/// If the reader of stdout is gone, as after `head`, ends the program by SIGPIPE. Rust ignores this
/// signal by default.
fn exit_on_sigpipe() {
    let always = Arc::new(AtomicBool::new(true));
    if let Err(error) = signal_hook::flag::register_conditional_default(signal_hook::consts::SIGPIPE, always)
    {
        eprintln!("cannot install the SIGPIPE handler: {error}");
    }
}

fn main() -> ExitCode {
    exit_on_sigpipe();
    let options = Options::parse();
    if options.store {
        return explore_store(&options);
    }
    if options.rule.as_deref() == Some("list") {
        println!("{}", names().join("\n"));
        return ExitCode::SUCCESS;
    }
    let worlds = match wanted(&options) {
        Ok(worlds) => worlds,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::from(EXIT_USAGE);
        }
    };
    let mut violated = false;
    for (config, row) in &worlds {
        let config = Config {
            states_max: options.states.unwrap_or(config.states_max),
            ..*config
        };
        println!("{config}");
        let report = search(&config);
        show(&config, &report);
        if let Some((violation, steps)) = &report.violation {
            violated = true;
            if worlds.len() == 1 || row.is_none() {
                for (nr, step) in steps.iter().enumerate() {
                    println!("{:4}  {step}", nr + 1);
                }
                println!("      => {violation}");
            }
        }
        if let Some(row) = row {
            println!("reference model: {} steps", row.reference_steps);
        }
    }
    if violated {
        ExitCode::from(EXIT_VIOLATION)
    } else {
        ExitCode::SUCCESS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_conflicting_options() {
        let taken = |words: &[&str]| Options::try_parse_from(["model"].iter().chain(words)).is_ok();
        for words in [
            &["--quick", "--full"][..],
            &["--rule", "r5-abort", "--world", "lease"],
            &["--rule", "r5-abort", "--rules"],
            &["--rule", "r5-abort", "--full"],
            &["--rules", "--world", "lease"],
            &["--rules", "--quick"],
            &["--states", "0"],
        ] {
            assert!(!taken(words), "{words:?}");
        }
        for words in [
            &[][..],
            &["--world", "lease", "--states", "9"],
            &["--rule", "r5-abort"],
        ] {
            assert!(taken(words), "{words:?}");
        }
    }

    #[test]
    fn unknown_rule_error_lists_valid_rules() {
        let asked =
            |rule: &str| wanted(&Options::try_parse_from(["model", "--rule", rule]).expect("it fits"));
        assert!(asked("r10-two-passes").is_ok());
        let refused = asked("two_passes").expect_err("the rule is unknown");
        assert!(refused.contains("r10-two-passes"), "{refused}");
    }
}
