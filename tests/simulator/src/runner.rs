//! Executes many random runs on all cores.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::check::{Counts, NEEDLESS_PERCENT_MAX, NEEDLESS_PERCENT_MAX_DEGRADED};
use super::machine::Rules;
use super::options::Options;
use super::run::{Outcome, Verdict, has_condition, random_run_under};
use super::stats::SearchStats;
use super::trace::TraceMode;
use super::world::RunFailure;

/// Exit code after success.
pub const EXIT_SUCCESS: u8 = 0;
/// Exit code after a safety violation.
pub const EXIT_SAFETY: u8 = 10;
/// Exit code after a liveness violation, or after too many needless fences.
pub const EXIT_NO_PROGRESS: u8 = 11;
/// Exit code after a panic.
pub const EXIT_PANIC: u8 = 12;

/// The seeds to run, and the time limit.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The rules that the nodes follow.
    pub rules: Rules,
    /// The first seed; the others follow it.
    pub first_seed: u64,
    /// Only seeds whose run has this condition are run.
    pub only: Option<&'static str>,
    /// Number of seeds. `None` for as many as fit into the time.
    pub runs: Option<u64>,
    /// Time limit. `None` for no limit.
    pub time: Option<Duration>,
    /// Number of threads.
    pub jobs: usize,
    /// Stop after this many failures.
    pub failures_max: u64,
}

/// Runs with a common condition.
#[derive(Clone, Copy, Debug, Default)]
pub struct Condition {
    /// Number of runs.
    pub runs: u64,
    /// Sum of their counts.
    pub counts: Counts,
    /// Leaders that began to serve after the faults have stopped.
    pub served_after: u64,
    /// Fences of healthy hosts after the faults have stopped.
    pub healthy_fenced_after: u64,
    /// The largest number of these leaders in one run, and its seed.
    pub most: (u64, u64),
}

/// Summary of many runs.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Runs that have ended.
    pub runs: u64,
    /// Safety violations.
    pub unsafe_runs: u64,
    /// Runs without progress.
    pub stalled_runs: u64,
    /// Panics.
    pub panics: u64,
    /// Whether the runs were stopped because of too many failures.
    pub gave_up: bool,
    /// Counts of all runs.
    pub counts: Counts,
    /// Summary of their statistics.
    pub search_stats: SearchStats,
    /// Summary of the runs with each condition.
    pub conditions: BTreeMap<&'static str, Condition>,
    /// Virtual time of all runs in microseconds.
    pub virtual_time: u64,
    /// Size of each run: virtual time in milliseconds, number of steps, and number of faults.
    sizes: [Vec<u32>; 3],
}

impl Summary {
    /// Number of runs that failed.
    pub const fn violations(&self) -> u64 {
        self.unsafe_runs + self.stalled_runs + self.panics
    }

    /// Size of a typical run: the medians of virtual time in milliseconds, of steps, and of faults.
    pub fn median_run(&self) -> [u32; 3] {
        self.sizes.each_ref().map(|sizes| {
            let mut sorted = sizes.clone();
            sorted.sort_unstable();
            sorted.get(sorted.len() / 2).copied().unwrap_or(0)
        })
    }

    /// Exit code of the worst failure.
    pub fn exit_code(&self) -> u8 {
        let is_excessive = self.excessive_fencing().is_some();
        match (self.unsafe_runs, self.panics, self.stalled_runs) {
            (0, 0, 0) if !is_excessive => EXIT_SUCCESS,
            (0, 0, _) => EXIT_NO_PROGRESS,
            (0, _, _) => EXIT_PANIC,
            (_, _, _) => EXIT_SAFETY,
        }
    }

    /// A condition with too many needless fences.
    pub fn excessive_fencing(&self) -> Option<(&'static str, Counts)> {
        let mut all = self
            .conditions
            .iter()
            .map(|(name, condition)| (*name, condition.counts));
        all.find(|(name, counts)| {
            let degraded =
                *name == Options::BAD_BLOCK || Options::DEGRADED.iter().any(|(_, degraded)| degraded == name);
            counts.has_too_many_needless_fences(if degraded {
                NEEDLESS_PERCENT_MAX_DEGRADED
            } else {
                NEEDLESS_PERCENT_MAX
            })
        })
    }

    /// Adds the result of another run.
    pub fn add(&mut self, seed: u64, outcome: &Outcome) {
        self.runs += 1;
        self.virtual_time += outcome.time;
        let size = [outcome.time / 1_000, outcome.steps, outcome.counts.faults];
        for (sizes, size) in self.sizes.iter_mut().zip(size) {
            sizes.push(u32::try_from(size).unwrap_or(u32::MAX));
        }
        self.counts.add(&outcome.counts);
        self.search_stats.add(seed, &outcome.stats);
        for name in &outcome.conditions {
            let condition = self.conditions.entry(name).or_default();
            condition.runs += 1;
            condition.counts.add(&outcome.counts);
            condition.served_after += outcome.stats.served_after;
            condition.healthy_fenced_after += outcome.stats.healthy_fenced_after;
            condition.most = condition.most.max((outcome.stats.served_after, seed));
        }
        match outcome.verdict {
            Verdict::Passed => {}
            Verdict::Failed(RunFailure::Safety(_)) => self.unsafe_runs += 1,
            Verdict::Failed(RunFailure::NoProgress(_)) => self.stalled_runs += 1,
            Verdict::Panic(_) => self.panics += 1,
        }
    }
}

