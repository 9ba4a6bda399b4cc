//! The failed tests in the output of a suite, each with the command that repeats it.

/// The most lines that are shown of one failure. The suite's log has all of them.
const LINES_MAX: usize = 30;

/// One paragraph for each failed test. `selector` has the arguments of `cargo test` for the suite.
pub(super) fn describe(suite: &str, selector: &str, output: &str) -> String {
    let command = format!("cargo xtask test {selector}");
    let names = failed_tests(output);
    if names.is_empty() {
        let lines: Vec<_> = output.lines().collect();
        let last = indented(&lines[lines.len().saturating_sub(LINES_MAX)..]);
        return format!("\nFAILED {suite} ended without a result\n{last}  repeat: {command}\n");
    }

    let paragraph = |name: &str| {
        let lines = output_of(name, output);
        let seed = lines.iter().find(|line| line.starts_with("OSTRAKON_SEED="));
        let seed = seed.map(|line| format!("{line} ")).unwrap_or_default();
        // rustdoc splits a filter at spaces, so a doctest is selected by its file.
        let filter = name
            .split_once(' ')
            .map_or_else(|| format!("--exact {name}"), |(file, _)| file.to_owned());

        let panic = lines.iter().position(|line| line.contains(" panicked at "));
        let shown = &lines[panic.unwrap_or(0)..];
        let shown = indented(&shown[..shown.len().min(LINES_MAX)]);
        format!("\nFAILED {suite}: {name}\n{shown}  repeat: {seed}{command} -- {filter}\n")
    };

    names.into_iter().map(paragraph).collect()
}

/// libtest lists them indented, below a line `failures:`.
fn failed_tests(output: &str) -> Vec<&str> {
    let lists = output.split("\nfailures:\n").skip(1);
    lists
        .flat_map(|list| list.lines().map_while(|line| line.strip_prefix("    ")))
        .collect()
}

fn output_of<'a>(name: &str, output: &'a str) -> Vec<&'a str> {
    let (_, rest) = output
        .split_once(&format!("---- {name} stdout ----\n"))
        .unwrap_or_default();
    let own = rest
        .lines()
        .take_while(|&line| line != "failures:" && !line.ends_with(" stdout ----"));
    own.filter(|line| !line.is_empty()).collect()
}

fn indented(lines: &[&str]) -> String {
    lines.iter().flat_map(|&line| ["    ", line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_test_failure_has_its_own_output_and_rerun_command() {
        let output = "test fine ... ok\n\nfailures:\n\n---- a::one stdout ----\nOSTRAKON_SEED=7\n\
            thread 'a::one' panicked at a.rs:1:\nboom\n\n---- b.rs - two (line 3) stdout ----\nError: late\n\n\
            failures:\n    a::one\n    b.rs - two (line 3)\n\ntest result: FAILED. 1 passed; 2 failed\n";
        let expected = [
            "",
            "FAILED suite: a::one",
            "    thread 'a::one' panicked at a.rs:1:",
            "    boom",
            "  repeat: OSTRAKON_SEED=7 cargo xtask test --lib -- --exact a::one",
            "",
            "FAILED suite: b.rs - two (line 3)",
            "    Error: late",
            "  repeat: cargo xtask test --lib -- b.rs",
        ];
        assert_eq!(
            describe("suite", "--lib", output).lines().collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn crashed_suite_shows_its_last_lines() {
        let text = describe(
            "suite",
            "--test plain",
            &("test fine ... ok\n".repeat(99) + "stack overflow"),
        );
        assert!(
            text.ends_with("stack overflow\n  repeat: cargo xtask test --test plain\n"),
            "{text}"
        );
        assert_eq!(text.lines().count(), LINES_MAX + 3);
    }
}
