//! Turns a fence agent's error output into one line for the log and for `status`.

use ostrakon_linux_shim::untrusted::{printable, shorten};
use ostrakon_sys::child::Output;

use crate::secrets::Secrets;

/// How much of the end of the output is shown.
const LINES_MAX: usize = 16;
const CHARS_MAX: usize = 1024;

/// ClusterLabs agents warn about every parameter that ostrakon adds, and about their own Python modules. They
/// follow many errors with a usage hint.
const NOISE: [&str; 3] = [
    "DeprecationWarning",
    "unknown option 'ostrakon_",
    "Please use '-h' for usage",
];

/// The length of the time that begins their lines, as in `2024-01-31 23:59:59,999 `.
const TIMESTAMP_BYTES: usize = 24;

const WITHHELD: &str =
    "withheld, because it may have a password from a script or file. Run the agent by hand";

/// The message of an agent that has read `input`. It is shortened last, because redaction would miss half a
/// password.
pub(super) fn of(output: &Output, input: &str, secrets: &Secrets) -> String {
    if secrets.may_miss(input) {
        return WITHHELD.to_owned();
    }

    let mut lines: Vec<_> = output
        .last_lines()
        .filter(|line| !NOISE.iter().any(|noise| line.contains(noise)))
        .take(LINES_MAX)
        .map(|line| redact_values(without_timestamp(&secrets.redact(&line)), input))
        .collect();
    lines.reverse();
    shorten(&lines.join(" / "), CHARS_MAX)
}

pub(super) fn reports_timeout(output: &Output) -> bool {
    let mut lines = output.last_lines();
    lines.any(|line| line.contains("timed out"))
}

fn without_timestamp(line: &str) -> &str {
    let is_time = |start: &str| start.bytes().all(|byte| b"0123456789-:, ".contains(&byte));
    match line.split_at_checked(TIMESTAMP_BYTES) {
        Some((start, rest)) if is_time(start) => rest,
        _ => line,
    }
}

/// Agents echo unknown parameters, which may include another agent's password.
fn redact_values(line: &str, input: &str) -> String {
    let mut line = line.to_owned();
    for pair in input.lines() {
        if let Some((key, _)) = pair.split_once('=') {
            line = line.replace(&printable(pair), &format!("{key}=..."));
        }
    }
    line
}
