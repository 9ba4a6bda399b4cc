//! Commands, flags, exit codes and the keys of service files.

use std::collections::BTreeSet;

use clap::Command;
use ostrakon_cli::Exit;
use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::promises;
use ostrakon_released::Trial;

use super::Facts;

/// etcd's own options, which the manual shows only by a pattern or as a group.
const SUMMARIZED_OPTIONS: &str = "--election-timeout --heartbeat-interval --snapshot-count \
    --initial-advertise-peer-urls --initial-cluster --initial-cluster-state --initial-cluster-token \
    --peer-cert-file --peer-client-cert-auth --peer-key-file --peer-trusted-ca-file";

pub(super) fn collect(facts: &mut Facts) {
    let mut root = ostrakon_cli::command();
    root.build();
    add_command(facts, "ostrakon", &root);
    for exit in [
        Exit::Done,
        Exit::Failed,
        Exit::Usage,
        Exit::Refused,
        Exit::NoVolume,
        Exit::NotClean,
        Exit::Down,
        Exit::No,
        Exit::NoServer,
        Exit::LockLost,
        Exit::Salvaged,
    ] {
        facts.add(format!("exit {exit:?} = {}", exit as u8));
    }
    add_keys(facts, &root);
    add_options_of_etcd(facts);
}

/// The `--help` of every command that is not hidden.
pub(super) fn help() -> String {
    fn of(command: &mut Command) -> String {
        let own = command.render_long_help().to_string();
        let shown = command.get_subcommands_mut().filter(|inner| !inner.is_hide_set());
        shown.fold(own, |text, inner| text + &of(inner))
    }

    of(&mut ostrakon_cli::command()) + SUMMARIZED_OPTIONS
}

/// `ostrakon etcd` reads etcd's options before clap does. So only the program knows what it takes.
fn add_options_of_etcd(facts: &mut Facts) {
    let trial = Trial::new(binary_under_test()).unwrap();
    let is_taken = |option: &str| {
        let printed = trial
            .command(&format!("etcd IMAGE {option}"))
            .output()
            .unwrap()
            .stderr;
        let printed = String::from_utf8(printed).unwrap();
        !printed.contains("unexpected argument") && !printed.contains("invalid value")
    };
    assert!(!is_taken("--unheard-of=1") && !is_taken("--client-cert-auth=maybe"));
    for fact in promises::promised(&["command"]).unwrap() {
        if let Some(option) = fact.strip_prefix("command ostrakon etcd ")
            && !facts.holds(&fact)
            && is_taken(&option.replace(" VALUE", "=1").replace(' ', "="))
        {
            facts.add(fact);
        }
    }
}

fn add_command(facts: &mut Facts, path: &str, command: &Command) {
    facts.add(format!("command {path}"));
    for argument in command.get_arguments() {
        let longs = argument
            .get_long()
            .into_iter()
            .chain(argument.get_all_aliases().unwrap_or_default());
        let names = longs
            .map(|long| format!("--{long}"))
            .chain(argument.get_short().map(|short| format!("-{short}")))
            .chain(argument.get_index().map(|index| format!("#{index}")));
        let takes_value = argument.get_action().takes_values();
        let is_value_optional = argument
            .get_num_args()
            .is_some_and(|range| range.min_values() == 0);
        for name in names {
            if is_value_optional {
                facts.add(format!("command {path} {name}"));
            }
            facts.add(format!(
                "command {path} {name}{}",
                if takes_value { " VALUE" } else { "" }
            ));
            for choice in argument.get_possible_values() {
                facts.add(format!("command {path} {name} {}", choice.get_name()));
            }
        }
    }
    for inner in command
        .get_subcommands()
        .filter(|inner| inner.get_name() != "help")
    {
        add_command(facts, &format!("{path} {}", inner.get_name()), inner);
    }
}

/// The refusal of an unknown key lists those of a table. A top-level key is named after an option.
fn add_keys(facts: &mut Facts, root: &Command) {
    let trial = Trial::new(binary_under_test()).unwrap();
    // The last key is always refused, so no daemon starts.
    let refusal = |text: &str| {
        trial
            .write("a.toml", format!("{text}\nunheard-of = 1\n"))
            .unwrap();
        String::from_utf8(trial.command("run a.toml").output().unwrap().stderr).unwrap()
    };
    for table in ["[program]", "[check]", "[[filesystem]]", "[[address]]"] {
        let message = refusal(table);
        let (_, keys) = message.split_once("expected one of: ").expect(&message);
        facts.add(format!("key {table}"));
        for key in keys.trim().split(", ") {
            facts.add(format!("key {table}{key}"));
        }
    }
    assert!(refusal("fense = 1").contains("unknown key \"fense\""));
    let daemons = ["run", "etcd"].map(|name| root.find_subcommand(name).unwrap());
    let options = daemons.iter().flat_map(|daemon| daemon.get_arguments());
    let keys: BTreeSet<_> = options
        .filter_map(|option| Some(option.get_long()?.trim_end_matches("-ms")))
        .chain(["device"])
        .collect();
    for key in keys {
        let message = refusal(&format!("{key} = 1"));
        if !message.contains(&format!("unknown key {key:?}")) && !message.contains(&format!("[{key}]")) {
            facts.add(format!("key {key}"));
        }
    }
}
