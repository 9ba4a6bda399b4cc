//! Finds the volume argument in a command line, and knows what each command expects there.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::{Arg, Command};

const AMBIGUOUS_NAME: &str = "If NAME could also mean a volume in the working directory, it is refused. Write \
    ./NAME for that file, or the path of the configuration, such as /etc/ostrakon/NAME.toml.";

/// What a command needs from a configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Operand {
    /// All of it, so the command resolves the NAME itself.
    Configuration,
    /// The shared disk or the witness, which leads to the leader.
    Device,
    /// The device with the data: this host's replica, or else the shared disk.
    Data,
    /// The witness, and this host's replica as `--copy`.
    Mirror,
}

impl Operand {
    /// `None` if the command, such as `kv lease grant`, takes no volume.
    fn of(command: &str) -> Option<Self> {
        Some(match (command, command.split(' ').next()?) {
            ("kv verify" | "kv repair" | "dump" | "set-quorum-count" | "clear-log", _) => Self::Data,
            (_, "kv" | "lock" | "seat" | "format" | "trust-disk" | "state") => Self::Device,
            (_, "mirror") => Self::Mirror,
            (
                "mount" | "run" | "etcd" | "check" | "status" | "move" | "standby" | "maintenance"
                | "cleanup" | "drill" | "grow" | "upgrade" | "rekey" | "fence",
                _,
            ) => Self::Configuration,
            _ => return None,
        })
    }
}

/// The words after `ostrakon`, for a command that takes a volume.
#[derive(Debug)]
pub(super) struct Line<'a> {
    /// The subcommand's words, joined by blanks.
    pub(super) command: String,
    /// The words after those.
    pub(super) rest: &'a [OsString],
    operand: Operand,
    definition: &'a Command,
}

impl<'a> Line<'a> {
    pub(super) fn of(root: &'a Command, words: &'a [OsString]) -> Option<Self> {
        let mut definition: &Command = root;
        let mut names: Vec<&str> = Vec::new();
        while definition.has_subcommands() {
            definition = definition.find_subcommand(words.get(names.len())?)?;
            names.push(definition.get_name());
        }

        let command = names.join(" ");
        Some(Self {
            operand: Operand::of(&command)?,
            rest: &words[names.len()..],
            command,
            definition,
        })
    }

    pub(super) fn operand(&self) -> Operand {
        match &*self.command {
            "kv export" if self.has("salvage") && !self.has("revision") => Operand::Data,
            "kv get" | "kv usage" | "kv export" | "kv import" if self.has("offline") => Operand::Data,
            "status" if self.has("offline") => Operand::Device,
            _ => self.operand,
        }
    }

    pub(super) fn is_daemon(&self) -> bool {
        matches!(&*self.command, "mount" | "run" | "etcd")
    }

    /// The definition of one of the command's options, named without its dashes.
    pub(super) fn option(&self, name: &str) -> Option<&'a Arg> {
        self.definition
            .get_arguments()
            .find(|option| option.get_long() == Some(name))
    }

    /// The index in `rest` of the first positional argument.
    pub(super) fn volume_index(&self) -> Option<usize> {
        if self.is_daemon() || self.command == "check" {
            return crate::daemon::subject_index(self.rest);
        }

        let mut index: usize = 0;
        loop {
            index += match self.rest.get(index)?.to_str() {
                Some("--") => return self.rest.get(index + 1).map(|_| index + 1),
                Some(word) if word.starts_with('-') && word != "-" => {
                    let option = self.option(word.trim_start_matches('-'));
                    1 + option.map_or(0, |option| value_count(option, &self.rest[index + 1..]))
                }
                _ => return Some(index),
            };
        }
    }

    pub(super) fn has(&self, option: &str) -> bool {
        self.value(option).is_some()
    }

    /// What follows an option, if it is given.
    pub(super) fn value(&self, option: &str) -> Option<&'a OsStr> {
        let options = self.rest.split(|word| word == "--").next()?;
        options.iter().enumerate().find_map(|(index, word)| {
            match word
                .as_bytes()
                .strip_prefix(b"--")?
                .strip_prefix(option.as_bytes())?
            {
                // A switch has no value. It gets the next word or an empty one, so that `has` finds it too.
                [] => Some(options.get(index + 1).map_or(OsStr::new(""), OsString::as_os_str)),
                [b'=', value @ ..] => Some(OsStr::from_bytes(value)),
                _ => None,
            }
        })
    }
}

/// How many of the following words clap takes as the values of this option.
fn value_count(option: &Arg, following: &[OsString]) -> usize {
    let most = (option.get_num_args()).map_or(option.get_action().takes_values().into(), |range| {
        range.max_values()
    });
    let is_value = |word: &&OsString| -> bool {
        option.is_allow_hyphen_values_set() || !word.as_bytes().starts_with(b"--")
    };
    following.iter().take(most).take_while(is_value).count()
}

/// Mentions NAME in the help of each command whose line `names::expand` rewrites or may refuse.
pub(crate) fn document_names(root: Command) -> Command {
    root.mut_subcommands(|command| document(command, ""))
}

fn document(command: Command, parents: &str) -> Command {
    let name = format!("{parents}{}", command.get_name());
    if command.has_subcommands() {
        return command.mut_subcommands(|inner| document(inner, &format!("{name} ")));
    }

    let (value_name, alternative) = match Operand::of(&name) {
        Some(Operand::Device | Operand::Data) => ("NAME|DEVICE", ". Or a configuration name or file"),
        Some(Operand::Mirror) => ("NAME|WITNESS", ". Or a configuration name or file"),
        Some(Operand::Configuration) if matches!(&*name, "mount" | "etcd") => ("NAME|DEVICE", ""),
        Some(Operand::Configuration) | None => return command,
    };

    let volume = command
        .get_positionals()
        .next()
        .map(|first| first.get_id().clone());
    command.mut_args(|argument| match argument.get_help() {
        Some(help) if Some(argument.get_id()) == volume.as_ref() => {
            let long_help = argument.get_long_help().unwrap_or(help).to_string();
            let long_help = format!(
                "{}{alternative}.\n\n{AMBIGUOUS_NAME}",
                long_help.trim_end_matches('.')
            );
            let help = format!("{help}{alternative}. If NAME is also a file, use a path");
            argument.value_name(value_name).help(help).long_help(long_help)
        }
        _ => argument,
    })
}
