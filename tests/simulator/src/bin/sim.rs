//! Runs the simulator. `cargo xtask sim` calls this program.

#![forbid(unsafe_code)]

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use ostrakon_core::safety::Rule;
use ostrakon_simulator::appliance::search as kit;
use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::options::Options;
#[cfg(feature = "rules-off")]
use ostrakon_simulator::rule_scenarios::rule_scenarios;
use ostrakon_simulator::run::{Outcome, catch_panics, drawn_run, random_run_under, random_world};
#[cfg(feature = "rules-off")]
use ostrakon_simulator::runner::{EXIT_NO_PROGRESS, EXIT_SAFETY};
use ostrakon_simulator::runner::{Plan, Summary, count_with_noun, replay_line, run_many, run_many_of};
use ostrakon_simulator::stats::SearchStats;
use ostrakon_simulator::trace::TraceMode;
#[cfg(feature = "rules-off")]
use ostrakon_simulator::world::RunFailure;

/// Exit code after a usage error, the same as clap's.
const EXIT_USAGE: u8 = 2;

/// Each simulated boot of the kit leaks its static memory, so a long search continues in a new process.
const KIT_RUNS_PER_PROCESS: u64 = 500;

/// Simulates clusters under every fault that the design must tolerate. The seed determines each run.
///
/// Exit codes: 0 success, 2 usage error, 10 safety violation, 11 no progress, 12 panic.
#[derive(Parser, Debug)]
#[command(name = "sim", version)]
struct Arguments {
    /// First seed. Without --runs or --minutes, run only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Number of runs, with consecutive seeds
    #[arg(long, value_parser = one_or_more)]
    runs: Option<u64>,
    /// Run for this many minutes
    #[arg(long, value_parser = minutes)]
    minutes: Option<Duration>,
    /// Run only seeds with this condition, and list those with a needless fence
    #[arg(long, value_name = "CONDITION", value_parser = condition)]
    only: Option<&'static str>,
    /// Number of threads (default: all cores)
    #[arg(long, value_parser = one_or_more)]
    jobs: Option<u64>,
    /// Stop after this many failures (default: 10, or 1 with --rules-off)
    #[arg(long, value_parser = one_or_more)]
    failures: Option<u64>,
    /// Election rules to simulate
    #[arg(long, value_enum, default_value_t = RuleSet::Ours)]
    rules: RuleSet,
    /// Add a store to the volume, and send it requests from all nodes
    #[arg(long, conflicts_with = "rules")]
    store: bool,
    /// Like --store, but without fencing and with unbounded write delays
    #[arg(long, conflicts_with_all = ["rules", "store", "rules_off"])]
    no_fence: bool,
    /// Inject a partial failure into one host, and check failover, reporting and recovery. Consecutive seeds
    /// cycle through all cases: with fencing, with seats and with electors
    #[arg(long, conflicts_with_all = ["rules", "store", "no_fence", "only"])]
    half_dead: bool,
    /// Simulate two boards with the firmware kit's store, blocking and async, from first boot
    #[arg(long, conflicts_with_all = ["rules", "store", "no_fence", "half_dead", "only", "rules_off", "draw"])]
    kit: bool,
    /// Reset each winner before its claim until the election log overflows, and then require a
    /// leader. Odd seeds have electors
    #[arg(long, conflicts_with_all = ["rules", "store", "no_fence", "only", "half_dead", "kit"])]
    storm: bool,
    /// Disable this election rule, to check that the simulator finds a violation. `list` prints all rules.
    /// Runs the rule's scenario, or random seeds if it has none or a seed or search option is given
    #[arg(long, value_name = "RULE")]
    rules_off: Option<String>,
    /// Write an SVG timeline of a single run to this file
    #[arg(long, value_name = "FILE", requires = "seed", conflicts_with_all = ["runs", "minutes"])]
    draw: Option<PathBuf>,
    /// Print every event of a single run, or of a disabled rule's scenario
    #[arg(short, long)]
    verbose: bool,
}

/// A set of rules.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum RuleSet {
    /// The current rules
    Ours,
    /// The same rules, for hosts without a network
    Electors,
    /// The same rules, with an ID allocator and locks on the leader
    Durable,
    /// The same, with clients that write to a disk under those locks, and are fenced
    DirectWriters,
    /// Our version of scoutfs's election of 2019, under the same faults. It is known to fail
    #[value(name = "2019")]
    Of2019,
}

impl RuleSet {
    const fn rules(self) -> Rules {
        match self {
            Self::Ours => Rules::Ours,
            Self::Electors => Rules::Electors,
            Self::Durable => Rules::Durable,
            Self::DirectWriters => Rules::DirectWriters,
            Self::Of2019 => Rules::Of2019,
        }
    }
}

