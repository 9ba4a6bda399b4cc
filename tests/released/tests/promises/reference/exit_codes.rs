//! Generates the table of common exit codes in docs/status.md, from the list at the end of `ostrakon --help`.

use clap::Command;

use super::markdown;

pub(super) fn table() -> String {
    // A line without a code continues the previous one.
    let mut rows: Vec<(u8, String)> = Vec::new();
    for line in list_of(&ostrakon_cli::command()).lines().skip(1) {
        let (first_word, rest) = line.trim().split_once(' ').unwrap_or((line, ""));
        match first_word.parse() {
            Ok(code) => rows.push((code, rest.to_owned())),
            Err(_) => rows.last_mut().unwrap().1.push_str(line),
        }
    }

    let mut table = "| code | meaning |\n|--:|---|\n".to_owned();
    for (code, meaning) in rows {
        table += &format!("| {code} | {} |\n", markdown(&meaning));
    }
    table
}

/// The text after the words "Exit codes:".
fn list_of(command: &Command) -> String {
    let help = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let Some((_, list)) = help.split_once("Exit codes:") else {
        panic!("the help of {command} lists no exit codes");
    };
    list.to_owned()
}

#[test]
fn the_manual_names_each_command_with_its_own_codes() {
    let root = ostrakon_cli::command();
    let common = list_of(&root);

    let mut special: Vec<&str> = root
        .get_subcommands()
        .filter(|command| !command.is_hide_set() && list_of(command) != common)
        .map(Command::get_name)
        .collect();
    special.sort_unstable();
    assert_eq!(special, ["fence-kill", "kv", "lock"], "update docs/status.md");
}
