//! Makes clap's errors safe to print. They repeat the rejected argument, which may contain a secret or a
//! terminal's escape sequence.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::untrusted::printable;

/// Options whose whole value may be a secret, or a piece of one.
const SECRET_OPTIONS: [&str; 3] = ["--environment", "--fence-param", "--ocf-parameter"];

const HOW_TO_STOP: &str = "to stop a node, stop its unit with `systemctl stop`, or send it SIGTERM";

pub(super) fn sanitize(mut error: clap::Error) -> clap::Error {
    let argument = text(&error, ContextKind::InvalidArg).unwrap_or_default();
    let option = argument.split(' ').next().unwrap_or_default();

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