/// Parses a count that is not 0.
fn one_or_more(text: &str) -> Result<u64, String> {
    let count = text.parse().ok().filter(|&count| count > 0);
    count.ok_or_else(|| "expected a whole number, 1 or more".to_owned())
}

/// Finds the condition with this name.
fn condition(text: &str) -> Result<&'static str, String> {
    let known = Options::condition_names().find(|name| *name == text);
    known.ok_or_else(|| {
        format!(
            "expected one of {:?}",
            Options::condition_names().collect::<Vec<_>>()
        )
    })
}

/// Parses a positive number of minutes.
fn minutes(text: &str) -> Result<Duration, String> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let time = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    time.ok_or_else(|| "expected a number above 0, such as 0.5 for half a minute".to_owned())
}

impl Arguments {
    const fn rules(&self) -> Rules {
        if self.half_dead {
            Rules::HalfDead
        } else if self.storm {
            Rules::Storm
        } else if self.no_fence {
            Rules::WithSeats
        } else if self.store {
            Rules::WithStore
        } else {
            self.rules.rules()
        }
    }

    /// Whether exactly one run is wanted.
    const fn is_single(&self) -> bool {
        self.seed.is_some() && self.runs.is_none() && self.minutes.is_none()
    }

    /// Whether an option asks for random runs instead of a rule's scenario.
    #[cfg(any(test, feature = "rules-off"))]
    const fn asks_for_runs(&self) -> bool {
        self.seed.is_some() || self.has_search_options()
    }

    /// Whether an option is given that makes no sense for a single run.
    const fn has_search_options(&self) -> bool {
        let many = self.runs.is_some() || self.minutes.is_some();
        many || self.only.is_some() || self.jobs.is_some() || self.failures.is_some()
    }

    /// Checks for options that contradict each other.
    fn check_conflicts(&self) -> Result<(), &'static str> {
        if matches!(self.rules, RuleSet::Of2019) && self.rules_off.is_some() {
            return Err("--rules-off does not apply to --rules 2019: use only one of them");
        }
        if self.is_single() && self.has_search_options() {
            return Err(
                "--seed alone selects a single run: add --runs N or --minutes M to use --only, --jobs or --failures",
            );
        }
        let nothing = self.seed.is_none() && self.rules_off.is_none();
        if self.verbose && (self.has_search_options() || nothing) {
            return Err("--verbose needs a single run: use --seed S or \
                 --rules-off RULE, without --runs, --minutes, --only, --jobs or --failures");
        }
        Ok(())
    }

    fn plan(&self) -> Plan {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        let jobs = self.jobs.map(|jobs| usize::try_from(jobs).unwrap_or(usize::MAX));
        Plan {
            rules: self.rules(),
            first_seed: self.seed.unwrap_or(1),
            only: self.only,
            runs: if self.minutes.is_none() {
                Some(self.runs.unwrap_or(1_000))
            } else {
                self.runs
            },
            time: self.minutes,
            jobs: jobs.unwrap_or_else(cores),
            failures_max: self
                .failures
                .unwrap_or(if self.rules_off.is_some() { 1 } else { 10 }),
        }
    }

    const fn trace_mode(&self) -> TraceMode {
        if self.verbose {
            TraceMode::Print
        } else {
            TraceMode::Digest
        }
    }
}

