//! Makes clap's errors safe to print. They repeat the rejected argument, which may contain a secret or a
//! terminal's escape sequence. Also puts them on one line, for a configuration file or a variable.

use std::error::Error;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_sys::problem::{Culprit, Problem};

/// Options whose whole value may be a secret, or a piece of one.
const SECRET_OPTIONS: [&str; 3] = ["--environment", "--fence-param", "--ocf-parameter"];

const HOW_TO_STOP: &str = "to stop a node, stop its unit with `systemctl stop`, or send it SIGTERM";

/// The options that belong in a host's own file.
const HOST_OPTIONS: [&str; 2] = ["--server-addr", "--seat"];

pub(super) fn sanitize(mut error: clap::Error) -> clap::Error {
    let argument = text(&error, ContextKind::InvalidArg).unwrap_or_default();
    let option = option_of(&argument);

    if let Some(value) = text(&error, ContextKind::InvalidValue) {
        let shown = if SECRET_OPTIONS.contains(&option) {
            "...".to_owned()
        } else if option == "--fence" {
            // Only the program is certain to be no secret.
            omit_after(&value, |letter| ",=".contains(letter) || letter.is_whitespace())
        } else {
            value
        };
        error.insert(ContextKind::InvalidValue, ContextValue::String(printable(shown)));
    }

    if error.kind() == ErrorKind::UnknownArgument {
        let shown = printable(omit_after(&argument, |letter| letter == '='));
        if shown != argument {
            // The tip would repeat the argument.
            error.remove(ContextKind::Suggested);
            error.insert(ContextKind::InvalidArg, ContextValue::String(shown));
        }
    }

    if let Some(name) = text(&error, ContextKind::InvalidSubcommand) {
        if ["umount", "unmount"].contains(&&*name) {
            // The most similar command does the opposite.
            error.remove(ContextKind::SuggestedSubcommand);
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(vec![HOW_TO_STOP.into()]),
            );
        }

        let shown = printable(&name);
        if shown != name {
            error.remove(ContextKind::Suggested);
            error.insert(ContextKind::InvalidSubcommand, ContextValue::String(shown));
        }
    }

    error
}

/// The error on one line, without the usage text, and with the option that causes it.
pub(super) fn problem(error: &clap::Error) -> Problem {
    let arguments = list(error, ContextKind::InvalidArg);
    let argument = arguments.join(" ");
    let others = list(error, ContextKind::PriorArg);

    let text = match error.kind() {
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            invalid_value(error, &format!(" for '{argument}'"))
        }
        ErrorKind::MissingRequiredArgument => {
            format!("the following required arguments were not provided: {argument}")
        }
        ErrorKind::UnknownArgument => format!("unexpected argument '{argument}' found"),
        // clap reports a repeated option as a conflict with itself.
        ErrorKind::ArgumentConflict if others == arguments => {
            format!("the argument '{argument}' cannot be used multiple times")
        }
        ErrorKind::ArgumentConflict if !others.is_empty() => format!(
            "the argument '{argument}' cannot be used with '{}'",
            others.join("' or '")
        ),
        ErrorKind::TooManyValues => format!(
            "unexpected value '{}' for '{argument}' found; no more were expected",
            text(error, ContextKind::InvalidValue).unwrap_or_default()
        ),
        kind => {
            let cause = kind.as_str().unwrap_or("the arguments are invalid");
            if arguments.is_empty() {
                cause.to_owned()
            } else {
                format!("{cause}: {argument}")
            }
        }
    };

    let mut options = arguments.iter().map(|argument| option_of(argument));
    let culprit = if error.kind() == ErrorKind::MissingRequiredArgument {
        options
            .any(|option| HOST_OPTIONS.contains(&option))
            .then_some(Culprit::MissingHostKey)
    } else {
        options.next().map(Culprit::option)
    };
    Problem {
        culprit,
        ..text.into()
    }
}

/// Why a value was rejected. `place` follows the value, and may be empty.
pub(super) fn invalid_value(error: &clap::Error, place: &str) -> String {
    let value = text(error, ContextKind::InvalidValue).unwrap_or_default();
    let mut message = match error.source() {
        Some(cause) => format!("invalid value '{value}'{place}: {cause}"),
        None if error.kind() == ErrorKind::InvalidUtf8 => format!("invalid value{place}: expected UTF-8"),
        None if value.is_empty() => format!("a value is required{place} but none was supplied"),
        None => format!("invalid value '{value}'{place}"),
    };

    let valid = list(error, ContextKind::ValidValue);
    if !valid.is_empty() {
        message += &format!(" [possible values: {}]", valid.join(", "));
    }
    message
}

/// clap names an argument together with its value, as in `--seat <N>` or `--json[=<BOOL>]`.
fn option_of(argument: &str) -> &str {
    argument.split([' ', '=', '[']).next().unwrap_or_default()
}

fn list(error: &clap::Error, kind: ContextKind) -> Vec<String> {
    match error.get(kind) {
        Some(ContextValue::Strings(all)) => all.clone(),
        _ => text(error, kind).into_iter().collect(),
    }
}

fn text(error: &clap::Error, kind: ContextKind) -> Option<String> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text.clone()),
        _ => None,
    }
}

fn omit_after(text: &str, is_separator: fn(char) -> bool) -> String {
    match text.split_inclusive(is_separator).next() {
        Some(start) if start.len() < text.len() => format!("{start}..."),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Arg, ArgAction, Command, value_parser};

    use super::*;

    #[test]
    fn error_fits_on_one_line_and_names_its_option() {
        let command = Command::new("test").args([
            Arg::new("N").long("count").value_parser(value_parser!(u8)),
            Arg::new("MODE").long("mode").value_parser(["a", "b"]),
            Arg::new("ADDR").long("server-addr").conflicts_with("quiet"),
            Arg::new("FILE").long("copy").requires("ADDR"),
            Arg::new("quiet").long("quiet").action(ArgAction::SetTrue),
        ]);

        for (line, culprit) in [
            ("--count=x", Culprit::option("count")),
            ("--count", Culprit::option("count")),
            ("--count=1 --count=2", Culprit::option("count")),
            ("--mode=c", Culprit::option("mode")),
            ("--quiet=1", Culprit::option("quiet")),
            ("--quiet --server-addr=a", Culprit::option("quiet")),
            ("--other", Culprit::option("other")),
            ("--copy=a", Culprit::MissingHostKey),
        ] {
            let words = ["test"].into_iter().chain(line.split(' '));
            let error = command.clone().try_get_matches_from(words).unwrap_err();
            let of_clap = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");

            let problem = problem(&error);
            assert!(
                of_clap.starts_with(&format!("error: {problem} ")),
                "{of_clap}\n{problem}"
            );
            assert_eq!(problem.culprit, Some(culprit), "{line}");
        }
    }
}
