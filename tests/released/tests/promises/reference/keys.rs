//! Generates docs/configuration-keys.md from the parser's keys, and the short help of the option that each sets.

use clap::{Arg, ArgAction, Command};
use ostrakon_cli::ConfigKey;

use super::markdown;

const INTRODUCTION: &str = "\
# Configuration keys

These are all keys of `NAME.toml` and `NAME.host.toml`. [Configuration](configuration.md) explains the files.
For the details of a key, look up its option in `man ostrakon-mount`, `ostrakon-run` or `ostrakon-etcd`.

The descriptions name keys as options: `--server-addr` is the key `server-addr`, and `--lease-ms` is `lease`.
They give times in milliseconds, but a duration in a file needs a unit, as in `\"4s\"`.
";

/// Each section's table, which at the top level is the first daemon that takes the key, its title and its first words.
const SECTIONS: [(&str, &str, &str); 7] = [
    (
        "mount",
        "Keys of every daemon",
        "`mount`, `run` and `etcd` take these at the top level, before any table.",
    ),
    (
        "run",
        "Keys of a service",
        "Only `run` takes these top-level keys, and the four tables that follow.",
    ),
    (
        "[program]",
        "`[program]`",
        "What the [service](services.md) runs: one of `exec`, `ocf` and `unit`. PROGRAM stands for `exec`.",
    ),
    (
        "[check]",
        "`[check]`",
        "The service's health check. Its `exec` may also be a list of arguments.",
    ),
    (
        "[[filesystem]]",
        "`[[filesystem]]`",
        "One table for each filesystem of the service, in the order of mounting. Option: `--filesystem`.",
    ),
    (
        "[[address]]",
        "`[[address]]`",
        "One table for each floating IP of the service. Option: `--address`.",
    ),
    (
        "etcd",
        "Keys of the etcd gateway",
        "Only `etcd` takes these top-level keys. It also recognizes [etcd's other options](etcd-compatibility.md#options).",
    ),
];

/// The keys that are not a whole option, and so have no help: table, key, value and description.
const WITHOUT_HELP: [(&str, &str, &str, &str); 8] = [
    (
        "",
        "device",
        "`DEVICE`, required",
        "The block device or image file with the volume. In replicated mode, the witness.",
    ),
    (
        "[program]",
        "exec",
        "list, required without `ocf` or `unit`",
        "The program and its arguments. It must stay in the foreground.",
    ),
    (
        "[[filesystem]]",
        "device",
        "`DEVICE`, required",
        "The block device. It counts as a `disk`.",
    ),
    (
        "[[filesystem]]",
        "directory",
        "`DIR`, required",
        "The mount point.",
    ),
    ("[[filesystem]]", "type", "`TYPE`", "As for `mount -t`."),
    (
        "[[filesystem]]",
        "options",
        "text or list",
        "As for `mount -o`. `nofail` is ignored.",
    ),
    (
        "[[address]]",
        "ip",
        "`IP/PREFIX`, required",
        "The IPv4 or IPv6 address, with the length of its prefix.",
    ),
    ("[[address]]", "nic", "`NAME`, required", "The network interface."),
];

pub(super) fn page() -> String {
    let mut root = ostrakon_cli::command();
    root.build();
    let keys = ostrakon_cli::config_keys();

    let mut page = INTRODUCTION.to_owned();
    for (section, title, introduction) in SECTIONS {
        page += &format!("\n## {title}\n\n{introduction}\n\n| key | value | description |\n|---|---|---|\n");
        for key in keys.iter().filter(|key| section_of(&root, key) == section) {
            let (value, description) = describe(&root, key);
            page += &format!("| `{}` | {value} | {description} |\n", key.name);
        }
    }

    let rows = page.lines().filter(|line| line.starts_with("| `"));
    assert_eq!(rows.count(), keys.len(), "a table is missing from SECTIONS");
    page
}

/// The first daemon that has the key's option, with that option.
fn option_of<'a>(root: &'a Command, key: &ConfigKey) -> Option<(&'static str, &'a Arg)> {
    ["mount", "run", "etcd"].into_iter().find_map(|daemon| {
        let mut options = root.find_subcommand(daemon)?.get_arguments();
        let option = options.find(|option| option.get_long() == Some(&key.option))?;
        Some((daemon, option))
    })
}

fn section_of<'a>(root: &Command, key: &'a ConfigKey) -> &'a str {
    if key.table.is_empty() {
        option_of(root, key).map_or("mount", |(daemon, _)| daemon)
    } else {
        &key.table
    }
}

/// The key's value and its description.
fn describe(root: &Command, key: &ConfigKey) -> (String, String) {
    let own = WITHOUT_HELP
        .iter()
        .find(|row| row.0 == key.table && row.1 == key.name);
    if let Some(&(_, _, value, description)) = own {
        return (value.to_owned(), description.to_owned());
    }

    let option = option_of(root, key).map(|(_, option)| option);
    let help = option.and_then(Arg::get_help);
    let (Some(option), Some(help)) = (option, help) else {
        panic!("{key:?} needs a doc comment on its option, or a row in WITHOUT_HELP");
    };

    let mut help = help.to_string();
    let choices: Vec<String> = option
        .get_possible_values()
        .iter()
        .filter(|choice| choice.get_help().is_some())
        .map(|choice| format!("`{}`", choice.get_name()))
        .collect();
    if !choices.is_empty() && !option.is_hide_possible_values_set() {
        help += &format!(": {}", choices.join(", "));
    }

    let mut description = sentence(&help);
    if key.option.trim_end_matches("-ms") != key.name {
        description += &format!(" Option: `--{}`.", key.option);
    }
    (value(option), description)
}

/// clap drops the last period of a short help text, and puts a computed default in brackets.
fn sentence(help: &str) -> String {
    let help = help.trim_end_matches('.');
    match help
        .strip_suffix(']')
        .and_then(|help| help.split_once(" [default: "))
    {
        Some((text, default)) => markdown(&format!("{text}. Default: {default}.")),
        None => markdown(&format!("{help}.")),
    }
}

/// The type of the value, and its default.
fn value(option: &Arg) -> String {
    let name = option.get_value_names().map_or("", |names| names[0].as_str());
    let is_list = matches!(option.get_action(), ArgAction::Append);
    let kind = match name {
        _ if !option.get_action().takes_values() => "switch".to_owned(),
        "BOOL" => "switch".to_owned(),
        "MS" | "TIME" | "SECONDS" => "duration".to_owned(),
        "N" => "number".to_owned(),
        "NAME=VALUE" => "table".to_owned(),
        _ if is_list => "list".to_owned(),
        _ => format!("`{name}`"),
    };

    let Some(default) = option.get_default_values().first() else {
        return kind;
    };
    let default = default.to_string_lossy();
    match (name, default.parse::<f64>()) {
        ("MS", Ok(ms)) if ms % 1000.0 == 0.0 => format!("{kind}, default `{}s`", ms / 1000.0),
        ("MS", _) => format!("{kind}, default `{default}ms`"),
        ("SECONDS", _) => format!("{kind}, default `{default}s`"),
        // A configuration file has a default of its own, which the description states.
        _ if option.get_long() == Some("failure-limit") => kind,
        _ => format!("{kind}, default `{default}`"),
    }
}
