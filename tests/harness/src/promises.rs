//! What the previous release promised to programs, and which of those promises were broken on purpose.
//!
//! A *fact* is one line that begins with its kind, such as `command ostrakon status --json`.
//! `tests/released/interface.txt` lists the facts of the previous release, and `breaks.txt` beside it those
//! that no longer hold.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::cargo::workspace;
use crate::failure::{During, Failure, Result, ensure};
use crate::processes::output;

const INTERFACE: &str = "tests/released/interface.txt";
const BREAKS: &str = "tests/released/breaks.txt";
const CHANGELOG: &str = "CHANGELOG.md";

/// Separates a broken fact from the words of its step in the changelog.
const STEP_MARK: &str = " => ";

/// The promised facts of these kinds.
pub fn promised(kinds: &[&str]) -> Result<Vec<String>> {
    let list = read(INTERFACE)?;
    let facts: Vec<String> = list
        .lines()
        .filter(|fact| is_of(kinds, fact))
        .map(str::to_owned)
        .collect();

    ensure(!facts.is_empty(), || {
        format!("{INTERFACE} has no fact of {kinds:?}")
    })?;
    Ok(facts)
}

/// Whether a release is being made, so that the tests must [`record`] their facts.
pub fn is_recording() -> bool {
    std::env::var_os("OSTRAKON_RECORD").is_some()
}

/// Replaces the promised facts of these kinds by those of `facts` that the manual or `help` shows.
pub fn record(kinds: &[&str], facts: impl IntoIterator<Item = String>, help: &str) -> Result<()> {
    let mut git = Command::new("git");
    git.current_dir(workspace())
        .args(["grep", "-h", "", "--", "README.md", "docs"]);
    let documentation = output(&mut git)? + help;
    let known: BTreeSet<&str> = words(&documentation).collect();

    let list = read(INTERFACE)?;
    let others = list.lines().filter(|fact| !is_of(kinds, fact));
    let shown = facts.into_iter().filter(|fact| is_shown(fact, &known));
    let sorted: BTreeSet<String> = others.map(str::to_owned).chain(shown).collect();

    let text: String = sorted.into_iter().map(|fact| fact + "\n").collect();
    fs::write(path(INTERFACE), text).during(format!("writing {INTERFACE}"))
}

/// A fact counts as shown if the documentation has each of its words. The C header documents itself,
/// `--help` lists all exit codes, and it shows the variables by their common prefix.
fn is_shown(fact: &str, known: &BTreeSet<&str>) -> bool {
    const TYPES: [&str; 6] = ["bool", "number", "string", "counter", "gauge", "VALUE"];

    let mut names = words(fact).skip(1).filter(|word| !TYPES.contains(word));
    is_of(&["c", "exit", "variable"], fact) || names.all(|name| known.contains(name))
}

/// An option and its key in a configuration file are the same word.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_' && letter != '-')
        .map(|word| word.trim_start_matches('-').trim_end_matches("-ms"))
        .filter(|word| !word.is_empty())
}

/// Fails unless the `lost` facts are exactly the listed breaks of these kinds, each with its step in the changelog.
pub fn judge(kinds: &[&str], lost: &BTreeSet<String>) -> Result<()> {
    let complaints = complaints(kinds, lost, &read(BREAKS)?, &read(CHANGELOG)?);
    if complaints.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(complaints.join("\n")))
    }
}

fn complaints(kinds: &[&str], lost: &BTreeSet<String>, breaks: &str, changelog: &str) -> Vec<String> {
    let next_release = changelog.split("\n## ").nth(1).unwrap_or_default();
    let mut unexplained = lost.clone();
    let mut complaints = Vec::new();

    for line in breaks.lines().filter(|line| is_of(kinds, line)) {
        let (fact, step) = line.split_once(STEP_MARK).unwrap_or((line, ""));
        if !unexplained.remove(fact) {
            complaints.push(format!(
                "{BREAKS} lists `{fact}`, which is not broken. Delete that line"
            ));
        }
        if step.is_empty() || !next_release.contains(step) {
            complaints.push(format!(
                "{BREAKS} must follow `{fact}` with `{STEP_MARK}` and words from the first section of {CHANGELOG}"
            ));
        }
    }

    for fact in unexplained {
        complaints.push(format!(
            "promised, but gone or changed: {fact}\n  If users gain from that, add it to {BREAKS}"
        ));
    }
    complaints
}

fn is_of(kinds: &[&str], fact: &str) -> bool {
    fact.split_once(' ')
        .is_some_and(|(kind, _)| kinds.contains(&kind))
}

fn path(name: &str) -> PathBuf {
    workspace().join(name)
}

fn read(name: &str) -> Result<String> {
    fs::read_to_string(path(name)).during(format!("reading {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "# Changelog\n\n## 2.0\n\nUse `b` instead.\n\n## 1.0\n\nAn old step.\n";

    fn count(lost: &[&str], breaks: &str) -> usize {
        let lost = lost.iter().map(|fact| fact.to_string()).collect();
        complaints(&["key"], &lost, breaks, LOG).len()
    }

    #[test]
    fn only_documented_names_are_promised() {
        let known = words("Run `ostrakon run --silence-ms 500`.").collect();
        assert!(is_shown("command ostrakon run --silence-ms VALUE", &known));
        assert!(is_shown("key silence", &known));
        assert!(!is_shown("command ostrakon run --io-delay-ms VALUE", &known));
    }

    #[test]
    fn a_break_needs_its_line_and_its_step() {
        assert_eq!(count(&["key a"], "# A comment\nkey a => Use `b` instead\n"), 0);
        assert_eq!(count(&["key a"], ""), 1);
        assert_eq!(count(&["key a"], "key a\n"), 1);
        assert_eq!(count(&["key a"], "key a => An old step\n"), 1);
    }

    #[test]
    fn a_line_without_a_break_is_refused_by_the_check_of_its_kind() {
        assert_eq!(count(&[], "key a => Use `b` instead\n"), 1);
        assert_eq!(count(&[], "event a => Use `b` instead\n"), 0);
    }
}
