//! Interrupts each command that writes a volume, by crashes and by errors, and repeats it as its help says.
//! The devices must then be as after a single run.
//!
//! `table` lists the commands, `setup` prepares their devices, `trial` interrupts one of them, and `facts`
//! describes the result.
//! `OSTRAKON_SEED` chooses other samples, and `OSTRAKON_SCALE=all` tries every fault at every step.

mod facts;
mod setup;
mod table;
mod trial;

use std::collections::BTreeSet;
use std::process::Command;

use tempfile::TempDir;

use table::{EXCEPTIONS, ROWS, Row};

/// Tells a child process which row to run.
const ROW_VARIABLE: &str = "OSTRAKON_INTERRUPTED_ROW";

/// The commands often sleep before they reread a corrupt block, so several rows run at once.
const ROWS_AT_ONCE: usize = 8;

/// Each command without subcommands, such as `kv lease grant`, with its long help.
fn commands(parents: &str, command: &clap::Command) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for inner in command.get_subcommands() {
        let name = format!("{parents}{}", inner.get_name());
        if inner.has_subcommands() {
            found.extend(commands(&format!("{name} "), inner));
        } else {
            found.push((
                name,
                inner
                    .get_long_about()
                    .map(ToString::to_string)
                    .unwrap_or_default(),
            ));
        }
    }
    found
}

#[test]
fn each_command_is_in_the_table_or_has_a_reason_not_to_be() {
    let all: BTreeSet<String> = commands("", &super::command())
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    let tested: BTreeSet<&str> = ROWS.iter().filter(|row| !row.is_slow).map(Row::command).collect();
    let mut listed: BTreeSet<String> = tested.into_iter().map(String::from).collect();
    for (reason, names) in EXCEPTIONS {
        for &name in *names {
            assert!(listed.insert(name.to_owned()), "{name} is listed twice: {reason}");
        }
    }

    let differences: Vec<_> = all.symmetric_difference(&listed).collect();
    assert!(
        differences.is_empty(),
        "add these to the table or its exceptions, or remove them: {differences:?}"
    );
}

#[test]
fn help_says_how_to_repeat_an_interrupted_command() {
    let commands = commands("", &super::command());
    let is_explained = |row: &Row| {
        let (_, help) = commands.iter().find(|(name, _)| name == row.command()).unwrap();
        let advice = help.split_once("If the command is interrupted, run it again");
        advice.is_some_and(|(_, advice)| advice.starts_with(" with --force") == row.needs_force)
    };

    let silent: Vec<_> = ROWS
        .iter()
        .filter(|row| !is_explained(row))
        .map(Row::command)
        .collect();
    assert!(silent.is_empty(), "{silent:?}");
}

/// Runs a row in a child process, which has its own output, and its own working, runtime and state directory.
/// Returns what has failed.
fn run_in_child(test: &str, index: usize) -> Option<String> {
    // In memory, because the commands make thousands of durable writes.
    let directory = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
    // The test harness names a test without its crate, which `module_path!` includes.
    let (_, test) = test.split_once("::").unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args([test, "--exact", "--include-ignored", "--nocapture"])
        .current_dir(&directory)
        .env(ROW_VARIABLE, index.to_string())
        .env("OSTRAKON_RUNTIME_DIR", directory.path())
        .env("OSTRAKON_STATE_DIR", directory.path())
        .env("RUST_BACKTRACE", "0")
        .output()
        .unwrap();

    let line = ROWS[index].line;
    let log = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = log.lines().collect();
    if output.status.success() && lines.last().is_some_and(|last| last.starts_with(trial::PASSED)) {
        println!("{line}: {}", lines[lines.len() - 1]);
        return None;
    }
    Some(format!(
        "{line}:\n{}",
        lines[lines.len().saturating_sub(12)..].join("\n")
    ))
}

/// `test` is the caller's path, and `samples` the number of steps that are drawn from a long command.
fn run_table(test: &str, samples: u64, is_selected: fn(&Row) -> bool) {
    // The child process runs this same test, and the variable makes it execute only one row.
    if let Ok(index) = std::env::var(ROW_VARIABLE) {
        return trial::run(&ROWS[index.parse::<usize>().unwrap()], samples);
    }

    let selected: Vec<usize> = (0..ROWS.len())
        .filter(|&index| is_selected(&ROWS[index]))
        .collect();
    let failures: Vec<String> = std::thread::scope(|scope| {
        let run_share = |first: usize| -> Vec<String> {
            let share = selected.iter().skip(first).step_by(ROWS_AT_ONCE);
            share.filter_map(|&index| run_in_child(test, index)).collect()
        };
        let workers: Vec<_> = (0..ROWS_AT_ONCE)
            .map(|first| scope.spawn(move || run_share(first)))
            .collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn each_writing_command_completes_after_an_interruption() {
    let test = concat!(
        module_path!(),
        "::each_writing_command_completes_after_an_interruption"
    );
    run_table(test, 3, |row| !row.is_slow);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn more_steps_and_older_formats_survive_an_interruption() {
        let test = concat!(
            module_path!(),
            "::more_steps_and_older_formats_survive_an_interruption"
        );
        run_table(test, 12, |_| true);
    }
}
