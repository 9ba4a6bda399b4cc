//! The format of a *note* file that lists mounted devices: `mounted MAJOR:MINOR ...`. If a node is
//! killed, the next one on this host checks that these devices are free. Every release reads it, so it
//! must not change.

use std::collections::BTreeSet;

use crate::devices::{self, Device};

const FIRST_WORD: &str = "mounted";

pub(crate) fn text(devices: &BTreeSet<Device>) -> String {
    let numbers = devices.iter().map(|(major, minor)| format!(" {major}:{minor}"));
    format!("{FIRST_WORD}{}", numbers.into_iter().collect::<String>())
}

/// The devices of several notes, each in a line.
pub(super) fn parse(notes: &str) -> BTreeSet<Device> {
    let lists = notes.lines().filter_map(|line| line.strip_prefix(FIRST_WORD));
    lists
        .flat_map(str::split_whitespace)
        .filter_map(devices::number)
        .collect()
}
