//! The report: the tables of one run. `docs/benchmarks.md#how-the-benchmarks-measure` has the methods.

use std::fmt::Write;
use std::time::Duration;

use ostrakon_harness::failure::{Failure, Result};
use ostrakon_harness::processes::run;

const HEAD: &str = "\
# Benchmarks

Compare figures within a table: times vary by up to a factor of three between runs. Times are medians, some
with their range. An empty field was not measured. [The methods](#how-the-benchmarks-measure) follow the tables
for Linux.
";

/// A run keeps the page from this heading on: the commentary, the methods, and the tables of `failover`,
/// `counts` and `size`, which do not depend on the machine's speed.
const OTHERS: &str = "\n## Where ostrakon is slower\n";

/// The chart's file, beside the page.
pub(crate) const CHART: &str = "benchmarks.svg";

/// The results of a run.
#[derive(Default)]
pub(crate) struct Report {
    sections: String,
    missing: Vec<String>,
    pub(crate) chart: Option<String>,
}

impl Report {
    pub(crate) fn section(&mut self, title: &str, text: &str) {
        let _ = write!(self.sections, "\n## {title}\n\n{}\n", text.trim());
    }

    /// Adds a table, with a text above that says how it was measured.
    pub(crate) fn table(&mut self, title: &str, text: &str, head: &[&str], rows: &[Vec<String>]) {
        let line = "|--:".repeat(head.len() - 1);
        self.section(title, text);
        let _ = write!(self.sections, "\n| {} |\n|---{line}|\n", head.join(" | "));
        for row in rows {
            let _ = writeln!(self.sections, "| {} |", row.join(" | "));
        }
    }

    /// Notes that something could not be measured, with the first line of the reason.
    pub(crate) fn missing(&mut self, what: &str, failure: &Failure) {
        eprintln!("{what}: {failure}");
        let why = failure.to_string();
        self.missing
            .push(format!("{what}: {}", why.lines().next().unwrap_or_default()));
    }

    /// The result of a measurement, unless it failed.
    pub(crate) fn optional<T>(&mut self, what: &str, result: Result<T>) -> Option<T> {
        result.map_err(|failure| self.missing(what, &failure)).ok()
    }

    /// The new page. `origin` names the version and the command. Sizes and counts stay as in `old`.
    pub(crate) fn document(&self, origin: &str, old: &str) -> String {
        let mut text = format!("{HEAD}\n{}: {origin}.\n", machine());
        if !self.missing.is_empty() {
            let _ = write!(
                text,
                "\nNot measured on this machine:\n\n- {}\n",
                self.missing.join("\n- ")
            );
        }
        text + &self.sections + old.find(OTHERS).map_or("", |at| &old[at..])
    }
}

/// A number with about three digits.
pub(crate) fn number(value: f64) -> String {
    let digits = match value.abs() {
        0.0 => 0,
        size if size >= 100.0 => 0,
        size if size >= 10.0 => 1,
        size if size >= 1.0 => 2,
        _ => 3,
    };
    format!("{value:.digits$}")
}

pub(crate) fn median(times: &[Duration]) -> f64 {
    let mut times = times.to_vec();
    times.sort();
    times
        .get(times.len() / 2)
        .map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}

/// `median (min-max)`, in milliseconds.
pub(crate) fn spread(times: &[Duration]) -> String {
    let ms = |time: &Duration| number(time.as_secs_f64() * 1e3);
    match times {
        [] => String::new(),
        [one] => ms(one),
        _ => {
            let least = times.iter().min().map(ms);
            let most = times.iter().max().map(ms);
            format!(
                "{} ({}-{})",
                number(median(times)),
                least.unwrap_or_default(),
                most.unwrap_or_default()
            )
        }
    }
}

/// The date, and an anonymous description of the machine.
fn machine() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpus = read("/proc/cpuinfo");
    let model = cpus
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
    let kernel = read("/proc/sys/kernel/osrelease");
    format!(
        "Measured on {}, with {} cores ({}), Linux {}",
        run("date", &["-u", "+%Y-%m-%d"]).unwrap_or_default(),
        std::thread::available_parallelism().map_or(1, usize::from),
        model.unwrap_or("unknown"),
        kernel.split('-').next().unwrap_or_default().trim(),
    )
}

/// These percentiles in milliseconds, with slashes between them.
pub(crate) fn percentiles(times: &mut [Duration], percents: &[usize]) -> String {
    times.sort_unstable();
    let at = |percent: usize| times.get((times.len() * percent).div_ceil(100).checked_sub(1)?);
    let found = percents.iter().copied().filter_map(at);
    found
        .map(|time| number(time.as_secs_f64() * 1000.0))
        .collect::<Vec<_>>()
        .join(" / ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_replaces_last_run_and_keeps_other_sections() {
        let mut report = Report::default();
        report.table("Failover", "How.", &["ms"], &[vec!["new".to_owned()]]);
        let old = include_str!("../../../docs/benchmarks.md");
        assert!(old.starts_with(HEAD));
        let text = report.document("this command", old);
        let (run, others) = text.split_once(OTHERS).expect("the counts");
        assert!(
            run.contains("this command") && run.ends_with("| new |\n"),
            "{run}"
        );
        assert_eq!(run.matches("\n## ").count(), 1, "{run}");
        assert!(others.contains("## Size of core") && old.ends_with(others));
    }

    #[test]
    fn spread_shows_median_and_range() {
        let times = [3, 1, 2].map(Duration::from_millis);
        assert_eq!(spread(&times), "2.00 (1.00-3.00)");
    }
}
