//! `cargo xtask test`: runs every test of the workspace, then lists skipped tests and why.

use std::io::{BufRead, BufReader};
use std::path::Path;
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
    suites: u32,
    passed: u32,
    failed: u32,
    ignored: u32,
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
    print_skipped(&reasons)?;
    println!(
        "In all {} suites: {} passed; {} failed; {} ignored",
        totals.suites, totals.passed, totals.failed, totals.ignored
    );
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
            let number: u32 = number.parse().unwrap_or(0);
            match what {
                "passed" => self.passed += number,
                "failed" => self.failed += number,
                "ignored" => self.ignored += number,
                _ => {}
            }
        }
    }
}

fn print_skipped(reasons: &Path) -> Result<()> {
    let text = std::fs::read_to_string(reasons).during(format!("reading {}", reasons.display()))?;
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    println!(
        "\nSkipped on this machine: {}",
        if lines.is_empty() { "nothing" } else { "" }
    );
    for line in lines {
        println!("  {line}");
    }
    Ok(())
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
}
