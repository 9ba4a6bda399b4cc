//! Runs cargo-semver-checks, and excuses the findings that it makes only against older releases.

use std::path::Path;

use ostrakon_harness::cargo::cargo;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::released::RELEASES;

const FOUND_BREAKS: i32 = 100;

/// A rule, and the start of its finding.
const EXCUSED: [(&str, &str); 4] = [
    // These two types had private fields, so no user could construct them.
    ("tuple_struct_to_plain_struct", "struct Trial in "),
    ("tuple_struct_to_plain_struct", "struct AlignedBuffer in "),
    (
        "constructible_struct_adds_field",
        "field AlignedBuffer.is_used in ",
    ),
    // Its number differs between releases, so only that of the newest can be kept.
    (
        "enum_no_repr_variant_discriminant_changed",
        "variant Part::Other ",
    ),
];

/// Compares rustdoc's descriptions of a library at `commit` and today.
pub(crate) fn check(commit: &str, old: &Path, new: &Path) -> Result<()> {
    // No version number allows a break.
    let mut command = cargo("semver-checks --color never --release-type minor --baseline-rustdoc");
    command.arg(old).arg("--current-rustdoc").arg(new);
    let output = command.output().during("running cargo-semver-checks")?;
    let report = String::from_utf8_lossy(&output.stdout);
    let is_excused =
        commit != RELEASES[0] && output.status.code() == Some(FOUND_BREAKS) && is_all_excused(&report);
    ensure(output.status.success() || is_excused, || {
        format!(
            "{command:?} exited with {}:\n{report}{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        )
    })
}

/// False for a report in which no failure can be found, because its format may have changed.
fn is_all_excused(report: &str) -> bool {
    let failures: Vec<&str> = report
        .split("--- ")
        .filter_map(|section| section.strip_prefix("failure "))
        .collect();
    !failures.is_empty() && failures.into_iter().all(is_failure_excused)
}

fn is_failure_excused(section: &str) -> bool {
    let Some((_, findings)) = section.split_once("Failed in:\n") else {
        return false;
    };
    findings.trim().lines().all(|finding| {
        EXCUSED
            .iter()
            .any(|(rule, start)| section.starts_with(rule) && finding.trim().starts_with(start))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_findings_are_excused() {
        let failure = |rule: &str, item: &str| {
            format!("--- failure {rule}: text ---\n\nFailed in:\n  struct {item} in a.rs:1\n\n")
        };
        let excused = failure("tuple_struct_to_plain_struct", "Trial");
        assert!(is_all_excused(&excused));
        for more in [
            failure("tuple_struct_to_plain_struct", "Term"),
            failure("struct_missing", "Trial"),
            "  struct Term in a.rs:1\n".to_owned(),
        ] {
            assert!(!is_all_excused(&format!("{excused}{more}")), "{more}");
        }
        assert!(!is_all_excused("error: no baseline"));
    }
}