/// The summary in one line: `2000 runs, 3 violations (1 safety, 2 liveness)`.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}, {}",
            count_with_noun(self.runs, "run"),
            count_with_noun(self.violations(), "violation")
        )?;
        let kinds = [
            (self.unsafe_runs, "safety".to_owned()),
            (self.stalled_runs, "liveness".to_owned()),
            (self.panics, plural(self.panics, "panic")),
        ];
        let kinds = kinds.iter().filter(|(count, _)| *count > 0);
        let kinds: Vec<String> = kinds.map(|(count, kind)| format!("{count} {kind}")).collect();
        match kinds[..] {
            [] => Ok(()),
            _ => write!(f, " ({})", kinds.join(", ")),
        }
    }
}

/// A number with its noun.
pub fn count_with_noun(count: u64, what: &str) -> String {
    format!("{count} {}", plural(count, what))
}

fn plural(count: u64, what: &str) -> String {
    match count {
        1 => what.to_owned(),
        _ => format!("{what}s"),
    }
}

/// The command that replays a run: with our rules, with those of 2019, or without one of ours.
pub fn replay_line(rules: Rules, rules_off: Option<&str>, seed: u64) -> String {
    let rules = match rules {
        Rules::Ours => "",
        Rules::WithStore => " --store",
        Rules::WithSeats => " --no-fence",
        Rules::Durable => " --rules durable",
        Rules::DirectWriters => " --rules direct-writers",
        Rules::Electors => " --rules electors",
        Rules::HalfDead => " --half-dead",
        Rules::Storm => " --storm",
        Rules::Of2019 => " --rules 2019",
    };
    let off = rules_off.map_or(String::new(), |rule| format!(" --rules-off {rule}"));
    format!("cargo xtask sim{rules}{off} --seed {seed} --verbose")
}

/// Executes all runs. Calls `on_result` after each, with the summary so far.
pub fn run_many(plan: Plan, on_result: impl FnMut(u64, &Outcome, &Summary)) -> Summary {
    run_many_of(
        &|seed| random_run_under(plan.rules, seed, TraceMode::Off),
        plan,
        on_result,
    )
}

/// Like [`run_many`], for another kind of run than the plan's rules name.
pub fn run_many_of(
    run: &(dyn Fn(u64) -> Outcome + Sync),
    plan: Plan,
    mut on_result: impl FnMut(u64, &Outcome, &Summary),
) -> Summary {
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let start = Instant::now();
    let (send, receive) = mpsc::channel();
    let mut summary = Summary::default();
    std::thread::scope(|scope| {
        for _ in 0..plan.jobs.max(1) {
            let send = send.clone();
            let next = &next;
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let late = plan.time.is_some_and(|time| start.elapsed() >= time);
                    if late || plan.runs.is_some_and(|runs| index >= runs) {
                        break;
                    }
                    let seed = plan.first_seed.wrapping_add(index);
                    if plan.only.is_some_and(|name| !has_condition(seed, name)) {
                        continue;
                    }
                    if send.send((seed, run(seed))).is_err() {
                        break;
                    }
                }
            });
        }
        drop(send);
        for (seed, outcome) in receive {
            summary.add(seed, &outcome);
            on_result(seed, &outcome, &summary);
            if summary.violations() >= plan.failures_max {
                stop.store(true, Ordering::Relaxed);
                summary.gave_up = true;
            }
        }
    });
    // If all wanted runs were made, the last failure did not stop anything.
    summary.gave_up &= plan.runs.is_none_or(|runs| summary.runs < runs);
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_separates_safety_and_liveness_violations() {
        let line = |runs, unsafe_runs, stalled_runs, panics| {
            let summary = Summary {
                runs,
                unsafe_runs,
                stalled_runs,
                panics,
                ..Summary::default()
            };
            summary.to_string()
        };
        assert_eq!(line(2_000, 0, 0, 0), "2000 runs, 0 violations");
        assert_eq!(line(1, 0, 1, 0), "1 run, 1 violation (1 liveness)");
        assert_eq!(
            line(2_000, 1, 2, 0),
            "2000 runs, 3 violations (1 safety, 2 liveness)"
        );
        assert_eq!(line(3, 0, 1, 2), "3 runs, 3 violations (1 liveness, 2 panics)");
    }

    #[test]
    fn search_stops_at_failure_limit() {
        let plan = |runs, failures_max| Plan {
            rules: Rules::Of2019,
            first_seed: 1,
            only: None,
            runs: Some(runs),
            time: None,
            jobs: 1,
            failures_max,
        };
        let gave_up = run_many(plan(100, 1), |_, _, _| {});
        assert!(gave_up.gave_up && gave_up.violations() >= 1 && gave_up.runs < 100);
        let all = run_many(plan(2, 100), |_, _, _| {});
        assert!(!all.gave_up && all.runs == 2);
    }

    #[test]
    fn replay_command_keeps_rule_options() {
        let line = |rules, off| replay_line(rules, off, 7);
        assert_eq!(line(Rules::Ours, None), "cargo xtask sim --seed 7 --verbose");
        assert_eq!(
            line(Rules::Of2019, None),
            "cargo xtask sim --rules 2019 --seed 7 --verbose"
        );
        assert_eq!(
            line(Rules::Ours, Some("r4-seal")),
            "cargo xtask sim --rules-off r4-seal --seed 7 --verbose"
        );
    }
}
