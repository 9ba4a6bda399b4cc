//! The document: tables, and ratios between ostrakon and the other systems.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use ostrakon_harness::failure::{Failure, Result};
use ostrakon_harness::processes::run;

const HEAD: &str = "\
# Benchmarks

Written by `cargo xtask bench`. Everything was measured in one run, on the same machine and disk.
Compare the ratios: the times depend on the machine, and on what else it does. Numbers are medians,
with the smallest and the largest value in brackets. An empty field was not measured.
";

/// Ratios, and the largest that meets the goal. Some have no goal.
const RATIOS: [(&str, &str, &str, f64); 11] = [
    ("fail-over, agent / etcd", "ostrakon, agent", "etcd", 0.1),
    (
        "fail-over, agent / etcd at its tightest",
        "ostrakon, agent",
        "etcd, tight",
        1.0,
    ),
    (
        "fail-over, agent / an earlier build",
        "ostrakon, agent",
        "before, agent",
        1.0,
    ),
    (
        "fail-over, switch / an earlier build",
        "ostrakon, switch",
        "before, switch",
        1.0,
    ),
    (
        "fail-over, lease / sanlock at its best",
        "ostrakon, lease",
        "sanlock, 1 s",
        0.1,
    ),
    (
        "fail-over from a frozen leader, agent / etcd",
        "ostrakon, agent, frozen",
        "etcd, frozen",
        f64::INFINITY,
    ),
    (
        "planned move of an address / keepalived",
        "address alone, planned move",
        "keepalived, an advert every 100 ms",
        1.0,
    ),
    (
        "idle: I/O operations of the server / sanlock at its best",
        "server, I/O",
        "sanlock, 1 s, I/O",
        1.0,
    ),
    (
        "idle: I/O operations of the server / sanlock",
        "server, I/O",
        "sanlock, 10 s, I/O",
        f64::INFINITY,
    ),
    (
        "idle: memory of a voter / sanlock",
        "voter, memory",
        "sanlock, 1 s, memory",
        1.0,
    ),
    (
        "idle: memory of the server / sanlock",
        "server, memory",
        "sanlock, 1 s, memory",
        f64::INFINITY,
    ),
];

/// The results of a run.
#[derive(Default)]
pub(crate) struct Report {
    sections: String,
    facts: BTreeMap<String, f64>,
    missing: Vec<String>,
}

impl Report {
    /// Adds a table, with a text above that says how it was measured.
    pub(crate) fn table(&mut self, title: &str, text: &str, head: &[&str], rows: &[Vec<String>]) {
        let line = "|--:".repeat(head.len() - 1);
        let _ = write!(
            self.sections,
            "\n## {title}\n\n{}\n\n| {} |\n|---{line}|\n",
            text.trim(),
            head.join(" | ")
        );
        for row in rows {
            let _ = writeln!(self.sections, "| {} |", row.join(" | "));
        }
    }

    /// Notes a result for the ratios.
    pub(crate) fn fact(&mut self, name: &str, value: f64) {
        self.facts.insert(name.to_owned(), value);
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

    pub(crate) fn document(&self) -> String {
        let mut text = format!("{HEAD}\n{}.\n\n## Ratios\n\n", machine());
        text += "Times are in milliseconds, memory is in MiB, and operations are per second.\n\n";
        text += "| | ours | theirs | ratio | goal |\n|---|--:|--:|--:|--:|\n";
        for (what, ours, theirs, most) in RATIOS {
            let (Some(ours), Some(theirs)) = (self.facts.get(ours), self.facts.get(theirs)) else {
                let _ = writeln!(text, "| {what} | | | not measured | |");
                continue;
            };
            let ratio = ours / theirs;
            let goal = match ratio <= most {
                _ if most.is_infinite() => String::new(),
                true => format!("at most {most}: met"),
                false => format!("at most {most}: **missed**"),
            };
            let (ours, theirs) = (number(*ours), number(*theirs));
            let _ = writeln!(text, "| {what} | {ours} | {theirs} | **{ratio:.3}** | {goal} |");
        }
        if !self.missing.is_empty() {
            let _ = write!(
                text,
                "\nNot measured on this machine:\n\n- {}\n",
                self.missing.join("\n- ")
            );
        }
        text + &self.sections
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

/// `median (least-most)`, in milliseconds.
pub(crate) fn spread(times: &[Duration]) -> String {
    let ms = |time: &Duration| number(time.as_secs_f64() * 1e3);
    match times {
        [] => String::new(),
        [one] => ms(one),
        _ => {
            let (least, most) = (times.iter().min().map(ms), times.iter().max().map(ms));
            format!(
                "{} ({}-{})",
                number(median(times)),
                least.unwrap_or_default(),
                most.unwrap_or_default()
            )
        }
    }
}

/// The day, and the machine without what identifies it.
fn machine() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpus = read("/proc/cpuinfo");
    let model = cpus
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
    let kernel = read("/proc/sys/kernel/osrelease");
    let load = read("/proc/loadavg");
    format!(
        "Measured on {}, with {} processors ({}), Linux {}, load average {} when the run ended",
        run("date", &["-u", "+%Y-%m-%d"]).unwrap_or_default(),
        std::thread::available_parallelism().map_or(1, usize::from),
        model.unwrap_or("unknown"),
        kernel.split('-').next().unwrap_or_default().trim(),
        load.split(' ').next().unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_met_missed_or_not_measured() {
        let mut report = Report::default();
        report.fact("ostrakon, agent", 100.0);
        report.fact("etcd", 1000.0);
        report.fact("etcd, tight", 99.0);
        let text = report.document();
        for words in [
            "**0.100** | at most 0.1: met",
            "**1.010** | at most 1: **missed**",
            "not measured",
        ] {
            assert!(text.contains(words), "{words} in {text}");
        }
        let times = [3, 1, 2].map(Duration::from_millis);
        assert_eq!(spread(&times), "2.00 (1.00-3.00)");
    }
}
