//! Makes `--help` short. It shows the first paragraph about each option, and the man page shows all.

use clap::{Arg, Command};

// The groups of options.
pub(super) const CLIENTS: &str = "Clients";
pub(super) const FENCING: &str = "Fencing";
pub(super) const TIMES: &str = "Times";
pub(super) const HOOKS: &str = "Hooks";
pub(super) const OUTPUT: &str = "Output";
pub(super) const HEALTH: &str = "Health";
pub(super) const PLACEMENT: &str = "Placement";

const MOUNT: &str = "\
Join the cluster of a volume, until SIGTERM or ctrl-c. A second signal makes the mount leave at once.

With --server-addr the mount is a voter, and serves there when it is elected. Otherwise it is a plain client.

FENCING. A volume from `format --no-fence` needs --seat, and one from `ostrakon mirror` also --copy. On any other, every voter needs --fence, which keeps an earlier leader from writing:
  agent:PROGRAM   a fence agent switches its host off. It gets --fence-map's pairs, and ostrakon_rid
  script:PROGRAM  your own program does so. It gets OSTRAKON_VICTIM_IP
  scsi            the disks refuse its writes, by persistent reservations
  lease           others wait. This does NOT cover a paused virtual machine, and covers a
                  frozen host only with --watchdog

Try the same arguments with `ostrakon check` first. Details: `man ostrakon-mount`, docs/fences.md.";

const RUN: &str = "\
Run a service on exactly one host: the host that leads, and only while it leads.

A service is a program, with its filesystems, addresses and checks. Describe it with these options, or with \
the same words as keys in /etc/ostrakon/NAME.toml. With --on-exit leave, the exit code is that of PROGRAM.

Try the same arguments with `ostrakon check` first. Details: `man ostrakon-run`, docs/services.md.";

/// The same command line, without the text that only the man page has.
pub(super) fn shorten(command: Command) -> Command {
    let description = match command.get_name() {
        "mount" => Some(MOUNT.into()),
        "run" => Some(RUN.into()),
        _ => command.get_long_about().or(command.get_about()).cloned(),
    };
    // If a command has any long text, clap gives each option several lines.
    command
        .before_help(description.unwrap_or_default())
        .help_template("{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}")
        .long_about(None)
        .after_long_help(None)
        .mut_args(shorten_option)
        .mut_subcommands(shorten)
}

fn shorten_option(option: Arg) -> Arg {
    let values = option.get_possible_values();
    if values.iter().all(|value| value.get_help().is_none()) {
        return option.long_help(None);
    }
    let names = Vec::from_iter(values.iter().map(|value| value.get_name())).join(", ");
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
        let mut found = Vec::from_iter((words > WORDS_MAX).then(|| format!("{command}: {words} words")));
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
    fn each_help_is_short() {
        let found = too_long(&mut shorten(crate::cli::command()));
        assert!(found.is_empty(), "move details to a second paragraph: {found:?}");
    }

    #[test]
    fn the_details_are_only_in_the_long_text() {
        let help = |all: Command| {
            all.try_get_matches_from(["ostrakon", "run", "--help"])
                .unwrap_err()
                .to_string()
        };
        let (long, short) = (help(crate::cli::command()), help(shorten(crate::cli::command())));
        for detail in ["OSTRAKON_TERM", "watchdog.stop_on_reboot", "doubles"] {
            assert!(long.contains(detail) && !short.contains(detail), "{detail}");
        }
        assert!(
            short.contains("\nFencing:\n") && short.contains("resign"),
            "{short}"
        );
    }
}