fn main() -> ExitCode {
    exit_on_sigpipe();
    let arguments = Arguments::parse();
    if let Err(why) = arguments.check_conflicts() {
        Arguments::command()
            .error(ErrorKind::ArgumentConflict, why)
            .exit();
    }
    let rules_off = arguments.rules_off.as_deref();
    if let Some(code) = rules_off.and_then(|rule| disable_rule(rule, &arguments)) {
        return code;
    }
    let replay = |seed| replay_line(arguments.rules(), rules_off, seed);
    catch_panics();
    let summary = match arguments.seed {
        _ if arguments.kit => run_kit(&arguments),
        Some(seed) if arguments.is_single() => {
            let draw = arguments.draw.as_deref();
            match run_one(arguments.rules(), seed, arguments.trace_mode(), draw, &replay) {
                Ok(summary) => summary,
                Err(error) => {
                    eprintln!("error: {error}");
                    return ExitCode::from(EXIT_USAGE);
                }
            }
        }
        _ => run_all(arguments.plan(), &replay),
    };
    println!("{summary}");
    ExitCode::from(summary.exit_code())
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

/// Disables a rule for this process, and runs its scenario unless random runs were requested. Returns an exit
/// code if nothing is left to run.
fn disable_rule(name: &str, arguments: &Arguments) -> Option<ExitCode> {
    let Some(rule) = Rule::ALL.iter().find(|rule| rule.name() == name) else {
        if name != "list" {
            eprintln!(
                "error: unknown rule {name}. For model-only rules, see `cargo xtask model --rule list`. \
                 The simulator's rules are:"
            );
        }
        for rule in Rule::ALL {
            println!("{}", rule.name());
        }
        return Some(match name {
            "list" => ExitCode::SUCCESS,
            _ => ExitCode::from(EXIT_USAGE),
        });
    };
    switch_off(*rule, arguments)
}

#[cfg(feature = "rules-off")]
fn switch_off(rule: Rule, arguments: &Arguments) -> Option<ExitCode> {
    ostrakon_core::safety::switch_off(rule);
    if arguments.asks_for_runs() {
        return None;
    }
    // Some rules matter only after a sequence of rare events. So their scenario is run before any
    // random run.
    catch_panics();
    let own = rule_scenarios().into_iter().filter(|case| case.rule == rule);
    let found = own
        .filter_map(|case| Some((case.scenario.find_seed(case.script)?, case)))
        .next();
    let Some(((seed, failure), case)) = found else {
        let name = rule.name();
        if !arguments.verbose {
            eprintln!(
                "no scenario fails without {name}; `cargo xtask model --rule {name}` searches every interleaving"
            );
            return None;
        }
        eprintln!("error: no scenario fails without {name}: use --seed S with --verbose");
        return Some(ExitCode::from(EXIT_USAGE));
    };
    if arguments.verbose {
        case.scenario.run_seed(seed, TraceMode::Print, case.script);
    }
    println!("scenario without {}: {failure}", rule.name());
    Some(ExitCode::from(match failure {
        RunFailure::Safety(_) => EXIT_SAFETY,
        RunFailure::NoProgress(_) => EXIT_NO_PROGRESS,
    }))
}

#[cfg(not(feature = "rules-off"))]
fn switch_off(rule: Rule, _: &Arguments) -> Option<ExitCode> {
    eprintln!(
        "error: this build cannot disable {}: use `cargo xtask sim`, which enables the feature `rules-off`",
        rule.name()
    );
    Some(ExitCode::from(EXIT_USAGE))
}

/// Returns the command that replays the run of a seed.
type Replay<'a> = dyn Fn(u64) -> String + 'a;

fn run_one(
    rules: Rules,
    seed: u64,
    trace_mode: TraceMode,
    draw: Option<&Path>,
    replay: &Replay<'_>,
) -> Result<Summary, String> {
    // A run that prints everything prints its options itself.
    if !matches!(trace_mode, TraceMode::Print) {
        let world = random_world(rules, seed, TraceMode::Off);
        println!("{}", world.options);
        if let Some(case) = &world.case {
            println!("{case}");
        }
    }
    let outcome = match draw {
        None => random_run_under(rules, seed, trace_mode),
        Some(file) => {
            let (outcome, picture) = drawn_run(rules, seed, trace_mode);
            std::fs::write(file, picture)
                .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
            outcome
        }
    };
    report(seed, &outcome, replay);
    eprintln!("trace digest {:016x}", outcome.digest);
    let mut summary = Summary::default();
    summary.add(seed, &outcome);
    Ok(summary)
}

fn run_all(plan: Plan, replay: &Replay<'_>) -> Summary {
    let start = Instant::now();
    let mut last = Instant::now();
    let summary = run_many(plan, |seed, outcome, summary| {
        report(seed, outcome, replay);
        if plan.only.is_some() && outcome.counts.needless_fences > 0 {
            eprintln!("seed {seed} has a needless fence");
        }
        if last.elapsed() >= Duration::from_secs(5) {
            last = Instant::now();
            progress(start, summary);
        }
    });
    progress(start, &summary);
    let counts = summary.counts;
    let [ms, steps, faults] = summary.median_run();
    eprintln!(
        "median run: {:.1} virtual seconds, {steps} events, {faults} injected faults",
        f64::from(ms) / 1e3
    );
    if plan.rules == Rules::Storm {
        eprintln!("{} reports of a full election log", counts.overflows);
    } else if plan.rules != Rules::HalfDead {
        print_stats(&summary.search_stats);
    }
    for (name, condition) in &summary.conditions {
        let counts = condition.counts;
        let runs = condition.runs as f64;
        eprintln!(
            "{name:>24}: {:6} runs, {:.2} elections per run, {:.2} leaders after the faults (at most {}, seed {}), {} fences, {} needless, {} of healthy hosts after the faults",
            condition.runs,
            counts.elected as f64 / runs,
            condition.served_after as f64 / runs,
            condition.most.0,
            condition.most.1,
            counts.fences,
            counts.needless_fences,
            condition.healthy_fenced_after
        );
    }
    eprintln!(
        "{} elected, {} sealed, {} served, {} fences ({} needless: {} of healthy hosts, {} of void ballots, {} of stopped leaders), \
         {} evicted, {} left",
        counts.elected,
        counts.sealed,
        counts.served,
        counts.fences,
        counts.needless_fences,
        counts.healthy_fenced,
        counts.void_fenced,
        counts.stopped_fenced,
        counts.evicted,
        counts.left
    );
    if plan.rules == Rules::WithSeats {
        eprintln!("{} writes landed after the write timeout", counts.overdue);
        eprintln!("{:?}", counts.terms);
    }
    if matches!(plan.rules, Rules::WithStore | Rules::WithSeats) {
        let answered = counts.answered;
        let replayed = counts.replayed;
        eprintln!("the store completed {answered} requests, and recovery replayed {replayed} records");
        eprintln!("{} online growths began", counts.growths);
    }
    if matches!(plan.rules, Rules::Durable | Rules::DirectWriters) {
        eprintln!("the allocator issued {} IDs", counts.answered);
    }
    if plan.rules == Rules::DirectWriters {
        eprintln!(
            "{} fenced clients had a write in flight, and {} closed after a failed one",
            counts.late_client_writes, counts.failed_client_writes
        );
    }
    if summary.gave_up {
        let failures = count_with_noun(summary.violations(), "failure");
        println!("stopped after {failures}: --failures N allows more");
    }
    if let Some((condition, counts)) = summary.excessive_fencing() {
        println!(
            "too many needless fences ({condition}): {} of {}",
            counts.needless_fences, counts.fences
        );
    }
    summary
}

/// Runs the kit's search, and prints how many runs met each condition.
fn run_kit(arguments: &Arguments) -> Summary {
    let mut plan = arguments.plan();
    let trace_mode = arguments.trace_mode();
    let wanted = if arguments.is_single() {
        1
    } else {
        plan.runs.unwrap_or(u64::MAX)
    };
    plan.runs = Some(wanted.min(KIT_RUNS_PER_PROCESS));
    let start = Instant::now();
    let mut last = Instant::now();
    let summary = run_many_of(
        &|seed| ostrakon_simulator::appliance::card_search::combined_run(seed, trace_mode),
        plan,
        |seed, outcome, summary| {
            report(seed, outcome, &kit::replay_line);
            if last.elapsed() >= Duration::from_secs(5) {
                last = Instant::now();
                progress(start, summary);
            }
        },
    );
    progress(start, &summary);
    for (name, condition) in &summary.conditions {
        eprintln!("{name:>24}: {:6} runs", condition.runs);
    }
    let time_left = plan.time.map(|time| time.saturating_sub(start.elapsed()));
    if summary.violations() == 0 && summary.runs < wanted && time_left != Some(Duration::ZERO) {
        println!("{summary}, from seed {}", plan.first_seed);
        let seed = plan.first_seed.wrapping_add(summary.runs);
        let runs = wanted - summary.runs;
        let error = Command::new(std::env::current_exe().expect("this program has a path"))
            .args(format!("--kit --seed {seed} --runs {runs} --jobs {}", plan.jobs).split(' '))
            .args(time_left.map(|time| format!("--minutes={}", time.as_secs_f64() / 60.0)))
            .args([format!("--failures={}", plan.failures_max)])
            .exec();
        panic!("cannot continue in a new process: {error}");
    }
    summary
}

/// Prints how many runs tested each situation, and how long they waited.
fn print_stats(search_stats: &SearchStats) {
    eprintln!(
        "during faults: {} runs with two or more leaders, {} with none",
        search_stats.contested, search_stats.unserved
    );
    eprintln!(
        "after faults: {} runs ended with fewer voters than the quorum; in {} too many voters were \
         leaving; in {} one quorum recovered first",
        search_stats.no_quorum_possible, search_stats.voters_leave, search_stats.quorum_first
    );
    let [server, all] = [search_stats.to_leader, search_stats.to_connect];
    eprintln!(
        "slowest recovery: {:.1} virtual seconds to a leader (seed {}), {:.1} until all nodes were connected (seed {})",
        server.time as f64 / 1e6,
        server.seed,
        all.time as f64 / 1e6,
        all.seed
    );
}

fn progress(start: Instant, summary: &Summary) {
    let seconds = start.elapsed().as_secs_f64().max(0.001);
    eprintln!(
        "{} in {seconds:.0} s ({:.1} per second, {:.0} virtual seconds per second), {}",
        count_with_noun(summary.runs, "run"),
        summary.runs as f64 / seconds,
        summary.virtual_time as f64 / 1e6 / seconds,
        count_with_noun(summary.violations(), "violation")
    );
}

fn report(seed: u64, outcome: &Outcome, replay: &Replay<'_>) {
    if let Some(what) = outcome.verdict.failure() {
        println!("seed {seed}: {what}\n  replay: {}", replay(seed));
    }
}

#[cfg(test)]
#[path = "sim/tests.rs"]
mod tests;
