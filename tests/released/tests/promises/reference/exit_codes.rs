//! Generates docs/exit-codes.md from the lists at the end of each `--help`.

use clap::Command;
use ostrakon_linux::cli;

use super::markdown;

const INTRODUCTION: &str = "\
# Exit codes

Each command ends its `--help` with its own list. The codes are [kept between releases](upgrading.md#what-a-release-promises),
so a script should match them instead of the text of a message.
";

const COMMON_NOTES: &str = "\
[Reading `status` and `check`](status.md) explains the codes of those two commands.
With `on-exit = \"leave\"`, `ostrakon run` passes on the exit code of a program that has ended by itself.
The [systemd units](install.md#the-units) restart a daemon after any failure except code 2.
";

pub(super) fn page() -> String {
    let root = cli::command();
    let common = list_of(&root);
    let mut page = format!(
        "{INTRODUCTION}\n## Most commands\n\n{}\n{COMMON_NOTES}",
        table(&common)
    );

    for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
        let list = list_of(command);
        if list != common {
            page += &format!("\n## `ostrakon {}`\n\n{}", command.get_name(), table(&list));
        }
    }
    page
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

fn table(list: &str) -> String {
    let (remark, lines) = list.split_once('\n').unwrap();

    // A line without a code continues the previous one.
    let mut rows: Vec<(u8, String)> = Vec::new();
    for line in lines.lines() {
        let (first_word, rest) = line.trim().split_once(' ').unwrap_or((line, ""));
        match first_word.parse() {
            Ok(code) => rows.push((code, rest.to_owned())),
            Err(_) => rows.last_mut().unwrap().1.push_str(line),
        }
    }

    let mut table = String::new();
    if !remark.is_empty() {
        table += &format!("The exit code is {}\n\n", markdown(remark));
    }
    table += "| code | meaning |\n|--:|---|\n";
    for (code, meaning) in rows {
        table += &format!("| {code} | {} |\n", markdown(&meaning));
    }
    table
}
