//! The layout of `--help`: groups subcommands and options, and keeps only the first paragraph about each
//! option. The man pages come from the same definitions, and keep the full text.

use std::ffi::OsString;

use clap::{Arg, Command};

// The groups of options.
pub(super) const CLIENTS: &str = "Clients";
pub(super) const FENCING: &str = "Fencing";
pub(super) const TIMES: &str = "Timeouts";
pub(super) const HOOKS: &str = "Hooks";
pub(super) const OUTPUT: &str = "Output";
pub(super) const HEALTH: &str = "Health";
pub(super) const PLACEMENT: &str = "Placement";

/// The sections of `ostrakon --help`. clap can group options, but not subcommands.
const COMMAND_GROUPS: [(&str, &[&str]); 6] = [
    ("Setup", &["format", "mirror", "check"]),
    ("Daemon", &["mount", "run", "etcd"]),
    (
        "Cluster",
        &["status", "move", "standby", "maintenance", "cleanup", "drill"],
    ),
    ("Store", &["kv", "lock"]),
    (
        "Volume",
        &["grow", "upgrade", "seat", "rekey", "set-quorum-count", "state"],
    ),
    (
        "Recovery",
        &[
            "fence",
            "fence-kill",
            "dump",
            "clear-log",
            "trust-disk",
            "rescue-journal",
        ],
    ),
];

const MOUNT: &str = "\
Run a node: join a volume's cluster until SIGTERM or ctrl-c. A second signal makes it exit immediately.

With --server-addr the node is a voter, and serves at that address when elected. Otherwise it is a plain client. With a NAME, the options come from /etc/ostrakon/NAME.toml.

FENCING. A `format --no-fence` volume needs --seat, and a replicated one also --copy. On any other volume, every voter needs --fence to stop a former leader from writing:
  agent:PROGRAM   a fence agent powers its host off, given --fence-map's pairs and ostrakon_rid
  script:PROGRAM  your own program does so, given OSTRAKON_VICTIM_IP
  scsi            persistent reservations make the disks reject its writes
  lease           wait for its lease to expire. This does NOT cover a paused virtual machine,
                  and covers a frozen host only with --watchdog

Try the same arguments with `ostrakon check` first. Details: `man ostrakon-mount`, docs/fences.md.";

const RUN: &str = "\
Run a service on exactly one host, with automatic failover.

A service is a program with its filesystems, floating IPs and health checks. Configure it with these options, \
or in /etc/ostrakon/NAME.toml, which groups them into tables such as [program]. With --on-exit leave, the exit code is PROGRAM's.

Try the same arguments with `ostrakon check` first. Details: `man ostrakon-run`, docs/services.md.";

/// The commands with so many options that `-h` shows only the common ones.
const DAEMON_COMMANDS: [&str; 4] = ["mount", "run", "etcd", "check"];

const COMMON_OPTIONS: [&str; 12] = [
    "server-addr",
    "copy",
    "seat",
    "fence",
    "fence-map",
    "filesystem",
    "address",
    "user",
    "check",
    "listen-client-urls",
    "cert-file",
    "key-file",
];

/// The command with the help that these arguments may ask for.
pub(super) fn for_arguments(command: Command, arguments: &[OsString]) -> Command {
    let command = shorten(command);
    let mut options = arguments.iter().take_while(|word| *word != "--");
    if !options.any(|word| word == "-h") {
        return command;
    }

    DAEMON_COMMANDS
        .into_iter()
        .fold(command, |command, name| command.mut_subcommand(name, summarize))
}

fn summarize(command: Command) -> Command {
    let hide_rare = |argument: Arg| match argument.get_long() {
        Some(name) if !COMMON_OPTIONS.contains(&name) => argument.hide(true),
        _ => argument,
    };
    let about = command.get_about().cloned().unwrap_or_default();

    command
        .before_help(about)
        .mut_args(hide_rare)
        .after_help("These are the common options. --help lists all, and the exit codes.")
}

/// Strips the text that belongs only in the man pages from a command and its subcommands.
fn shorten(command: Command) -> Command {
    let description = match command.get_name() {
        "mount" => Some(MOUNT.into()),
        "run" => Some(RUN.into()),
        _ => command.get_long_about().or(command.get_about()).cloned(),
    };
    let body = match command.get_name() {
        "ostrakon" => grouped_commands(&command),
        _ => "{all-args}".to_owned(),
    };
    let command = match command.get_name() {
        "run" => command.mut_args(hide_seat_option),
        _ => command,
    };

    // If a command has any long text, clap gives each option several lines.
    command
        .before_help(description.unwrap_or_default())
        .help_template(["{before-help}{usage-heading} {usage}\n\n", &body, "{after-help}"].concat())
        .long_about(None)
        .after_long_help(None)
        .mut_args(shorten_option)
        .mut_subcommands(shorten)
}

