//! The sums over all suites.

use std::collections::BTreeSet;
use std::fmt;

use ostrakon_harness::skipped;

#[derive(Default, Debug, PartialEq, Eq)]
pub(crate) struct Totals {
    suites: usize,
    passed: usize,
    failed: usize,
    skipped: usize,
    /// Tests that did not run because they need `--all`.
    pub(super) left_out: usize,
    /// Why tests were skipped.
    pub(crate) reasons: BTreeSet<String>,
    failures: String,
}

impl Totals {
    /// Parses a line of suite output, looking for `test result: ok. 3 passed; 0 failed; 1 ignored; …`.
    pub(super) fn add(&mut self, line: &str) {
        if let Some(test) = line
            .strip_prefix("test ")
            .filter(|test| test.contains(" ... ignored"))
        {
            self.reasons.insert(test.replace(" ... ", ": "));
        }

        let Some(result) = line.strip_prefix("test result: ") else {
            return;
        };
        let (_, counts) = result.split_once(". ").unwrap_or_default();
        self.suites += 1;
        for (number, what) in counts.split("; ").filter_map(|count| count.split_once(' ')) {
            let number: usize = number.parse().unwrap_or(0);
            match what {
                "passed" => self.passed += number,
                "failed" => self.failed += number,
                "ignored" => self.skipped += number,
                _ => {}
            }
        }
    }

    /// Adds the skip reasons. Cargo counted these tests as passed.
    pub(super) fn add_skips(&mut self, file: &str) {
        let (count, reasons) = skipped::read(file);
        self.passed = self.passed.saturating_sub(count);
        self.skipped += count;
        self.reasons.extend(reasons.into_iter().map(str::to_owned));
    }

    /// Records a failed suite. A crash counts as one failure.
    pub(super) fn add_failures(&mut self, text: &str) {
        self.failed = self.failed.max(1);
        self.failures.push_str(text);
    }

    /// Adds the totals of one suite.
    pub(super) fn merge(&mut self, suite: Self) {
        self.suites += 1;
        self.passed += suite.passed;
        self.failed += suite.failed;
        self.skipped += suite.skipped;
        self.reasons.extend(suite.reasons);
        self.failures.push_str(&suite.failures);
    }

    pub(super) fn counts(&self) -> String {
        format!(
            "{} passed, {} failed, {} skipped",
            self.passed, self.failed, self.skipped
        )
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for reason in &self.reasons {
            writeln!(f, "Skipped on this machine: {reason}")?;
        }
        if self.left_out > 0 {
            writeln!(
                f,
                "Left out: {} tests that are slow, or need root or an idle machine. Add --all to run them.",
                self.left_out
            )?;
        }
        if !self.failures.is_empty() {
            writeln!(f, "{}", self.failures)?;
        }
        write!(f, "In all {} suites:\n{}", self.suites, self.counts())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_sum_across_suites() {
        let mut totals = Totals::default();
        let lines = [
            "running 2 tests",
            "test result: ok. 2 passed; 0 failed; 1 ignored; 0 measured; 5 filtered out; finished in 0.00s",
            "test result: FAILED. 1 passed; 4 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s",
        ];
        for line in lines {
            totals.add(line);
        }
        assert_eq!(
            totals.to_string(),
            "In all 2 suites:\n3 passed, 4 failed, 1 skipped"
        );
    }

    #[test]
    fn skipped_test_counts_once_and_not_as_passed() {
        let mut totals = Totals::default();
        totals.add("test long ... ignored, too slow");
        totals.add("test result: ok. 9 passed; 0 failed; 1 ignored");
        totals.add_skips("one\tno root\none\tno btrfs\ntwo\tno root\n");
        let report = totals.to_string();
        assert_eq!(report.lines().last(), Some("7 passed, 0 failed, 3 skipped"));
        assert_eq!(report.matches("no root").count(), 1);
        assert!(report.contains("long: ignored, too slow"), "{report}");
    }
}
