//! `cargo xtask test`: runs every test of the workspace, then lists skipped tests and why.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use ostrakon_harness::cargo::{cargo, target_folder};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::skipped;

pub(crate) const HELP: &str = "\
cargo xtask test [ARGUMENTS OF cargo test]

Runs `cargo test --workspace` with documentation tests. Goes on if one suite fails. Then prints how
many tests passed, and each test that could not run on this machine with the reason.
";

/// Sums over all suites.
#[derive(Default, Debug, PartialEq, Eq)]
struct Totals {
    suites: usize,
    passed: usize,
    failed: usize,
    ignored: usize,
}

/// Runs every test. The arguments go to `cargo test`.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let reasons = target_folder().join("skipped-tests.txt");
    std::fs::create_dir_all(target_folder()).during("making the target folder")?;
    std::fs::write(&reasons, "").during(format!("emptying {}", reasons.display()))?;
    let mut command = cargo("test --workspace --no-fail-fast");
    command.args(arguments).env(skipped::FILE_VARIABLE, &reasons);
    let mut totals = Totals::default();
    let outcome = follow(&mut command, |line| totals.add(line));
    let reasons = std::fs::read_to_string(&reasons).during(format!("reading {}", reasons.display()))?;
    println!("\n{}", totals.report(&reasons));
    outcome
}

/// Runs a command that must succeed. Prints each line of its stdout, and passes the line to `read`.
pub(crate) fn follow(command: &mut Command, mut read: impl FnMut(&str)) -> Result<()> {
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.during(format!("running {command:?}"))?;
    for line in BufReader::new(child.stdout.take().expect("a pipe")).lines() {
        let line = line.during("reading the output")?;
        println!("{line}");
        read(&line);
    }
    let status = child.wait().during("waiting for the command")?;
    ensure(status.success(), || format!("{command:?} ended with {status}"))
}

impl Totals {
    /// Adds the result line of a suite: `test result: ok. 3 passed; 0 failed; 1 ignored; …`.
    fn add(&mut self, line: &str) {
        let Some(result) = line.strip_prefix("test result: ") else {
            return;
        };
        let (_, counts) = result.split_once(". ").unwrap_or_default();
        self.suites += 1;
        for count in counts.split("; ") {
            let Some((number, what)) = count.split_once(' ') else {
                continue;
            };
            let number: usize = number.parse().unwrap_or(0);
            match what {
                "passed" => self.passed += number,
                "failed" => self.failed += number,
                "ignored" => self.ignored += number,
                _ => {}
            }
        }
    }

    /// The reasons for skipped tests, and the closing line. Cargo counts a skipped test as passed.
    fn report(&self, reasons: &str) -> String {
        let (skipped, reasons) = skipped::read(reasons);
        let list = String::from_iter(
            reasons
                .iter()
                .map(|reason| format!("Skipped on this machine: {reason}\n")),
        );
        let (passed, skipped) = (self.passed.saturating_sub(skipped), skipped + self.ignored);
        format!(
            "{list}In all {} suites:\n{passed} passed, {} failed, {skipped} skipped",
            self.suites, self.failed
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_are_added_up() {
        let mut totals = Totals::default();
        let lines = [
            "running 2 tests",
            "test result: ok. 2 passed; 0 failed; 1 ignored; 0 measured; 5 filtered out; finished in 0.00s",
            "test result: FAILED. 1 passed; 4 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s",
        ];
        lines.into_iter().for_each(|line| totals.add(line));
        let expected = Totals {
            suites: 2,
            passed: 3,
            failed: 4,
            ignored: 1,
        };
        assert_eq!(totals, expected);
    }

    #[test]
    fn a_skipped_test_counts_once_and_not_as_passed() {
        let mut totals = Totals::default();
        totals.add("test result: ok. 9 passed; 0 failed; 1 ignored");
        let report = totals.report("one\tno root\none\tno btrfs\ntwo\tno root\n");
        assert_eq!(report.lines().last(), Some("7 passed, 0 failed, 3 skipped"));
        assert_eq!(report.matches("no root").count(), 1);
    }
}