/// The part of the top-level help template that replaces `{all-args}`.
fn grouped_commands(root: &Command) -> String {
    // A style prints its escape sequence as `{header}`, and its reset as `{header:#}`.
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let name_lengths = root.get_subcommands().map(|command| command.get_name().len());
    let width = name_lengths.max().unwrap_or_default();

    let mut lines: Vec<String> = Vec::new();
    for (title, names) in COMMAND_GROUPS {
        lines.push(format!("{header}{title} commands:{header:#}"));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            lines.push(format!("  {literal}{name:width$}{literal:#}  {about}"));
        }
        lines.push(String::new());
    }

    lines.push(format!("{header}Options:{header:#}\n{{options}}"));
    lines.join("\n")
}

/// Hides the seat options from `run`, because a service cannot run on a `--no-fence` volume. They still
/// parse, so that the error can explain this.
fn hide_seat_option(argument: Arg) -> Arg {
    match argument.get_id().as_str() {
        "seat" | "copy" | "copy_addr" | "require_undo" | "undo_dir" => argument.hide(true),
        _ => argument,
    }
}

fn shorten_option(option: Arg) -> Arg {
    let values = option.get_possible_values();
    if values.iter().all(|value| value.get_help().is_none()) {
        return option.long_help(None);
    }

    // Values with their own help text would also cause the long layout, so list only their names.
    let names = values
        .iter()
        .map(|value| value.get_name())
        .collect::<Vec<_>>()
        .join(", ");
    let help = format!("{}: {names}", option.get_help().cloned().unwrap_or_default());
    option.help(help).long_help(None).hide_possible_values(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two lines of a terminal.
    const OPTION_CHARACTERS_MAX: usize = 160;
    const WORDS_MAX: usize = 900;

    fn too_long(command: &mut Command) -> Vec<String> {
        let words = command.render_help().to_string().split_whitespace().count();
        let mut found: Vec<_> = (words > WORDS_MAX)
            .then(|| format!("{command}: {words} words"))
            .into_iter()
            .collect();
        // An option with several values has to explain each.
        let is_plain = |option: &&Arg| option.get_value_names().is_none_or(|names| names.len() == 1);
        for option in command.get_arguments().filter(is_plain) {
            if option
                .get_help()
                .is_some_and(|help| help.to_string().len() > OPTION_CHARACTERS_MAX)
            {
                found.push(format!("{command} {option}"));
            }
        }
        found.extend(command.get_subcommands_mut().flat_map(too_long));
        found
    }

    #[test]
    fn short_help_fits_length_limit() {
        let found = too_long(&mut shorten(crate::command()));
        assert!(found.is_empty(), "move details to a second paragraph: {found:?}");
    }

    #[test]
    fn short_flag_summarizes_the_daemons() {
        for name in DAEMON_COMMANDS {
            let [summary, all] = ["-h", "--help"].map(|flag| {
                let arguments = ["ostrakon", name, flag].map(OsString::from);
                let command = for_arguments(crate::command(), &arguments);
                command.try_get_matches_from(arguments).unwrap_err().to_string()
            });

            assert!(summary.lines().count() <= 45, "{summary}");
            assert!(summary.contains("--server-addr") && !summary.contains("--must-reach"));
            assert!(all.contains("--must-reach"), "{all}");
        }
    }

    #[test]
    fn each_visible_command_is_in_one_group() {
        let root = crate::command();
        let help = shorten(root.clone()).render_help().to_string();
        assert!(help.contains("\nDaemon commands:\n  mount "), "{help}");
        for command in root.get_subcommands() {
            let listed = help.matches(&format!("\n  {} ", command.get_name())).count();
            assert_eq!(listed, usize::from(!command.is_hide_set()), "{command}: {help}");
        }
    }

    #[test]
    fn details_appear_only_in_long_help() {
        let help = |all: Command| {
            all.try_get_matches_from(["ostrakon", "run", "--help"])
                .unwrap_err()
                .to_string()
        };
        let long = help(crate::command());
        let short = help(shorten(crate::command()));
        for detail in [
            "OSTRAKON_TERM",
            "watchdog.stop_on_reboot",
            "doubles",
            "--copy-addr",
        ] {
            assert!(long.contains(detail) && !short.contains(detail), "{detail}");
        }
        assert!(
            short.contains("\nFencing:\n") && short.contains("resign"),
            "{short}"
        );
    }
}
